//! Microbenchmarks of the hot path, without sockets. They show the cost of each stage, and that it
//! does not grow with the size of the hub.
//!
//! Run with `cargo bench -p hubbub-benches --bench hot_path [-- NAME]`.

use divan::counter::{BytesCount, ItemsCount};
use divan::{Bencher, black_box};
use hubbub_broker::outbox::block::{Block, EncodedBlock};
use hubbub_broker::outbox::{NextWrite, Outbox, PushResult, format};
use hubbub_broker::{
    ChannelManager, Client, ClientManager, ClientSubscription, DeliveryScope, Item, Now, Publisher,
    TurnContext,
};
use hubbub_cluster::Member;
use hubbub_cluster::crypto::KeyRing;
use hubbub_cluster::link::handshake::{
    Decryptor, Encryptor, HandshakeConfig, Initiator, Responder, take_message,
};
use hubbub_shared::Timestamp;
use hubbub_shared::encoding::{
    Decoded, Decoder, Encoding, MessageRef, Payload, PublishPrefix, Utf8Window,
};
use hubbub_shared::message::Seq;
use hubbub_shared::message::id::{Hlc, MessageId};
use hubbub_shared::names::Pattern;
use hubbub_shared::protocol::limits::Limits;
use std::net::SocketAddr;
use std::sync::Arc;

fn main() {
    divan::main();
}

const PAYLOAD: &str = "Build 512 of hubbub failed on arm64: see the log. This payload is exactly \
                       128 bytes long, as in the comparison of other brokers.";
const MESSAGES: usize = 400;

fn limits() -> Limits {
    Limits {
        max_queue: usize::MAX,
        ..Limits::default()
    }
}

/// Returns one read's worth of publish commands in the given encoding.
fn input(encoding: Encoding) -> Vec<u8> {
    let json = format!(r#"{{"op":"publish","channel":"ops.builds","data":"{PAYLOAD}"}}"#);
    let raw_command = match encoding {
        Encoding::Text => format!("publish ops.builds {PAYLOAD}\n").into_bytes(),
        Encoding::Json => format!("{json}\n").into_bytes(),
        Encoding::Frame => [&(json.len() as u32).to_be_bytes()[..], json.as_bytes()].concat(),
    };
    raw_command.repeat(MESSAGES)
}

/// Calls `on_command` with each complete line or frame in `bytes`.
fn decode<'a>(bytes: &'a [u8], mut on_command: impl FnMut(Encoding, &'a [u8])) {
    let mut decoder = Decoder::default();
    let limits = Limits::default();
    let mut used = 0;
    while let Decoded::Complete(body, length) = decoder.decode(&bytes[used..], &limits) {
        used += length;
        if let Some(encoding) = decoder.encoding() {
            on_command(encoding, body);
        }
    }
}

/// Splits the input into commands and parses each one in full.
#[divan::bench(args = Encoding::ALL)]
fn decode_and_parse(bencher: Bencher, encoding: Encoding) {
    let bytes = input(encoding);
    let bencher = bencher
        .counter(ItemsCount::new(MESSAGES))
        .counter(BytesCount::of_slice(&bytes));
    bencher.bench(|| {
        decode(black_box(&bytes), |encoding, raw_command| {
            let _ = black_box(encoding.parse(raw_command));
        })
    });
}

/// Like `decode_and_parse`, but with the cached command prefix that speeds up repeated publishes to
/// one channel.
#[divan::bench(args = Encoding::ALL)]
fn decode_with_cached_prefix(bencher: Bencher, encoding: Encoding) {
    let bytes = input(encoding);
    let mut prefix = PublishPrefix::default();
    decode(&bytes, |encoding, raw_command| {
        if let Some(Ok(command)) = encoding.parse(raw_command) {
            prefix.update(raw_command, &command);
        }
    });
    let bencher = bencher
        .counter(ItemsCount::new(MESSAGES))
        .counter(BytesCount::of_slice(&bytes));
    bencher.bench(|| {
        let mut utf8 = Utf8Window::new(&bytes);
        decode(black_box(&bytes), |encoding, raw_command| {
            let _ = black_box(
                utf8.text(raw_command)
                    .and_then(|raw_command| prefix.match_exact(encoding, raw_command)),
            );
        })
    });
}

/// Encodes one message.
#[divan::bench(args = Encoding::ALL)]
fn encode(bencher: Bencher, encoding: Encoding) {
    let payload = match encoding {
        Encoding::Text => Payload::Text(PAYLOAD),
        _ => Payload::Json(
            "\"Build 512 failed on arm64: see the log; this payload has already been validated\"",
        ),
    };
    let message = MessageRef {
        channel: "ops.builds",
        from: "bob",
        seq: Seq::new(123_456),
        id: Some(MessageId {
            hlc: Hlc::at(Timestamp::from_unix_ms(1_777_627_800_123)),
            server: 7,
        }),
        origin: "alpha-3f2a9c",
        at: "2026-05-01T09:30:00.123Z",
        payload,
        via: None,
        headers: None,
        reply: None,
    };
    let mut out = Vec::with_capacity(4096);
    bencher.counter(ItemsCount::new(1usize)).bench_local(|| {
        out.clear();
        encoding.push_message(black_box(&message), &mut out);
        out.len()
    });
}

/// Discards everything queued, as if it had been written to a socket.
fn drain(outbox: &Outbox) {
    let mut next = outbox.next_chunk(Default::default());
    while let NextWrite::Chunk(chunk) = next {
        next = outbox.next_chunk(chunk);
    }
}

/// Appends one small block to an outbox and drains it.
#[divan::bench]
fn outbox_append(bencher: Bencher) {
    let outbox = Outbox::new(1 << 20);
    let block = EncodedBlock::new(Block::from(vec![b'x'; 160]));
    let mut congested = false;
    bencher.counter(ItemsCount::new(1usize)).bench_local(|| {
        if outbox.push(black_box(&block), 1, &mut congested) == PushResult::Flush {
            drain(&outbox);
        }
    });
}

struct Fixture {
    channels: ChannelManager,
    clients: ClientManager,
    now: Now,
}

impl Fixture {
    fn new() -> Self {
        let limits = limits();
        Fixture {
            channels: ChannelManager::new(&limits, Default::default()),
            clients: ClientManager::new(limits.max_queue),
            now: Now::read(),
        }
    }

    fn client(&self) -> Arc<Client> {
        self.clients.open(
            SocketAddr::from(([127, 0, 0, 1], 9)),
            None,
            &format::TEXT,
            self.now,
        )
    }

    fn subscribe(&self, client: &Arc<Client>, pattern: &str) {
        let pattern = Pattern::parse(pattern).expect("valid pattern");
        self.channels
            .subscribe(
                client,
                ClientSubscription::new(pattern),
                usize::MAX,
                self.now,
            )
            .expect("within limits");
    }

    /// Publishes `count` messages to a channel and drains the receivers' outboxes.
    fn publish(&self, channel: &str, count: usize) {
        let mut turn = TurnContext::new(self.now);
        let channel = self
            .channels
            .open(channel, self.now)
            .expect("valid channel name");
        let publisher = Publisher::named("bob", DeliveryScope::Cluster);
        let items = vec![Item::new(Payload::Text(PAYLOAD)); count];
        let published =
            self.channels
                .publish(&channel, &publisher, &items, "alpha-3f2a9c", &mut turn);
        black_box(published.expect("published"));
        for client in turn.into_dirty().clients {
            drain(&client.outbox);
        }
    }
}

/// Publishes without subscribers, rotating through `channels` channels.
#[divan::bench(args = [1, 10_000, 1_000_000])]
fn publish_with_channels(bencher: Bencher, channels: usize) {
    let fixture = Fixture::new();
    let names: Vec<String> = (0..channels).map(|n| format!("ops.c{n}")).collect();
    for name in &names {
        fixture.publish(name, 1);
    }
    let mut index = 0;
    bencher.counter(ItemsCount::new(1usize)).bench_local(|| {
        // A prime stride visits every channel, in an order that defeats the CPU cache.
        index = (index + 7919) % channels;
        fixture.publish(&names[index], 1);
    });
}

/// Publishes while `patterns` non-matching wildcard subscriptions exist. Each iteration uses a new
/// channel, to force a lookup in the pattern trie.
#[divan::bench(args = [0, 1_000, 100_000])]
fn first_publish_with_patterns(bencher: Bencher, patterns: usize) {
    let fixture = Fixture::new();
    let mut client = fixture.client();
    for n in 0..patterns {
        if n % 1_000 == 0 {
            client = fixture.client();
        }
        fixture.subscribe(&client, &format!("elsewhere.{}.p{n}.*", n % 100));
    }
    let mut counter = 0;
    bencher.counter(ItemsCount::new(1usize)).bench_local(|| {
        counter += 1;
        fixture.publish(&format!("elsewhere.7.x{}", counter % 500_000), 1);
    });
}

/// Delivers a batch of 100 messages to in-memory subscribers. The cost per delivery should not
/// depend on the number of subscribers.
#[divan::bench(args = [10, 1_000, 100_000], sample_count = 20)]
fn fan_out(bencher: Bencher, subscribers: usize) {
    const BATCH_LEN: usize = 100;
    let fixture = Fixture::new();
    for _ in 0..subscribers {
        fixture.subscribe(&fixture.client(), "ops");
    }
    bencher
        .counter(ItemsCount::new(BATCH_LEN * subscribers))
        .bench_local(|| fixture.publish("ops", BATCH_LEN));
}

/// Performs the handshake of a link, the encrypted connection between two servers. Returns one
/// server's encryptor and the other server's decryptor.
fn link() -> (Encryptor, Decryptor) {
    let keys = KeyRing::new("bench", &["secret".to_owned()]);
    let addr = SocketAddr::from(([10, 0, 0, 1], 7412));
    let member = |id| Member {
        id: hubbub_shared::RunId::from_u128(id),
        generation: 0,
        name: "bench".to_owned(),
        pid: 1,
        client_addr: addr,
        peer_addr: addr,
        version: "1".to_owned(),
    };
    let a = member(1);
    let b = member(2);
    let config_for = |me| HandshakeConfig {
        keys: &keys,
        me,
        is_local: false,
        tls: None,
    };
    let unframe = |mut bytes| {
        take_message(&mut bytes)
            .expect("within size limit")
            .expect("complete message")
    };
    let (initiator, hello) = Initiator::new(config_for(&a), b.id).expect("random bytes");
    let mut response = Vec::new();
    let responder = Responder::new(config_for(&b), &unframe(hello), |_| Ok(()), &mut response);
    let (session_a, proof) = initiator.finish(&unframe(response)).expect("same secret");
    let session_b = responder
        .and_then(|responder| responder.finish(&unframe(proof)))
        .expect("same secret");
    (session_a.encryptor, session_b.decryptor)
}

/// Encrypts and decrypts link traffic in writes of `size` bytes.
#[divan::bench(args = [1024, 16 * 1024, 64 * 1024])]
fn encrypt_and_decrypt_records(bencher: Bencher, size: usize) {
    let plaintext = vec![7; size];
    let (mut encryptor, mut decryptor) = link();
    let mut wire = Vec::new();
    let mut decrypted = Vec::new();
    bencher.counter(BytesCount::new(size)).bench_local(|| {
        decrypted.clear();
        encryptor.encrypt(&[black_box(&plaintext[..])], &mut wire);
        decryptor
            .decrypt(&mut wire, &mut decrypted)
            .expect("record is intact");
        black_box(decrypted.len())
    });
}
