//! The `search` command: full-text search in the stored messages that the caller may read.
//!
//! The store searches in steps of bounded work, and where a step ends depends on all messages,
//! including hidden ones. A client must not see that, so the command runs steps until its page is
//! full or no messages remain. The queries of other tenants can run between the steps.

use super::context::{Call, Outcome, RequestContext, Result, parse_time, spawn_then};
use hubbub_auth::AccessControl;
use hubbub_cluster::rpc::history::message_bytes;
use hubbub_cluster::rpc::lists::truncate_rows;
use hubbub_hub::Login;
use hubbub_shared::message::id::MessageId;
use hubbub_shared::names::direct::is_direct_channel;
use hubbub_shared::names::{Pattern, is_system_channel, quote};
use hubbub_shared::protocol::access::{Permission, SubjectKind};
use hubbub_shared::protocol::command::Command;
use hubbub_shared::protocol::error::ProtocolError;
use hubbub_shared::protocol::event::Message;
use hubbub_shared::protocol::limits::MAX_SEARCH_RESULTS;
use hubbub_shared::protocol::reply::{Reply, SearchReply};
use hubbub_store::repository::search::{self, Query, Words};
use hubbub_store::{Error, Reader};
use std::sync::Arc;

/// The number of messages in a page, unless the caller gives a `limit`.
const DEFAULT_LIMIT: usize = 20;

pub(super) fn search(call: Call<'_>) -> Result<Outcome> {
    let server = call.server;
    let caller = &*call.caller;
    let request = Request::parse(call.command, call.turn.now.unix_ms)?;
    if let Some(channel) = request.channel() {
        caller.authorize(
            Permission::Read,
            SubjectKind::Channel,
            channel,
            &server.access,
        )?;
    }

    let engine = server.engine.clone();
    let conversations = server.conversations.clone();
    let channel = request.channel().map(String::from);
    let flush = async move {
        match channel {
            // Older matches remain useful if the newest messages cannot be saved.
            Some(name) => drop(conversations.flush_channels(&engine, vec![name]).await),
            None => conversations.flush(&engine).await,
        }
    };
    spawn_then(call.into_context(), flush, |ctx, ()| {
        fill_page(ctx, request, Vec::new())
    })
}

/// Appends older matches to `messages` until they exceed a page or none remain, and then replies.
/// Stops early if the caller disconnects.
fn fill_page(
    ctx: RequestContext<'_>,
    request: Request,
    mut messages: Vec<Message>,
) -> Result<Outcome> {
    let store = &ctx.server.store;
    // The reply must fit into the client's outbox.
    let max_bytes = ctx.server.hub.limits.max_queue / 4;
    let scope = Scope {
        access: ctx.server.access.clone(),
        login: ctx.caller.login.clone(),
        server: store.server,
        // One more match shows whether there is a next page.
        max_messages: request.limit + 1 - messages.len(),
        max_bytes,
    };
    let step = store.query(ctx.caller.client()?.tenant().id, move |reader| {
        Ok((request.run(reader, &scope)?, request))
    });

    spawn_then(ctx, step, move |ctx, step| {
        let (found, request) = step?;
        messages.extend(found.messages);
        // The caller may have lost permissions in the meantime.
        let login = ctx.caller.login.as_deref();
        messages.retain(|message| may_read(&ctx.server.access, login, &message.channel));

        let max_bytes = max_bytes.max(messages.first().map_or(0, message_bytes));
        let next = if truncate_rows(&mut messages, request.limit, max_bytes, message_bytes) {
            messages.last().and_then(|oldest| oldest.id)
        } else if let Some(before) = found.next {
            return fill_page(ctx, Request { before, ..request }, messages);
        } else {
            None
        };
        Ok(Outcome::Reply(Reply::Search(SearchReply {
            messages,
            next,
        })))
    })
}

/// The arguments of a search.
struct Request {
    words: Words,
    pattern: Option<Pattern>,
    from: Option<String>,
    /// The exclusive bounds on message ids.
    after: MessageId,
    before: MessageId,
    limit: usize,
}

/// What one step of a search needs to know about the caller and the server.
struct Scope {
    access: Arc<AccessControl>,
    login: Option<Arc<Login>>,
    /// The number that identifies this server in message ids.
    server: u16,
    max_messages: usize,
    max_bytes: usize,
}

impl Request {
    fn parse(command: &Command<'_>, now_ms: i64) -> Result<Request> {
        let limit = match command.number("limit")? {
            None => DEFAULT_LIMIT,
            Some(0) => return Err(ProtocolError::bad_argument("limit must be at least 1")),
            Some(limit) => limit.min(MAX_SEARCH_RESULTS as u64) as usize,
        };
        let pattern = command.text("channel")?;
        let first_at = |ms| MessageId::durable(MessageId::hlc_at(ms));
        Ok(Request {
            words: Words::parse(&command.required("text")?)?,
            pattern: pattern.map(|text| Pattern::parse(&text)).transpose()?,
            from: command.text("from")?.map(String::from),
            after: parse_bound(command, "since", now_ms, MessageId::last_before)?
                .unwrap_or_default(),
            before: parse_bound(command, "before", now_ms, first_at)?
                .unwrap_or(MessageId::durable(u64::MAX)),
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
        scope: &Scope,
    ) -> std::result::Result<SearchReply, Error> {
        let query = Query {
            words: &self.words,
            from: self.from.as_deref(),
            channel: self.channel(),
            accept: &|channel| {
                self.covers(channel) && may_read(&scope.access, scope.login.as_deref(), channel)
            },
            after: self.after,
            before: self.before,
            max_messages: scope.max_messages,
            max_bytes: scope.max_bytes,
        };
        let matches = search::find(reader, &query)?;

        let newest_first = matches.page.iter().rev();
        Ok(SearchReply {
            messages: newest_first
                .filter_map(|(channel, record)| {
                    hubbub_persistence::to_message(channel, &record, scope.server)
                })
                .collect(),
            next: matches.next,
        })
    }
}

fn may_read(access: &AccessControl, login: Option<&Login>, channel: &str) -> bool {
    access.allows(login, Permission::Read, SubjectKind::Channel, channel)
}

/// Parses the argument `name`, which is a message id, a time or an age. `to_id` converts Unix
/// milliseconds to a bound on ids.
fn parse_bound(
    command: &Command<'_>,
    name: &str,
    now_ms: i64,
    to_id: fn(i64) -> MessageId,
) -> Result<Option<MessageId>> {
    let Some(text) = command.text(name)? else {
        return Ok(None);
    };
    let id = text.parse().ok();
    let id = id.or_else(|| parse_time(&text, now_ms, -1).map(to_id));
    id.map(Some).ok_or_else(|| {
        ProtocolError::bad_argument(format!(
            "{name} must be a message id, a time such as 2026-05-01T09:30:00Z, or an age such as \
             10m, not {}",
            quote(&text)
        ))
    })
}
