//! The `lookup` command, which finds the channel that an MQTT topic stands for.
//!
//! A slash is also valid in a channel name, so `home/door` is ambiguous. Only the hub can decide,
//! because a credential that only publishes cannot list channels.

use crate::context::{OwnedCall, Result};
use crate::history::reader;
use crate::interop::translate::TOPICS;
use crate::paging::monitors;
use hubbub_broker::ReadStart;
use hubbub_shared::names::{Pattern, is_topic};
use hubbub_shared::protocol::access::Permission;
use hubbub_shared::protocol::feedback::{Feedback, Warning, WarningCode};
use hubbub_shared::protocol::reply::{LookupReply, Reply};
use std::sync::Arc;

/// Runs the command `lookup`.
pub(crate) async fn lookup(call: Arc<OwnedCall>) -> Result<Reply> {
    let mut reply = translate(&call).await?;
    if call.may(Permission::Write, &reply.channel) {
        reply.has_job_monitor = has_job_monitor(&call, &reply.channel).await?;
    }
    Ok(Reply::Lookup(reply))
}

async fn has_job_monitor(call: &Arc<OwnedCall>, name: &str) -> Result<bool> {
    // A job's channel is durable. The others can be looked up while the database is down.
    let channels = &call.server.broker.channels;
    if channels.retention(name).is_none()
        || channels
            .find(name)
            .is_some_and(|channel| !channel.is_monitored())
    {
        return Ok(false);
    }
    let name = name.to_owned();
    let query = call.query(move |sql, _| monitors::db::definition(sql, &name));
    Ok(query.await?.is_some_and(|monitor| monitor.source.is_job()))
}

/// Translates a name that [looks like an MQTT topic](is_topic), unless the caller may use the channel
/// with that very name, and either that channel [`exists`] or the translated one is denied.
async fn translate(call: &OwnedCall) -> Result<LookupReply> {
    let name = call.command().required("name")?.into_owned();
    let literal = Pattern::parse(&name);
    if !is_topic(&name) {
        return Ok(reply(&literal?, None));
    }

    let translated = TOPICS.pattern(&name);
    let literal = match literal {
        Ok(literal) if may_use(call, &literal) => literal,
        _ => return Ok(reply(&translated?, None)),
    };
    let translated = match translated {
        Ok(translated) if may_use(call, &translated) => translated,
        _ => return Ok(reply(&literal, None)),
    };
    if !exists(call, &literal).await {
        return Ok(reply(&translated, None));
    }

    let is_ambiguous = !translated.has_wildcards() && exists(call, &translated).await;
    let warning = is_ambiguous.then(|| {
        WarningCode::Ambiguous.saying(format!(
            "using the channel named {literal}, although the MQTT topic's channel {translated} \
             exists too; write {translated} or #{literal} to choose"
        ))
    });
    Ok(reply(&literal, warning))
}

/// Returns `true` if `channel` was created, or has a message on any server that responds.
///
/// Subscribers do not count, or anybody who may read could divert a topic's messages.
pub(crate) async fn exists(call: &OwnedCall, channel: &Pattern) -> bool {
    let metadata = &call.server.broker.channels.metadata;
    if metadata.is_permanent(channel.as_str()) {
        return true;
    }
    let latest = reader::read_last(call, channel, ReadStart::Start, 1).await;
    !latest.page.messages.is_empty()
}

fn may_use(call: &OwnedCall, pattern: &Pattern) -> bool {
    call.may(Permission::Read, pattern.as_str()) || call.may(Permission::Write, pattern.as_str())
}

fn reply(channel: &Pattern, warning: Option<Warning>) -> LookupReply {
    LookupReply {
        channel: channel.to_string(),
        has_job_monitor: false,
        feedback: Feedback::default().with(warning),
    }
}
