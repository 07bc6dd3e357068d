//! One script runs against the hub and against the broker that it stands in for, and must print the same.

use crate::PORTS;
use hubbub_tests::others::{program, python};
use hubbub_tests::{port, wait, Hub, Program};
use std::net::TcpStream;

fn compare(protocol: &str, broker: &str, args: &[&str]) {
    let run = |port: u16| {
        Some(python(&format!("compare_{protocol}.py"), &[&port.to_string()])?.finish().ok().to_owned())
    };
    let hub = Hub::with(PORTS);
    let (Some(ours), Some(mut broker)) = (run(hub.port(protocol).port()), program(broker)) else { return };
    let addr = port::reserve();
    broker.args(args).args(["-p", &addr.port().to_string()]);
    let _broker = Program::start(broker);
    wait::until("the broker", || TcpStream::connect(addr).ok());
    let theirs = run(addr.port()).unwrap();
    let differences = ours.lines().zip(theirs.lines()).filter(|(ours, theirs)| ours != theirs);
    let differences: String =
        differences.map(|(ours, theirs)| format!("hub:    {ours}\nbroker: {theirs}\n")).collect();
    assert!(ours == theirs && ours.lines().count() > 25, "{differences}");
}

#[test]
fn paho_sees_the_same_as_with_mosquitto() {
    compare("mqtt", "mosquitto", &[]);
}

#[test]
fn nats_py_sees_the_same_as_with_nats_server() {
    compare("nats", "python/bin/nats-server", &["-a", "127.0.0.1"]);
}
