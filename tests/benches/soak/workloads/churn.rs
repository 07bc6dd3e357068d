//! Short-lived connections, and names that never recur. Whatever the hub records per connection or
//! per name must be released or bounded.

use super::{PASSWORD, Spawner, Tokens, mqtt, string};
use crate::rig::STEADY;
use crate::worker::{Role, Worker};
use hubbub_tests::client::brokers::Connect;
use hubbub_tests::{Client, Encoding, Socket};

pub(super) fn start(spawner: &mut Spawner<'_>) {
    spawner.spawn("churn: connections", Role::Producer, connection);
    spawner.spawn("churn: channels", Role::Producer, channels);
    spawner.spawn("churn: MQTT sessions", Role::Producer, mqtt_session);
    spawner.spawn("churn: configuration", Role::Producer, configuration);
}

fn new_name(worker: &mut Worker) -> String {
    format!("n{:x}", worker.rng.u64(..))
}

/// Ends a connection at some stage. The steady server gets enough of them to fill its list of 10,000
/// closed connections within a third of an hour.
fn connection(worker: &mut Worker, tokens: &Tokens) {
    worker.pause(90);
    if worker.rng.u32(..10) > 0 {
        worker.server = STEADY;
    }
    let mut socket = Socket::connect(worker.addrs().client);
    match worker.rng.u32(..6) {
        0 => socket.reset(),
        1 => socket.send("POST /unfinished HTTP/1.1\r\nHost: loc"),
        2 => socket.send([0x16, 3, 1]),
        _ => {
            let mut client = Client::from_socket(socket, Encoding::Text);
            let name = new_name(worker);
            client.call(&format!("login {}", tokens.visitor)).ok();
            let subscribe = format!("subscribe rooms.{name} rooms.{name}.*");
            client.call(&subscribe).ok();
        }
    }
    worker.progress();
}

/// Publishes to new channels, enough to reach `--max-channels` on the steady server.
fn channels(worker: &mut Worker, tokens: &Tokens) {
    if worker.rng.bool() {
        worker.server = STEADY;
    }
    let mut client = worker.client(Encoding::Json, &tokens.visitor);
    while worker.pause(500) {
        let name = new_name(worker);
        client.call(&format!("publish builds.{name} started")).ok();
        worker.progress();
    }
}

/// Abandons a persistent session that has a will and a queued message, and lets it expire.
fn mqtt_session(worker: &mut Worker, tokens: &Tokens) {
    worker.pause(2_000);
    let name = new_name(worker);
    let topic = format!("guests/{name}");
    let connect = Connect {
        id: &name,
        expiry_s: 10,
        will: Some((&topic, 2)),
        token: &tokens.visitor,
        ..Connect::default()
    };
    let mut client = connect.connect_on(Socket::connect(worker.addrs().client));
    mqtt::check(client.code);
    mqtt::check(client.subscribe(&topic, 1));
    worker.progress();
}

/// Creates and deletes one of each kind of object.
fn configuration(worker: &mut Worker, tokens: &Tokens) {
    const UNUSED_URL: &str = "http://127.0.0.1:9/";

    worker.pause(10_000);
    let name = new_name(worker);
    let mut client = Client::connect(worker.addrs().client, Encoding::Json);
    client.call(&format!("login admin {PASSWORD}")).ok();

    let token = client.call("token create visitor expires=1m");
    let token = string(&token.json()["id"]);
    for command in [
        format!("token delete {token}"),
        format!("account add u{name} {PASSWORD}"),
        format!("contact add person=u{name} {UNUSED_URL}"),
        format!("rotation set r{name} u{name}"),
        format!("policy set p{name} channels=rooms.{name} rotation:r{name} 5m={UNUSED_URL}"),
        format!("policy delete p{name}"),
        format!("rotation delete r{name}"),
        format!("account delete u{name}"),
        format!("publish durable.builds.{name} started"),
        format!("create teams.{name}"),
        format!("publish teams.{name} hello"),
        format!("delete teams.{name}"),
        format!("name {name}"),
        format!("serve {name}"),
        format!("silence rooms.{name} 10s"),
        format!("schedule rooms.{name} key=later 1m hello"),
        format!("cancel channel=rooms.{name} key=later"),
        format!("route add rooms.{name} {UNUSED_URL}"),
        format!("route delete rooms.{name} {UNUSED_URL}"),
        format!("subscribe rooms.{name} group={name} ack=on"),
        format!("group delete {name} rooms.{name}"),
    ] {
        client.call(&command).ok();
    }
    worker
        .client(Encoding::Json, &tokens.admin)
        .call("clients")
        .ok();
    worker.progress();
}
