//! Finds the rules that appear to grant something which their account cannot do.

use super::records::{Account, Role, Token};
use super::{AccessControl, rules};
use hubbub_shared::names::is_system_channel;
use hubbub_shared::protocol::access::{Permission, Rule, SubjectKind};

impl AccessControl {
    /// Returns what a token cannot do although its restrictions name it, and why. For a program's
    /// token without restrictions, the rules of its account take their place.
    pub fn token_warning(&self, token: &Token) -> Option<String> {
        let cache = self.cache();
        let account = cache.account(&token.account)?;
        let rules = match &token.restrictions {
            Some(restrictions) => restrictions,
            None if account.role == Role::User => cache.rules_of(&account.name),
            None => return None,
        };
        let warnings = rules
            .iter()
            .filter_map(|rule| self.rule_warning(account, rule));
        warnings.reduce(|first, second| format!("{first}; {second}"))
    }

    /// Returns what `account` cannot do anywhere in the subject of a `rule` that grants it, and why.
    pub fn rule_warning(&self, account: &Account, rule: &Rule) -> Option<String> {
        let subject = &rule.subject;
        // Other checks than the rules apply to these.
        if is_system_channel(&subject.pattern) || subject.is_push_topics() {
            return None;
        }

        let cache = self.cache();
        let login = self.login(account.password_principal());
        let is_outsider = cache.is_outsider(Some(&login), subject);
        let is_lacking = |permission| {
            let is_granted = self.test_rules(&cache, Some(&login), |own_rules| {
                rules::grants_any_part(own_rules, permission, subject)
            });
            rule.access.grants(permission) && (is_outsider || !is_granted)
        };
        let lacking = (is_lacking(Permission::Read), is_lacking(Permission::Write));
        let action = match (subject.kind, lacking) {
            (_, (false, false)) => return None,
            (SubjectKind::Channel, (true, false)) => "read",
            (SubjectKind::Channel, (false, true)) => "publish to",
            (SubjectKind::Channel, (true, true)) => "read or publish to",
            (_, (true, false)) => "read from",
            (_, (false, true)) => "write to",
            (_, (true, true)) => "use",
        };

        let name = &account.name;
        let cause = if is_outsider {
            format!("it is private, and {name} is not one of its members")
        } else {
            format!("the account {name} lacks that permission")
        };
        Some(format!("cannot {action} {subject}, because {cause}"))
    }
}
