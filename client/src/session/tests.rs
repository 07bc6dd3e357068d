//! Unit tests for [`ClientSession`].

#![allow(clippy::unwrap_used)]
use super::*;
use crate::connection::send_buffer::UnackedSegment;
use crate::events::Delivery;
use crate::queue::queue;
use futures::{FutureExt, StreamExt};
use hubbub_shared::names::Pattern;
use hubbub_shared::{Op, clock};
use std::collections::VecDeque;
use std::time::Duration;

fn hello(name: &str) -> HelloReply {
    let json = format!(
        "{{\"client_id\":\"c\",\"name\":\"{name}\",\"server\":\"alpha\",\"origin\":\"alpha-1\",\
         \"version\":\"1\",\"limits\":{{}}}}"
    );
    serde_json::from_str(&json).unwrap()
}

/// Returns a newly connected session and its event stream.
fn session() -> (ClientSession, QueueReceiver<Event>) {
    let mut session = ClientSession::new(hello("bob"), true, true);
    assert!(
        session.restore(hello("bob"), "a:1", &mut Vec::new()),
        "there is nothing to restore"
    );
    let events = session.event_stream();
    (session, events)
}

fn subscribe(
    session: &mut ClientSession,
    id: SubscriptionId,
    pattern: &str,
) -> QueueReceiver<Delivery> {
    let (sender, receiver) = queue(10, 1 << 20);
    session.router.add(
        id,
        vec![Pattern::parse(pattern).unwrap()],
        None,
        None,
        sender,
    );
    session.router.confirm(id, None);
    receiver
}

/// Passes `lines` to the session as if they had come from the hub.
fn feed(session: &mut ClientSession, lines: &[&str]) -> SessionEffects {
    let mut effects = SessionEffects::default();
    for line in lines {
        session.handle(Incoming::parse(line.as_bytes()).unwrap(), &mut effects);
    }
    effects
}

/// Drains the queued events and returns their variant names.
fn received(events: &mut QueueReceiver<Event>) -> Vec<String> {
    std::iter::from_fn(|| events.next().now_or_never().flatten())
        .map(|event| {
            format!("{event:?}")
                .split([' ', '('])
                .next()
                .unwrap_or_default()
                .to_owned()
        })
        .collect()
}

fn text(lines: &[u8]) -> &str {
    std::str::from_utf8(lines).unwrap()
}

#[test]
fn reply_reaches_only_its_caller() {
    let (mut session, mut events) = session();
    let (first, mut first_reply) = oneshot::channel();
    let (second, mut second_reply) = oneshot::channel();
    session.add_pending(1, first, CommandKind::Other, None);
    session.add_pending(2, second, CommandKind::Other, None);
    feed(
        &mut session,
        &[
            r#"{"re":2,"ok":{}}"#,
            r#"{"re":9,"ok":{}}"#,
            r#"{"re":"x","ok":{}}"#,
        ],
    );
    assert!(second_reply.try_recv().unwrap().unwrap().is_ok());
    assert!(first_reply.try_recv().unwrap().is_none());
    session.on_disconnected("reset");
    let result = first_reply.try_recv().unwrap().unwrap();
    assert!(matches!(result, Err(Error::Disconnected { reason }) if reason == "reset"));
    feed(&mut session, &[r#"{"re":1,"ok":{}}"#]);
    assert_eq!(received(&mut events), ["Disconnected"]);
}

#[test]
fn reconnect_restores_subscriptions_and_services() {
    let (mut session, mut events) = session();
    let mut ops = subscribe(&mut session, 1, "ops.>");
    let (sender, _requests) = queue(10, 1 << 20);
    assert!(session.serve("add", "adds", sender));
    session.on_disconnected("reset");
    let mut lines = Vec::new();
    assert!(!session.restore(hello("bob"), "a:1", &mut lines));
    assert_eq!(
        text(&lines),
        concat!(
            r#"{"op":"subscribe","channels":["ops.>"],"id":1}"#,
            "\n",
            r#"{"op":"serve","service":"add","description":"adds","id":2}"#,
            "\n"
        )
    );
    assert!(!feed(&mut session, &[r#"{"re":1,"ok":{}}"#]).restored);
    assert!(feed(&mut session, &[r#"{"re":2,"ok":{}}"#]).restored);
    session.on_reconnected();
    assert_eq!(received(&mut events), ["Disconnected", "Reconnected"]);
    let deliveries: Vec<_> = std::iter::from_fn(|| ops.next().now_or_never().flatten()).collect();
    assert!(matches!(
        deliveries[..],
        [Delivery::Disconnected, Delivery::Reconnected]
    ));
}

#[test]
fn failed_restore_ends_subscription_but_not_session() {
    let (mut session, mut events) = session();
    let ops = subscribe(&mut session, 1, "ops");
    session.on_disconnected("reset");
    session.restore(hello("anon-1"), "a:1", &mut Vec::new());
    assert_eq!(
        session.requested_name(),
        None,
        "another client has the name now"
    );
    let rejection = r#"{"re":1,"error":{"code":"not-allowed","message":"no"}}"#;
    let effects = feed(&mut session, &[rejection]);
    assert!(effects.restored);
    assert_eq!(
        text(&effects.lines),
        "{\"op\":\"unsubscribe\",\"channels\":[\"ops\"],\"id\":2}\n"
    );
    assert!(matches!(
        ops.collect::<Vec<_>>().now_or_never().unwrap()[..],
        [Delivery::Disconnected]
    ));
    assert_eq!(
        received(&mut events),
        ["Disconnected", "Notice", "Rejected"]
    );
}

#[test]
fn replay_canceled_by_a_drain_is_restored() {
    let (mut session, mut events) = session();
    let _ops = subscribe(&mut session, 1, "ops");
    session.on_disconnected("reset");
    session.restore(hello("bob"), "a:1", &mut Vec::new());
    let canceled = r#"{"re":1,"error":{"code":"draining","message":"bye"}}"#;
    assert!(!feed(&mut session, &[canceled]).restored);

    session.on_disconnected("bye");
    let mut lines = Vec::new();
    session.restore(hello("bob"), "b:1", &mut lines);
    assert_eq!(
        text(&lines),
        "{\"op\":\"subscribe\",\"channels\":[\"ops\"],\"id\":2}\n"
    );
    assert_eq!(received(&mut events), ["Disconnected", "Disconnected"]);
}

#[test]
fn job_that_arrives_after_its_subscription_has_ended_is_released() {
    let (mut session, _events) = session();
    let job = r#"{"event":"message","channel":"jobs","from":"al","data":1,"seq":1,"origin":"alpha-1","at":"T","delivery":"d1","attempt":1}"#;
    let effects = feed(&mut session, &[job]);
    assert!(text(&effects.lines).starts_with(r#"{"op":"release","delivery":"d1","#));
}

#[test]
fn request_beyond_queue_capacity_fails_immediately() {
    let (mut session, _events) = session();
    let request = r#"{"event":"request","request_id":"r1","service":"add","from":"al","data":1}"#;
    let effects = feed(&mut session, &[request]);
    assert!(text(&effects.lines).starts_with(r#"{"op":"release","request_id":"r1","#));
    let (sender, mut requests) = queue(1, 1 << 20);
    session.serve("add", "", sender);
    let effects = feed(&mut session, &[request, request]);
    assert!(text(&effects.lines).contains("too many requests"));
    assert_eq!(requests.next().now_or_never().unwrap().unwrap().from, "al");
    assert!(session.unserve("add", None) && !session.unserve("add", None));
    assert!(requests.next().now_or_never().unwrap().is_none());
}

#[test]
fn handles_closing_heartbeats_and_errors_without_id() {
    let (mut session, mut events) = session();
    let effects = feed(
        &mut session,
        &[
            r#"{"event":"ping"}"#,
            r#"{"re":null,"error":{"code":"bad-channel","message":"first"}}"#,
            r#"{"re":null,"error":{"code":"bad-channel","message":"second"}}"#,
            r#"{"event":"closing","code":"draining","message":"bye","retry_ms":7,"alternate_servers":["b:1"]}"#,
        ],
    );
    assert_eq!(effects.lines, b"\n");
    let closing = effects.closing.unwrap();
    assert_eq!(
        (closing.retry_ms, closing.alternate_servers),
        (7, vec!["b:1".to_owned()])
    );
    assert_eq!(session.take_unacked_error().unwrap().message, "first");
    assert!(session.take_unacked_error().is_none());
    assert_eq!(received(&mut events), ["Rejected", "Rejected", "Closing"]);
}

#[test]
fn late_event_streams_start_empty_and_dropped_ones_are_removed() {
    let (mut session, mut first) = session();
    session.emit(Event::Lagged(1));
    let mut second = session.event_stream();
    session.emit(Event::Lagged(2));
    assert_eq!(
        (received(&mut first).len(), received(&mut second).len()),
        (2, 1)
    );
    drop(second);
    session.emit(Event::Lagged(3));
    assert_eq!(session.event_queues.len(), 1);
    session.end(None);
    assert!(
        session
            .event_stream()
            .next()
            .now_or_never()
            .unwrap()
            .is_none()
    );
}

#[test]
fn outstanding_commands_are_resent_in_order() {
    let (mut session, _events) = session();
    let mut send = |id: u64, unacked_before| {
        let (sender, receiver) = oneshot::channel();
        let line = Arc::new(format!("{{\"id\":{id}}}\n").into_bytes());
        session.add_pending(
            id,
            sender,
            CommandKind::Other,
            Resend::new(Op::Publish, line, true, true, unacked_before),
        );
        receiver
    };
    let mut replies = [send(1, 0), send(2, 0), send(3, 1)];
    feed(
        &mut session,
        &[
            r#"{"re":1,"ok":{}}"#,
            r#"{"re":2,"error":{"code":"draining","message":"bye"}}"#,
        ],
    );
    session.on_disconnected("reset");
    assert!(session.restore(hello("bob"), "a:1", &mut Vec::new()));
    let unconfirmed = VecDeque::from([
        UnackedSegment::new(0, b"{\"n\":1}\n"),
        UnackedSegment::new(1, b"{\"n\":2}\n"),
    ]);
    let mut lines = Vec::new();
    session.resend_outstanding(&unconfirmed, &mut lines);
    let expected = [r#"{"id":2"#, r#"{"n":1"#, r#"{"id":3"#, r#"{"n":2"#]
        .map(|line| line.to_owned() + ",\"repeat\":true}\n");
    assert_eq!(text(&lines), expected.concat());
    feed(
        &mut session,
        &[r#"{"re":3,"ok":{}}"#, r#"{"re":2,"ok":{}}"#],
    );
    assert!(
        replies
            .iter_mut()
            .all(|reply| matches!(reply.try_recv(), Ok(Some(Ok(_)))))
    );
}

const STORAGE_ERROR: &str = r#""error":{"code":"storage","message":"down"}"#;

/// Registers a pending command. `unacked_before` is the number of publishes without a command ID
/// that were sent before it.
fn add_command(
    session: &mut ClientSession,
    op: Op,
    has_key: bool,
    unacked_before: u64,
) -> oneshot::Receiver<ReplyResult> {
    let (sender, receiver) = oneshot::channel();
    let id = session.next_id();
    let line = Arc::new(format!("{{\"id\":{id}}}\n").into_bytes());
    session.add_pending(
        id,
        sender,
        CommandKind::Other,
        Resend::new(op, line, has_key, true, unacked_before),
    );
    receiver
}

fn retry_round(
    session: &mut ClientSession,
    unconfirmed: &VecDeque<UnackedSegment>,
) -> Option<String> {
    let mut lines = Vec::new();
    session
        .write_retry_round(unconfirmed, &mut lines)
        .then(|| text(&lines).replace('\n', " "))
}

#[test]
fn retry_round_resends_outstanding_publishes_in_order() {
    let (mut session, mut events) = session();
    session.resends_publishes = true;
    let mut reply = add_command(&mut session, Op::Publish, true, 1);
    let error = feed(
        &mut session,
        &[&format!(r#"{{"re":null,{STORAGE_ERROR}}}"#)],
    )
    .unacked_storage_error
    .unwrap();
    let adopted = VecDeque::from([
        UnackedSegment::new(0, b"{\"n\":1}\n"),
        UnackedSegment::new(1, b"{\"n\":2}\n"),
    ]);
    session.adopt_unconfirmed(&adopted, &error, clock::now());

    let unconfirmed = VecDeque::from([UnackedSegment::new(2, b"{\"n\":3}\n")]);
    let round = r#"{"n":1,"id":2,"resume":true} {"id":1} {"n":2,"id":3} {"n":3} "#;
    assert_eq!(retry_round(&mut session, &unconfirmed).unwrap(), round);
    assert_eq!(
        retry_round(&mut session, &unconfirmed).unwrap(),
        "",
        "the round is still in flight"
    );

    let effects = feed(
        &mut session,
        &[
            r#"{"re":2,"ok":{}}"#,
            r#"{"re":1,"ok":{}}"#,
            r#"{"re":3,"ok":{}}"#,
        ],
    );
    assert_eq!(
        (
            effects.released_bytes,
            retry_round(&mut session, &unconfirmed)
        ),
        (16, None)
    );
    assert!(reply.try_recv().unwrap().unwrap().is_ok());
    assert!(session.take_unacked_error().is_none() && received(&mut events).is_empty());
}

#[test]
fn only_idempotent_commands_are_retried() {
    let retried = [
        (Op::Publish, true),
        (Op::Msg, true),
        (Op::Create, false),
        (Op::History, false),
    ];
    let not_retried = [
        (Op::Publish, false),
        (Op::Request, true),
        (Op::Schedule, false),
        (Op::Token, false),
    ];
    for (op, has_key) in retried.into_iter().chain(not_retried) {
        let (mut session, _events) = session();
        let mut reply = add_command(&mut session, op, has_key, 0);
        let effects = feed(&mut session, &[&format!(r#"{{"re":1,{STORAGE_ERROR}}}"#)]);
        assert_eq!(
            effects.needs_retry,
            retried.contains(&(op, has_key)),
            "{op:?}"
        );
        assert_eq!(
            reply.try_recv().unwrap().is_none(),
            effects.needs_retry,
            "{op:?}"
        );
    }
}

#[test]
fn unacked_publish_times_out_with_accumulated_errors() {
    let (mut session, mut events) = session();
    let now = clock::now();
    let timeout = Duration::from_secs(5);
    let unconfirmed = VecDeque::from([UnackedSegment::new(0, b"{\"n\":1}\n")]);
    session.adopt_unconfirmed(
        &unconfirmed,
        &ProtocolError::new(Code::Storage, "maybe stored"),
        now,
    );
    assert_eq!(session.expire_adopted(timeout, now + timeout / 2), 0);

    retry_round(&mut session, &VecDeque::new()).unwrap();
    assert_eq!(
        session.expire_adopted(timeout, now + timeout),
        0,
        "the attempt may succeed"
    );
    feed(&mut session, &[&format!(r#"{{"re":1,{STORAGE_ERROR}}}"#)]);
    assert_eq!(session.expire_adopted(timeout, now + timeout), 8);
    assert_eq!(
        session.take_unacked_error().unwrap().message,
        "maybe stored; then: down"
    );
    assert_eq!(received(&mut events), ["Rejected"]);
}

#[test]
fn subscribe_completes_on_first_replayed_message() {
    let (mut session, mut events) = session();
    let (sender, mut ops) = queue(10, 1 << 20);
    let since = "1h".parse().unwrap();
    session.router.add(
        7,
        vec![Pattern::parse("ops").unwrap()],
        None,
        Some(since),
        sender,
    );
    let (reply_tx, mut reply) = oneshot::channel();
    session.add_pending(1, reply_tx, CommandKind::Subscribe(7), None);
    let message = concat!(
        r#"{"event":"message","channel":"ops","from":"al","seq":1,"#,
        r#""origin":"a-1","at":"T","data":1}"#
    );
    feed(&mut session, &[message]);
    assert!(reply.try_recv().unwrap().unwrap().is_ok());
    session.cancel_pending(1);
    assert!(matches!(
        ops.next().now_or_never(),
        Some(Some(Delivery::Message(_)))
    ));
    feed(
        &mut session,
        &[r#"{"re":1,"error":{"code":"storage","message":"the disk fails"}}"#],
    );
    assert!(
        ops.next().now_or_never().unwrap().is_none(),
        "the subscription has ended"
    );
    assert_eq!(received(&mut events), ["Rejected"]);
}

#[test]
fn start_of_consumer_group_is_not_resent_once_confirmed() {
    use crate::client::consumer::{ConsumerConfig, GroupMembership};

    let (mut session, _events) = session();
    let membership = GroupMembership {
        group: "workers".to_owned(),
        config: Some(ConsumerConfig {
            since: Some("1h".parse().unwrap()),
            ..ConsumerConfig::default()
        }),
    };
    let (sender, _jobs) = queue(10, 1 << 20);
    let patterns = vec![Pattern::parse("jobs").unwrap()];
    session
        .router
        .add(1, patterns, Some(membership), None, sender);
    let resends_since = |session: &mut ClientSession| {
        session.on_disconnected("reset");
        let mut lines = Vec::new();
        session.restore(hello("bob"), "a:1", &mut lines);
        text(&lines).contains("since")
    };

    assert!(resends_since(&mut session));
    session.router.confirm(1, None);
    assert!(!resends_since(&mut session));
}

#[test]
fn failed_replay_ends_subscription_instead_of_skipping_messages() {
    let (mut session, _events) = session();
    let ops = subscribe(&mut session, 1, "ops");
    session
        .router
        .confirm(1, Some("Ve5QRQ800H39".parse().unwrap()));
    session.on_disconnected("reset");
    let mut lines = Vec::new();
    session.restore(hello("bob"), "a:1", &mut lines);
    assert_eq!(
        text(&lines),
        "{\"op\":\"subscribe\",\"channels\":[\"ops\"],\"since\":\"Ve5QRQ800H39\",\"id\":1}\n"
    );
    let effects = feed(
        &mut session,
        &[r#"{"re":1,"error":{"code":"storage","message":"the disk fails"}}"#],
    );
    assert_eq!(
        text(&effects.lines),
        "{\"op\":\"unsubscribe\",\"channels\":[\"ops\"],\"id\":2}\n"
    );
    assert!(effects.restored);
    assert_eq!(ops.error().map(|error| error.code), Some(Code::Storage));
}
