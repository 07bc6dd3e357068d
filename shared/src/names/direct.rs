//! The names of the channels that belong to accounts.
//!
//! The direct messages between two accounts are stored in the channel `$dm.KEY.KEY`, and changes to
//! an account's conversations are announced on `$account.KEY`. A *key* is an account's case-folded
//! name, a tilde and the account's serial number in hexadecimal. The serial number keeps a later
//! account of the same name out of these channels. The questions to an account are in `$ask.KEY`.
//!
//! A person's *private topic* for the ntfy app is stored in `$ntfy.ID`, after the id of its contact
//! method. The name that the app knows is a secret, and is never the name of a channel.

use super::{HUB_SENDER, fold_case, token};
use crate::protocol::access::{SECRET_ALPHABET, SECRET_BYTES, TOKEN_PREFIX};
use std::borrow::Cow;

/// The start of the name of every direct conversation.
pub const DIRECT_PREFIX: &str = "$dm.";

/// The start of the name of every channel that announces changes to an account's conversations.
pub const ACCOUNT_PREFIX: &str = "$account.";

/// The start of the name of every channel that has the questions to one account.
pub const QUESTIONS_PREFIX: &str = "$ask.";

/// The start of the name of every channel that stores a private topic.
pub const TOPIC_CHANNEL_PREFIX: &str = "$ntfy.";

/// The start of the name by which the ntfy app knows a private topic.
pub const PRIVATE_TOPIC_PREFIX: &str = "hubbub_";

/// Returns `true` if `name` has the form of a private topic: [`PRIVATE_TOPIC_PREFIX`], and a secret
/// like that of a token.
#[inline]
pub fn is_private_topic(name: &str) -> bool {
    name.strip_prefix(PRIVATE_TOPIC_PREFIX)
        .is_some_and(|secret| {
            secret.len() == SECRET_BYTES - TOKEN_PREFIX.len()
                && secret.bytes().all(|byte| SECRET_ALPHABET.contains(&byte))
        })
}

/// Returns the token that stands for an account in channel names.
pub fn account_key(name: &str, serial: u64) -> String {
    let mut key = String::new();
    token::encode(&format!("{}~{serial:x}", fold_case(name)), false, &mut key);
    key
}

/// Returns the case-folded name of the account that `key` stands for.
pub fn key_name(key: &str) -> Option<Cow<'_, str>> {
    token::decode(key.rsplit_once('~')?.0)
}

/// Returns the channel of the direct conversation between the accounts with these keys.
pub fn direct_channel(a: &str, b: &str) -> String {
    format!("{DIRECT_PREFIX}{}.{}", a.min(b), a.max(b))
}

/// Returns the channel of the direct conversation in which the hub keeps its security notices to
/// the account with this key.
pub fn notices_channel(key: &str) -> String {
    direct_channel(&account_key(HUB_SENDER, 0), key)
}

/// Returns `true` if `channel` is the [`notices_channel`] of any account.
pub fn is_notices_channel(channel: &str) -> bool {
    participants(channel).is_some_and(|keys| keys.contains(&&*account_key(HUB_SENDER, 0)))
}

/// Returns `true` if `channel` is a direct conversation, or a pattern of them.
#[inline]
pub fn is_direct_channel(channel: &str) -> bool {
    channel.starts_with(DIRECT_PREFIX)
}

/// Returns `true` if `channel` has the questions to one account.
#[inline]
pub fn is_questions_channel(channel: &str) -> bool {
    channel.starts_with(QUESTIONS_PREFIX)
}

/// Returns `true` if `channel` belongs to one or two accounts, which alone may read it. No route or
/// consumer group may take messages from such a channel.
#[inline]
pub fn is_personal_channel(channel: &str) -> bool {
    is_direct_channel(channel)
        || is_questions_channel(channel)
        || channel.starts_with(ACCOUNT_PREFIX)
        || channel.starts_with(TOPIC_CHANNEL_PREFIX)
}

/// Returns the keys of the two participants of a direct conversation. In a pattern, either may be a
/// wildcard.
pub fn participants(channel: &str) -> Option<[&str; 2]> {
    let (a, b) = channel.strip_prefix(DIRECT_PREFIX)?.split_once('.')?;
    (!b.contains('.')).then_some([a, b])
}

/// Returns the case-folded name of the participant of a direct conversation who is not `account`.
/// In a conversation with oneself, that is `account` too.
pub fn other_participant<'a>(channel: &'a str, account: &str) -> Option<Cow<'a, str>> {
    let [a, b] = participants(channel)?.map(key_name);
    if a.as_deref()?.eq_ignore_ascii_case(account) {
        b
    } else {
        a
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::names::validate_channel_name;

    #[test]
    fn every_account_name_yields_a_valid_channel() {
        let channel = direct_channel(&account_key("Z.o[e]|", 255), &account_key("ann", 0));
        assert_eq!(channel, "$dm.ann~0.z%2Eo%5Be%5D%7C~ff");
        assert!(validate_channel_name(&channel).is_ok());
        assert_eq!(
            other_participant(&channel, "Ann").as_deref(),
            Some("z.o[e]|")
        );
        assert_eq!(
            other_participant(&channel, "z.o[e]|").as_deref(),
            Some("ann")
        );
        assert_eq!(participants("$dm.a.b.c"), None);
    }
}
