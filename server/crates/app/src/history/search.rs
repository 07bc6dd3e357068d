//! The `search` command: full-text search in the stored messages that the caller may read.
//!
//! The store searches in steps of bounded work, and where a step ends depends on all messages,
//! including hidden ones. A client must not see that. The command therefore has a budget of its own,
//! which counts only the messages that the caller may read, and ends its reply at one of those.

use super::page::message_bytes;
use super::{parse_since, unexpected_seq};
use crate::context::lists::truncate_rows;
use crate::context::{OwnedCall, Result, SqlResult};
use hubbub_broker::ReadStart;
use hubbub_shared::Timestamp;
use hubbub_shared::message::Seq;
use hubbub_shared::message::id::{MessageId, Position};
use hubbub_shared::names::direct::is_direct_channel;
use hubbub_shared::names::{Pattern, is_system_channel};
use hubbub_shared::protocol::access::Permission;
use hubbub_shared::protocol::error::ProtocolError;
use hubbub_shared::protocol::limits::MAX_SEARCH_RESULTS;
use hubbub_shared::protocol::reply::{Reply, SearchReply};
use hubbub_store::ALL_CHANNELS;
use hubbub_store::Reader;
use hubbub_store::messages::convert::to_message;
use hubbub_store::messages::search::{self, MAX_SCAN_BYTES, Phrases, SearchMatches, SearchQuery};
use std::sync::Arc;

/// The number of messages in a page, unless the caller gives a `limit`.
const DEFAULT_LIMIT: usize = 20;

pub(crate) async fn search(call: Arc<OwnedCall>) -> Result<Reply> {
    let request = SearchRequest::parse(&call)?;
    if let Some(channel) = request.channel() {
        call.authorize(Permission::Read, channel)?;
    }
    // The connection goes on reading, so it notices if the client leaves, and its publishes do not wait.
    let page = call.pipelined(find_page(&call, request)).await??;
    Ok(Reply::Search(page))
}

async fn find_page(call: &Arc<OwnedCall>, mut request: SearchRequest) -> Result<SearchReply> {
    let server = &call.server;
    let channel = request.channel().unwrap_or(ALL_CHANNELS).to_owned();
    // Older matches remain useful if the newest messages cannot be saved.
    let flushed = server
        .chat
        .conversations
        .flush_channels(vec![channel])
        .await;

    // The reply must fit into the client's outbox.
    let max_bytes = server.broker.limits.max_queue / 4;
    let mut messages = Vec::new();
    let mut work = 0;
    let next = loop {
        // One more match shows whether there is a next page.
        let wanted = request.limit + 1 - messages.len();
        let step = call.query(move |reader, call| {
            Ok((request.run(reader, call, wanted, max_bytes)?, request))
        });
        let found;
        (found, request) = step.await?;
        let end = found.compared.iter().find_map(|(id, cost)| {
            work += cost;
            (work >= MAX_SCAN_BYTES).then_some(*id)
        });
        let newest_first = found.page.iter().rev();
        let within_budget = newest_first.filter(|(_, record)| Some(record.id()) >= end);
        messages.extend(within_budget.filter_map(|(channel, record)| to_message(channel, &record)));
        // The caller may have lost permissions in the meantime.
        messages.retain(|message| call.may(Permission::Read, &message.channel));

        let max_bytes = max_bytes.max(messages.first().map_or(0, message_bytes));
        if truncate_rows(&mut messages, request.limit, max_bytes, message_bytes) {
            break messages.last().and_then(|oldest| oldest.id);
        }
        match found.next {
            Some(before) if end.is_none() => request.before = before,
            _ => break end,
        }
    };
    Ok(SearchReply {
        messages,
        next,
        incomplete: flushed.is_err(),
    })
}

/// The arguments of a search.
struct SearchRequest {
    phrases: Phrases,
    pattern: Option<Pattern>,
    from: Option<String>,
    /// The exclusive bounds on message ids.
    after: MessageId,
    before: MessageId,
    limit: usize,
}

impl SearchRequest {
    fn parse(call: &OwnedCall) -> Result<SearchRequest> {
        let command = &call.command();
        let limit = match command.number("limit")? {
            None => DEFAULT_LIMIT,
            Some(0) => return Err(ProtocolError::bad_argument("limit must be at least 1")),
            Some(limit) => limit.min(MAX_SEARCH_RESULTS as u64) as usize,
        };
        let pattern = command.text("channel")?;
        Ok(Self {
            phrases: Phrases::parse(&command.required("text")?)?,
            pattern: pattern.map(|text| Pattern::parse(&text)).transpose()?,
            from: command.text("from")?.map(String::from),
            after: parse_bound(call, "since", MessageId::last_before)?.unwrap_or_default(),
            before: parse_bound(call, "before", MessageId::first_at)?
                .unwrap_or(MessageId::durable(Position::MAX)),
            limit,
        })
    }

    /// Returns the channel, if the search is limited to one.
    fn channel(&self) -> Option<&str> {
        let pattern = self.pattern.as_ref()?;
        (!pattern.has_wildcards()).then_some(pattern.as_str())
    }

    /// Returns `true` if the search covers `channel`. Apart from direct conversations, the hub's
    /// own channels must be asked for.
    fn covers(&self, channel: &str) -> bool {
        match &self.pattern {
            Some(pattern) => pattern.matches(channel),
            None => !is_system_channel(channel) || is_direct_channel(channel),
        }
    }

    fn run(
        &self,
        reader: &mut dyn Reader,
        call: &OwnedCall,
        max_messages: usize,
        max_bytes: usize,
    ) -> SqlResult<SearchMatches> {
        let is_hidden = |channel: &str| {
            self.channel().is_none() && call.server.access.hides_push_topic(call.login(), channel)
        };
        let query = SearchQuery {
            phrases: &self.phrases,
            from: self.from.as_deref(),
            channel: self.channel(),
            accept: &|channel| {
                self.covers(channel) && !is_hidden(channel) && call.may(Permission::Read, channel)
            },
            after: self.after,
            before: self.before,
            max_messages,
            max_bytes,
        };
        search::find(reader, &query)
    }
}

/// Parses the argument `name`, which is a message id, a time or an age. `to_id` converts a time
/// to a bound on ids.
fn parse_bound(
    call: &OwnedCall,
    name: &str,
    to_id: fn(Timestamp) -> MessageId,
) -> Result<Option<MessageId>> {
    match parse_since(call, name)? {
        ReadStart::Start => Ok(None),
        ReadStart::AfterSeq(Seq::ZERO) => Ok(Some(MessageId::default())),
        ReadStart::AfterSeq(_) => Err(unexpected_seq(name)),
        ReadStart::AfterId(id) => Ok(Some(id)),
        ReadStart::Time(at) => Ok(Some(to_id(at))),
    }
}
