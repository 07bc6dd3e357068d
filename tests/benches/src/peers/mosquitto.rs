//! How the benchmark starts mosquitto.

use super::mqtt::Mqtt;
use super::{Feature, Launch, Peer, Role};
use std::io;
use std::process::Command;

pub(super) const PEER: Peer = Peer {
    key: "mosquitto",
    title: "Mosquitto",
    role: Role::Competitor,
    program: "mosquitto",
    install: "get 2.1 or later from https://mosquitto.org/download/",
    version: &["-h"],
    configure,
    features: &[Feature::PubSub, Feature::Binary, Feature::Mqtt],
    // Version 2.0 is ten times slower in one workload, which would flatter the hub.
    min_version: [2, 1],
    protocol: &Mqtt,
};

/// Disables persistence, and removes the queue limits so that no message is dropped.
fn configure(command: &mut Command, &Launch { dir, port, .. }: &Launch<'_>) -> io::Result<()> {
    let config = dir.join("mosquitto.conf");
    let text = format!(
        "listener {port} 127.0.0.1\nallow_anonymous true\npersistence false\nset_tcp_nodelay true\n\
         max_queued_messages 0\nmax_queued_bytes 0\nmax_inflight_messages 0\nlog_type error\n"
    );
    std::fs::write(&config, text)?;
    command.arg("-c").arg(config);
    Ok(())
}
