//! Differential tests: a script must print the same output against the hub and against the
//! reference broker (mosquitto or nats-server).

use crate::brokers::LISTENER_ARGS;
use crate::brokers::wire::{
    ANONYMOUS_V3_CONNECT, CONNACK, CONNECT, PUBLISH_QOS_1_RETAINED, SUCCESS,
};
use hubbub_tests::client::brokers::{Mqtt, packet, text};
use hubbub_tests::process::third_party::{program, python};
use hubbub_tests::{Hub, Program, Socket, port, wait};
use rustix::process::Signal;
use std::net::TcpStream;

/// Runs the script `compare_{protocol}.py` against the hub and against the program `broker`, and
/// asserts that both outputs are equal. `args` are passed to the broker.
fn compare(protocol: &str, broker: &str, args: &[&str]) {
    let run_script = |port: u16| {
        python(&format!("compare_{protocol}.py"), &[&port.to_string()])
            .finish()
            .ok()
            .to_owned()
    };
    let hub = Hub::with(LISTENER_ARGS);
    let actual = run_script(hub.protocol_addr(protocol).port());

    let addr = port::reserve();
    let mut broker = program(broker);
    broker.args(args).args(["-p", &addr.port().to_string()]);
    let _broker = Program::start(broker);
    wait::until("the broker", || TcpStream::connect(addr).ok());
    let expected = run_script(addr.port());

    let differences = actual
        .lines()
        .zip(expected.lines())
        .filter(|(actual, expected)| actual != expected);
    let differences: String = differences
        .map(|(actual, expected)| format!("hub:    {actual}\nbroker: {expected}\n"))
        .collect();
    assert!(
        actual == expected && actual.lines().count() > 25,
        "{differences}"
    );
}

#[test]
#[ignore = "system test"]
fn paho_output_matches_mosquitto() {
    compare("mqtt", "mosquitto", &[]);
}

#[test]
#[ignore = "system test"]
fn documented_bridge_copies_all_retained_messages() {
    const COUNT: usize = 3_000;
    let hub = Hub::start();
    let addr = port::reserve();
    let dir = tempfile::tempdir().unwrap();
    let start_mosquitto = |extra_config: &str| {
        let mut broker = program("mosquitto");
        let path = dir.path().join("conf");
        let base_config = format!(
            "user root\nallow_anonymous true\nlog_dest none\npersistence \
             true\npersistence_location {}/\nlistener {} {}\n",
            dir.path().display(),
            addr.port(),
            addr.ip()
        );
        std::fs::write(&path, base_config + extra_config).unwrap();
        broker.arg("-c").arg(path);
        Program::start(broker)
    };

    let mosquitto = start_mosquitto("");
    wait::until("the broker", || TcpStream::connect(addr).ok());

    let mut writer = Mqtt {
        socket: Socket::connect(addr),
        session_present: false,
        code: 0,
    };
    writer.socket.send(packet(CONNECT, &[ANONYMOUS_V3_CONNECT]));
    writer.expect(CONNACK);
    let publish = |n| {
        packet(
            PUBLISH_QOS_1_RETAINED,
            &[
                &text(&format!("r/{n}")),
                &(1 + n as u16).to_be_bytes(),
                b"x",
            ],
        )
    };
    writer
        .socket
        .send((0..COUNT).flat_map(publish).collect::<Vec<u8>>());
    assert!((0..COUNT).all(|_| writer.puback() == SUCCESS));
    mosquitto.process().signal(Signal::TERM);
    mosquitto.finish().ok();

    // Restart mosquitto with the bridge configuration from the guide.
    let paragraphs = include_str!("../../../docs/guides/mqtt.md").split("\n\n");
    let bridge_config = paragraphs
        .filter(|text| text.contains("    connection "))
        .collect::<String>();
    let bridge_config = bridge_config
        .replace("    ", "")
        .replace("127.0.0.1:7411", &hub.addr().to_string());
    let _bridge = start_mosquitto(&(bridge_config.replace("TOKEN", &hub.token()) + "\n"));
    let mut operator = hub.operator();
    wait::until("all retained messages", || {
        (operator.call("retained r.*").json()["retained"]
            .as_array()?
            .len()
            == COUNT)
            .then_some(())
    });
}

#[test]
#[ignore = "system test"]
fn nats_py_output_matches_nats_server() {
    compare("nats", "python/bin/nats-server", &["-a", "127.0.0.1"]);
}
