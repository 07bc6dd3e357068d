//! A parsed destination, and the rules for what it may send.

use super::hours::{Hours, time_zone};
use hubbub_auth::AccessControl;
use hubbub_hub::{Login, Principal};
use hubbub_notify::{Network, Target};
use hubbub_shared::names::{HUB_ALERTS, Pattern, fold_case, validate_client_name};
use hubbub_shared::protocol::access::{Permission, SubjectKind};
use hubbub_shared::protocol::delivery::RouteConditions;
use hubbub_shared::protocol::error::ProtocolError;
use hubbub_store::repository::alerts::{self, AlertId};
use hubbub_store::repository::destinations::{Definition, DestinationId, StoredDestination};
use hubbub_store::{Error, Sql, repository};
use std::fmt;

/// The priority that ignores quiet hours.
const URGENT_PRIORITY: u8 = 5;
/// The longest wait for a page during which an alert counts as paging somebody.
pub(crate) const MAX_PAGE_DELAY_MS: i64 = 3_600_000;

/// Where a destination's messages come from.
#[derive(Debug, Clone, PartialEq)]
pub enum RouteSource {
    /// The channels that match a pattern.
    Channels(Pattern),
    /// Everything that is addressed to the account with this case-folded name.
    Person(Box<str>),
}

/// Where a destination leads.
#[derive(Clone)]
pub enum RouteTarget {
    /// The destinations from the account with this case-folded name.
    Person(Box<str>),
    /// A destination outside the hub.
    External(Target),
}

/// Parses `person:NAME` into the case-folded name. Returns `None` for any other form.
fn parse_person(text: &str) -> Option<Result<Box<str>, ProtocolError>> {
    let name = text.strip_prefix(SubjectKind::Person.prefix())?;
    Some(validate_client_name(name).map(fold_case))
}

impl RouteSource {
    /// Parses a channel, a pattern or `person:NAME`.
    pub fn parse(text: &str) -> Result<RouteSource, ProtocolError> {
        match parse_person(text) {
            Some(name) => name.map(Self::Person),
            None => Pattern::parse(text).map(Self::Channels),
        }
    }

    /// Returns a channel that the source matches, for a test notification.
    pub fn example_channel(&self) -> Option<String> {
        match self {
            Self::Channels(pattern) => Some(pattern.as_str().replace(['*', '>'], "test")),
            Self::Person(_) => None,
        }
    }
}

impl fmt::Display for RouteSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&match self {
            Self::Channels(pattern) => SubjectKind::Channel.qualify(pattern.as_str()),
            Self::Person(name) => SubjectKind::Person.qualify(name),
        })
    }
}

impl RouteTarget {
    /// Parses `person:NAME` or a [`Target`].
    pub fn parse(text: &str) -> Result<RouteTarget, ProtocolError> {
        match parse_person(text) {
            Some(name) => name.map(Self::Person),
            None => Target::parse(text)
                .map(Self::External)
                .map_err(|error| ProtocolError::bad_argument(error.0)),
        }
    }

    /// Returns the name of the endpoint's type, such as `person` or `webhook`.
    pub fn kind(&self) -> &'static str {
        self.target().map_or("person", Target::kind)
    }

    /// Returns the endpoint's text without its secrets.
    pub fn masked(&self) -> String {
        match self {
            Self::Person(name) => format!("person:{name}"),
            Self::External(target) => target.masked(),
        }
    }

    /// Returns a value that is equal for endpoints with the same destination.
    pub fn fingerprint(&self) -> String {
        self.target()
            .map_or_else(|| self.masked(), Target::fingerprint)
    }

    /// Returns the destination, if it is outside the hub.
    pub fn target(&self) -> Option<&Target> {
        match self {
            Self::Person(_) => None,
            Self::External(target) => Some(target),
        }
    }
}

/// A destination as cached by a server.
pub struct Destination {
    pub id: DestinationId,
    pub owner: Login,
    pub source: RouteSource,
    pub endpoint: RouteTarget,
    pub conditions: RouteConditions,
    pub definition: Definition,
    /// Whether the latest attempt had succeeded when the destination was loaded.
    pub was_working: bool,
    hours: Option<Hours>,
}

impl Destination {
    /// Parses a stored destination. Fails if the row is corrupt or this server lacks its time zone.
    pub(crate) fn parse(stored: StoredDestination) -> Result<Destination, ProtocolError> {
        let StoredDestination {
            id,
            definition,
            status,
            ..
        } = stored;
        let corrupt = |error: serde_json::Error| ProtocolError::bad_argument(error.to_string());

        let conditions: RouteConditions =
            serde_json::from_str(&definition.conditions).map_err(corrupt)?;
        let hours = conditions
            .hours
            .as_deref()
            .map(|hours| Hours::parse(hours, time_zone(conditions.tz.as_deref())?.0))
            .transpose()?;
        Ok(Destination {
            id,
            owner: login(serde_json::from_str(&definition.owner).map_err(corrupt)?),
            source: RouteSource::parse(&definition.source)?,
            endpoint: RouteTarget::parse(&definition.target)?,
            conditions,
            definition,
            was_working: status.success_ms.is_some() && !status.is_failing,
            hours,
        })
    }

    /// Returns the case-folded name of the account that the source or the target names.
    pub fn person(&self) -> Option<&str> {
        self.definition.person.as_deref()
    }

    /// Returns `true` if the destination is a channel's webhook, which receives every message in full.
    pub(crate) fn is_for_program(&self) -> bool {
        self.definition.secret.is_some() && self.person().is_none()
    }

    /// Returns `true` if one page on the destination can stand for others. A program wants each, and
    /// ntfy's app is woken for one channel at a time.
    pub(crate) fn can_bundle(&self) -> bool {
        let target = self.endpoint.target();
        !self.is_for_program() && target.is_some_and(|target| !target.needs_channel())
    }

    /// Returns `true` if the destination's target keeps a record of alerts, and therefore wants a first
    /// page even if the alert is over.
    pub(crate) fn keeps_record(&self) -> bool {
        self.is_for_program() && Path::direct(self).only_forwards()
    }

    /// Returns `true` if `principal` is the account that the source or the target names.
    pub fn is_for(&self, principal: &Principal) -> bool {
        let account = principal.account().zip(self.person());
        account.is_some_and(|(account, person)| account.name.eq_ignore_ascii_case(person))
    }

    /// Returns the person to whom the destination delegates its owner's right to acknowledge the alerts
    /// of `channel`. Returns `None` if the owner lacks that right, or is that person.
    pub(crate) fn assignee(&self, channel: &str, access: &AccessControl) -> Option<&str> {
        let person = self.person()?;
        let may_write = access.allows(
            Some(&self.owner),
            Permission::Write,
            SubjectKind::Channel,
            channel,
        );
        (may_write && !self.is_for(&self.owner.principal)).then_some(person)
    }

    /// Returns the addresses that the destination may connect to, which depends on its owner's current
    /// role.
    pub(crate) fn network(&self, access: &AccessControl) -> Network {
        if access.is_admin(Some(&self.owner)) {
            Network::Any
        } else {
            Network::Public
        }
    }

    /// Checks that the destination may currently send a message of `channel`, or a direct message if that
    /// is `None`. The error explains why not.
    pub fn authorize(
        &self,
        channel: Option<&str>,
        access: &AccessControl,
        now_ms: i64,
    ) -> Result<(), String> {
        if let (RouteSource::Channels(source), Some(channel)) = (&self.source, channel)
            && source.as_str() != channel
            && access.is_private(channel)
        {
            return Err("wildcards do not match a private channel".to_owned());
        }
        self.authorize_with(access, now_ms, |reader| {
            channel.is_none_or(|channel| {
                access.allows(
                    Some(reader),
                    Permission::Read,
                    SubjectKind::Channel,
                    channel,
                )
            })
        })
    }

    /// Checks that the destination may currently send some of the messages of its source.
    pub fn authorize_source(&self, access: &AccessControl, now_ms: i64) -> Result<(), String> {
        match &self.source {
            RouteSource::Channels(pattern) if pattern.has_wildcards() => {
                self.authorize_with(access, now_ms, |reader| {
                    access.may_read_some_channels(Some(reader), pattern.as_str())
                })
            }
            RouteSource::Channels(channel) => {
                self.authorize(Some(channel.as_str()), access, now_ms)
            }
            RouteSource::Person(_) => self.authorize(None, access, now_ms),
        }
    }

    fn authorize_with(
        &self,
        access: &AccessControl,
        now_ms: i64,
        can_read: impl Fn(&Login) -> bool,
    ) -> Result<(), String> {
        let check_reader = |reader: &Login| {
            access
                .check_not_revoked(&reader.principal, now_ms)
                .map_err(|error| error.message.into_owned())?;
            if !can_read(reader) {
                return Err(format!("{} may not read the channel", reader.principal));
            }
            Ok(())
        };
        check_reader(&self.owner)?;

        let owner = &self.owner.principal;
        let person = match self.person() {
            Some(person) if !self.is_for(owner) => person,
            _ => return Ok(()),
        };
        let account = access
            .cache()
            .account(person)
            .map(|account| account.password_principal().without_credential());
        check_reader(&login(
            account.ok_or_else(|| format!("the account {person} was deleted"))?,
        ))?;

        let may_name_person = match self.source {
            RouteSource::Channels(_) => access.allows(
                Some(&self.owner),
                Permission::Write,
                SubjectKind::Person,
                person,
            ),
            RouteSource::Person(_) => access.is_admin(Some(&self.owner)),
        };
        if !may_name_person {
            return Err(format!("{owner} may not route messages for {person}"));
        }
        Ok(())
    }

    /// Returns on whose behalf the destination's links acknowledge: the person that it names, or else its
    /// owner. Returns `None` if that person's account was deleted.
    pub fn link_login(&self, access: &AccessControl) -> Option<Login> {
        let principal = match self.person() {
            Some(name) => access.cache().account(name)?.password_principal(),
            None => self.owner.principal.clone(),
        };
        Some(access.login(principal.without_credential()))
    }

    /// Returns what an acknowledgment link signs besides the ids of its alert and its destination, which
    /// are reused after a restore: the recipient, and when the alert opened, in Unix milliseconds.
    pub fn link_context(&self, opened_ms: i64) -> String {
        format!(
            "{opened_ms}\n{}\n{}",
            self.source, self.definition.fingerprint
        )
    }
}

/// Returns the permission on `channel` that it takes to acknowledge, resolve or silence its alerts.
/// Nobody may write to the channel of the hub's own alerts, and only admins may read it.
pub fn respond_permission(channel: &str) -> Permission {
    if channel == HUB_ALERTS {
        Permission::Read
    } else {
        Permission::Write
    }
}

/// Checks that `login` may respond in an alert's channel, or that somebody who still may has assigned
/// the alert to its account.
pub fn authorize_ack(
    sql: &mut dyn Sql,
    access: &AccessControl,
    login: Option<&Login>,
    channel: &str,
    alert: AlertId,
) -> Result<Result<(), ProtocolError>, Error> {
    let allowed = access.authorize(
        login,
        None,
        respond_permission(channel),
        SubjectKind::Channel,
        channel,
    );
    if allowed.is_err()
        && let Some(account) = login.and_then(Login::account)
    {
        let now_ms = repository::now_ms(sql)?;
        for assigner in alerts::assigners(sql, alert, &fold_case(account))? {
            if let Ok(assigner) = serde_json::from_str(&assigner)
                && access.still_allows(&assigner, &[Permission::Write], channel, now_ms)
            {
                return Ok(Ok(()));
            }
        }
    }
    Ok(allowed)
}

/// Creates a login that is only used to evaluate rules, and therefore needs no unique number.
fn login(principal: Principal) -> Login {
    Login {
        number: 0,
        principal,
    }
}

/// The one or two destinations that take a message out of the hub.
#[derive(Clone, Copy)]
pub struct Path<'a> {
    /// The destination from the message's channel. For a direct message or a mention, it equals `last`.
    pub first: &'a Destination,
    /// The destination that leads to the target. It equals `first` unless that leads to a person.
    pub last: &'a Destination,
}

impl<'a> Path<'a> {
    /// Creates a path of one destination.
    pub(crate) fn direct(destination: &'a Destination) -> Path<'a> {
        Path {
            first: destination,
            last: destination,
        }
    }

    /// Returns `false` if the path sends only alerts.
    pub(crate) fn takes_ordinary_messages(&self) -> bool {
        self.destinations()
            .all(|destination| destination.conditions.after_s.is_none())
    }

    /// Returns the lowest priority that the path sends.
    pub(crate) fn min_priority(&self) -> u8 {
        let limits = self
            .destinations()
            .filter_map(|destination| destination.conditions.priority);
        limits.max().unwrap_or(1)
    }

    /// Returns how long an alert must be unacknowledged before the path sends it, in seconds. The
    /// delays of two destinations add up.
    pub(crate) fn after_s(&self) -> u64 {
        self.destinations()
            .filter_map(|destination| destination.conditions.after_s)
            .sum()
    }

    /// Returns `true` if the path copies a channel to a shared target, such as a team's chat. It
    /// reports every change of an alert once. All other paths page until an acknowledgment.
    pub fn only_forwards(&self) -> bool {
        let target = self.last.endpoint.target();
        self.last.person().is_none()
            && self.takes_ordinary_messages()
            && self.repeat_s().is_none()
            && target.is_some_and(|target| !target.is_private() && !target.needs_channel())
    }

    /// Returns `true` if the path pages somebody within an hour of an alert's opening.
    pub fn pages_soon(&self) -> bool {
        !self.only_forwards() && self.after_s() as i64 * 1000 <= MAX_PAGE_DELAY_MS
    }

    /// Returns the configured interval of an alert's repeats and how long they continue, in
    /// seconds. If both destinations have one, the shorter interval applies.
    pub(crate) fn repeat_s(&self) -> Option<(u64, Option<u64>)> {
        self.destinations()
            .filter_map(|destination| {
                Some((
                    destination.conditions.repeat_s?,
                    destination.conditions.until_s,
                ))
            })
            .min()
    }

    /// Returns when the quiet hours that apply at `now_ms` end, in milliseconds since the Unix
    /// epoch.
    pub(crate) fn quiet_until(&self, priority: u8, now_ms: i64) -> Option<i64> {
        if priority >= URGENT_PRIORITY {
            return None;
        }
        self.destinations()
            .filter_map(|destination| destination.hours.as_ref()?.quiet_until(now_ms))
            .max()
    }

    /// Returns `true` if the owner of a destination was deleted. The destination has then passed to the
    /// operator, and the cached path is out of date.
    pub(crate) fn has_deleted_owner(&self, access: &AccessControl) -> bool {
        let cache = access.cache();
        self.destinations().any(|destination| {
            cache
                .check_credential_exists(&destination.owner.principal)
                .is_err()
        })
    }

    /// Applies [`Destination::authorize`] to both destinations.
    pub(crate) fn authorize(
        &self,
        channel: Option<&str>,
        access: &AccessControl,
        now_ms: i64,
    ) -> Result<(), String> {
        self.destinations()
            .try_for_each(|destination| destination.authorize(channel, access, now_ms))
    }

    fn destinations(&self) -> impl Iterator<Item = &'a Destination> {
        let last = Some(self.last).filter(|last| last.id != self.first.id);
        std::iter::once(self.first).chain(last)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn sources_round_trip(text in "#?(person:|service:){0,2}#?[aB.*>]{0,3}") {
            if let Ok(source) = RouteSource::parse(&text) {
                prop_assert_eq!(RouteSource::parse(&source.to_string()), Ok(source));
            }
        }
    }
}
