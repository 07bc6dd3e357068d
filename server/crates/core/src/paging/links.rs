//! Acknowledgment links, which let the recipient of a page acknowledge it without logging in.
//!
//! A link's token names one occurrence of an alert and the destination that the page took. It is valid
//! for as long as both exist and the destination may send the alert's channel.

use super::alerts::{AlertChange, describe};
use crate::context::{Outcome, RequestContext, Result, Server, reply_done, spawn_then};
use hubbub_hub::Login;
use hubbub_notify::LinkKey;
use hubbub_paging::delivery::authorize_ack;
use hubbub_runtime::logging::audit::Actor;
use hubbub_shared::clock;
use hubbub_shared::message::alert::AlertState;
use hubbub_shared::names::ClientName;
use hubbub_shared::protocol::delivery::AlertInfo;
use hubbub_store::repository::alerts::{self, Alert};
use std::future::Future;

/// The alert that a valid link leads to.
pub struct LinkedAlert {
    /// The alert, without its timeline.
    pub alert: AlertInfo,
    /// The account or the e-mail address that the link was sent to.
    pub recipient: String,
    row: Alert,
    /// On whose behalf the link acknowledges, or why it may not. For a link to an e-mail address,
    /// this is the operator.
    actor: Result<Login>,
}

impl Server {
    /// Looks up the alert of a link's token. The future resolves to `None` if the link is invalid.
    /// The read is charged to `tenant`, and fails with `storage` if the database is unavailable.
    pub fn linked_alert(
        &self,
        token: &str,
        tenant: u64,
    ) -> impl Future<Output = Result<Option<LinkedAlert>>> + Send + use<> {
        let table = self.delivery.table();
        let access = self.access.clone();
        let ids = LinkKey::unverified_ids(token);
        let token = token.to_owned();
        let read = ids.map(|(alert, destination)| {
            self.store.query(tenant, move |sql| {
                let Some((row, destination)) = alerts::get(sql, alert)?.zip(table.get(destination))
                else {
                    return Ok(None);
                };
                let context = destination.link_context(row.opened_ms);
                let key = table.link_key.as_ref();
                if !key.is_some_and(|key| key.verify(&token, &context))
                    || destination
                        .authorize(Some(&row.channel), &access, clock::unix_ms())
                        .is_err()
                    || table.withholds(destination, &row.channel, &access)
                {
                    return Ok(None);
                }

                let Some(login) = destination.link_login(&access) else {
                    return Ok(None);
                };
                let recipient = match destination.person() {
                    Some(_) => login.account().map(str::to_owned),
                    None => destination.target.mail_address(),
                };
                let allowed = authorize_ack(sql, &access, Some(&login), &row)?;
                let retries = alerts::next_retries(sql, &[row.id])?;
                Ok(recipient.map(|recipient| LinkedAlert {
                    alert: describe(&row, &table, &retries, usize::MAX),
                    recipient,
                    row,
                    actor: allowed.map(|()| login),
                }))
            })
        });
        async move {
            match read {
                Some(read) => read.await,
                None => Ok(None),
            }
        }
    }
}

/// Acknowledges an alert in the name of a link's recipient. Does nothing unless the alert is open.
pub fn acknowledge_link(ctx: RequestContext<'_>, link: LinkedAlert) -> Result<Outcome> {
    if link.row.state() != AlertState::Open {
        return reply_done("");
    }

    let login = link.actor?;
    let tenant = ctx.server.tenant(Some(&login), ctx.caller.client()?.ip());
    ctx.server.quotas.charge(tenant, 1, 0, ctx.turn.now.instant);
    let change = AlertChange {
        tenant,
        state: AlertState::Acked,
        ack_for_s: None,
        // An address is not a valid name, so the hub publishes on its behalf.
        from: ClientName::parse(&link.recipient).unwrap_or_else(|_| ClientName::relay()),
        by: Actor {
            id: link.recipient.clone(),
            name: link.recipient,
            principal: login.principal,
            ..ctx.caller.actor()
        },
    };
    let published = ctx.server.change_alert(&link.row, change, ctx.turn)?;
    spawn_then(ctx, published, |_, published| {
        published.and_then(|_| reply_done(""))
    })
}
