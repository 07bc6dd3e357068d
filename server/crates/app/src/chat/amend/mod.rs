//! The `edit` and `redact` commands.
//!
//! Both rewrite the stored message and its copies, and reply once every server has updated its
//! history cache and notified its subscribers.
//!
//! Neither publishes a message. A deleted message becomes a *tombstone*, and its content is zeroed in
//! SQLite's files.

mod copies;
pub(crate) mod derived;
mod topics;

use super::direct::charge_storage;
use super::parse_id;
use crate::context::{OwnedCall, Result, SqlResult, payload, text_reply};
use crate::paging::monitors;
use copies::Original;
use derived::{AlertContent, AmendedContent, cascade, tombstone, tombstone_headers};
use hubbub_broker::quota::exceeded;
use hubbub_broker::{Now, Principal, Rfc3339, check_size};
use hubbub_shared::encoding::PayloadBuf;
use hubbub_shared::message::Headers;
use hubbub_shared::message::alert::{AlertState, HEARTBEAT};
use hubbub_shared::message::amendment::{DELETED_BY, EDITED};
use hubbub_shared::message::id::MessageId;
use hubbub_shared::names::direct::{is_direct_channel, other_participant};
use hubbub_shared::names::{ClientName, RELAY_SENDER, is_inbox};
use hubbub_shared::protocol::access::{Permission, SubjectKind};
use hubbub_shared::protocol::error::{Code, DenialReason, ProtocolError};
use hubbub_shared::protocol::reply::Reply;
use hubbub_store::hints::Hint;
use hubbub_store::messages::{amendments, channels};
use hubbub_store::{Record, Transaction};
use std::sync::Arc;

/// The bytes that the first edit of a message may add even if its channel is full.
const MAX_CORRECTION_BYTES: usize = 16;

/// A request to change one message, with the state that its transaction needs.
struct AmendRequest {
    channel: String,
    id: MessageId,
    /// The new payload, or `None` to delete the message.
    payload: Option<PayloadBuf<'static>>,
    call: Arc<OwnedCall>,
    at: Rfc3339,
}

pub(crate) async fn edit(call: Arc<OwnedCall>) -> Result<Reply> {
    let payload =
        payload(&call.command(), "data").ok_or_else(|| call.command().missing_argument("data"))?;
    check_size(payload, None, &call.server.broker.limits)?;
    amend(call.clone(), Some(payload.to_buf())).await
}

pub(crate) async fn redact(call: Arc<OwnedCall>) -> Result<Reply> {
    amend(call, None).await
}

async fn amend(call: Arc<OwnedCall>, payload: Option<PayloadBuf<'static>>) -> Result<Reply> {
    let server = &call.server;
    let caller = &call.caller;
    let command = &call.command();
    let channel = call.channel()?;
    let id = parse_id(command, "message_id")?;
    let id = id.ok_or_else(|| command.missing_argument("message_id"))?;

    super::check_not_notices(&channel)?;

    let is_deletion = payload.is_none();
    let is_moderator = is_deletion && call.is_admin();
    if !is_moderator {
        let access = &server.access;
        call.authorize(Permission::Read, &channel)?;
        let own = caller.principal().account().map_or("", |id| &id.name);
        match other_participant(&channel, own) {
            // Deleting a direct message requires no permission to message its recipient.
            Some(_) if is_deletion => {}
            Some(to) => caller.authorize(Permission::Write, SubjectKind::Person, &to, access)?,
            None => call.authorize(Permission::Write, &channel)?,
        }
    }
    if is_inbox(&channel) {
        return Err(no_such_message(id));
    }
    if let Some(payload) = &payload
        && is_direct_channel(&channel)
        && !charge_storage(server, caller, payload.get().len())
    {
        return Err(exceeded("stored direct messages"));
    }

    let sync = &server.chat.conversations;
    let amendment = Arc::new(AmendRequest {
        channel: channel.clone(),
        id,
        payload,
        call: call.clone(),
        at: Now::read().rfc3339(),
    });

    // If the flush fails, a message can exist without being in the database.
    let flushed = sync.flush_channels(vec![channel.clone()]).await;
    let not_found = flushed.err().unwrap_or_else(|| no_such_message(id));

    // On PostgreSQL, locking a channel creates its row.
    let name = channel.clone();
    let stored = call.query(move |sql, _| channels::get(sql, &name));
    if !stored.await?.has_messages {
        return Err(not_found);
    }

    if let Some(retained) = server.retained_channels.get().cloned() {
        retained.flush_all_servers().await;
    }
    if let Some(content) = amendment.commit(&not_found, false).await? {
        cascade(&call, &channel, AmendedContent::Alert(id, content)).await?;
        amendment.commit(&not_found, true).await?;
    }
    if is_deletion {
        // This frees the contents of the attachment.
        server.store.request_cleanup();
    }
    if is_moderator {
        call.audit(&format!("message/{channel}/{id}"), "deleted");
    }
    server.store.hints.broadcast(Hint::Retained);
    let source = AmendedContent::Message(id, amendment.payload.clone());
    let result = cascade(&call, &channel, source).await;
    sync.propagate().await;
    result?;
    let verb = if is_deletion { "deleted" } else { "edited" };
    Ok(text_reply(format!("{verb} message {id}")))
}

impl AmendRequest {
    /// Runs [`AmendRequest::write`] in a transaction.
    async fn commit(
        self: &Arc<Self>,
        not_found: &ProtocolError,
        has_cascaded: bool,
    ) -> Result<Option<AlertContent>> {
        let amendment = self.clone();
        let not_found = not_found.clone();
        let write = self
            .call
            .transact_channels(vec![self.channel.clone()], move |sql, _| {
                amendment.write(sql, &not_found, has_cascaded)
            });
        write.await
    }

    /// Changes the copies of the message, and then the message itself.
    ///
    /// If later messages of an alert repeat its content and `has_cascaded` is `false`, this changes
    /// only the copies, and returns that content. The caller then changes those messages and calls
    /// this again. They are found by the content, so the original must remain until then, or a
    /// failed command could not be repeated.
    fn write(
        &self,
        sql: &mut dyn Transaction,
        not_found: &ProtocolError,
        has_cascaded: bool,
    ) -> SqlResult<Option<AlertContent>> {
        sql.flush_channel(&self.channel)?;
        let page = amendments::get(sql, &self.channel, self.id)?;
        let Some((_, old)) = page.iter().next() else {
            return Err(not_found.clone().into());
        };
        self.authorize(sql, &old)?;
        let headers = self.new_headers(&old)?;

        let is_deletion = self.payload.is_none();
        let new = match &self.payload {
            Some(payload) => Record {
                payload: payload.get(),
                headers: headers.as_json(),
                ..old
            },
            None => tombstone(&old, &headers),
        };
        // A busy channel is always full, and must still allow correcting a typo.
        let growth = new.payload.len().saturating_sub(old.payload.len());
        let is_edited = Headers::trusted(old.headers).get(EDITED).is_some();
        let allowance = if is_edited { 0 } else { MAX_CORRECTION_BYTES };
        let max_bytes = self.call.server.broker.limits.history_bytes;
        if growth > allowance && !channels::has_room(sql, &self.channel, growth, max_bytes)? {
            let message = "the channel's history has no room for a longer text; send a new message";
            return Err(ProtocolError::new(Code::TooLarge, message).into());
        }

        let sql = self.call.lock_hub(sql)?;
        let original = Original {
            channel: &self.channel,
            id: self.id,
            item: old.item(),
        };
        if is_deletion {
            let owner = (!self.call.is_admin()).then(|| self.call.tenant());
            original.delete_copies(sql, owner)?;
        } else {
            original.edit_copies(sql, new.payload)?;
        }
        original.clear_monitor(sql)?;

        if !has_cascaded && let Some(content) = AlertContent::of(&original.item, old.from) {
            return Ok(Some(content));
        }
        amendments::rewrite(sql, &self.channel, self.id, [&old, &new], is_deletion)?;
        Ok(None)
    }

    fn authorize(&self, sql: &mut dyn Transaction, message: &Record<'_>) -> SqlResult<()> {
        if self.is_sender(message)
            || self.payload.is_none() && (self.call.is_admin() || self.is_own_ping(sql, message)?)
        {
            return Ok(());
        }
        let message =
            "only its sender can edit a message, and only its sender or an admin can delete it";
        Err(ProtocolError::denied(DenialReason::AccessDenied, message).into())
    }

    /// Returns `true` if the hub has relayed `message` as a ping to a monitor of the caller.
    fn is_own_ping(&self, sql: &mut dyn Transaction, message: &Record<'_>) -> SqlResult<bool> {
        let is_ping = message.from == RELAY_SENDER
            && Headers::trusted(message.headers).get(HEARTBEAT).is_some();
        let own = self.call.caller.principal().without_credential();
        let is_identified = own.account().is_some() || !self.call.server.access.has_accounts();
        Ok(is_ping
            && is_identified
            && monitors::db::definition(sql, &self.channel)?
                .is_some_and(|monitor| monitor.owner == Some(own)))
    }

    /// Returns `true` if the caller has sent `message`. Once a hub has accounts, a name proves that
    /// only if it is reserved for the caller's account.
    fn is_sender(&self, message: &Record<'_>) -> bool {
        let access = &self.call.server.access;
        let caller = &self.call.caller;
        let login = self.call.login();
        let has_same_name = caller.name.as_str().eq_ignore_ascii_case(message.from);
        match caller.principal() {
            Principal::Account(id, _) => {
                let is_reserved = ClientName::parse(message.from)
                    .is_ok_and(|from| matches!(access.check_name(&from, login), Ok(true)));
                // An older message is from an earlier user of the name.
                let created_at = access.cache().account(&id.name).map(|own| own.created_at);
                is_reserved && created_at.is_some_and(|created_at| created_at <= message.at)
            }
            Principal::Operator => has_same_name,
            _ => has_same_name && !access.has_accounts(),
        }
    }

    fn new_headers(&self, old: &Record<'_>) -> Result<Headers<'static>> {
        let Some(payload) = &self.payload else {
            return Ok(tombstone_headers(self.id, old, &self.call.caller.name));
        };

        let mut headers = Headers::trusted(old.headers).into_owned();
        let is_alert = AlertState::from_headers(old.headers).is_some();
        if headers.get(DELETED_BY).is_some() && old.payload.is_empty() {
            return Err(ProtocolError::bad_argument(
                "a deleted message cannot be edited",
            ));
        }
        if is_alert || headers.is_base64() {
            return Err(ProtocolError::bad_argument(
                "alerts and binary messages cannot be edited; send a new message instead",
            ));
        }
        headers.set(EDITED, self.at.as_str());
        // The new header must not take the message beyond the limits that its readers enforce.
        Headers::parse_stored(headers.as_json().unwrap_or("{}"))?;
        let limits = &self.call.server.broker.limits;
        check_size(payload.get(), headers.as_json(), limits)?;
        Ok(headers)
    }
}

fn no_such_message(id: MessageId) -> ProtocolError {
    ProtocolError::bad_argument(format!(
        "the channel has no stored message {id}; search shows the ids of messages"
    ))
}
