//! Stores direct messages for offline accounts. [`crate::engine::Inboxes`] delivers them at the
//! next login.

use crate::cluster::peers::hints::Hint;
use crate::delivery::{DirectMessage, Wakeups, enqueue_direct};
use crate::operations::context::{Outcome, RequestContext, Result, spawn_then};
use hubbub_hub::Item;
use hubbub_hub::quota::Tenant;
use hubbub_shared::encoding::Payload;
use hubbub_shared::names::{fold_case, quote};
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::reply::{MsgReply, Reply};
use hubbub_store::repository::inbox::{self, Envelope, Usage};
use hubbub_store::repository::{lock_hub, queue};
use std::time::Instant;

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

/// Commits a message to the inbox of the account `to`, and then replies. `routed` is its copy for
/// the account's routes, which is committed with it.
pub(crate) fn store(
    ctx: RequestContext<'_>,
    to: &str,
    payload: Payload<'_>,
    idempotency_key: Option<String>,
    routed: Option<DirectMessage>,
) -> Result<Outcome> {
    let RequestContext { server, caller, .. } = ctx;
    let (engine, hub, now) = (server.engine()?.clone(), server.hub.clone(), ctx.turn.now);
    let reply = Reply::Msg(MsgReply {
        delivered_to: Vec::new(),
        to: to.to_owned(),
    });
    if idempotency_key
        .as_deref()
        .is_some_and(|key| hub.has_direct_key(key, now.instant))
    {
        return Ok(Outcome::Reply(reply));
    }
    if payload.len() > MAX_BYTES {
        return Err(over_quota(to));
    }

    let serial = server
        .access
        .cache()
        .account(to)
        .ok_or_else(|| account_deleted(to))?
        .serial;
    let (sender, capacity) = (
        server.tenant_of(caller),
        hub.limits.max_memory / MEMORY_DIVISOR,
    );
    let message = (
        Envelope {
            from: caller.name.to_string(),
            at_ms: now.unix_ms,
        },
        Item::new(payload).to_message(),
    );
    let (name, key, bytes) = (to.to_owned(), idempotency_key.clone(), payload.len());
    let routes = server.routes.clone();
    let table = routes.table();
    let transaction = engine.store.transact(move |sql| {
        let mut wakeups = Wakeups::default();
        lock_hub(sql)?;
        let Some(id) = inbox::open(sql, &fold_case(&name), serial)? else {
            return Ok(Err(account_deleted(&name)));
        };
        // A peer may already have stored this message, or this server may have done so before a
        // restart.
        if key
            .as_deref()
            .map(|key| queue::get(sql, id, key))
            .transpose()?
            .flatten()
            .is_some()
        {
            return Ok(Ok(wakeups));
        }
        if !is_within_quota(inbox::usage(sql, id, sender.id)?, sender, bytes, capacity) {
            return Ok(Err(over_quota(&name)));
        }
        inbox::push(sql, id, sender.id, key.as_deref(), &message)?;
        if let Some(routed) = &routed {
            enqueue_direct(sql, &table, routed, None, &mut wakeups)?;
        }
        Ok(Ok(wakeups))
    });

    // After the commit, send a hint (a best-effort notification) to all servers, in case the
    // recipient has logged in meanwhile.
    let hint = Hint::Inbox(fold_case(to).into());
    let stored = async move {
        routes.wake(transaction.await??);
        if let Some(key) = idempotency_key {
            hub.record_direct_key(&key, Instant::now());
        }
        engine.hints.broadcast(hint);
        Ok(())
    };
    spawn_then(ctx, stored, |_, stored: Result<()>| {
        stored.map(|()| Outcome::Reply(reply))
    })
}

fn is_within_quota(usage: Usage, sender: Tenant, bytes: usize, capacity: usize) -> bool {
    usage.conversation_messages < MAX_PER_CONVERSATION
        && usage.recipient_messages < MAX_PER_RECIPIENT
        && usage.sender_messages < MAX_PER_SENDER
        && usage.messages < MAX_MESSAGES
        && sender.may_hold(usage.sender_bytes + bytes, usage.bytes, capacity)
}

fn over_quota(to: &str) -> ProtocolError {
    let message = format!(
        "{to} is offline, and this exceeds the quota for offline messages \
         ({MAX_PER_CONVERSATION} messages of {MAX_BYTES} bytes each); publish it to a channel"
    );
    ProtocolError::new(Code::TooMany, message)
}

fn account_deleted(to: &str) -> ProtocolError {
    ProtocolError::new(
        Code::NoSuchClient,
        format!("the account {} was deleted", quote(to)),
    )
}
