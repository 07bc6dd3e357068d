//! The `conversations` command, which counts unread messages and mentions.

use super::db::conversations::{self, ConversationRow};
use super::db::unread::{self, Staged};
use super::too_many_conversations;
use crate::context::{OwnedCall, Result, SqlResult, optional_pattern};
use hubbub_auth::{account_key, changes_channel};
use hubbub_shared::clock;
use hubbub_shared::message::id::MessageId;
use hubbub_shared::names::direct::{
    DIRECT_PREFIX, is_direct_channel, other_participant, participants,
};
use hubbub_shared::names::{Pattern, fold_case};
use hubbub_shared::protocol::access::Permission;
use hubbub_shared::protocol::command::Value;
use hubbub_shared::protocol::conversation::{ConversationInfo, ConversationsReply};
use hubbub_shared::protocol::error::ProtocolError;
use hubbub_shared::protocol::limits::{
    MAX_CONVERSATION_PATTERNS, MAX_CONVERSATIONS, MAX_COUNTED_CHANNELS,
};
use hubbub_shared::protocol::reply::Reply;
use hubbub_store::messages::{amendments, search};
use hubbub_store::{Sql, snapshot};
use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

/// The number of channels that one query counts. The queries of other tenants can run in between.
const CHANNELS_PER_QUERY: usize = 256;

pub(crate) async fn conversations(call: Arc<OwnedCall>) -> Result<Reply> {
    let only = optional_pattern(&call.command(), "channel")?;
    let markers = match call.command().value("markers") {
        None | Some(Value::Json("null")) => Vec::new(),
        Some(Value::Text(raw) | Value::Json(raw)) => {
            let history = &call.server.broker.channels.history;
            parse_markers(raw, history.next_id(clock::timestamp(), 1))?
        }
    };
    reply(call, only, markers).await
}

/// Parses the conversations that a device keeps itself. A null marker stands for `now`.
fn parse_markers(json: &str, now: MessageId) -> Result<Vec<ConversationRow>> {
    let markers: BTreeMap<String, Option<MessageId>> =
        serde_json::from_str(json).map_err(|_| {
            ProtocolError::bad_argument(
                r#"markers must map channels to message ids or null, as in {"ops":"Ve5QRQ800H39"}"#,
            )
        })?;
    let patterns = markers.keys().filter(|name| is_pattern(name)).count();
    if markers.len() > MAX_CONVERSATIONS || patterns > MAX_CONVERSATION_PATTERNS {
        return Err(too_many_conversations());
    }

    let conversation = |(name, marker): (String, Option<MessageId>)| {
        Ok(ConversationRow {
            channel: Pattern::parse(&name)?.to_string(),
            read: marker.unwrap_or(now),
            notify: Default::default(),
        })
    };
    markers.into_iter().map(conversation).collect()
}

/// Replies with the conversations of the caller's account, or with `markers` if it has none. With
/// `only`, the reply is limited to that conversation.
pub(super) async fn reply(
    call: Arc<OwnedCall>,
    only: Option<Pattern>,
    markers: Vec<ConversationRow>,
) -> Result<Reply> {
    let OwnedCall { server, caller, .. } = &*call;
    let sync = &server.chat.conversations;
    let account = server.access.personal_account(call.login());
    let mut reply = ConversationsReply::default();
    if let Some(account) = account {
        let key = account_key(account);
        reply.changes = Some(changes_channel(account));
        reply.direct = vec![
            format!("{DIRECT_PREFIX}{key}.*"),
            format!("{DIRECT_PREFIX}*.{key}"),
        ];
    }
    let name = account.map_or(caller.name.as_str(), |id| &id.name);
    let counter = Arc::new(UnreadCounter {
        call: call.clone(),
        name: name.to_owned(),
    });
    let account = account.map(|id| fold_case(&id.name));

    let mut list = match account {
        Some(key) => {
            call.query(move |sql, _| conversations::list(sql, &key))
                .await?
        }
        None => markers,
    };
    list.retain(|ConversationRow { channel, .. }| {
        only.as_ref().is_none_or(|only| only.as_str() == channel)
            && call.may(Permission::Read, channel)
    });
    let names = list.iter().map(|conversation| conversation.channel.clone());
    // A count that lacks the newest messages is better than an error, which would leave the
    // device without its conversations.
    let _ = sync.flush_channels(names.collect()).await;

    reply.conversations = counter.count_all(list).await?;
    Ok(Reply::Conversations(reply))
}

/// A conversation with those of its channels that one query counts.
type Part = (ConversationRow, Vec<String>);

/// Counts messages on behalf of one caller.
struct UnreadCounter {
    call: Arc<OwnedCall>,
    /// The name by which the caller is mentioned.
    name: String,
}

impl UnreadCounter {
    /// Counts the conversations in batches, and returns them sorted by channel.
    async fn count_all(
        self: Arc<Self>,
        list: Vec<ConversationRow>,
    ) -> Result<Vec<ConversationInfo>> {
        let (patterns, channels): (Vec<_>, Vec<_>) = list
            .into_iter()
            .partition(|conversation| is_pattern(&conversation.channel));
        let mut rows = Vec::new();
        for batch in channels.chunks(CHANNELS_PER_QUERY) {
            let parts = batch
                .iter()
                .map(|row| (row.clone(), vec![row.channel.clone()]));
            rows.extend(self.query(parts.collect()).await?);
        }

        for conversation in patterns {
            let this = self.clone();
            let pattern = conversation.clone();
            let read = self
                .call
                .query(move |sql, _| this.channels_of(sql, &pattern));
            let (mut names, revision) = read.await?;
            // A pattern without channels also needs a row.
            let mut counts = Vec::new();
            while counts.is_empty() || !names.is_empty() {
                let batch = names.split_off(names.len().saturating_sub(CHANNELS_PER_QUERY));
                counts.extend(self.query(vec![(conversation.clone(), batch)]).await?);
            }
            let total = counts.into_iter().reduce(sum);
            rows.extend(total.map(|total| ConversationInfo { revision, ..total }));
        }
        rows.sort_by(|a, b| a.channel.cmp(&b.channel));
        Ok(rows)
    }

    async fn query(self: &Arc<Self>, parts: Vec<Part>) -> Result<Vec<ConversationInfo>> {
        let this = self.clone();
        self.call
            .query(move |reader, _| snapshot(reader, |sql| this.count(sql, &parts)))
            .await
    }

    fn count(&self, sql: &mut dyn Sql, parts: &[Part]) -> SqlResult<Vec<ConversationInfo>> {
        let all = Vec::from_iter(parts.iter().flat_map(|(_, channels)| channels.clone()));
        let staged = Staged::load(sql, &all)?;

        // The channels to search for mentions, each with the index of its conversation.
        let mut rows = Vec::new();
        let mut markers = Vec::new();
        let mut indexes = Vec::new();
        let mut replaced = HashSet::new();
        for (conversation, channels) in parts {
            let ConversationRow { channel, read, .. } = conversation;
            let unread = unread::count(sql, channels, *read, &staged)?;
            let mut row = ConversationInfo {
                channel: channel.clone(),
                with: other_participant(channel, &self.name).map(|name| self.account_name(&name)),
                private: self.call.server.access.is_members_only(channel),
                notify: conversation.notify,
                read: *read,
                last: unread.last,
                unread: unread.count,
                mentions: 0,
                revision: unread.revision,
            };
            if row.unread > 0 && is_direct_channel(channel) {
                // In a conversation with oneself, the sender may be a script.
                if participants(channel).is_some_and(|[a, b]| a != b) {
                    let own = unread::count_from(sql, channel, *read, &self.name)?;
                    let senders = unread.replaced.senders.values();
                    let own_replaced = senders.filter(|sender| **sender == self.name).count();
                    row.unread = (row.unread + own_replaced as u64).saturating_sub(own);
                }
                row.mentions = row.unread;
            } else if row.unread > 0 {
                markers.extend(channels.iter().map(|name| (name.as_str(), *read)));
                indexes.resize(markers.len(), rows.len());
                replaced.extend(unread.replaced.senders.into_keys());
            }
            rows.push(row);
        }

        if !markers.is_empty() {
            let mentions = search::count_mentions(sql, &self.name, &markers, replaced)?;
            for (index, count) in indexes.into_iter().zip(mentions) {
                rows[index].mentions += count;
            }
        }
        Ok(rows)
    }

    /// Returns the channels in which a pattern may have unread messages, and the revision of all
    /// the channels that it matches.
    fn channels_of(
        &self,
        sql: &mut dyn Sql,
        ConversationRow { channel, read, .. }: &ConversationRow,
    ) -> SqlResult<(Vec<String>, u64)> {
        let Ok(pattern) = Pattern::parse(channel) else {
            return Ok(Default::default());
        };
        let matcher = &self.call.server.broker.channels.matcher;
        let accept = |name: &str| pattern.matches(name) && !matcher.is_private(name);
        let prefix = pattern.literal_prefix();
        let names = unread::changed_channels(sql, prefix, *read, MAX_COUNTED_CHANNELS, accept)?;
        Ok((names, amendments::revision(sql, prefix, accept)?))
    }

    /// Restores the capitalization of a case-folded account name.
    fn account_name(&self, folded: &str) -> String {
        let cache = self.call.server.access.cache();
        let account = cache.account(folded);
        account.map_or(folded, |account| &account.name).to_owned()
    }
}

/// Adds up the counts of two parts of a conversation.
fn sum(a: ConversationInfo, b: ConversationInfo) -> ConversationInfo {
    ConversationInfo {
        last: a.last.max(b.last),
        unread: a.unread + b.unread,
        mentions: a.mentions + b.mentions,
        ..a
    }
}

fn is_pattern(name: &str) -> bool {
    name.contains(['*', '>'])
}
