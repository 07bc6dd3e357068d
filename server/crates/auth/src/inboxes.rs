//! Hides the replies to NATS requests from other accounts.
//!
//! A NATS client receives replies under `_INBOX.ID`, where `ID` is random. To read them, a caller
//! must know that ID: a wildcard cannot stand for it, and lists do not show it.

use super::{AccessControl, AclCache};
use hubbub_broker::Login;
use hubbub_shared::names::{Pattern, is_nats_inbox};
use hubbub_shared::protocol::access::{Subject, SubjectKind};

impl AccessControl {
    /// Like [`hubbub_broker::PrivateChannels::matches`], for a pattern that may not have been
    /// authorized, such as a stored MQTT filter. It matches an inbox only if the caller may
    /// subscribe to it.
    pub fn matches(&self, login: Option<&Login>, pattern: &Pattern, channel: &str) -> bool {
        self.private.matches(pattern, channel)
            && (!is_nats_inbox(channel) || self.may_read_some_channels(login, pattern.as_str()))
    }
}

impl AclCache {
    /// Returns `true` if `subject` has a wildcard in place of an inbox's ID, and the caller may not
    /// read the inboxes of others.
    pub(super) fn spans_foreign_inboxes(&self, login: Option<&Login>, subject: &Subject) -> bool {
        self.hides_inbox(login, subject.kind, &subject.pattern)
            && matches!(subject.pattern.split('.').nth(1), Some("*" | ">"))
    }

    /// Returns `true` if `name` is a NATS inbox, and the caller may not discover inboxes.
    pub(super) fn hides_inbox(&self, login: Option<&Login>, kind: SubjectKind, name: &str) -> bool {
        kind == SubjectKind::Channel
            && is_nats_inbox(name)
            && self.has_accounts()
            && !self.is_admin(login)
    }
}
