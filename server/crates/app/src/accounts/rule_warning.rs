//! Warnings about rules that do not have the effect that they appear to have.

use hubbub_auth::AccessControl;
use hubbub_auth::records::{Account, EVERYONE, Role};
use hubbub_broker::{ChannelManager, Login};
use hubbub_shared::encoding::text::shell_word;
use hubbub_shared::protocol::access::{Access, Permission, Subject, SubjectKind, is_push_topic};
use hubbub_shared::protocol::feedback::{Warning, WarningCode};
use std::ops::Bound;

/// Maximum number of accounts or channels that a warning names.
const MAX_NAMES: usize = 10;
/// Maximum number of channels that are checked for being UnifiedPush topics.
const MAX_CHECKED_CHANNELS: usize = 10_000;

/// Returns the warning for a rule that `caller` has just set, if it needs one.
pub(super) fn check(
    access: &AccessControl,
    caller: Option<&Login>,
    grantee: &str,
    subject: &Subject,
    level: Access,
) -> Option<Warning> {
    let is_everyone = grantee.eq_ignore_ascii_case(EVERYONE);
    let cache = access.cache();
    let is_admin = cache
        .account(grantee)
        .is_some_and(|account| account.role == Role::Admin);

    match level {
        Access::None if is_admin => Some(WarningCode::NoEffect.saying(format!(
            "{grantee} is an admin, and rules do not restrict admins; change the role first"
        ))),
        Access::None if is_everyone => overridden_denial(access, caller, subject),
        Access::None => None,
        _ => {
            let private = cache.private_channel(&subject.pattern)?;
            let is_outsider = !is_admin && !private.has_member(grantee);
            (subject.kind == SubjectKind::Channel && is_outsider).then(|| {
                let message = format!("{subject} is private, so only its members can use it");
                let channel = shell_word(&subject.pattern);
                let hint = format!("add one with: hubbub private add {channel} NAME");
                WarningCode::NoEffect.saying(message).with_hint(hint)
            })
        }
    }
}

/// Names the existing channels that the first rule for `up*` turns into UnifiedPush topics.
pub(super) fn captured_channels(channels: &ChannelManager) -> Option<Warning> {
    let channels = channels.list_from(Bound::Included("up"), MAX_CHECKED_CHANNELS);
    let names = channels.iter().map(|channel| &*channel.name);
    let names = Vec::from_iter(names.filter(|name| is_push_topic(name)).take(MAX_NAMES));
    (!names.is_empty()).then(|| {
        WarningCode::SideEffect.saying(format!(
            "these channels now count as UnifiedPush topics, which wildcards skip: {}",
            names.join(", ")
        ))
    })
}

/// Names the accounts that keep their access to `subject` although it is denied to everyone.
fn overridden_denial(
    access: &AccessControl,
    caller: Option<&Login>,
    subject: &Subject,
) -> Option<Warning> {
    let cache = access.cache();
    // An admin expects to keep access. If the operator sets the rule and there is only one admin,
    // they are presumably the same person.
    let is_caller = |account: &Account| match caller.and_then(Login::account) {
        Some(name) => account.name == name,
        None => account.role == Role::Admin && !access.has_other_admin(&account.name),
    };
    let keeping = |permission| -> Vec<&Account> {
        let keeps_access = |account: &&Account| {
            let login = access.login(account.password_principal());
            access.allows(Some(&login), permission, subject.kind, &subject.pattern)
        };
        let others = cache.accounts().filter(|account| !is_caller(account));
        others.filter(keeps_access).collect()
    };
    let (permission, accounts) = [Permission::Read, Permission::Write]
        .into_iter()
        .map(|permission| (permission, keeping(permission)))
        .find(|(_, accounts)| !accounts.is_empty())?;

    let label = |account: &&Account| match account.role {
        Role::Admin => format!("{} (admin)", account.name),
        _ => account.name.clone(),
    };
    let mut names: Vec<_> = accounts.iter().take(MAX_NAMES).map(label).collect();
    if accounts.len() > MAX_NAMES {
        names.push(format!("and {} more", accounts.len() - MAX_NAMES));
    }
    let message = format!(
        "{} can still {permission} {subject}, because roles and an account's own rules take \
         precedence over the rules for everyone",
        names.join(", ")
    );
    let is_channel = subject.kind == SubjectKind::Channel && !subject.pattern.contains(['*', '>']);
    let subject = subject.to_string();
    let subject = shell_word(&subject);
    let hint = if is_channel {
        format!("to choose who can, use: hubbub private create {subject} NAME…")
    } else {
        format!("restrict an account with: hubbub deny NAME {subject}")
    };
    Some(WarningCode::Exposed.saying(message).with_hint(hint))
}
