//! Decides what a reply may reveal to its caller.
//!
//! Each server applies [`Visibility::includes`] while it collects rows. Hidden rows therefore do not
//! count toward limits, and do not cause a reply to be marked as truncated. [`Visibility::redact`]
//! then hides the names and totals within the remaining rows.

use super::AccessControl;
use hubbub_broker::{Login, Principal};
use hubbub_shared::names::{HUB_SENDER, RELAY_SENDER};
use hubbub_shared::protocol::access::SubjectKind;
use hubbub_shared::protocol::delivery::AlertInfo;
use hubbub_shared::protocol::reply::{ClientInfo, Reply, StatsReply};
use std::sync::Arc;

/// The placeholder for a person whom the caller may not look up. It is not a valid name.
pub(super) const HIDDEN_NAME: &str = "(hidden)";

/// A filter for the list rows that one caller may see. The default hides nothing.
#[derive(Clone, Default)]
pub struct Visibility {
    access: Option<Arc<AccessControl>>,
    login: Option<Arc<Login>>,
}

impl Visibility {
    /// Creates the filter for a caller on this server.
    pub fn new(access: &Arc<AccessControl>, login: Option<Arc<Login>>) -> Visibility {
        Visibility {
            access: (!access.is_open()).then(|| access.clone()),
            login,
        }
    }

    /// Creates the filter for a caller that is connected to another server.
    pub fn remote(access: &Arc<AccessControl>, viewer: Principal) -> Visibility {
        Visibility::new(access, Some(Arc::new(access.login(viewer))))
    }

    /// Returns the principal that peers pass to [`Visibility::remote`], or `None` if they need not
    /// filter.
    pub fn viewer(&self) -> Option<Principal> {
        let login = self.login.as_deref();
        if self.access.as_ref()?.is_admin(login) {
            return None;
        }
        Some(login.map_or(Principal::Anonymous, |login| login.principal.clone()))
    }

    /// Returns `true` if the caller may see a channel, a service or a user.
    pub fn includes(&self, kind: SubjectKind, name: &str) -> bool {
        let login = self.login.as_deref();
        self.access.as_ref().is_none_or(|access| {
            access.can_see(login, kind, name)
                && !access.cache().hides_inbox(login, kind, name)
                && !(kind == SubjectKind::Channel && access.hides_push_topic(login, name))
        })
    }

    /// Removes from a client's row what the caller may not see. Returns `false` if the caller may
    /// not look up its account or, if it has none, its name.
    pub fn filter_client(&self, client: &mut ClientInfo) -> bool {
        let person = client.account.as_ref().unwrap_or(&client.name);
        if !self.includes(SubjectKind::Person, person) {
            return false;
        }

        client
            .channels
            .retain(|name| self.includes(SubjectKind::Channel, name));
        if !self.includes_totals() {
            client.messages_in = None;
            client.messages_out = None;
            let own = self.login.as_deref().and_then(Login::account);
            if own.is_none() || own != client.account.as_deref() {
                (client.ip, client.port) = (HIDDEN_NAME.to_owned(), 0);
            }
        }
        true
    }

    /// Hides the people whom the caller may not look up, and the totals that count hidden messages.
    /// The sender of a published message is part of that message, and remains.
    pub fn redact(&self, reply: &mut Reply) {
        match reply {
            Reply::Topic(topic) => self.redact_names(&mut topic.set_by),
            Reply::Members(list) => self.redact_names(&mut list.owner),
            Reply::Schedules(list) => {
                self.redact_names(list.schedules.iter_mut().map(|row| &mut row.from))
            }
            Reply::Alert(reply) => {
                self.redact_names(people_of(&mut reply.alert));
                for other in &mut reply.more {
                    self.redact_names(people_of(&mut other.alert));
                }
            }
            Reply::Alerts(list) => self.redact_names(list.alerts.iter_mut().flat_map(people_of)),
            Reply::Report(report) => {
                let people = report.policies.iter_mut().flat_map(|it| &mut it.people);
                for row in people {
                    self.redact_names([&mut row.person]);
                    if row.person == HIDDEN_NAME {
                        row.tz.clear();
                    }
                }
            }
            Reply::Contact(reply) => self.redact_names(&mut reply.contact.added_by),
            Reply::Contacts(list) => {
                self.redact_names(list.contacts.iter_mut().flat_map(|row| &mut row.added_by))
            }
            Reply::Silences(list) => {
                self.redact_names(list.silences.iter_mut().map(|row| &mut row.by))
            }
            Reply::Monitor(reply) => self.redact_names(&mut reply.monitor.owner),
            Reply::Monitors(list) => {
                self.redact_names(list.monitors.iter_mut().flat_map(|row| &mut row.owner))
            }
            Reply::Servers(list) if !self.includes_totals() => {
                for server in &mut list.servers {
                    server.channels = None;
                }
            }
            Reply::Stats(stats) if !self.includes_totals() => **stats = without_totals(stats),
            _ => {}
        }
    }

    /// Returns `true` if the caller may see totals across all channels. This includes an admin's
    /// restricted token, so that monitoring needs no access to messages.
    fn includes_totals(&self) -> bool {
        self.access.as_ref().is_none_or(|access| {
            !access.has_accounts() || access.cache().has_admin_role(self.login.as_deref())
        })
    }

    /// Replaces the names of the people whom the caller may not look up.
    pub fn redact_names<'a>(&self, names: impl IntoIterator<Item = &'a mut String>) {
        let Some(access) = &self.access else { return };
        if self.includes(SubjectKind::Person, ">") {
            return;
        }

        let cache = access.cache();
        let operator = Principal::Operator.to_string();
        for name in names {
            if name == HUB_SENDER || name == RELAY_SENDER || *name == operator {
                continue;
            }
            // A name such as `ann-phone` reveals the account `ann`.
            let person = cache.reserved.reserving_account(name).unwrap_or(name);
            if !self.includes(SubjectKind::Person, person) {
                HIDDEN_NAME.clone_into(name);
            }
        }
    }
}

/// Returns the names of those who have changed an alert or were notified of it. Whoever has
/// acknowledged or resolved it is not among them, because that is a response to its sender.
fn people_of(alert: &mut AlertInfo) -> impl Iterator<Item = &mut String> {
    let recipients = alert.deliveries.iter_mut().flat_map(|row| &mut row.person);
    recipients
        .chain(alert.skipped.iter_mut().map(|row| &mut row.recipient))
        .chain(alert.events.iter_mut().map(|row| &mut row.by))
        .chain([&mut alert.opened_by])
        .chain(&mut alert.escalated_by)
}

/// Returns the statistics that do not depend on messages or requests.
fn without_totals(stats: &StatsReply) -> StatsReply {
    StatsReply {
        server: stats.server.clone(),
        version: stats.version.clone(),
        pid: stats.pid,
        uptime_s: stats.uptime_s,
        clients: stats.clients,
        clients_total: stats.clients_total,
        clients_refused: stats.clients_refused,
        peers: stats.peers,
        paging: stats.paging.clone(),
        redacted: true,
        ..StatsReply::default()
    }
}
