//! Acknowledgment links, which let the recipient of a page acknowledge it without logging in.
//!
//! A link's token identifies one occurrence of an alert and the destination of the page, and is
//! valid for as long as both exist. It also covers the alerts that were bundled into the page.
//! Alerts whose channel the destination may no longer receive are left out.

use super::commands::AlertChange;
use super::db::{self, Alert};
use super::info::describe;
use crate::context::{Result, Server};
use crate::paging::delivery::ack_denial;
use futures::future::try_join_all;
use hubbub_auth::digest;
use hubbub_broker::Login;
use hubbub_net::logging::audit::Actor;
use hubbub_notify::LinkKey;
use hubbub_shared::clock;
use hubbub_shared::message::alert::AlertState;
use hubbub_shared::names::ClientName;
use hubbub_shared::protocol::delivery::AlertInfo;
use hubbub_shared::protocol::error::ProtocolError;
use hubbub_shared::protocol::question::QuestionInfo;
use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

/// The number of acknowledgments that are published in one turn.
const BATCH: usize = 50;
/// For how long after an alert's resolution its link gives access to the next occurrence without a
/// login. The limit keeps a leaked link from covering all future occurrences.
const SUCCESSION: Duration = Duration::from_secs(900);

/// The alerts and the recipient of a valid link.
pub struct AckLink {
    /// The alert of the page, followed by those that were bundled into it. It is never empty.
    pub alerts: Vec<LinkedAlert>,
    /// The account or the outside target that the link was sent to.
    pub recipient: String,
    /// The login with which the link acknowledges. For an outside target, this is the operator.
    login: Login,
}

/// One of the alerts that a link covers.
pub struct LinkedAlert {
    /// The alert, without its timeline.
    pub info: AlertInfo,
    /// The path of a page with the open occurrence, if this one is resolved and has fired again.
    pub successor: Option<String>,
    row: Alert,
    /// Why the recipient may not acknowledge it, or `None` if they may.
    denial: Option<ProtocolError>,
}

impl AckLink {
    /// Returns the question that the link is about. Such a link covers no other alert.
    pub fn question(&self) -> Option<&QuestionInfo> {
        self.alerts[0].info.question.as_ref()
    }

    /// Iterates over the open alerts that the recipient may acknowledge.
    pub fn pending(&self) -> impl Iterator<Item = &LinkedAlert> {
        self.open().filter(|alert| alert.denial.is_none())
    }

    /// Iterates over the alerts that nobody has acknowledged or resolved.
    pub fn open(&self) -> impl Iterator<Item = &LinkedAlert> {
        let alerts = self.alerts.iter();
        alerts.filter(|alert| alert.info.state == AlertState::Open)
    }
}

impl Server {
    /// Looks up the alerts of a link's token. Returns `None` if the link is invalid. The read is
    /// charged to `tenant`, and fails with `storage` if the database is unavailable.
    pub async fn find_link(&self, token: &str, tenant: u64) -> Result<Option<AckLink>> {
        let Some((alert, destination)) = LinkKey::unverified_ids(token) else {
            return Ok(None);
        };
        let table = self.delivery.table();
        let access = self.access.clone();
        let token = token.to_owned();
        let read = self.store.query(tenant, move |sql| {
            let (Some(named), Some(destination), Some(key)) = (
                db::get(sql, alert)?,
                table.get(destination),
                &table.link_key,
            ) else {
                return Ok(None);
            };
            let counted = db::bundled(sql, &digest(&[&token]))?;
            let context = destination.link_context(named.opened_at, &counted);
            let login = match destination.link_login(&access) {
                Some(login) if key.verify(&token, &context) => login,
                _ => return Ok(None),
            };

            let mut linked = Vec::new();
            for row in [named].into_iter().chain(db::load(sql, &counted)?) {
                let may_send =
                    destination.authorize(Some(&row.channel), &access, clock::timestamp());
                if may_send.is_err() || table.withholds(destination, &row.channel, &access) {
                    continue;
                }
                let successor = db::successor(sql, &row)?.map(|next| {
                    if row.resolved_at < Some(clock::timestamp() - SUCCESSION) {
                        return format!("/?alerts={}", next.id);
                    }
                    let context = destination.link_context(next.opened_at, &[]);
                    format!("/v1/ack/{}", key.sign(next.id, destination.id, &context))
                });
                linked.push(LinkedAlert {
                    info: describe(&row, &table, &HashMap::new(), usize::MAX),
                    successor,
                    denial: ack_denial(sql, &access, Some(&login), &row)?,
                    row,
                });
            }

            let recipient = match destination.person() {
                _ if linked.is_empty() => None,
                Some(_) => login.account().map(str::to_owned),
                None => destination.target.recipient(),
            };
            Ok(recipient.map(|recipient| AckLink {
                alerts: linked,
                recipient,
                login,
            }))
        });
        read.await
    }

    /// Acknowledges the [pending](AckLink::pending) alerts of a link in the name of its recipient,
    /// who has connected from `addr`. Returns the number of alerts that this has changed.
    ///
    /// # Errors
    /// `not-allowed` if alerts are open and the recipient may acknowledge none of them, and `storage`
    /// if the database fails. Some alerts may then have been acknowledged.
    pub async fn acknowledge_link(&self, link: &AckLink, addr: Option<IpAddr>) -> Result<usize> {
        let pending: Vec<_> = link.pending().collect();
        if pending.is_empty()
            && let Some(denial) = link.open().find_map(|alert| alert.denial.clone())
        {
            return Err(denial);
        }

        let change = self.change_by_link(link, AlertState::Acked, addr);
        let mut count = 0;
        for batch in pending.chunks(BATCH) {
            let mut turn = self.writer.turn();
            self.quotas
                .charge(change.tenant, batch.len(), 0, turn.now.instant);
            let published: Result<Vec<_>> = batch
                .iter()
                .map(|alert| self.change_alert(&alert.row, change.clone(), &mut turn))
                .collect();
            turn.finish().await;
            count += try_join_all(published?).await?.iter().flatten().count();
        }
        Ok(count)
    }

    /// Answers the question of a link in the name of its recipient, unless it has ended.
    ///
    /// # Errors
    /// `not-allowed`, `bad-argument` unless it has this `choice`, and `storage`.
    pub async fn answer_link(
        self: &Arc<Self>,
        link: &AckLink,
        choice: &str,
        addr: Option<IpAddr>,
    ) -> Result<()> {
        let alert = &link.alerts[0].row;
        let change = self.change_by_link(link, AlertState::Resolved, addr);
        let (server, login) = (
            self.clone(),
            self.access.login(link.login.principal.clone()),
        );
        let (actor, row) = (change.by.clone(), alert.clone());
        let denial = self.store.query(change.tenant.id, move |sql| {
            server.answer_denial(sql, Some(&login), &actor, &row)
        });
        if let Some(denial) = denial.await? {
            return Err(denial);
        }
        let mut turn = self.writer.turn();
        let published = self.answer(alert, choice, change, &mut turn);
        turn.finish().await;
        published?.await.map(drop)
    }

    fn change_by_link(
        &self,
        link: &AckLink,
        state: AlertState,
        addr: Option<IpAddr>,
    ) -> AlertChange {
        let ip = addr.unwrap_or(Ipv4Addr::UNSPECIFIED.into());
        AlertChange {
            tenant: self.tenant(Some(&link.login), ip),
            state,
            ack_for_s: None,
            // An address is not a valid name, so the hub publishes on its behalf.
            from: ClientName::parse(&link.recipient).unwrap_or_else(|_| ClientName::hub()),
            by: Actor {
                id: link.recipient.clone(),
                name: link.recipient.clone(),
                principal: link.login.principal.clone(),
                credential: "link".into(),
                addr,
            },
        }
    }
}
