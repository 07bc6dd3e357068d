//! The conversations of each account: the channels and patterns that it follows, with a read marker
//! and a notification level for each.
//!
//! Accounts are identified by their case-folded names. Deleting an account deletes its rows.

use super::unread;
use crate::paging::delivery::db::destinations;
use hubbub_shared::message::id::MessageId;
use hubbub_shared::names::direct::{is_direct_channel, key_name, participants};
use hubbub_shared::protocol::conversation::NotifyLevel;
use hubbub_shared::protocol::limits::{MAX_CONVERSATION_PATTERNS, MAX_CONVERSATIONS};
use hubbub_store::{Error, FromRow, HubLock, Row, Sql, SqlExt, Transaction};
use std::collections::{HashMap, HashSet};

/// An account's state of one conversation.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct ConversationRow {
    /// A channel or a pattern.
    pub channel: String,
    /// The read marker. Messages with a greater id are unread.
    pub read: MessageId,
    pub notify: NotifyLevel,
}

macro_rules! select {
    ($condition:literal) => {
        concat!(
            "SELECT channel, read_hlc, read_server, notify FROM conversation WHERE account = $1 ",
            $condition
        )
    };
}

/// Returns an account's conversations, in no particular order.
pub(crate) fn list(sql: &mut dyn Sql, account: &str) -> Result<Vec<ConversationRow>, Error> {
    sql.query(select!("AND is_listed"), &[&account])
}

/// Returns those of an account's conversations that are `channel` or any pattern.
pub(crate) fn channel_and_patterns(
    sql: &mut dyn Sql,
    account: &str,
    channel: &str,
) -> Result<Vec<ConversationRow>, Error> {
    let select =
        select!("AND is_listed AND (channel = $2 OR channel LIKE '%*%' OR channel LIKE '%>')");
    sql.query(select, &[&account, &channel])
}

/// Returns a closed direct conversation to an account's list. Returns `false` if the account has no
/// such conversation, open or closed.
pub(crate) fn reopen(sql: &mut dyn HubLock, account: &str, channel: &str) -> Result<bool, Error> {
    let update = "UPDATE conversation SET is_listed = true WHERE account = $1 AND channel = $2";
    Ok(sql.execute(update, &[&account, &channel])? > 0)
}

/// Adds a conversation with the marker `read`, or with all stored messages read if that is `None`.
/// An existing conversation keeps its marker.
///
/// Returns `false` if the account does not exist, or has [`MAX_CONVERSATIONS`] conversations or
/// [`MAX_CONVERSATION_PATTERNS`] patterns. Direct conversations do not count.
pub(crate) fn add(
    sql: &mut dyn HubLock,
    account: &str,
    channel: &str,
    read: Option<MessageId>,
) -> Result<bool, Error> {
    if reopen(sql, account, channel)? {
        return Ok(true);
    }

    let is_pattern = channel.contains(['*', '>']);
    if !is_direct_channel(channel) {
        let select =
            "SELECT count(*), count(CASE WHEN channel LIKE '%*%' OR channel LIKE '%>' THEN 1 END)
            FROM conversation WHERE account = $1 AND channel NOT LIKE '$dm.%'";
        let (count, patterns): (usize, usize) = sql.query_one(select, &[&account])?;
        if count >= MAX_CONVERSATIONS || is_pattern && patterns >= MAX_CONVERSATION_PATTERNS {
            return Ok(false);
        }
    }

    let read = match read {
        Some(id) => id,
        None if is_pattern => MessageId::last_before(hubbub_store::now(sql)?),
        None => unread::last_id(sql, channel)?.unwrap_or_default(),
    };
    let insert =
        "INSERT INTO conversation (account, channel, read_hlc, read_server, notify, is_listed)
        SELECT key, $2, $3, $4, $5, true FROM account WHERE key = $1";
    let notify = NotifyLevel::default().as_str();
    let server = read.server;
    let is_added = sql.execute(insert, &[&account, &channel, &read.hlc, &server, &notify])? > 0;
    if is_added {
        invalidate_contacts(sql, account, channel)?;
    }
    Ok(is_added)
}

/// Adds a direct conversation to the lists of both participants, unless it is in them already.
pub(crate) fn open_direct(sql: &mut dyn Transaction, channel: &str) -> Result<(), Error> {
    let listed = followers(sql, channel)?;
    for key in participants(channel).into_iter().flatten() {
        if let Some(account) = key_name(key)
            && !listed.iter().any(|name| *name == account)
        {
            let sql = sql.lock_hub()?;
            add(sql, &account, channel, Some(MessageId::default()))?;
        }
    }
    Ok(())
}

/// Removes a conversation. A direct conversation keeps its marker and its notification level, for
/// when the next message arrives.
pub(crate) fn remove(sql: &mut dyn HubLock, account: &str, channel: &str) -> Result<(), Error> {
    let statement = if is_direct_channel(channel) {
        "UPDATE conversation SET is_listed = false WHERE account = $1 AND channel = $2"
    } else {
        "DELETE FROM conversation WHERE account = $1 AND channel = $2"
    };
    if sql.execute(statement, &[&account, &channel])? > 0 {
        invalidate_contacts(sql, account, channel)?;
    }
    Ok(())
}

/// Sets the notification level of an existing conversation, and remembers the old one for [`unmute`].
pub(crate) fn set_notify(
    sql: &mut dyn HubLock,
    account: &str,
    channel: &str,
    level: NotifyLevel,
) -> Result<(), Error> {
    let update = "UPDATE conversation SET notify = $3, unmuted = notify
        WHERE account = $1 AND channel = $2 AND notify <> $3";
    if sql.execute(update, &[&account, &channel, &level.as_str()])? > 0 {
        invalidate_contacts(sql, account, channel)?;
    }
    Ok(())
}

/// Restores the notification level that a conversation had before it was muted, if it is muted.
pub(crate) fn unmute(sql: &mut dyn HubLock, account: &str, channel: &str) -> Result<(), Error> {
    let update = "UPDATE conversation SET notify = unmuted
        WHERE account = $1 AND channel = $2 AND notify = 'muted'";
    if sql.execute(update, &[&account, &channel])? > 0 {
        invalidate_contacts(sql, account, channel)?;
    }
    Ok(())
}

/// Records that [`destinations::StoredDestination::followed`] has changed, unless `channel` is a
/// direct conversation.
fn invalidate_contacts(sql: &mut dyn HubLock, account: &str, channel: &str) -> Result<(), Error> {
    if is_direct_channel(channel) {
        return Ok(());
    }
    let contacts = destinations::contacts_of(sql, account)?;
    if contacts.is_empty() {
        return Ok(());
    }
    destinations::bump_version_for(sql, &contacts, &[channel])
}

/// Advances a read marker to `id`. Returns `false` if it is there or beyond already, or if the
/// account has no such conversation.
pub(crate) fn mark_read(
    sql: &mut dyn Transaction,
    account: &str,
    channel: &str,
    id: MessageId,
) -> Result<bool, Error> {
    // A transaction combines many writes, which would otherwise lock rows in any order.
    let sql = sql.lock_hub()?;
    let update = "UPDATE conversation SET read_hlc = $3, read_server = $4
        WHERE account = $1 AND channel = $2 AND (read_hlc, read_server) < ($3, $4)";
    Ok(sql.execute(update, &[&account, &channel, &id.hlc, &id.server])? > 0)
}

/// Returns the accounts that have a channel among their conversations, sorted by name.
pub(crate) fn followers(sql: &mut dyn Sql, channel: &str) -> Result<Vec<String>, Error> {
    let select = r#"SELECT account FROM conversation WHERE channel = $1 AND is_listed
        ORDER BY account COLLATE "C""#;
    sql.query(select, &[&channel])
}

/// Returns those of `accounts` that follow no channel or pattern. Direct conversations do not count,
/// because anybody can start one.
pub(crate) fn without_channels(
    sql: &mut dyn Sql,
    accounts: &[String],
) -> Result<HashSet<String>, Error> {
    let select = "SELECT DISTINCT account FROM conversation
        WHERE account = ANY($1) AND channel NOT LIKE '$%'";
    let following: Vec<String> = sql.query(select, &[&accounts])?;
    let mut others = HashSet::from_iter(accounts.iter().cloned());
    for account in &following {
        others.remove(account);
    }
    Ok(others)
}

/// Returns the number of [`followers`] of the first `limit` channels that pass `accept`.
pub(crate) fn follower_counts(
    sql: &mut dyn Sql,
    limit: usize,
    accept: impl Fn(&str) -> bool,
) -> Result<HashMap<String, u64>, Error> {
    let select = "SELECT channel, count(*) FROM conversation
        WHERE channel > $1 AND channel NOT LIKE '$%'
        GROUP BY channel ORDER BY channel LIMIT $2";
    let rows = hubbub_store::first_accepted(limit, accept, |last| {
        let after = last.map_or("", |(channel, _)| channel);
        sql.query(select, &[&after, &hubbub_store::PAGE_ROWS])
    })?;
    Ok(HashMap::from_iter(rows))
}

/// Lets the messages expire of every direct conversation whose last participant is `account`. Call
/// it before deleting the account.
pub(crate) fn expire_abandoned(sql: &mut dyn Sql, account: &str) -> Result<(), Error> {
    let update = "UPDATE channel SET max_age_ms = 0 WHERE name IN (
        SELECT own.channel FROM conversation AS own
        WHERE account = $1 AND own.channel LIKE '$dm.%' AND NOT EXISTS
            (SELECT 1 FROM conversation WHERE conversation.channel = own.channel AND account <> $1))";
    sql.execute(update, &[&account]).map(drop)
}

impl FromRow for ConversationRow {
    fn from_row(row: &mut Row) -> Result<ConversationRow, Error> {
        Ok(ConversationRow {
            channel: row.take("channel")?,
            read: MessageId {
                hlc: row.take("read_hlc")?,
                server: row.take("read_server")?,
            },
            notify: NotifyLevel::parse(&row.take::<String>("notify")?).unwrap_or_default(),
        })
    }
}
