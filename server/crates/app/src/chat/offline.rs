//! Stores direct messages for offline accounts. [`super::mailbox::Mailboxes`] delivers them at the
//! next login.

use super::db::mailboxes::{self, MailboxUsage, OfflineEnvelope};
use super::direct::{OutgoingDirect, with_attachment_url};
use crate::context::{OwnedCall, Result, SqlResult};
use crate::paging::delivery::job::message_job_key;
use crate::paging::delivery::{DirectMessage, Wakeups, enqueue_direct};
use hubbub_broker::quota::Tenant;
use hubbub_broker::{Item, Now};
use hubbub_shared::clock;
use hubbub_shared::encoding::{Payload, PayloadBuf};
use hubbub_shared::message::amendment::DELETED_BY;
use hubbub_shared::message::{Headers, ItemBuf};
use hubbub_shared::names::{fold_case, quote};
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::reply::Reply;
use hubbub_store::hints::Hint;
use hubbub_store::messages::amendments;
use hubbub_store::{Sql, queue};

/// Maximum payload size, in bytes.
const MAX_BYTES: usize = 16 << 10;
/// Maximum number of stored messages from one sender to one recipient.
const MAX_PER_CONVERSATION: usize = 100;
/// Maximum number of stored messages for one recipient.
const MAX_PER_RECIPIENT: usize = 400;
/// Maximum number of stored messages from one sender.
const MAX_PER_SENDER: usize = 2_000;
/// Maximum total number of stored messages, which bounds the cost of checking the quotas.
const MAX_MESSAGES: usize = 25_000;

/// The stored payloads may total at most `--max-memory` divided by this value.
const MEMORY_DIVISOR: usize = 16;

/// Commits a message to the mailbox of its recipient, and returns the reply. `routed` is its copy for
/// the account's routes, which is committed with it.
///
/// If the message is stored in a conversation, the mailbox holds only a copy for clients that do not
/// read conversations. If that copy exceeds a quota, the command still succeeds, and the mailbox gets
/// one note that points to the conversation's history.
pub(crate) async fn store(
    call: &OwnedCall,
    direct: &OutgoingDirect,
    routed: Option<DirectMessage>,
) -> Result<Reply> {
    let OwnedCall { server, caller, .. } = call;
    let broker = &server.broker;
    let now = Now::read();
    let to = direct.account();
    let reply = direct.undelivered_reply();
    let idempotency_key = direct.idempotency_key.as_deref();
    let is_copy = direct.stored.is_some();
    if idempotency_key.is_some_and(|key| broker.has_direct_key(key, now.instant)) {
        return Ok(reply);
    }
    if direct.payload.get().len() > MAX_BYTES && !is_copy {
        return Err(over_quota(to));
    }

    let serial = server.access.cache().account(to).map(|it| it.serial);
    let serial = serial.ok_or_else(|| account_deleted(to))?;
    let sender = server.tenant_of(caller);
    let capacity = broker.limits.max_memory / MEMORY_DIVISOR;
    let envelope = OfflineEnvelope {
        from: caller.name.to_string(),
        at: now.wall,
        stored: direct.stored.clone(),
    };
    let key = match &direct.stored {
        Some(stored) => Some(message_job_key(stored.id)),
        None => direct.idempotency_key.clone(),
    };
    let name = to.to_owned();
    let table = server.delivery.table();
    let direct = direct.clone();
    let transaction = server.store.transact(move |sql| {
        let mut wakeups = Wakeups::default();
        let sql = sql.lock_hub()?;
        let Some(id) = mailboxes::open(sql, &fold_case(&name), serial)? else {
            return Err(account_deleted(&name).into());
        };
        // A peer may already have stored this message, or this server may have done so before a
        // restart.
        if let Some(key) = &key
            && queue::get(sql, id, key)?.is_some()
        {
            return Ok(wakeups);
        }
        let Some(payload) = current_payload(sql, &direct)? else {
            return Ok(wakeups);
        };
        let usage = mailboxes::usage(sql, id, sender.id)?;
        if !is_within_quota(usage, sender, payload.get().len(), capacity) {
            if !is_copy || usage.messages >= MAX_MESSAGES {
                return Err(over_quota(&name).into());
            }
            let (key, note) = overflow_note(&envelope);
            mailboxes::push(sql, id, sender.id, Some(&key), &note)?;
            return Ok(wakeups);
        }
        let message = (envelope.clone(), Item::new(payload.get()).to_message());
        mailboxes::push(sql, id, sender.id, key.as_deref(), &message)?;
        if let Some(routed) = &routed {
            enqueue_direct(sql, &table, routed, None, &mut wakeups)?;
        }
        Ok(wakeups)
    });

    match transaction.await {
        Ok(wakeups) => server.delivery.wake(wakeups),
        Err(_) if is_copy => return Ok(reply),
        Err(error) => return Err(error),
    }
    if let Some(key) = idempotency_key {
        broker.record_direct_key(key, clock::now());
    }
    // The recipient may have logged in to any server meanwhile.
    let hint = Hint::Mailbox(fold_case(to).into());
    server.store.hints.broadcast(hint);
    Ok(reply)
}

/// Returns the payload for the mailbox, or `None` if the message has been deleted. The conversation
/// takes precedence over the command, which may be a retry or may have been overtaken by an edit.
fn current_payload(
    sql: &mut dyn Sql,
    direct: &OutgoingDirect,
) -> SqlResult<Option<PayloadBuf<'static>>> {
    if let Some(stored) = &direct.stored {
        let page = amendments::get(sql, &stored.channel, stored.id)?;
        if let Some((_, record)) = page.iter().next() {
            let headers = Headers::trusted(record.headers);
            let is_live = headers.get(DELETED_BY).is_none();
            return Ok(is_live.then(|| with_attachment_url(record.payload, &headers)));
        }
    }
    Ok(Some(direct.payload.clone()))
}

/// Returns the key and the message of the note that a mailbox gets when it is over quota.
fn overflow_note(copy: &OfflineEnvelope) -> (String, (OfflineEnvelope, ItemBuf<'static>)) {
    let channel = copy.stored.as_ref().map_or("", |stored| &stored.channel);
    let text = format!("(I have sent more than your inbox holds; see: history {channel})");
    let note = Item::new(Payload::Text(&text)).to_message();
    (format!("overflow/{channel}"), (copy.clone(), note))
}

fn is_within_quota(usage: MailboxUsage, sender: Tenant, bytes: usize, capacity: usize) -> bool {
    bytes <= MAX_BYTES
        && usage.conversation_messages < MAX_PER_CONVERSATION
        && usage.recipient_messages < MAX_PER_RECIPIENT
        && usage.sender_messages < MAX_PER_SENDER
        && usage.messages < MAX_MESSAGES
        && sender.may_hold(usage.sender_bytes + bytes, usage.bytes, capacity)
}

fn over_quota(to: &str) -> ProtocolError {
    let message = format!(
        "{to} is offline, and this exceeds the quota for offline messages \
         ({MAX_PER_CONVERSATION} messages of {} KiB each); publish it to a channel",
        MAX_BYTES >> 10
    );
    ProtocolError::new(Code::TooMany, message)
}

fn account_deleted(to: &str) -> ProtocolError {
    let message = format!("the account {} was deleted", quote(to));
    ProtocolError::new(Code::NoSuchClient, message)
}
