//! The `import` command, which stores the messages that `hubbub history --export` has written.

use super::limits::ChannelLimits;
use super::metadata::ChannelUpdate;
use crate::context::{OwnedCall, Result, SqlResult};
use futures::future::try_join_all;
use hubbub_broker::{Broker, Now, check_size};
use hubbub_shared::clock;
use hubbub_shared::message::id::Hlc;
use hubbub_shared::message::notification::TYPED;
use hubbub_shared::message::{Headers, Seq};
use hubbub_shared::names::{quote, validate_channel_name, validate_sender};
use hubbub_shared::protocol::command::Value;
use hubbub_shared::protocol::error::ProtocolError;
use hubbub_shared::protocol::event::Message;
use hubbub_shared::protocol::reply::{ImportReply, Reply};
use hubbub_store::Transaction;
use hubbub_store::messages::convert::{self, timestamp_and_hlc};
use serde::Deserialize;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Maximum length in bytes of a message's `origin`, which names the server that assigned its
/// sequence number. A server name with its numeric suffix needs about 40 bytes.
const MAX_ORIGIN_BYTES: usize = 64;
/// The highest sequence number to import. Later messages continue from it, and must stay within
/// the integers that JavaScript and the database can represent.
const MAX_SEQ: Seq = Seq::new(1 << 52);

/// The field that an export adds to each message of a private channel.
#[derive(Deserialize)]
struct Privacy {
    #[serde(default)]
    private: bool,
}

pub(crate) async fn import(call: Arc<OwnedCall>) -> Result<Reply> {
    let OwnedCall { server, caller, .. } = &*call;
    let command = &call.command();
    let Some(Value::Json(raw)) = command.value("messages") else {
        return Err(command.missing_argument("messages"));
    };
    let messages: Vec<Message> = serde_json::from_str(raw).map_err(|error| {
        ProtocolError::bad_argument(format!(
            "messages must be an array of messages in the format that history returns: {error}"
        ))
    })?;

    let now = server.broker.channels.history.clock_at(clock::timestamp());
    let max_hlc = Hlc::at(now.add_ms(1));
    for message in &messages {
        validate_imported(message, max_hlc)?;
    }
    for message in &messages {
        let payload = message.to_ref().payload;
        check_size(payload, message.headers.as_json(), &server.broker.limits)?;
    }

    let privacy: Vec<Privacy> = serde_json::from_str(raw).map_err(|error| {
        ProtocolError::bad_argument(format!("private must be true or false: {error}"))
    })?;
    for (Message { channel, .. }, privacy) in messages.iter().zip(privacy) {
        if privacy.private && !server.access.is_members_only(channel) {
            let message = format!(
                "the messages are from a private channel, but {channel} is not private here; make \
                 it so with private create, and import them again"
            );
            return Err(ProtocolError::bad_argument(message));
        }
    }

    // Make the channels permanent first. Otherwise they could be evicted together with the imported
    // messages. Like `create`, this fails for a channel that a non-admin owns.
    let channels = BTreeSet::from_iter(messages.iter().map(|message| message.channel.clone()));
    let create = |name: &String| {
        server.check_private_owner(caller, name)?;
        server.update_channel(Some(caller), name, ChannelUpdate::default(), Now::read())
    };
    try_join_all(channels.iter().map(create).collect::<Result<Vec<_>>>()?).await?;

    let names: Vec<_> = channels.iter().cloned().collect();
    let import = call.transact_channels(names.clone(), move |sql, call| {
        store(sql, &channels, &messages, &call.server.broker)
    });
    let reply = import.await?;
    if reply.added > 0 {
        for name in &names {
            call.audit(&format!("channel/{name}"), "imported messages");
        }
    }
    Ok(Reply::Import(reply))
}

/// Stores `messages`, which belong to `channels`, and counts the new ones. Skips those that are
/// older than a retention that somebody has chosen, and refuses all if a channel would lose any other.
fn store(
    sql: &mut dyn Transaction,
    channels: &BTreeSet<String>,
    messages: &[Message],
    broker: &Broker,
) -> SqlResult<ImportReply> {
    let now = clock::timestamp();
    let mut added = 0;
    let mut expired = 0;
    for channel in channels {
        sql.flush_channel(channel)?;
    }
    let limits =
        |channel: &str| ChannelLimits::new(broker.channels.retention(channel), &broker.limits);
    let mut grown = BTreeSet::new();
    for message in messages {
        let channel = &message.channel;
        let limits = limits(channel);
        let is_old = timestamp_and_hlc(message).is_some_and(|(at, _)| at < limits.cutoff(now));
        if is_old && !limits.is_automatic {
            expired += 1;
            continue;
        }
        if is_old && message.headers.get(TYPED).is_none() {
            return Err(too_short(channel).into());
        }
        if convert::import(sql, message, broker.channels.history.server())? {
            added += 1;
            grown.insert(channel);
        }
    }

    for channel in grown {
        sql.flush_channel(channel)?;
        if limits(channel).is_too_small(sql, channel)? {
            return Err(too_short(channel).into());
        }
    }
    Ok(ImportReply { added, expired })
}

fn too_short(channel: &str) -> ProtocolError {
    ProtocolError::bad_argument(format!(
        "the retention of {channel} would not keep all the messages; raise it, as with create \
         {channel} keep=forever, and import them again"
    ))
}

/// Checks that an imported message is valid and that its time is not in the future.
fn validate_imported(message: &Message, max_hlc: Hlc) -> Result<()> {
    let invalid = |field: &str, text: &str| {
        Err(ProtocolError::bad_argument(format!(
            "invalid {field} in an imported message: {}",
            quote(text)
        )))
    };
    validate_channel_name(&message.channel)?;
    if message.channel.starts_with('$') || message.channel.starts_with('#') {
        return invalid("channel", &message.channel);
    }
    validate_sender(&message.from)?;
    if let Some(reply) = message.reply.as_deref() {
        validate_channel_name(reply)?;
    }
    let origin = &message.origin;
    if origin.is_empty()
        || origin.len() > MAX_ORIGIN_BYTES
        || !origin.bytes().all(|byte| byte.is_ascii_graphic())
    {
        return invalid("origin", origin);
    }
    if let Some(json) = message.headers.as_json() {
        Headers::parse_stored(json)?;
    }
    match timestamp_and_hlc(message) {
        None => invalid("time", &message.at),
        // A future id would sort after the ids of newly published messages.
        Some((_, hlc)) if hlc >= max_hlc => invalid("time (in the future)", &message.at),
        Some(_) if message.seq > MAX_SEQ => invalid("seq", &message.seq.to_string()),
        Some(_) => Ok(()),
    }
}
