//! One publisher per protocol. Each publishes to durable and ordinary channels, to a work queue and
//! to a route, because an acknowledgment means the same in every protocol.

use super::{Spawner, complete, http, mqtt, nats};
use crate::ledger::Promise;
use crate::worker::{Role, Worker};
use hubbub_tests::{Encoding, Socket};

pub(super) const DURABLE_CHANNELS: [&str; 2] = ["durable.orders.eu", "durable.orders.us"];
pub(super) const ORDINARY_CHANNELS: [&str; 2] = ["news.eu", "news.us"];

#[derive(Clone, Copy)]
enum Protocol {
    Native(Encoding),
    /// The client library, with the scheme of its address.
    Library(&'static str),
    Http,
    Mqtt,
    Nats,
    Mail,
}

/// Publishes a payload to a channel, and returns once the hub has acknowledged it.
type Publish = Box<dyn FnMut(&str, &str)>;

pub(super) fn start(spawner: &mut Spawner<'_>) {
    for (name, protocol) in [
        ("text", Protocol::Native(Encoding::Text)),
        ("JSON lines", Protocol::Native(Encoding::Json)),
        ("JSON frames", Protocol::Native(Encoding::Frame)),
        ("library", Protocol::Library("")),
        ("library over TLS", Protocol::Library("tls://")),
        ("library over WebSocket", Protocol::Library("http://")),
        ("HTTP", Protocol::Http),
        ("MQTT", Protocol::Mqtt),
        ("NATS", Protocol::Nats),
        ("mail", Protocol::Mail),
    ] {
        let label = format!("publish: {name}");
        spawner.spawn(&label, Role::Producer, move |worker, tokens| {
            let mut publish = connect(worker, protocol, &tokens.ann);
            // The library may fail over.
            let server = (!matches!(protocol, Protocol::Library(_))).then_some(worker.server);
            while worker.pause(400) {
                let (channel, promises) = choose_channel(worker);
                let id = worker.ledger().begin(promises, server);
                publish(channel, &worker.payload(id));
                let receipt = format!("{name} to {channel} on server {}", worker.server);
                worker.ledger().acknowledge(id, &receipt);
                worker.progress();
            }
        });
    }
}

fn choose_channel(worker: &mut Worker) -> (&'static str, &'static [Promise]) {
    let index = worker.rng.usize(..2);
    match worker.rng.u32(..10) {
        0..3 => (
            DURABLE_CHANNELS[index],
            &[
                Promise::DurableDelivery,
                Promise::DurableEventStream,
                Promise::DurableHistory,
            ],
        ),
        3 => (["jobs.mail", "durable.jobs"][index], &[Promise::Job]),
        4 => (["hooks.ci", "durable.hooks"][index], &[Promise::Webhook]),
        _ => (ORDINARY_CHANNELS[index], &[Promise::OrdinaryHistory]),
    }
}

fn connect(worker: &Worker, protocol: Protocol, token: &str) -> Publish {
    match protocol {
        Protocol::Native(encoding) => {
            let mut client = worker.client(encoding, token);
            Box::new(move |channel, payload| {
                client.call(&format!("publish {channel} {payload}")).ok();
            })
        }
        Protocol::Library(scheme) => {
            let client = worker.library(scheme, token);
            Box::new(move |channel, payload| {
                complete(client.publish(channel, payload));
            })
        }
        Protocol::Http => {
            let mut socket = Socket::connect(worker.addrs().client);
            let token = token.to_owned();
            Box::new(move |channel, payload| {
                let request = format!("POST /{channel}?title=Build&tags=ci");
                http::request(&mut socket, &request, &token, payload).ok();
            })
        }
        Protocol::Mqtt => {
            let mut client = mqtt::connect_clean(worker, token);
            Box::new(move |channel, payload| {
                mqtt::check(client.publish(&channel.replace('.', "/"), payload, false));
            })
        }
        Protocol::Nats => {
            let mut client = nats::connect(worker, token);
            Box::new(move |channel, payload| {
                nats::publish(&mut client, channel, payload);
                nats::read_until(&mut client, "PING\r\n", "PONG");
            })
        }
        Protocol::Mail => {
            let mut socket = Socket::connect(worker.addrs().smtp);
            expect_smtp_reply(&mut socket, "220 ");
            let mut exchange = move |command: &str, code: &str| {
                socket.send(format!("{command}\r\n"));
                expect_smtp_reply(&mut socket, code);
            };
            exchange("HELO nas", "250 ");
            let token = token.to_owned();
            Box::new(move |channel, payload| {
                exchange("MAIL FROM:<root@nas>", "250 ");
                exchange(&format!("RCPT TO:<{channel}+{token}@localhost>"), "250 ");
                exchange("DATA", "354 ");
                exchange(&format!("Subject: Build\r\n\r\n{payload}\r\n."), "250 ");
            })
        }
    }
}

fn expect_smtp_reply(socket: &mut Socket, code: &str) {
    let reply = socket.expect_line();
    assert!(reply.starts_with(code), "{reply}");
}
