//! The permission checks for private channels.
//!
//! Privacy only restricts: a caller needs the permission of the rules, and must also be a member or
//! an admin. It does not affect the authorization of a pattern, because wildcards never match a
//! private channel (see [`hubbub_broker::PrivateChannels`]).

use super::records::{Account, Role};
use super::{AccessControl, AclCache, rules};
use hubbub_broker::Login;
use hubbub_shared::protocol::access::{Permission, Subject, SubjectKind};

impl AclCache {
    /// Returns `true` if any rule names `up*`. Until then, its topics are ordinary channels.
    pub fn has_push_rule(&self) -> bool {
        let mut rules = self.rules.values().flatten();
        rules.any(|rule| rule.subject.is_push_topics())
    }

    /// Returns `true` if `subject` is a private channel, and the caller is neither one of its
    /// members nor an admin.
    pub(super) fn is_outsider(&self, login: Option<&Login>, subject: &Subject) -> bool {
        if subject.kind != SubjectKind::Channel {
            return false;
        }
        let Some(channel) = self.private_channel(&subject.pattern) else {
            return false;
        };
        let account = login.and_then(Login::account);
        let is_member = account.is_some_and(|name| channel.has_member(name));
        !is_member && !self.has_admin_role(login)
    }
}

impl AccessControl {
    /// Returns `true` if `channel` is a UnifiedPush topic, which only admins may discover.
    pub fn hides_push_topic(&self, login: Option<&Login>, channel: &str) -> bool {
        self.private.is_push_topic(channel) && !self.is_admin(login)
    }

    /// Returns `true` if wildcards skip a channel: it has members, or is a UnifiedPush topic.
    pub fn is_private(&self, channel: &str) -> bool {
        self.private.contains(channel)
    }

    /// Returns `true` if only its members and the admins can read a channel.
    pub fn is_members_only(&self, channel: &str) -> bool {
        self.cache().private_channel(channel).is_some()
    }

    /// Returns `true` if the rules let an account read a channel, whether or not it is private.
    pub fn rules_allow_reading(&self, account: &Account, channel: &str) -> bool {
        let cache = self.cache();
        let login = self.login(account.password_principal());
        account.role == Role::Admin
            || Subject::new(SubjectKind::Channel, channel).is_ok_and(|subject| {
                let rules = self.effective_rules(&cache, Some(&login));
                rules::evaluate(rules, Permission::Read, &subject).is_ok()
            })
    }
}
