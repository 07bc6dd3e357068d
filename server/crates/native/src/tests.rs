//! Checks that batching and the fast path do not change the effect of a publish.

use super::*;
use hubbub_broker::ClientSubscription;
use hubbub_broker::outbox::NextWrite;
use hubbub_shared::names::Pattern;
use proptest::prelude::*;
use std::net::SocketAddr;

/// A hub with a publishing session, and a text client that subscribes to every channel.
struct Fixture {
    server: Arc<Server>,
    subscriber: Arc<Client>,
    session: NativeSession,
    now: Now,
}

impl Fixture {
    fn new() -> Fixture {
        let now = Now::read();
        let mut config = hubbub_test_app::config("alpha");
        config.local.id = hubbub_shared::RunId::NIL;
        let server = hubbub_test_app::inert_server(config);
        let addr = SocketAddr::from(([127, 0, 0, 1], 9));
        let open = |format| server.broker.clients.open(addr, None, format, now);
        let subscriber = open(&format::TEXT);
        let client = open(&format::BEFORE_HANDSHAKE);
        for pattern in [">", "$inbox.>"] {
            let subscription =
                ClientSubscription::new(Pattern::parse(pattern).expect("valid pattern"));
            server
                .broker
                .channels
                .subscribe(&subscriber, subscription, 10, now)
                .expect("within the subscription limit");
        }
        server
            .broker
            .clients
            .rename(
                &client,
                ClientName::parse("ann").expect("valid name"),
                false,
            )
            .expect("name is unused");
        Fixture {
            session: NativeSession::new(&server, &client, now),
            server,
            subscriber,
            now,
        }
    }

    fn feed(&mut self, bytes: &[u8]) {
        let mut turn = TurnContext::new(self.now);
        let consumed = self.session.on_data(&mut turn, Input::Borrowed(bytes));
        assert_eq!(consumed, bytes.len());
        self.server.broker.finish_turn(&mut turn);
    }

    /// Drains the subscriber's outbox and returns its lines.
    fn received_lines(&self) -> Vec<String> {
        let mut lines = Vec::new();
        let mut next = self.subscriber.outbox.next_chunk(Default::default());
        while let NextWrite::Chunk(chunk) = next {
            let bytes: Vec<u8> = chunk
                .slices()
                .0
                .iter()
                .flat_map(|slice| slice.to_vec())
                .collect();
            lines.extend(
                String::from_utf8(bytes)
                    .expect("valid UTF-8")
                    .lines()
                    .map(str::to_owned),
            );
            next = self.subscriber.outbox.next_chunk(chunk);
        }
        lines
    }
}

/// Returns the lines that the subscriber receives in two cases: when the encoded `commands` arrive
/// in one read, and when they arrive one by one.
fn received_both_ways(commands: &[Vec<u8>]) -> [Vec<String>; 2] {
    let [mut batched, mut one_by_one] = [Fixture::new(), Fixture::new()];
    batched.feed(&commands.concat());
    for command in commands {
        one_by_one.feed(command);
    }
    [batched.received_lines(), one_by_one.received_lines()]
}

fn lines(commands: &[&str]) -> Vec<Vec<u8>> {
    commands
        .iter()
        .map(|command| format!("{command}\n").into_bytes())
        .collect()
}

#[test]
fn changing_command_syntax_does_not_misroute_publishes() {
    let expected = [
        "[a] ann: 1",
        "[b] ann: 2",
        "[b] ann: 3",
        "[b] ann: 4",
        "[a] ann: 5",
    ];
    let text = [
        "publish b 0",
        "publish a 1",
        "publish b 2",
        "PUB b 3",
        "PUB b 4",
        "PUB a 5",
    ];
    let json = |channel: &str, data: u8, extra_fields: &str| {
        format!(r#"{{"op":"publish","channel":"{channel}","data":{data}{extra_fields}}}"#)
    };
    let json = [
        json("b", 0, ""),
        json("a", 1, ""),
        json("b", 2, ""),
        json("b", 3, r#","id":7"#),
        json("b", 4, ""),
        json("a", 5, ""),
    ];
    for commands in [lines(&text), lines(&json.each_ref().map(String::as_str))] {
        for received in received_both_ways(&commands) {
            assert_eq!(received[1..], expected);
        }
    }
}

/// Encodes a command, possibly an invalid one, whose payload contains `n`. The three indexes select
/// the command's spelling, its channel, and the form of its payload and trailing fields.
fn encode_command(encoding: Encoding, n: usize, [variant, channel, form]: [usize; 3]) -> Vec<u8> {
    let channel = [
        "a",
        "b",
        "c.d",
        "#a",
        "#b",
        "$inbox.a.b",
        "$sys.x",
        "a..b",
        "##a",
    ][channel % 9];
    if encoding == Encoding::Text {
        let command = [
            "publish ",
            "pub ",
            "PUB ",
            "/publish ",
            "publish  ",
            "echo ",
        ][variant % 6];
        let data = [
            format!("{n}"),
            format!(" {n} "),
            format!("{n} b c"),
            String::new(),
        ];
        return format!("{command}{channel} {}\n", data[form % 4]).into_bytes();
    }
    let data = [
        format!("{n}"),
        format!("\"{n}\""),
        format!("{{\"n\": {n}}}"),
        "[".to_owned(),
    ];
    let data = &data[form / 8 % 4];
    let before = ["", r#""id":7,"#, r#""headers":{"k":"v"},"#][variant % 3];
    let after = [
        "",
        " ",
        r#","id":"x""#,
        r#","headers":{"k":"v"}"#,
        r#","reply":"r""#,
        r#","x":1"#,
    ][form % 6];
    let json = format!(r#"{{"op":"publish",{before}"channel":"{channel}","data":{data}{after}}}"#);
    match encoding {
        Encoding::Frame => [&(json.len() as u32).to_be_bytes()[..], json.as_bytes()].concat(),
        _ => format!("{json}\n").into_bytes(),
    }
}

proptest! {
    /// Mixes command forms, channels and invalid commands.
    #[test]
    fn batching_does_not_change_delivered_messages(
        encoding in prop::sample::select(Encoding::ALL.to_vec()),
        choices in prop::collection::vec(
            prop::array::uniform3(prop_oneof![Just(0usize), Just(1), 0usize..100]),
            1..14,
        ),
    ) {
        let encode = |(n, choice)| encode_command(encoding, n, choice);
        let commands: Vec<_> = choices.into_iter().enumerate().map(encode).collect();
        let [batched, one_by_one] = received_both_ways(&commands);
        prop_assert_eq!(batched, one_by_one);
    }
}
