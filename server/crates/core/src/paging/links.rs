//! Acknowledgment links, which let the recipient of a page acknowledge it without logging in.
//!
//! A link's token names one occurrence of an alert and the destination that the page took. It is valid
//! for as long as both exist and the destination may send the alert's channel.

use super::alerts::{AlertChange, describe};
use crate::context::{Outcome, RequestContext, Result, Server, reply_done, spawn_then};
use crate::publish::PublishFuture;
use hubbub_hub::{Login, TurnContext};
use hubbub_notify::LinkKey;
use hubbub_paging::delivery::authorize_ack;
use hubbub_runtime::logging::audit::Actor;
use hubbub_shared::clock;
use hubbub_shared::message::alert::AlertState;
use hubbub_shared::names::ClientName;
use hubbub_shared::protocol::delivery::AlertInfo;
use hubbub_store::repository::alerts::{self, Alert};
use std::future::Future;
use std::net::{IpAddr, Ipv4Addr};

/// The alert that a valid link leads to.
pub struct LinkedAlert {
    /// The alert, without its timeline.
    pub alert: AlertInfo,
    /// The account or the outside target that the link was sent to.
    pub recipient: String,
    row: Alert,
    /// On whose behalf the link acknowledges, or why it may not. For an outside target,
    /// this is the operator.
    actor: Result<Login>,
}

impl LinkedAlert {
    /// Returns `true` if the link's recipient is allowed to acknowledge the alert.
    pub(super) fn may_acknowledge(&self) -> bool {
        self.actor.is_ok()
    }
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
                    None => destination.target.recipient(),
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

    /// Publishes an acknowledgment in the name of a link's recipient, who has connected from `addr`.
    pub(super) fn acknowledge_as_recipient(
        &self,
        link: LinkedAlert,
        addr: Option<IpAddr>,
        turn: &mut TurnContext,
    ) -> Result<PublishFuture> {
        let login = link.actor?;
        let ip = addr.unwrap_or(Ipv4Addr::UNSPECIFIED.into());
        let tenant = self.tenant(Some(&login), ip);
        self.quotas.charge(tenant, 1, 0, turn.now.instant);
        let change = AlertChange {
            tenant,
            state: AlertState::Acked,
            ack_for_s: None,
            // An address is not a valid name, so the hub publishes on its behalf.
            from: ClientName::parse(&link.recipient).unwrap_or_else(|_| ClientName::hub()),
            by: Actor {
                id: link.recipient.clone(),
                name: link.recipient,
                principal: login.principal,
                addr,
            },
        };
        self.change_alert(&link.row, change, turn)
    }
}

/// Acknowledges an alert in the name of a link's recipient. Does nothing unless the alert is open.
pub fn acknowledge_link(ctx: RequestContext<'_>, link: LinkedAlert) -> Result<Outcome> {
    if link.row.state() != AlertState::Open {
        return reply_done("");
    }

    let addr = Some(ctx.caller.client()?.ip());
    let published = ctx.server.acknowledge_as_recipient(link, addr, ctx.turn)?;
    spawn_then(ctx, published, |_, published| {
        published.and_then(|_| reply_done(""))
    })
}
