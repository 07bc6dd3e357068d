//! Offline direct messages: stored for an account that has no connection to receive them, and delivered at its next login.

use super::access::decide;
use super::context::{Asker, Caller, Outcome, Result, Server};
use crate::access::records::{self, Entry};
use crate::access::Access;
use hubbub_hub::quota::Tenant;
use hubbub_hub::{Batch, Client, Hub, Now, Stamp};
use hubbub_shared::encoding::{Direct, Payload};
use hubbub_shared::refusal::{Code, Refusal};
use hubbub_shared::reply::{MsgReply, Reply};
use std::sync::Arc;

/// The largest payload, in bytes. Every server holds all offline messages in memory.
const MAX_BYTES: usize = 16 << 10;
/// Stored messages from one sender to one recipient.
const MAX_PER_CONVERSATION: usize = 100;
/// Stored messages for one recipient. Together they fit into an outbox of the default size.
const MAX_PER_RECIPIENT: usize = 400;
/// Stored messages from one sender to all recipients.
const MAX_PER_SENDER: usize = 2_000;

/// Offline messages may take this fraction of `--max-memory`, as a divisor.
const MEMORY_SHARE: usize = 16;

/// The stored messages under a key prefix, and the part of them that one sender has stored.
#[derive(Default)]
struct Usage {
    messages: usize,
    bytes: usize,
    own_messages: usize,
    own_bytes: usize,
}

impl Usage {
    fn of(access: &Access, prefix: &str, tenant: Tenant) -> Usage {
        let (mut usage, own) = (Usage::default(), tenant.id.to_string());
        for (_, entry) in access.records().all(prefix) {
            let Entry::Message { sender, payload, .. } = entry else { continue };
            usage.messages += 1;
            usage.bytes += payload.len();
            if *sender == own {
                usage.own_messages += 1;
                usage.own_bytes += payload.len();
            }
        }
        usage
    }
}

/// A direct message that is about to be stored.
pub(super) struct OfflineMessage {
    to: String,
    from: String,
    sender: Tenant,
    payload: String,
    is_json: bool,
    idempotency_key: Option<String>,
}

impl OfflineMessage {
    pub(super) fn new(
        caller: &Caller,
        sender: Tenant,
        to: &str,
        payload: Payload<'_>,
        idempotency_key: Option<String>,
    ) -> Self {
        OfflineMessage {
            to: to.to_owned(),
            from: caller.name.to_string(),
            sender,
            payload: payload.raw().to_owned(),
            is_json: matches!(payload, Payload::Json(_)),
            idempotency_key,
        }
    }

    /// Stores the message, and replies after the commit.
    pub(super) fn commit(self, asker: Asker<'_>) -> Result<Outcome> {
        let reply = self.reply();
        let changes = self.into_changes(&asker.server.access, &asker.server.hub, asker.batch.now)?;
        decide(asker, changes, reply)
    }

    /// Stores the message, and returns the reply without waiting for the commit.
    pub(super) fn write_behind(self, access: &Access, hub: &Hub, now: Now) -> Result<Reply> {
        let reply = self.reply();
        access.apply(self.into_changes(access, hub, now)?, now.unix_ms);
        Ok(reply)
    }

    fn reply(&self) -> Reply {
        Reply::Msg(MsgReply { delivered_to: Vec::new(), to: self.to.clone() })
    }

    /// Checks the quotas, and returns the record to store. There is none if the message is a duplicate.
    fn into_changes(self, access: &Access, hub: &Hub, now: Now) -> Result<Vec<(String, Option<Entry>)>> {
        let OfflineMessage { to, from, sender, payload, is_json, idempotency_key } = self;
        let inbox = records::inbox(&to);
        let pending = Usage::of(access, &inbox, sender);
        let all = Usage::of(access, "inbox/", sender);
        if payload.len() > MAX_BYTES
            || pending.own_messages >= MAX_PER_CONVERSATION
            || pending.messages >= MAX_PER_RECIPIENT
            || all.own_messages >= MAX_PER_SENDER
            || !sender.may_hold(
                all.own_bytes + payload.len(),
                all.bytes,
                hub.limits.max_memory / MEMORY_SHARE,
            )
            || !access.has_room_for_message(now.unix_ms)
        {
            let message = format!(
                "{to} is offline, and this exceeds the quota for offline messages \
                 ({MAX_PER_CONVERSATION} of {MAX_BYTES} bytes each); publish it to a channel"
            );
            return Err(Refusal::new(Code::TooMany, message));
        }

        if !hub.is_first(idempotency_key.as_deref(), now.instant) {
            return Ok(Vec::new());
        }
        let id = hub.channels.history.next_id(now.unix_ms, 1);
        Ok(vec![(
            format!("{inbox}{id}"),
            Some(Entry::Message { from, sender: sender.id.to_string(), payload, is_json }),
        )])
    }
}

impl Server {
    /// Delivers and deletes the offline messages of a client's account, if the client receives direct messages.
    pub(super) fn deliver_offline_messages(&self, client: &Arc<Client>, batch: &mut Batch) {
        let Some(account) = client.account().filter(|_| client.takes_direct()) else { return };
        let keys: Vec<String> = self.access.records().keys(&records::inbox(&account)).collect();

        let mut delivered = Vec::new();
        for key in keys {
            let entry = self.access.records().get(&key).cloned();
            let Some(Entry::Message { from, payload, is_json, .. }) = &entry else { continue };
            // The rest waits for the next login. JSON escapes take up to six bytes each.
            if !delivered.is_empty() && client.outbox.room() < 6 * payload.len() + 1024 {
                break;
            }

            let payload = if *is_json { Payload::Json(payload) } else { Payload::Text(payload) };
            let at = Stamp::of(self.access.records().at_ms(&key).unwrap_or_default());
            let direct = Direct { from, origin: &self.hub.origin, at: at.as_str(), payload };
            if self.hub.direct(client, direct, batch).is_err() {
                break;
            }
            delivered.push((key, None));
        }
        self.access.apply(delivered, batch.now.unix_ms);
    }
}
