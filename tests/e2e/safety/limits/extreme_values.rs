//! Extreme argument values, in any protocol, must not cause a panic or leak a client.

use hubbub_shared::protocol::command::{Arg, ArgKind, COMMANDS, CommandSpec};
use hubbub_shared::{Op, duration};
use hubbub_tests::client::brokers::{Connect, Nats, packet, text};
use hubbub_tests::{Client, Encoding, Hub, Socket, hub, wait};
use serde_json::json;
use std::net::Shutdown;
use std::time::Duration;

const OVERFLOWING_DURATION: &str = "18446744073709551615s1000000000ns";

fn extreme_values() -> Vec<String> {
    let numbers = [0, 16, 31, 32, 63, 64]
        .into_iter()
        .flat_map(|bits| [(1_u128 << bits) - 1, 1 << bits]);
    let words = "-1 -9223372036854775808 9223372036854775 1e999 0.5 NaN null true \
                 [] [[]] {} [\"\"] \"\\ud800\" \
                 18446744073709551615s 9223372036854775807ms 584542046090y 1000y 1ns \
                 1s/16EiB 1s/1e999GB \
                 0000-01-01T00:00:00+23:59 9999-12-31T23:59:60-23:59 \
                 +262142-12-31t23:59 -262143-01-01t0:00 \
                 zzzzzzz00000 zzzzzzzzzzzz ffffffffffffffff k-18446744073709551615 \
                 $ # > @ . é \u{202e} \0";
    let repeated = ["9", "é", "a.", "*", ",", "["].map(|unit| unit.repeat(700));
    let words = words
        .split(' ')
        .chain(["", OVERFLOWING_DURATION])
        .map(str::to_owned);
    numbers
        .map(|number| number.to_string())
        .chain(words)
        .chain(repeated)
        .collect()
}

/// Returns a valid value for `arg`, so that the command is not rejected before the server evaluates
/// the argument under test, `tested`. Returns `None` if `arg` can be omitted.
fn valid_value(op: Op, arg: &Arg, tested: &Arg) -> Option<&'static str> {
    let needs_group = ["ack", "in_flight", "wait", "attempts"].contains(&tested.name);
    Some(match (arg.name, arg.kind) {
        ("action", _) if op == Op::Rotation && tested.name == "for" => "override",
        (_, ArgKind::Choice(choices)) => choices[0],
        ("channels" | "source", _) => "ops",
        ("target", _) if matches!(op, Op::Route | Op::Contact) => "http://127.0.0.1:9/",
        ("url", _) if op == Op::Provider => "smtp://127.0.0.1:9",
        ("from", _) if op == Op::Provider => "hub@example.org",
        ("steps", _) => "admins",
        ("group", _) if needs_group => "workers",
        ("ack", _) if needs_group => "true",
        ("who" | "target" | "of" | "to" | "person" | "people", _) => "ann",
        ("access" | "permission", _) => "read",
        ("at", _) => "1h",
        ("service", _) => "fibonacci",
        ("data", _) => "1",
        _ if arg.required => "ops",
        _ => return None,
    })
}

/// Encodes a command with `value` for the argument `tested`. In JSON, this yields two commands: one
/// with the value quoted, and one with it unquoted.
fn encode_commands(spec: &CommandSpec, tested: &Arg, value: &str, encoding: Encoding) -> String {
    let encode_args = |value: &str| -> String {
        let encode = |arg: &Arg| {
            let is_tested = arg.name == tested.name;
            let name = arg.name;
            let value = if is_tested {
                value
            } else {
                valid_value(spec.op, arg, tested)?
            };
            Some(match (encoding, arg.kind) {
                (Encoding::Text, ArgKind::JsonOnly) => return None,
                (Encoding::Text, ArgKind::Flag) => format!(" {name}={value}"),
                (Encoding::Text, _) => format!(" {value}"),
                _ if is_tested || value == "true" => format!(",{name:?}:{value}"),
                _ => format!(",{name:?}:{value:?}"),
            })
        };
        spec.args.iter().filter_map(encode).collect()
    };
    if encoding == Encoding::Text {
        return format!("{}{}\n", spec.name, encode_args(value));
    }
    [&json!(value).to_string(), value]
        .map(|value| {
            format!(
                "{{\"op\":{:?},\"id\":1{}}}\n",
                spec.name,
                encode_args(value)
            )
        })
        .concat()
}

/// Sends `bytes`, half-closes the socket, and reads until the server closes the connection.
fn exchange(socket: &mut Socket, bytes: impl AsRef<[u8]>) -> Vec<u8> {
    let _ = socket.try_send(bytes);
    let _ = socket.stream().shutdown(Shutdown::Write);
    socket.read_to_end()
}

fn assert_no_leak_or_panic(mut hub: Hub, mut operator: Client, context: &str) {
    wait::until(&format!("the clients of {context} to be released"), || {
        (operator.call("stats").json()["clients"] == 1).then_some(())
    });
    drop(operator);
    hub.terminate();
    assert!(
        hub.wait_exit().success() && !hub.log().contains("panic"),
        "{context}"
    );
}

#[test]
#[ignore = "slow system test"]
fn native_commands_tolerate_extreme_arguments() {
    wait::allow_long_operations();
    for spec in COMMANDS.iter().filter(|spec| !spec.args.is_empty()) {
        let hub = Hub::start();
        let mut operator = hub.operator();
        operator.call("account add ann role=admin").ok();
        operator.call("allow everyone > read-write").ok();
        operator.call("publish ops first").ok();
        if matches!(spec.op, Op::Rotation | Op::Rotations | Op::Oncall) {
            operator.call("rotation set ops hours=8-22 ann").ok();
            operator
                .call("policy set ops channels=ops hours=9-17 rotation:ops")
                .ok();
        }

        let mut values = extreme_values();
        // Skip the short values: a valid deadline would stop the server.
        if matches!(spec.op, Op::Drain | Op::Shutdown) {
            values.retain(|value| value.len() > 8);
        }
        // Log in all clients first. Some of the values are sent as credentials, and those failed
        // logins would throttle later ones.
        let mut clients = Vec::new();
        for arg in spec.args {
            for encoding in [Encoding::Text, Encoding::Json] {
                let mut admin = hub.client(encoding);
                admin.call(&format!("login {}", hub.token())).ok();
                clients.extend([(arg, admin), (arg, hub.client(encoding))]);
            }
        }
        for (arg, mut client) in clients {
            let commands: String = values
                .iter()
                .map(|value| encode_commands(spec, arg, value, client.encoding()))
                .collect();
            assert!(
                !exchange(client.socket(), commands).is_empty(),
                "{} {}",
                spec.name,
                arg.name
            );
        }
        assert_no_leak_or_panic(hub, operator, spec.name);
    }
}

#[test]
#[ignore = "slow system test"]
fn ntfy_tolerates_extreme_parameters() {
    wait::allow_long_operations();
    let hub = Hub::start();
    let publish_parameters = "title message priority tags click icon actions attach filename \
                              delay markdown template sid up content-length transfer-encoding \
                              host x-forwarded-for";
    for (request_line, names) in [
        ("POST /ops", publish_parameters),
        (
            "GET /ops/json?poll=1",
            "since id message title priority tags",
        ),
    ] {
        for name in names.split(' ') {
            for value in extreme_values() {
                let request = format!(
                    "{request_line} HTTP/1.1\r\n{name}: {value}\r\nHost: localhost\r\n\r\n"
                );
                exchange(&mut hub.socket(), request);
            }
        }
    }
    for size in extreme_values() {
        exchange(
            &mut hub.socket(),
            format!(
                "POST /ops HTTP/1.1\r\nHost: localhost\r\n\
                 Transfer-Encoding: chunked\r\n\r\n{size}\r\n"
            ),
        );
    }
    assert!(
        hub.operator().call("stats").json()["messages_in"].as_u64() > Some(100),
        "the requests must reach the handlers"
    );
    let operator = hub.operator();
    assert_no_leak_or_panic(hub, operator, "HTTP");
}

#[test]
#[ignore = "slow system test"]
fn mqtt_and_nats_tolerate_extreme_numbers() {
    let hub = Hub::with(["--nats", "127.0.0.1:0"]);
    let mut operator = hub.operator();
    for value in extreme_values() {
        // Each `N` is replaced by the extreme value.
        for line in [
            "PUB a N",
            "PUB a N 0\r\n",
            "HPUB a N N",
            "HPUB a N 1",
            "SUB a N N",
            "UNSUB 1 N",
            "CONNECT N",
        ] {
            let line = line.replace(" N", &format!(" {value}"));
            exchange(
                &mut Nats::connect(&hub, "").socket,
                format!("SUB a 1\r\n{line}\r\nPUB a 1\r\nx\r\n"),
            );
        }
        // MQTT properties are stored in message headers, which any publisher can set to any value.
        let mut subscriber = Connect::default().connect(&hub);
        subscriber.subscribe("a", 2);
        for name in ["mqtt-qos", "mqtt-expires", "mqtt-correlation", "encoding"] {
            operator
                .call_json(
                    json!({"op": "publish", "channel": "a", "data": 1, "headers": {name: value}}),
                )
                .ok();
        }
    }

    let numbers: [&[u8]; 8] = [
        &[0],
        &[255],
        &[0; 2],
        &[255; 2],
        &[0; 4],
        &[0, 0, 0, 1],
        &[255; 4],
        &[255, 255, 255, 127],
    ];
    // Try each value with every MQTT 5 property identifier.
    for (id, number) in (1..=0x2a).flat_map(|id| numbers.map(|number| (id, number))) {
        let property = [&[1 + number.len() as u8, id], number].concat();
        // Send the property in each of CONNECT, the will, SUBSCRIBE, PUBLISH and DISCONNECT.
        for target in 0..5 {
            let properties = |slot| {
                if slot == target { &property[..] } else { &[0] }
            };
            let packets = [
                packet(
                    0x10,
                    &[
                        &text("MQTT"),
                        &[5, 6, 255, 255],
                        properties(0),
                        &text("id"),
                        properties(1),
                        &text("a"),
                        &text("gone"),
                    ],
                ),
                packet(0x82, &[&[255, 255], properties(2), &text("a"), &[2]]),
                packet(0x35, &[&text("a"), &[255, 255], properties(3), b"x"]),
                packet(0xe0, &[&[4], properties(4)]),
            ];
            exchange(&mut hub.socket(), packets.concat());
        }
    }
    assert_no_leak_or_panic(hub, operator, "MQTT and NATS");
}

#[test]
fn out_of_range_durations_are_rejected() {
    assert_eq!(
        duration::parse("1h 30 min1.5s"),
        Ok(Duration::from_millis(5_401_500))
    );
    for text in [OVERFLOWING_DURATION, "1000y 1ns"] {
        assert_eq!(
            duration::parse(text),
            Err(duration::DurationError::OutOfRange)
        );
    }
    for option in ["--idle-timeout=", "--keep=ops="] {
        let error = hub::builder()
            .args([format!("{option}{OVERFLOWING_DURATION}")])
            .try_start()
            .err()
            .unwrap();
        assert!(
            error.contains("such as") && !error.contains("panic"),
            "{error}"
        );
    }
}
