//! Direct messages, search, edits and read markers.

use super::{AUDIT_DELAY, Spawner, Tokens, array, string};
use crate::ledger::{Promise, find_tag, tag};
use crate::worker::{Role, Worker};
use hubbub_tests::{Client, Encoding, Socket};
use serde_json::{Value, json};
use std::time::Duration;

const CHAT: &str = "durable.chat";

pub(super) fn start(spawner: &mut Spawner<'_>, operator: &mut Client) {
    operator.call(&format!("create {CHAT}")).ok();
    spawner.spawn("direct: send", Role::Producer, send_direct);
    spawner.spawn("direct: receive", Role::Consumer, receive_direct);
    spawner.spawn("chat: write and edit", Role::Producer, chat);
    spawner.spawn("chat: search and read", Role::Consumer, audit);
}

fn send_direct(worker: &mut Worker, tokens: &Tokens) {
    let mut client = worker.client(Encoding::Json, &tokens.ann);
    while worker.pause(1_000) {
        let promises = [Promise::OfflineDirect, Promise::DirectHistory];
        let id = worker.ledger().begin(&promises, None);
        let reply = client.call(&format!("msg bob {}", worker.payload(id)));
        let reply = reply.json();
        // A connected recipient receives the message at most once.
        if !array(&reply["delivered_to"]).is_empty() {
            worker.ledger().withdraw(id, Promise::OfflineDirect);
        }
        worker.ledger().acknowledge(id, string(&reply["channel"]));
        worker.progress();
    }
}

/// Logs in after being offline for a while. Reads line by line, because the messages that a
/// [`Client`] has buffered would be lost with a broken connection.
fn receive_direct(worker: &mut Worker, tokens: &Tokens) {
    worker.pause(10_000);
    let mut socket = Socket::connect(worker.addrs().client);
    socket.send(format!("login {}\n", tokens.bob));
    let mut is_closing = false;
    loop {
        if !is_closing && !worker.in_session() {
            socket.send("close\n");
            is_closing = true;
        }
        match socket.line_within(Duration::from_secs(1)) {
            Some(Some(line)) if line.starts_with("<ann>") => {
                worker.ledger().arrive_tagged(&line, Promise::OfflineDirect);
                worker.progress();
            }
            Some(None) => return,
            _ => {}
        }
    }
}

/// Publishes messages that mention an account, and edits or deletes some of them.
fn chat(worker: &mut Worker, tokens: &Tokens) {
    let mut client = worker.client(Encoding::Json, &tokens.ann);
    while worker.pause(1_000) {
        let is_amended = worker.rng.bool();
        let promises: &[Promise] = if is_amended { &[] } else { &[Promise::Search] };
        let id = worker.ledger().begin(promises, None);
        let reply = client.call(&format!("publish {CHAT} @bob {}", worker.payload(id)));
        let message_id = string(&reply.json()["id"]);

        if is_amended {
            let amend = match amended_text(id).as_str() {
                "" => format!("redact {CHAT} {message_id}"),
                text => format!("edit {CHAT} {message_id} {text}"),
            };
            worker.ledger().extend(id, &[Promise::Amendment], None);
            client.call(&amend).ok();
        }
        worker.ledger().acknowledge(id, message_id);
        worker.progress();
    }
}

/// Returns the text of a message after its amendment, which is empty for a deletion.
fn amended_text(id: u64) -> String {
    if id.is_multiple_of(3) {
        String::new()
    } else {
        format!("{} was corrected", tag(id))
    }
}

fn audit(worker: &mut Worker, tokens: &Tokens) {
    worker.pause(5_000);
    let mut client = worker.client(Encoding::Json, &tokens.ann);
    let mut messages =
        |command: Value| array(&client.call_json(command).json()["messages"]).to_vec();
    let history = |channel: &str| json!({"op": "history", "channel": channel, "limit": 100});
    let has_tag = |messages: &[Value], id| {
        let mut texts = messages.iter().map(|message| string(&message["data"]));
        texts.any(|text| find_tag(text) == Some(id))
    };
    let ledger = worker.ledger();

    let direct = ledger.awaiting(Promise::DirectHistory, AUDIT_DELAY);
    if let Some((_, channel)) = direct.first() {
        let stored = messages(history(channel));
        for (id, _) in direct.iter().filter(|(id, _)| has_tag(&stored, *id)) {
            ledger.arrive(*id, Promise::DirectHistory);
        }
    }

    for (id, _) in ledger.awaiting(Promise::Search, AUDIT_DELAY) {
        let search = json!({"op": "search", "channel": CHAT, "text": tag(id)});
        if has_tag(&messages(search), id) {
            ledger.arrive(id, Promise::Search);
        }
    }

    let amendments = ledger.awaiting(Promise::Amendment, AUDIT_DELAY);
    let stored = messages(history(CHAT));
    for (id, message_id) in amendments {
        let is_amended = |m: &Value| m["id"] == message_id && m["data"] == amended_text(id);
        if stored.iter().any(is_amended) {
            ledger.arrive(id, Promise::Amendment);
        }
    }

    client.call(&format!("conversation add {CHAT}")).ok();
    if let Some(last) = stored.last() {
        let last = string(&last["id"]);
        client.call(&format!("read {CHAT} {last}")).ok();
        let reply = client.call(&format!("conversations {CHAT}"));
        let marker = string(&reply.json()["conversations"][0]["read"]);
        assert!(marker >= last, "the read marker {marker} is before {last}");
    }
    worker.progress();
}
