//! Messages that are published later: `hubbub pub --at` and `--in`, and `hubbub schedules`.

use crate::connect::{Globals, Lost};
use crate::exit::Failure;
use crate::lists::print;
use crate::output::{push_payload, Form};
use crate::publish::Outgoing;
use crate::table::{Side, Table};
use chrono::{DateTime, Local, SecondsFormat, Utc};
use clap::Args;
use hubbub_client::reply::{ScheduleReply, SchedulesReply};
use hubbub_shared::clock;
use hubbub_shared::encoding::escape::shown;
use hubbub_shared::encoding::text::push_title;
use serde::Serialize;
use serde_json::{json, Value};
use std::collections::BTreeMap;
use std::time::Duration;

/// When to publish something.
#[derive(Debug, Clone)]
pub enum When {
    /// At this time.
    At(DateTime<Local>),
    /// So much later. The hub adds it to its own clock.
    In(Duration),
}

/// Reads the value of `--at`.
pub fn at(text: &str) -> Result<When, String> {
    let now = Local::now();
    let time = clock::read(text, &now)?;
    if time < now {
        return Err(format!("that was {}", clock::words(&time, &now)));
    }
    Ok(When::At(time))
}

/// A message that is to be published later.
#[derive(Serialize)]
pub struct Later<'a> {
    channel: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<&'a str>,
    at: String,
    data: Outgoing<'a>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    headers: BTreeMap<&'a str, &'a str>,
    reply: Option<&'a str>,
}

impl<'a> Later<'a> {
    /// Describes a message. It replaces the sender's schedule with the same `key` in the channel.
    pub fn new(
        when: &When,
        channel: &'a str,
        key: Option<&'a str>,
        data: Outgoing<'a>,
        headers: &'a [(String, String)],
        reply: Option<&'a str>,
    ) -> Later<'a> {
        let at = match when {
            When::At(time) => time.with_timezone(&Utc).to_rfc3339_opts(SecondsFormat::Millis, true),
            When::In(length) => humantime::format_duration(*length).to_string().replace(' ', ""),
        };
        let headers = headers.iter().map(|(key, value)| (key.as_str(), value.as_str())).collect();
        Later { channel, key, at, data, headers, reply }
    }
}

/// Schedules a message, and prints when it will be published.
pub async fn schedule(globals: &Globals, later: Later<'_>, quiet: bool) -> Result<(), Failure> {
    let channel = later.channel;
    let client = globals.connect(Lost::End).await?;
    if quiet {
        let _: ScheduleReply = client.command("schedule", later).await?;
        let _ = client.close().await;
        return Ok(());
    }
    globals
        .ask_on(client, "schedule", later, |reply: &ScheduleReply, out| {
            let forgets = if reply.in_memory { "; a restart of the server forgets it" } else { "" };
            let (channel, when) = (shown(channel), in_words(&reply.at));
            out.text(&format!("will be published to {channel} {when} (schedule {}){forgets}\n", reply.id))
        })
        .await
}

/// A time of the hub in words, in the user's time zone.
pub fn in_words(at: &str) -> String {
    match DateTime::parse_from_rfc3339(at) {
        Ok(time) => clock::words(&time.with_timezone(&Local), &Local::now()),
        Err(_) => shown(at),
    }
}

/// List scheduled messages, or cancel one
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  hubbub pub ops standup --at 9:30
  hubbub schedules
  hubbub schedules 'ops.>'
  hubbub schedules --cancel VPm9zqR00H39
  hubbub schedules ops --cancel-key backup

Whoever scheduled a message under a name can cancel it with the same --name. Admins can cancel all.")]
pub struct SchedulesArgs {
    /// List only channels that match this pattern
    pattern: Option<String>,
    /// Cancel the message with this id
    #[arg(long, value_name = "ID", conflicts_with = "pattern")]
    cancel: Option<String>,
    /// Cancel your message with this key in the channel PATTERN
    #[arg(long, value_name = "KEY", requires = "pattern")]
    cancel_key: Option<String>,
}

/// `hubbub schedules`
pub async fn schedules(globals: &Globals, args: SchedulesArgs) -> Result<(), Failure> {
    if let Some(id) = args.cancel {
        return cancel(globals, &id).await;
    }
    if let Some(key) = args.cancel_key {
        // Not as the operator, whose keys are in another namespace.
        let (asked, said) =
            (json!({ "channel": args.pattern, "key": key }), format!("cancelled {}\n", shown(&key)));
        let client = globals.connect(Lost::End).await?;
        return globals.ask_on(client, "cancel", asked, |_: &Value, out| out.text(&said)).await;
    }
    let asked = args.pattern.map_or(json!({}), |pattern| json!({ "match": pattern }));
    globals
        .ask("schedules", asked, |list: &SchedulesReply, out| {
            let mut table = Table::new(&[
                ("ID", Side::Left),
                ("WHEN", Side::Left),
                ("CHANNEL", Side::Left),
                ("KEY", Side::Left),
                ("FROM", Side::Left),
                ("MESSAGE", Side::Left),
            ]);
            for one in &list.schedules {
                let mut message = Vec::new();
                push_title(one.headers.as_json(), &mut message);
                push_payload(&one.data, Form::Raw, &mut message);
                table.row([
                    one.id.to_string(),
                    in_words(&one.at),
                    one.channel.clone(),
                    one.key.clone().unwrap_or_else(|| "-".to_owned()),
                    one.from.clone(),
                    String::from_utf8_lossy(&message).into_owned(),
                ]);
            }
            print(out, &table.render(out.style), "nothing is scheduled", list.truncated, &list.missing)
        })
        .await
}

async fn cancel(globals: &Globals, id: &str) -> Result<(), Failure> {
    // It may be the user's own: then no rights are needed.
    let client = globals.connect(Lost::End).await?;
    let _ = globals.become_operator(&client).await;
    let said = format!("cancelled {}\n", shown(id));
    globals.ask_on(client, "cancel", json!({ "schedule_id": id }), |_: &Value, out| out.text(&said)).await
}
