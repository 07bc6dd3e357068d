//! The channels that belong to an account: its direct conversations, and the channel that announces
//! changes to its conversations. Users see and type `@NAME` instead of their names.

use hubbub_client::conversation::{ConversationsReply, NotifyLevel};
use hubbub_client::people::{PeopleReply, PersonInfo};
use hubbub_client::{Client, Error, Subscription};
use hubbub_shared::encoding::text::pluralize;
use hubbub_shared::names::Pattern;
use serde_json::{Map, Value};

/// The subscriptions to an account's channels.
pub(crate) type AccountFeeds = Vec<(Pattern, Subscription)>;

/// Returns the patterns of the account's channels, or none if the hub stores no conversations for
/// the caller.
pub(crate) fn feed_patterns(list: &ConversationsReply) -> Vec<Pattern> {
    let names = list.changes.iter().chain(&list.direct);
    names.filter_map(|name| Pattern::parse(name).ok()).collect()
}

/// Subscribes to all of `patterns`, or to none if one is rejected.
pub(crate) async fn subscribe_feeds(
    client: &Client,
    patterns: Vec<Pattern>,
) -> Result<AccountFeeds, Error> {
    let mut feeds = Vec::new();
    for pattern in patterns {
        let subscription = client.subscribe([pattern.as_str()]).await?;
        feeds.push((pattern, subscription));
    }
    Ok(feeds)
}

/// Looks up the account `name`. Returns `None` if there is none, or the caller may not see it.
pub(crate) async fn find_person(client: &Client, name: &str) -> Result<Option<PersonInfo>, Error> {
    let people = match client.people(Some(name)).await {
        Ok(PeopleReply { people, .. }) => people,
        Err(Error::Rejected(_)) => return Ok(None),
        Err(error) => return Err(error),
    };
    Ok(people
        .into_iter()
        .find(|person| person.name.eq_ignore_ascii_case(name)))
}

/// Replaces `@NAME` in the `channel` argument with the channel of the direct conversation with that
/// account, if there is one.
pub(crate) async fn resolve_channel_argument(
    client: &Client,
    args: &mut Map<String, Value>,
) -> Result<(), Error> {
    let channel = args.get("channel").and_then(Value::as_str);
    let Some(name) = channel.and_then(|channel| channel.strip_prefix('@')) else {
        return Ok(());
    };
    let person = find_person(client, name).await?;
    if let Some(channel) = person.and_then(|person| person.channel) {
        args.insert("channel".to_owned(), channel.into());
    }
    Ok(())
}

/// Summarizes the conversations that are unread and not muted, such as
/// `unread: ops 500 (1 mention), @ann 2`.
pub(crate) fn unread_summary(list: &ConversationsReply) -> String {
    let unread: Vec<String> = list
        .conversations
        .iter()
        .filter(|c| c.unread > 0 && c.notify != NotifyLevel::Muted)
        .map(|c| match (&c.with, c.mentions) {
            (Some(name), _) => format!("@{name} {}", c.unread),
            (None, 0) => format!("{} {}", c.channel, c.unread),
            (None, n) => format!("{} {} ({})", c.channel, c.unread, pluralize(n, "mention")),
        })
        .collect();
    if unread.is_empty() {
        return "no unread messages".to_owned();
    }
    format!(
        "unread: {}; /history NAME shows the messages, /read NAME marks them as read",
        unread.join(", ")
    )
}
