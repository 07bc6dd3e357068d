//! Chat: conversations, direct messages, edits and deletions, and people. This file has the commands
//! that synchronize an account's conversations across its devices.

pub(crate) mod amend;
pub mod db;
pub(crate) mod direct;
pub(crate) mod list;
pub(crate) mod mailbox;
mod notices;
mod offline;
pub(crate) mod people;
pub(crate) mod state;
pub(crate) mod sync;
pub(crate) mod tasks;

use crate::context::{OwnedCall, Result, Server, text_reply};
use crate::paging::delivery::db::destinations;
use db::conversations;
use hubbub_auth::account_key;
use hubbub_broker::AccountId;
use hubbub_shared::clock;
use hubbub_shared::message::id::MessageId;
use hubbub_shared::names::direct::{
    is_notices_channel, is_personal_channel, key_name, participants,
};
use hubbub_shared::names::{Pattern, fold_case, is_inbox, quote};
use hubbub_shared::protocol::access::Permission;
use hubbub_shared::protocol::command::Command;
use hubbub_shared::protocol::conversation::{ConversationChange, NotifyLevel};
use hubbub_shared::protocol::error::{Code, DenialReason, ProtocolError};
use hubbub_shared::protocol::limits::{MAX_CONVERSATION_PATTERNS, MAX_CONVERSATIONS};
use hubbub_shared::protocol::reply::Reply;
use std::sync::Arc;
use std::time::Duration;

/// How far a read marker may be ahead of this server's clock. A marker further ahead would hide
/// messages that have yet to be sent.
const MAX_MARKER_LEAD: Duration = Duration::from_secs(10);

/// Registers the procedures that peers call.
pub(crate) fn serve_procedures(server: &Arc<Server>) {
    server.serve_procedure(&direct::DELIVER, direct::deliver_forwarded);
}

pub(super) async fn conversation(call: Arc<OwnedCall>) -> Result<Reply> {
    let account = fold_case(&require_account(&call)?.name);
    let pattern = Pattern::parse(&call.command().required("channel")?)?;
    if call.command().choice("action", &["add", "remove"])? == Some("add") {
        return add(call, account, pattern).await;
    }

    check_not_notices(pattern.as_str())?;
    let key = account.clone();
    let channel = pattern.to_string();
    call.transact(move |sql, call| {
        conversations::remove(call.lock_hub(sql)?, &key, pattern.as_str())
    })
    .await?;
    let summary = format!("removed {channel} from your conversations");
    let change = ConversationChange::Removed { channel };
    call.announce_conversation(&account, &change);
    Ok(text_reply(summary))
}

async fn add(call: Arc<OwnedCall>, account: Box<str>, pattern: Pattern) -> Result<Reply> {
    let server = &call.server;
    let channel = pattern.to_string();
    call.authorize(Permission::Read, &channel)?;
    // A conversation with a deleted account can only be reopened.
    let may_create = !is_inbox(&channel)
        && (!is_personal_channel(&channel) || is_between_accounts(&call, &channel));
    let choices = [&NotifyLevel::NAMES[..], &[NotifyLevel::UNMUTED]].concat();
    let notify = call.command().choice("notify", &choices)?;
    let read = parse_marker(&call, "read")?;

    let sync = &server.chat.conversations;
    let key = account.clone();
    let name = channel.clone();
    // If this fails, the conversation merely starts with its newest messages unread.
    let _ = sync.flush_channels(vec![name.clone()]).await;
    let transaction = call.transact(move |sql, call| {
        let sql = call.lock_hub(sql)?;
        let version = destinations::version(sql)?;
        let is_added = if may_create {
            conversations::add(sql, &key, &name, read)?
        } else {
            conversations::reopen(sql, &key, &name)?
        };
        if notify == Some(NotifyLevel::UNMUTED) {
            conversations::unmute(sql, &key, &name)?;
        } else if let Some(level) = notify.and_then(NotifyLevel::parse) {
            conversations::set_notify(sql, &key, &name, level)?;
        }
        Ok((is_added, destinations::version(sql)? != version))
    });
    let (is_added, affects_contacts) = transaction.await?;
    if affects_contacts {
        server.delivery.propagate().await;
    }
    if !is_added {
        return Err(if may_create {
            too_many_conversations()
        } else {
            ProtocolError::bad_argument(format!(
                "{} is not a conversation; the people command lists the direct ones",
                quote(&channel)
            ))
        });
    }
    let change = ConversationChange::Updated { channel };
    call.announce_conversation(&account, &change);
    list::reply(call, Some(pattern), Vec::new()).await
}

pub(super) async fn read(call: Arc<OwnedCall>) -> Result<Reply> {
    let account = fold_case(&require_account(&call)?.name);
    let channel = Pattern::parse(&call.command().required("channel")?)?.to_string();
    let history = &call.server.broker.channels.history;
    let read = parse_marker(&call, "message_id")?
        .unwrap_or_else(|| history.next_id(clock::timestamp(), 1));

    let key = account.clone();
    let name = channel.clone();
    let store = &call.server.store;
    // A power failure can only make a few read messages unread again.
    let marked =
        store.transact_without_fsync(move |sql| conversations::mark_read(sql, &key, &name, read));
    let summary = format!("marked {channel} as read");
    if marked.await? {
        let change = ConversationChange::Read { channel, read };
        call.announce_conversation(&account, &change);
    }
    Ok(text_reply(summary))
}

impl OwnedCall {
    /// Tells the clients of an account, on all servers, that one of its conversations has changed.
    pub(crate) fn announce_conversation(&self, account: &str, change: &ConversationChange) {
        self.turn(|turn| self.server.announce_conversation(account, change, turn));
    }
}

/// Returns the caller's account. Fails with `not-allowed` if the hub stores no conversations for
/// the caller.
fn require_account(call: &OwnedCall) -> Result<AccountId> {
    let account = call.server.access.personal_account(call.login());
    account.cloned().ok_or_else(|| {
        ProtocolError::denied(
            DenialReason::LoginRequired,
            "the hub stores conversations only for accounts; log in with a password or an \
             unrestricted token",
        )
    })
}

/// Fails with `not-allowed` if `channel` holds security notices, which a thief would want to remove.
fn check_not_notices(channel: &str) -> Result<()> {
    if is_notices_channel(channel) {
        let message =
            "security notices stay in the conversation with Hubbub; nobody can remove them";
        return Err(ProtocolError::new(Code::NotAllowed, message));
    }
    Ok(())
}

/// Returns `true` if `channel` is the direct conversation of two existing accounts.
fn is_between_accounts(call: &OwnedCall, channel: &str) -> bool {
    let cache = call.server.access.cache();
    let exists = |key: &str| {
        let account = key_name(key).and_then(|name| cache.account(&name));
        account.is_some_and(|account| account_key(&account.id()) == key)
    };
    participants(channel).is_some_and(|[a, b]| a <= b && exists(a) && exists(b))
}

/// Parses an optional message id.
fn parse_id(command: &Command<'_>, name: &str) -> Result<Option<MessageId>> {
    command.text(name)?.map(|text| text.parse()).transpose()
}

fn parse_marker(call: &OwnedCall, name: &str) -> Result<Option<MessageId>> {
    let now = call
        .server
        .broker
        .channels
        .history
        .clock_at(clock::timestamp());
    match parse_id(&call.command(), name)? {
        Some(id) if id.timestamp() > now + MAX_MARKER_LEAD => Err(ProtocolError::bad_argument(
            format!("{id} lies in the future; pass the id of a message that you have received"),
        )),
        marker => Ok(marker),
    }
}

fn too_many_conversations() -> ProtocolError {
    let message = format!(
        "you can follow at most {MAX_CONVERSATIONS} channels, of which \
         {MAX_CONVERSATION_PATTERNS} may be patterns; remove one first"
    );
    ProtocolError::new(Code::TooMany, message)
}
