//! Stores direct messages for accounts that are offline. Each account has one durable queue, and
//! each message counts toward its sender's quota.
//!
//! Accounts are identified by their case-folded names.

use crate::paging::delivery::db::destinations;
use hubbub_shared::Timestamp;
use hubbub_shared::message::ItemBuf;
use hubbub_shared::protocol::event::StoredDirect;
use hubbub_store::queue::{self, NewJob, QueueId, envelope};
use hubbub_store::{Error, HubLock, Sql, SqlExt};
use serde::{Deserialize, Serialize};

/// The [`envelope`] of an offline direct message.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct OfflineEnvelope {
    /// The sender's display name.
    pub from: String,
    /// The send time.
    #[serde(rename = "at_ms")]
    pub at: Timestamp,
    /// The original in the history, if this is a copy of a message between two accounts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stored: Option<StoredDirect>,
}

/// The storage that mailboxes use: in total, and broken down for one sender and one recipient.
#[derive(Debug, Clone, Copy, Default)]
pub struct MailboxUsage {
    /// The number of messages in all mailboxes.
    pub messages: usize,
    /// The payload bytes in all mailboxes.
    pub bytes: usize,
    /// The number of messages from the sender.
    pub sender_messages: usize,
    /// The payload bytes from the sender.
    pub sender_bytes: usize,
    /// The number of messages to the recipient.
    pub recipient_messages: usize,
    /// The number of messages from the sender to the recipient.
    pub conversation_messages: usize,
}

/// Returns the mailbox of an account, if it has ever received a message. `serial` distinguishes the
/// account from deleted accounts with the same name.
pub fn find(sql: &mut dyn Sql, account: &str, serial: u64) -> Result<Option<QueueId>, Error> {
    let select = "SELECT queue
        FROM inbox JOIN account ON key = inbox.account
        WHERE key = $1 AND serial = $2";
    sql.query_opt(select, &[&account, &(serial as i64)])
}

/// Like [`find`], but creates the mailbox if necessary. Returns `None` if the account does not exist.
pub fn open(sql: &mut dyn HubLock, account: &str, serial: u64) -> Result<Option<QueueId>, Error> {
    if let Some(id) = find(sql, account, serial)? {
        return Ok(Some(id));
    }
    if !destinations::account_exists(sql, account, serial)? {
        return Ok(None);
    }

    let id = queue::open(sql, &format!("inbox/{account}"))?;
    let insert = "INSERT INTO inbox (account, queue) VALUES ($1, $2)";
    sql.execute(insert, &[&account, &id])?;
    Ok(Some(id))
}

/// Stores a message, replacing any message with the same key. `sender` is the id of the sending
/// tenant.
pub fn push(
    sql: &mut dyn Sql,
    mailbox: QueueId,
    sender: u64,
    key: Option<&str>,
    (envelope, message): &(OfflineEnvelope, ItemBuf<'_>),
) -> Result<(), Error> {
    let owner = owner(sender);
    let metadata = &envelope::encode(envelope, message.item());
    let payload = message.payload.get().as_bytes();
    let job = NewJob {
        key,
        owner: Some(&owner),
        channel: envelope.stored.as_ref().map(|stored| &*stored.channel),
        metadata,
        payload,
        ..NewJob::default()
    };
    queue::enqueue(sql, mailbox, &[job])
}

/// Measures all mailboxes. The cost is linear in the number of messages.
pub fn usage(sql: &mut dyn Sql, mailbox: QueueId, sender: u64) -> Result<MailboxUsage, Error> {
    // `CROSS JOIN` keeps SQLite from scanning the jobs of other queues.
    let select =
        "SELECT owner = $1, inbox.queue = $2, count(*), CAST(sum(length(payload)) AS BIGINT)
        FROM inbox CROSS JOIN job WHERE job.queue = inbox.queue GROUP BY 1, 2";
    let mut usage = MailboxUsage::default();
    let rows: Vec<(bool, bool, usize, usize)> = sql.query(select, &[&owner(sender), &mailbox])?;
    for (is_sender, is_recipient, messages, bytes) in rows {
        usage.messages += messages;
        usage.bytes += bytes;
        if is_sender {
            usage.sender_messages += messages;
            usage.sender_bytes += bytes;
        }
        if is_recipient {
            usage.recipient_messages += messages;
        }
        if is_sender && is_recipient {
            usage.conversation_messages += messages;
        }
    }
    Ok(usage)
}

/// Deletes an account's mailbox with its messages.
pub fn delete(sql: &mut dyn Sql, account: &str) -> Result<(), Error> {
    let delete = "DELETE FROM queue WHERE id IN (SELECT queue FROM inbox WHERE account = $1)";
    sql.execute(delete, &[&account]).map(drop)
}

/// Returns the job owner for a sender's messages. It differs from the owner of the account's other
/// jobs, because these are deleted with the account, whereas its sent messages must survive.
fn owner(sender: u64) -> String {
    format!("$sender/{sender}")
}
