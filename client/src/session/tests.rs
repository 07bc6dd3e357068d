//! The session's lines and its state.

#![allow(clippy::unwrap_used)]
use super::*;
use crate::events::Delivery;
use crate::outgoing::Kept;
use crate::queue::queue;
use futures::{FutureExt, StreamExt};
use hubbub_shared::names::Pattern;
use hubbub_shared::Op;
use std::collections::VecDeque;
use std::time::{Duration, Instant};

fn hello(name: &str) -> HelloReply {
    let json = format!(
        r#"{{"client_id":"c","name":"{name}","server":"alpha","origin":"alpha-1","version":"1","limits":{{}}}}"#
    );
    serde_json::from_str(&json).unwrap()
}

/// A session on its first connection, with an event stream.
fn session() -> (Session, Receiver<Event>) {
    let mut session = Session::new(hello("bob"), true, true);
    assert!(session.restore(hello("bob"), "a:1", &mut Vec::new()), "there is nothing to restore");
    let events = session.listen();
    (session, events)
}

fn subscribed(session: &mut Session, id: Id, pattern: &str) -> Receiver<Delivery> {
    let (sender, receiver) = queue(10, 1 << 20);
    session.routes.add(id, vec![Pattern::parse(pattern).unwrap()], None, None, sender);
    session.routes.confirm(id, None);
    receiver
}

/// Passes in lines from the hub.
fn feed(session: &mut Session, lines: &[&str]) -> Effects {
    let mut effects = Effects::default();
    for line in lines {
        session.handle(Incoming::parse(line.as_bytes()).unwrap(), &mut effects);
    }
    effects
}

/// The events so far, each as its first word.
fn received(events: &mut Receiver<Event>) -> Vec<String> {
    std::iter::from_fn(|| events.next().now_or_never().flatten())
        .map(|event| format!("{event:?}").split([' ', '(']).next().unwrap_or_default().to_owned())
        .collect()
}

fn text(lines: &[u8]) -> &str {
    std::str::from_utf8(lines).unwrap()
}

#[test]
fn a_reply_reaches_only_the_caller_that_waits_for_it() {
    let (mut session, mut events) = session();
    let ((first, mut one), (second, mut two)) = (oneshot::channel(), oneshot::channel());
    session.expect(1, first, About::Other, None);
    session.expect(2, second, About::Other, None);
    feed(&mut session, &[r#"{"re":2,"ok":{}}"#, r#"{"re":9,"ok":{}}"#, r#"{"re":"x","ok":{}}"#]);
    assert!(two.try_recv().unwrap().unwrap().is_ok());
    assert!(one.try_recv().unwrap().is_none());
    session.lost("reset");
    assert!(matches!(one.try_recv().unwrap().unwrap(), Err(Error::Disconnected { why }) if why == "reset"));
    feed(&mut session, &[r#"{"re":1,"ok":{}}"#]);
    assert_eq!(received(&mut events), ["Disconnected"]);
}

#[test]
fn a_new_connection_is_restored_before_anything_else() {
    let (mut session, mut events) = session();
    let mut ops = subscribed(&mut session, 1, "ops.>");
    let (sender, _requests) = queue(10, 1 << 20);
    assert!(session.serve("add", "adds", sender));
    session.lost("reset");
    let mut lines = Vec::new();
    assert!(!session.restore(hello("bob"), "a:1", &mut lines));
    assert_eq!(
        text(&lines),
        concat!(
            r#"{"op":"subscribe","channels":["ops.>"],"id":1}"#,
            "\n",
            r#"{"op":"serve","service":"add","about":"adds","id":2}"#,
            "\n"
        )
    );
    assert!(!feed(&mut session, &[r#"{"re":1,"ok":{}}"#]).restored);
    assert!(feed(&mut session, &[r#"{"re":2,"ok":{}}"#]).restored);
    session.reconnected();
    assert_eq!(received(&mut events), ["Disconnected", "Reconnected"]);
    let deliveries: Vec<_> = std::iter::from_fn(|| ops.next().now_or_never().flatten()).collect();
    assert!(matches!(deliveries[..], [Delivery::Disconnected, Delivery::Reconnected]));
}

#[test]
fn what_cannot_be_restored_ends_and_the_rest_continues() {
    let (mut session, mut events) = session();
    let ops = subscribed(&mut session, 1, "ops");
    session.lost("reset");
    session.restore(hello("anon-1"), "a:1", &mut Vec::new());
    assert_eq!(session.wanted_name(), None, "another client has the name now");
    let no = r#"{"re":1,"error":{"code":"not-allowed","message":"no"}}"#;
    let effects = feed(&mut session, &[no]);
    assert!(effects.restored);
    assert_eq!(text(&effects.lines), "{\"op\":\"unsubscribe\",\"channels\":[\"ops\"],\"id\":2}\n");
    assert!(matches!(ops.collect::<Vec<_>>().now_or_never().unwrap()[..], [Delivery::Disconnected]));
    assert_eq!(received(&mut events), ["Disconnected", "Notice", "Refused"]);
}

#[test]
fn a_request_beyond_the_limit_is_refused_at_once() {
    let (mut session, _events) = session();
    let request = r#"{"event":"request","request_id":"r1","service":"add","from":"al","data":1}"#;
    let effects = feed(&mut session, &[request]);
    assert!(text(&effects.lines).starts_with(r#"{"op":"respond","request_id":"r1","error":"#));
    let (sender, mut requests) = queue(1, 1 << 20);
    session.serve("add", "", sender);
    let effects = feed(&mut session, &[request, request]);
    assert!(text(&effects.lines).contains("too many requests"));
    assert_eq!(requests.next().now_or_never().unwrap().unwrap().from, "al");
    assert!(session.unserve("add", None) && !session.unserve("add", None));
    assert!(requests.next().now_or_never().unwrap().is_none());
}

#[test]
fn closing_events_heartbeats_and_refusals_without_an_id() {
    let (mut session, mut events) = session();
    let effects = feed(
        &mut session,
        &[
            r#"{"event":"ping"}"#,
            r#"{"re":null,"error":{"code":"bad-channel","message":"first"}}"#,
            r#"{"re":null,"error":{"code":"bad-channel","message":"second"}}"#,
            r#"{"event":"closing","code":"draining","message":"bye","retry_ms":7,"try":["b:1"]}"#,
        ],
    );
    assert_eq!(effects.lines, b"\n");
    let closing = effects.closing.unwrap();
    assert_eq!((closing.retry_ms, closing.elsewhere), (7, vec!["b:1".to_owned()]));
    assert_eq!(session.take_refused().unwrap().message, "first");
    assert!(session.take_refused().is_none());
    assert_eq!(received(&mut events), ["Refused", "Refused", "Closing"]);
}

#[test]
fn late_event_streams_start_empty_and_dropped_ones_are_removed() {
    let (mut session, mut first) = session();
    session.tell(Event::Lost(1));
    let mut second = session.listen();
    session.tell(Event::Lost(2));
    assert_eq!((received(&mut first).len(), received(&mut second).len()), (2, 1));
    drop(second);
    session.tell(Event::Lost(3));
    assert_eq!(session.listeners.len(), 1);
    session.end(None);
    assert!(session.listen().next().now_or_never().unwrap().is_none());
}

#[test]
fn what_was_not_answered_is_repeated_in_order() {
    let (mut session, _events) = session();
    let mut ask = |id: u64, after| {
        let (sender, receiver) = oneshot::channel();
        let line = Arc::new(format!("{{\"id\":{id}}}\n").into_bytes());
        session.expect(id, sender, About::Other, Repeat::new(Op::Publish, line, true, true, after));
        receiver
    };
    let mut waiting = [ask(1, 0), ask(2, 0), ask(3, 1)];
    feed(&mut session, &[r#"{"re":1,"ok":{}}"#, r#"{"re":2,"error":{"code":"draining","message":"bye"}}"#]);
    session.lost("reset");
    assert!(session.restore(hello("bob"), "a:1", &mut Vec::new()));
    let kept = VecDeque::from([Kept::new(0, b"{\"n\":1}\n"), Kept::new(1, b"{\"n\":2}\n")]);
    let mut lines = Vec::new();
    session.repeat(&kept, &mut lines);
    let wanted = [r#"{"id":2"#, r#"{"n":1"#, r#"{"id":3"#, r#"{"n":2"#]
        .map(|line| line.to_owned() + ",\"repeat\":true}\n");
    assert_eq!(text(&lines), wanted.concat());
    feed(&mut session, &[r#"{"re":3,"ok":{}}"#, r#"{"re":2,"ok":{}}"#]);
    assert!(waiting.iter_mut().all(|answer| matches!(answer.try_recv(), Ok(Some(Ok(_))))));
}

const STORAGE: &str = r#""error":{"code":"storage","message":"down"}"#;

/// Registers a command that was sent after so many lines without acknowledgement.
fn sent(session: &mut Session, op: Op, has_key: bool, after: u64) -> oneshot::Receiver<Answer> {
    let ((sender, receiver), id) = (oneshot::channel(), session.next_id());
    let line = Arc::new(format!("{{\"id\":{id}}}\n").into_bytes());
    session.expect(id, sender, About::Other, Repeat::new(op, line, has_key, true, after));
    receiver
}

fn retry_round(session: &mut Session, kept: &VecDeque<Kept>) -> Option<String> {
    let mut lines = Vec::new();
    session.retry(kept, &mut lines).then(|| text(&lines).replace('\n', " "))
}

#[test]
fn a_retry_round_resends_all_unanswered_publishes_in_order() {
    let (mut session, mut events) = session();
    session.keeps_publishes = true;
    let mut awaited = sent(&mut session, Op::Publish, true, 1);
    let refusal = feed(&mut session, &[&format!(r#"{{"re":null,{STORAGE}}}"#)]).unidentified.unwrap();
    let adopted = VecDeque::from([Kept::new(0, b"{\"n\":1}\n"), Kept::new(1, b"{\"n\":2}\n")]);
    session.adopt(&adopted, &refusal, Instant::now());

    let kept = VecDeque::from([Kept::new(2, b"{\"n\":3}\n")]);
    let round = r#"{"n":1,"id":2,"resume":true} {"id":1} {"n":2,"id":3} {"n":3} "#;
    assert_eq!(retry_round(&mut session, &kept).unwrap(), round);
    assert_eq!(retry_round(&mut session, &kept).unwrap(), "", "the round is unanswered");

    let effects = feed(&mut session, &[r#"{"re":2,"ok":{}}"#, r#"{"re":1,"ok":{}}"#, r#"{"re":3,"ok":{}}"#]);
    assert_eq!((effects.released, retry_round(&mut session, &kept)), (16, None));
    assert!(awaited.try_recv().unwrap().unwrap().is_ok());
    assert!(session.take_refused().is_none() && received(&mut events).is_empty());
}

#[test]
fn only_commands_that_are_safe_to_repeat_are_retried() {
    let retried = [(Op::Publish, true), (Op::Msg, true), (Op::Create, false), (Op::History, false)];
    let refused = [(Op::Publish, false), (Op::Request, true), (Op::Schedule, false), (Op::Token, false)];
    for (op, has_key) in retried.into_iter().chain(refused) {
        let (mut session, _events) = session();
        let mut answer = sent(&mut session, op, has_key, 0);
        let effects = feed(&mut session, &[&format!(r#"{{"re":1,{STORAGE}}}"#)]);
        assert_eq!(effects.retries, retried.contains(&(op, has_key)), "{op:?}");
        assert_eq!(answer.try_recv().unwrap().is_none(), effects.retries, "{op:?}");
    }
}

#[test]
fn a_publish_without_acknowledgement_fails_at_its_timeout_with_all_reasons() {
    let (mut session, mut events) = session();
    let (now, timeout) = (Instant::now(), Duration::from_secs(5));
    let kept = VecDeque::from([Kept::new(0, b"{\"n\":1}\n")]);
    session.adopt(&kept, &Refusal::new(Code::Storage, "maybe stored"), now);
    assert_eq!(session.expire(timeout, now + timeout / 2), 0);

    retry_round(&mut session, &VecDeque::new()).unwrap();
    assert_eq!(session.expire(timeout, now + timeout), 0, "the attempt may succeed");
    feed(&mut session, &[&format!(r#"{{"re":1,{STORAGE}}}"#)]);
    assert_eq!(session.expire(timeout, now + timeout), 8);
    assert_eq!(session.take_refused().unwrap().message, "maybe stored; then: down");
    assert_eq!(received(&mut events), ["Refused"]);
}

#[test]
fn a_subscription_with_a_past_is_there_with_its_first_message() {
    let (mut session, mut events) = session();
    let (sender, mut ops) = queue(10, 1 << 20);
    let since = "1h".parse().unwrap();
    session.routes.add(7, vec![Pattern::parse("ops").unwrap()], None, Some(since), sender);
    let (to, mut answer) = oneshot::channel();
    session.expect(1, to, About::Subscribe(7), None);
    let message =
        r#"{"event":"message","channel":"ops","from":"al","seq":1,"origin":"a-1","at":"T","data":1}"#;
    feed(&mut session, &[message]);
    assert!(answer.try_recv().unwrap().unwrap().is_ok());
    session.forget(1);
    assert!(matches!(ops.next().now_or_never(), Some(Some(Delivery::Message(_)))));
    feed(&mut session, &[r#"{"re":1,"error":{"code":"storage","message":"the disk fails"}}"#]);
    assert!(ops.next().now_or_never().unwrap().is_none(), "it has ended");
    assert_eq!(received(&mut events), ["Refused"]);
}

#[test]
fn a_subscription_that_cannot_catch_up_ends_instead_of_skipping_messages() {
    let (mut session, _events) = session();
    let ops = subscribed(&mut session, 1, "ops");
    session.routes.confirm(1, Some("Ve5QRQ800H39".parse().unwrap()));
    session.lost("reset");
    let mut lines = Vec::new();
    session.restore(hello("bob"), "a:1", &mut lines);
    assert_eq!(
        text(&lines),
        "{\"op\":\"subscribe\",\"channels\":[\"ops\"],\"since\":\"Ve5QRQ800H39\",\"id\":1}\n"
    );
    let effects = feed(&mut session, &[r#"{"re":1,"error":{"code":"storage","message":"the disk fails"}}"#]);
    assert_eq!(text(&effects.lines), "{\"op\":\"unsubscribe\",\"channels\":[\"ops\"],\"id\":2}\n");
    assert!(effects.restored);
    assert_eq!(ops.refusal().map(|refusal| refusal.code), Some(Code::Storage));
}
