//! Subscriptions, history, work queues, schedules and services over the native protocol.

use super::publishers::{DURABLE_CHANNELS, ORDINARY_CHANNELS};
use super::{AUDIT_DELAY, Spawner, Tokens, array, complete, string};
use crate::ledger::{Promise, find_tag};
use crate::worker::{Role, Worker};
use futures::executor::block_on;
use futures::{FutureExt, Stream, StreamExt};
use hubbub_client::{ConsumerConfig, Delivery, Message, MessageId, Since};
use hubbub_shared::Timestamp;
use hubbub_shared::message::id::Hlc;
use hubbub_tests::{Client, Encoding};
use serde_json::json;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

const JOB_PATTERNS: [&str; 2] = ["jobs.>", "durable.jobs"];
const SCHEDULED_CHANNEL: &str = "durable.reminders";
const DEAD_LETTERS: &str = "$dead.workers";

pub(super) fn start(spawner: &mut Spawner<'_>, operator: &mut Client) {
    for pattern in JOB_PATTERNS {
        let subscribe = format!("subscribe {pattern} group=workers ack=on");
        operator.call(&subscribe).ok();
        operator.call(&format!("unsubscribe {pattern}")).ok();
    }

    let mut since = Since::from(Duration::from_secs(60));
    spawner.spawn(
        "subscribe: cursor",
        Role::Consumer,
        move |worker, tokens| resume_subscription(worker, tokens, &mut since),
    );
    for (name, encoding, options) in [
        ("subscribe: text", Encoding::Text, ""),
        ("subscribe: queue group 1", Encoding::Json, " group=readers"),
        (
            "subscribe: queue group 2",
            Encoding::Frame,
            " group=readers",
        ),
    ] {
        spawner.spawn(name, Role::Producer, move |worker, tokens| {
            let mut client = worker.client(encoding, &tokens.ann);
            client.call(&format!("subscribe news.*{options}")).ok();
            while worker.pause(1_000) {
                for event in client.drain_events() {
                    if find_tag(&event.line).is_some() {
                        worker.progress();
                    }
                }
            }
        });
    }
    for (channels, promise) in [
        (DURABLE_CHANNELS, Promise::DurableHistory),
        (ORDINARY_CHANNELS, Promise::OrdinaryHistory),
    ] {
        for channel in channels {
            // A channel that a person creates would otherwise be durable, and keep its history.
            let is_ordinary = ORDINARY_CHANNELS.contains(&channel);
            let keep = if is_ordinary { " keep=none" } else { "" };
            operator.call(&format!("create {channel}{keep}")).ok();
            let mut after = MessageId::default();
            let name = format!("history: {channel}");
            spawner.spawn(&name, Role::Consumer, move |worker, tokens| {
                audit_history(worker, tokens, channel, promise, &mut after);
            });
        }
    }
    spawner.spawn("jobs: worker 1", Role::Consumer, process_jobs);
    spawner.spawn("jobs: worker 2", Role::Consumer, process_jobs);
    spawner.spawn("schedules", Role::Producer, schedule);
    spawner.spawn("services: provider", Role::Producer, provide_service);
}

/// Returns the next item if one is ready. Panics at the end of the stream.
fn poll<T>(stream: &mut (impl Stream<Item = T> + Unpin)) -> Option<T> {
    let item = stream.next().now_or_never()?;
    Some(item.expect("the client library ended the stream"))
}

fn poll_message(stream: &mut (impl Stream<Item = Delivery> + Unpin)) -> Option<Message> {
    loop {
        if let Delivery::Message(message) = poll(stream)? {
            return Some(message);
        }
    }
}

/// Returns `true` for the jobs that the workers reject in every attempt.
fn always_fails(id: u64) -> bool {
    id.is_multiple_of(30)
}

/// Receives durable messages from the cursor that the previous session reached.
fn resume_subscription(worker: &mut Worker, tokens: &Tokens, since: &mut Since) {
    let client = worker.library("", &tokens.admin);
    let patterns = ["durable.orders.*", SCHEDULED_CHANNEL, DEAD_LETTERS];
    let mut subscription = complete(client.subscribe_since(patterns, *since));
    while worker.pause(500) {
        while let Some(message) = poll_message(&mut subscription) {
            let promise = match message.channel.as_str() {
                SCHEDULED_CHANNEL => Promise::Schedule,
                DEAD_LETTERS if find_tag(message.data.get()).is_some_and(always_fails) => {
                    Promise::Job
                }
                DEAD_LETTERS => {
                    let job = message.data.get();
                    worker
                        .run
                        .fail(format!("a job that can succeed was dead-lettered: {job}"));
                    Promise::Job
                }
                _ => Promise::DurableDelivery,
            };
            worker.ledger().arrive_tagged(message.data.get(), promise);
            *since = since.advance(message.id.expect("messages have IDs"));
            worker.progress();
        }
    }
}

/// Reads the next messages of a channel's history that are older than [`AUDIT_DELAY`].
fn audit_history(
    worker: &mut Worker,
    tokens: &Tokens,
    channel: &str,
    promise: Promise,
    after: &mut MessageId,
) {
    worker.pause(4_000);
    let cutoff = (SystemTime::now() - AUDIT_DELAY).duration_since(UNIX_EPOCH);
    let cutoff = Hlc::at(Timestamp::EPOCH + cutoff.expect("the clock is set"));
    let mut client = worker.client(Encoding::Json, &tokens.ann);
    let reply = client.call_json(json!({"op": "history", "channel": channel, "after": *after}));
    for message in array(&reply.json()["messages"]) {
        let id: MessageId = string(&message["id"]).parse().expect("invalid message ID");
        if id.hlc > cutoff {
            break;
        }
        worker
            .ledger()
            .arrive_tagged(string(&message["data"]), promise);
        *after = id;
        worker.progress();
    }
}

/// Completes most jobs at once. Some time out or are rejected first, and some always fail.
fn process_jobs(worker: &mut Worker, tokens: &Tokens) {
    let client = worker.library("", &tokens.admin);
    let config = ConsumerConfig {
        max_in_flight: 16,
        ack_timeout: Duration::from_secs(5),
        max_attempts: 5,
        since: None,
    };
    let mut jobs = complete(client.subscribe_jobs("workers", JOB_PATTERNS, config));
    while worker.pause(300) {
        while let Some(job) = poll_message(&mut jobs) {
            let id = find_tag(job.data.get()).expect("jobs have tags");
            let reply = match (id % 30, job.attempt) {
                (kind, attempt) if always_fails(id) || (kind, attempt) == (1, 1) => {
                    block_on(client.nack(&job, Duration::from_secs(1)))
                }
                (2, 1) => continue,
                _ => {
                    worker.ledger().arrive(id, Promise::Job);
                    block_on(client.ack(&job))
                }
            };
            // The reply is an error if the job has timed out. The hub then delivers it again.
            if reply.is_ok() {
                worker.progress();
            }
        }
    }
}

fn schedule(worker: &mut Worker, tokens: &Tokens) {
    let mut client = worker.client(Encoding::Json, &tokens.ann);
    while worker.pause(1_000) {
        let id = worker.ledger().begin(&[Promise::Schedule], None);
        let delay_s = worker.rng.u32(1..30);
        let payload = worker.payload(id);
        let command = format!("schedule {SCHEDULED_CHANNEL} {delay_s}s {payload}");
        let reply = client.call(&command);
        worker.ledger().acknowledge(id, string(&reply.json()["at"]));
        worker.progress();
    }
}

/// Provides the service that [`super::nats`] calls.
fn provide_service(worker: &mut Worker, tokens: &Tokens) {
    let client = worker.library("", &tokens.admin);
    let mut requests = complete(client.serve("upper", "converts text to uppercase"));
    while worker.pause(200) {
        while let Some(request) = poll(&mut requests) {
            let response = request.data.get().to_uppercase();
            complete(request.respond(response));
            worker.progress();
        }
    }
}
