//! The `import` command, which stores the messages that `hubbub history --export` has written.

use super::metadata::ChannelUpdate;
use crate::context::{OwnedCall, Result};
use futures::future::try_join_all;
use hubbub_broker::{Now, check_size};
use hubbub_shared::clock;
use hubbub_shared::message::id::Hlc;
use hubbub_shared::message::{Headers, Seq};
use hubbub_shared::names::{quote, validate_channel_name, validate_sender};
use hubbub_shared::protocol::command::Value;
use hubbub_shared::protocol::error::ProtocolError;
use hubbub_shared::protocol::event::Message;
use hubbub_shared::protocol::reply::{ImportReply, Reply};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Maximum length in bytes of a message's `origin`, which names the server that assigned its
/// sequence number. A server name with its numeric suffix needs about 40 bytes.
const MAX_ORIGIN_BYTES: usize = 64;
/// The highest sequence number to import. Later messages continue from it, and must stay within
/// the integers that JavaScript and the database can represent.
const MAX_SEQ: Seq = Seq::new(1 << 52);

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
        hubbub_store::messages::convert::import(sql, &channels, &messages, &call.server.broker)
    });
    let added = import.await?;
    if added > 0 {
        for name in &names {
            call.audit(&format!("channel/{name}"), "imported messages");
        }
    }
    Ok(Reply::Import(ImportReply { added }))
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
    match hubbub_store::messages::convert::timestamp_and_hlc(message) {
        None => invalid("time", &message.at),
        // A future id would sort after the ids of newly published messages.
        Some((_, hlc)) if hlc >= max_hlc => invalid("time (in the future)", &message.at),
        Some(_) if message.seq > MAX_SEQ => invalid("seq", &message.seq.to_string()),
        Some(_) => Ok(()),
    }
}
