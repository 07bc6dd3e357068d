//! NATS subscriptions and requests.

use super::{Spawner, Tokens};
use crate::ledger::find_tag;
use crate::worker::{Role, Worker};
use hubbub_tests::Socket;
use hubbub_tests::client::brokers::Nats;

pub(super) fn start(spawner: &mut Spawner<'_>) {
    spawner.spawn("subscribe: NATS", Role::Producer, subscribe);
    spawner.spawn("services: NATS requests", Role::Producer, request);
}

pub(super) fn connect(worker: &Worker, token: &str) -> Nats {
    Nats::connect_on(Socket::connect(worker.addrs().nats), token)
}

/// Sends a `PUB`. `subjects` is the subject, optionally followed by a reply subject.
pub(super) fn publish(client: &mut Nats, subjects: &str, payload: &str) {
    let length = payload.len();
    let command = format!("PUB {subjects} {length}\r\n{payload}\r\n");
    client.socket.send(command);
}

/// Sends `commands`, and reads up to a line that starts with `last`. Returns the lines before it.
/// Panics on an error.
pub(super) fn read_until(client: &mut Nats, commands: &str, last: &str) -> Vec<String> {
    client.socket.send(commands);
    let mut lines = Vec::new();
    loop {
        let line = client.socket.expect_line();
        assert!(!line.starts_with("-ERR"), "{line}");
        if line.starts_with(last) {
            return lines;
        } else if line.starts_with("PING") {
            client.socket.send("PONG\r\n");
        } else {
            lines.push(line);
        }
    }
}

fn subscribe(worker: &mut Worker, tokens: &Tokens) {
    let mut client = connect(worker, &tokens.ann);
    client.socket.send("SUB news.> 1\r\n");
    while worker.pause(1_000) {
        for line in read_until(&mut client, "PING\r\n", "PONG") {
            if find_tag(&line).is_some() {
                worker.progress();
            }
        }
    }
}

/// Calls a service, with a new inbox each time. Its provider is sometimes between two sessions, so
/// a request may go unanswered.
fn request(worker: &mut Worker, tokens: &Tokens) {
    let mut client = connect(worker, &tokens.ann);
    for sid in 1.. {
        let inbox = format!("_INBOX.{:x}", worker.rng.u64(..));
        let subscribe = format!("SUB {inbox} {sid}\r\nUNSUB {sid} 1\r\n");
        client.socket.send(subscribe);
        publish(&mut client, &format!("upper {inbox}"), "hello");

        let in_session = worker.pause(500);
        for line in read_until(&mut client, "PING\r\n", "PONG") {
            if line.contains("HELLO") {
                worker.progress();
            }
        }
        if !in_session {
            break;
        }
    }
}
