//! A parsed destination, and the rules for what it may send.

use super::db::destinations::has_had_error_since;
use super::db::destinations::{Definition, DestinationId, StoredDestination};
use crate::paging::time::Filter;
use hubbub_auth::AccessControl;
use hubbub_broker::{AccountId, Login, Principal};
use hubbub_notify::{Network, Target};
use hubbub_shared::Timestamp;
use hubbub_shared::message::notification::URGENT_PRIORITY;
use hubbub_shared::names::{Pattern, display_name, quote};
use hubbub_shared::protocol::access::{Permission, SubjectKind};
use hubbub_shared::protocol::conversation::NotifyLevel;
use hubbub_shared::protocol::error::ProtocolError;
use hubbub_shared::protocol::oncall::Obstacle;
use hubbub_store::queue::Job;
use hubbub_store::{Error as StoreError, Sql};
use std::fmt;

/// An outside target with its queue of deliveries, as cached by a server.
pub struct Destination {
    pub id: DestinationId,
    pub purpose: Purpose,
    pub target: Target,
    pub filter: Filter,
    pub definition: Definition,
    /// Whether the latest attempt had succeeded when the destination was loaded.
    pub was_working: bool,
}

/// The role of a destination: a route, a contact method or the target of a policy.
#[derive(Debug, Clone, PartialEq)]
pub enum Purpose {
    /// Forwards the messages of the channels that match a pattern. It belongs to the hub.
    Route(Pattern),
    /// Reaches one person, to whom it belongs.
    ContactMethod {
        /// The case-folded name of the account.
        person: Box<str>,
        /// Whether the person has added it. Otherwise, somebody else may be reading along.
        is_own: bool,
        /// The conversations that are not muted.
        followed: Vec<Pattern>,
        /// Those of them whose notification level is `all`.
        followed_fully: Vec<Pattern>,
    },
    /// A recipient in the steps of escalation policies.
    PolicyTarget,
}

impl Destination {
    /// Parses a stored destination. Fails if the row is corrupt.
    pub fn parse(stored: StoredDestination) -> Result<Destination, ProtocolError> {
        let definition = stored.definition;
        let corrupt = |error: serde_json::Error| ProtocolError::bad_argument(error.to_string());
        let followed_fully = stored
            .followed
            .iter()
            .filter(|(_, level)| *level == NotifyLevel::All);
        let purpose = match (&definition.source, &definition.person) {
            (Some(source), _) => Purpose::Route(Pattern::parse(source)?),
            (None, Some(person)) => Purpose::ContactMethod {
                person: person.as_str().into(),
                is_own: definition.author.has_account_name(person),
                followed: parse_patterns(stored.followed.iter()),
                followed_fully: parse_patterns(followed_fully),
            },
            (None, None) => Purpose::PolicyTarget,
        };
        Ok(Destination {
            id: stored.id,
            purpose,
            target: Target::parse(&definition.target)
                .map_err(|error| ProtocolError::bad_argument(error.0))?,
            filter: serde_json::from_str(&definition.conditions).map_err(corrupt)?,
            definition,
            was_working: stored.status.success_at.is_some() && !stored.status.is_failing,
        })
    }

    /// Returns the case-folded name of a contact method's account.
    pub fn person(&self) -> Option<&str> {
        self.definition.person.as_deref()
    }

    /// Names the destination so that its owner recognizes it, as in `device "Pocket"`, `e-mail address
    /// ann@example.org` or `route from ops to the Telegram chat 42`.
    pub fn describe(&self) -> String {
        match (self.source(), &self.definition.label) {
            (Some(source), _) => {
                let source = display_name(source.as_str());
                format!("route from {source} to the {}", self.target.describe())
            }
            (None, Some(label)) if self.definition.is_device => format!("device {}", quote(label)),
            (None, _) => self.target.describe(),
        }
    }

    /// Returns the pattern of a route.
    pub fn source(&self) -> Option<&Pattern> {
        match &self.purpose {
            Purpose::Route(pattern) => Some(pattern),
            _ => None,
        }
    }

    /// Returns `true` if the destination is verified, and its target has not been reported as gone.
    pub fn is_enabled(&self) -> bool {
        self.definition.is_verified && !self.definition.is_ended
    }

    /// Returns `true` if a new password of its person deletes the contact method, because whoever knew
    /// the old one may be reading it.
    pub(crate) fn ends_with_password(&self) -> bool {
        self.definition.is_device || self.target.private_topic().is_some()
    }

    /// Returns the patterns of the channels from which the destination forwards anything.
    pub(crate) fn subscriptions(&self) -> &[Pattern] {
        match &self.purpose {
            Purpose::Route(pattern) => std::slice::from_ref(pattern),
            Purpose::ContactMethod { followed, .. } if self.takes_chat() => followed,
            _ => &[],
        }
    }

    /// Returns `true` if the destination forwards the alerts and all messages of a channel that it
    /// subscribes to. Otherwise it forwards only urgent messages.
    pub(crate) fn forwards_everything(&self, channel: &str) -> bool {
        match &self.purpose {
            Purpose::ContactMethod { followed_fully, .. } => {
                followed_fully.iter().any(|it| it.matches(channel))
            }
            _ => true,
        }
    }

    /// Returns the lowest priority of the messages that the destination forwards from a channel that
    /// it subscribes to.
    pub(crate) fn min_priority(&self, channel: &str) -> u8 {
        if self.forwards_everything(channel) {
            self.filter.min_priority()
        } else {
            self.filter.min_priority().max(URGENT_PRIORITY)
        }
    }

    /// Returns `false` if the destination receives only pages. Chat must not use up the operator's
    /// money, or the monthly messages of Pushover.
    pub(crate) fn takes_chat(&self) -> bool {
        self.definition.after_s == 0 && !self.target.is_paid() && !self.target.has_emergencies()
    }

    /// Returns `true` if anything but pages waits while only the reserve of its service's quota is left.
    /// A private topic does without the wake-up instead, and a contact method without chat has only a
    /// few notices.
    pub(crate) fn yields_to_pages(&self) -> bool {
        self.target.private_topic().is_none() && (self.person().is_none() || self.takes_chat())
    }

    /// Returns `true` for a contact method that its person has added.
    pub(crate) fn is_own(&self) -> bool {
        matches!(self.purpose, Purpose::ContactMethod { is_own: true, .. })
    }

    /// Returns `true` if the destination can be sent security notices, which never call.
    pub(crate) fn takes_security_notices(&self) -> bool {
        self.is_enabled() && self.target.kind() != "call" && !self.target.needs_channel()
    }

    /// Returns `true` if a message passes the priority filter and is outside the quiet hours.
    pub(crate) fn accepts(&self, priority: u8, now: Timestamp) -> bool {
        priority >= self.filter.min_priority() && self.filter.quiet_until(priority, now).is_none()
    }

    /// Returns `true` if the target is a webhook that is not a person's. It receives every message in
    /// full.
    pub(crate) fn is_for_program(&self) -> bool {
        self.definition.secret.is_some() && self.person().is_none()
    }

    /// Returns `true` if several pages may be bundled into one notification. That excludes webhooks
    /// for programs, which need every page, and ntfy's app, whose notifications are for one
    /// channel.
    pub(crate) fn can_bundle(&self) -> bool {
        !self.is_for_program() && !self.target.needs_channel()
    }

    /// Returns `true` for a route to a program. It receives an alert's first page even if the alert
    /// is no longer open, so that its record is complete.
    pub(crate) fn keeps_record(&self) -> bool {
        self.is_for_program() && self.source().is_some()
    }

    /// Returns `true` if a page may be out of date, because the destination has failed since its `job`
    /// was queued. That does not matter if it [keeps a record](Destination::keeps_record).
    pub(crate) fn has_delayed(&self, sql: &mut dyn Sql, job: &Job) -> Result<bool, StoreError> {
        Ok(!self.keeps_record() && has_had_error_since(sql, self.id, job.created_at)?)
    }

    /// Returns the addresses that the destination may connect to.
    pub(crate) fn network(&self) -> Network {
        if self.definition.is_trusted {
            Network::Any
        } else {
            Network::Public
        }
    }

    /// Checks that the destination may currently send a message of `channel`, or a direct message if
    /// that is `None`.
    pub fn authorize(
        &self,
        channel: Option<&str>,
        access: &AccessControl,
        now: Timestamp,
    ) -> Result<(), Obstacle> {
        match &self.purpose {
            Purpose::Route(source)
                if channel.is_some_and(|name| is_hidden(source, name, access)) =>
            {
                Err(Obstacle::CannotRead)
            }
            Purpose::ContactMethod { person, .. } => {
                let account = access.cache().account(person).map(|account| account.id());
                authorize_person(&account.ok_or(Obstacle::Deleted)?, channel, access, now)
            }
            _ => Ok(()),
        }
    }

    /// Returns on whose behalf the destination's links acknowledge: its person, or else the operator.
    /// Returns `None` if that person's account was deleted.
    pub fn link_login(&self, access: &AccessControl) -> Option<Login> {
        let principal = match self.person() {
            Some(name) => access.cache().password_principal(name)?,
            None => Principal::Operator,
        };
        Some(access.login(principal.without_credential()))
    }

    /// Returns the data that an acknowledgment link signs in addition to the ids of its alert and
    /// its destination, which can be reused after a restore. It consists of the alert's opening
    /// time in Unix milliseconds, the recipient, and the ids of the bundled alerts in `counted`.
    pub fn link_context(&self, opened_at: Timestamp, counted: &[i64]) -> String {
        let person = self.person().unwrap_or_default();
        let opened_ms = opened_at.unix_ms();
        let mut context = format!("{opened_ms}\n{person}\n{}", self.definition.fingerprint);
        context.extend(counted.iter().map(|id| format!("\n{id}")));
        context
    }
}

impl fmt::Display for Destination {
    /// Names the destination without its address, as in `contact method 7 of ann (mail)`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let id = self.id;
        match &self.purpose {
            Purpose::Route(_) => write!(f, "route {id}")?,
            Purpose::ContactMethod { person, .. } => write!(f, "contact method {id} of {person}")?,
            Purpose::PolicyTarget => write!(f, "target {id} of an escalation policy")?,
        }
        write!(f, " ({})", self.target.kind())
    }
}

fn parse_patterns<'a>(followed: impl Iterator<Item = &'a (String, NotifyLevel)>) -> Vec<Pattern> {
    followed
        .flat_map(|(text, _)| Pattern::parse(text))
        .collect()
}

/// Returns `true` if `channel` is private, and `pattern` matches it only with wildcards.
pub(super) fn is_hidden(pattern: &Pattern, channel: &str, access: &AccessControl) -> bool {
    pattern.as_str() != channel && access.is_private(channel)
}

/// Checks that an account exists, is not banned at `at`, and may read `channel` if there is one.
pub(crate) fn authorize_person(
    id: &AccountId,
    channel: Option<&str>,
    access: &AccessControl,
    at: Timestamp,
) -> Result<(), Obstacle> {
    let principal = match access.cache().account(&id.name) {
        Some(account) if account.serial == id.serial => account.password_principal(),
        _ => return Err(Obstacle::Deleted),
    };
    if access.check_not_revoked(&principal, at).is_err() {
        return Err(Obstacle::Banned);
    }
    // A login that only evaluates rules needs no unique number.
    let login = Login {
        number: 0,
        principal,
        proof: None,
    };
    if let Some(name) = channel
        && !access.allows(Some(&login), Permission::Read, SubjectKind::Channel, name)
    {
        return Err(Obstacle::CannotRead);
    }
    Ok(())
}
