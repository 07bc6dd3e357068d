//! Kills servers under load. Every acknowledged message must be in the history afterwards, and none
//! may be there twice.
//!
//! `HUBBUB_KILLS` sets the number of kills.

use super::raw_clients::{Mqtt, TIMEOUT};
use crate::faults::env_number;
use hubbub_tests::process::program::hubbub_command;
use hubbub_tests::{Cluster, Hub, Program, Storage, load, on_every_store, wait};
use std::collections::BTreeSet;
use std::io::{self, BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::ChildStdin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

const DEFAULT_KILLS: u64 = 3;
/// The pause after a failed attempt, and between the bursts of lines. It limits the load.
const PAUSE: Duration = Duration::from_millis(10);
const LINES_PER_BURST: usize = 10;
/// The number of messages that each publisher must get through between two faults.
const MESSAGES_PER_STEP: usize = 10;

on_every_store!(
    #[ignore = "slow system test"]
    one_server_loses_nothing_acknowledged,
    #[ignore = "slow system test"]
    three_servers_lose_nothing_acknowledged,
);

fn one_server_loses_nothing_acknowledged(storage: &Storage) {
    kill_under_load(storage, 1);
}

fn three_servers_lose_nothing_acknowledged(storage: &Storage) {
    kill_under_load(storage, 3);
}

fn kill_under_load(storage: &Storage, server_count: usize) {
    load::reserve_core();
    wait::allow_long_operations();
    let mut args = storage.store_args();
    args.extend(["--history-messages=10000000", "--history-bytes=1GiB"].map(String::from));
    let mut cluster = Cluster::with(server_count, move |_, builder| builder.args(&args));
    cluster.wait_joined();
    let mut operator = cluster.hub(0).operator();
    operator.call("account add ann role=admin").ok();
    let reply = operator.call("token create ann");
    let token = reply.json()["token"].as_str().unwrap();
    hubbub_tests::settle(cluster.hubs());

    let load = Arc::new(Load {
        addrs: cluster.hubs().iter().map(Hub::addr).collect(),
        token: token.to_owned(),
        is_ending: AtomicBool::new(false),
    });
    let stop = StopOnDrop(load.clone());
    let mut command = hubbub_command();
    command.env("HUBBUB_TOKEN", token);
    command.args(["--server", &cluster.addrs(0), "--timeout", "100s"]);
    command.args(["pub", "lines", "-"]);
    let mut program = Program::start(command);
    let stdin = program.stdin();
    let publishers = [
        Publisher::start(&load, "posts", post_without_retries),
        Publisher::start(&load, "keyed", post_with_keys),
        Publisher::start(&load, "readings", publish_readings),
        Publisher::start(&load, "lines", |load, _| write_lines(load, stdin)),
    ];

    let kills = env_number("HUBBUB_KILLS").unwrap_or(DEFAULT_KILLS) as usize;
    for victim in (0..server_count).cycle().take(kills) {
        wait_for_progress(&publishers[..3], cluster.hub(victim));
        cluster.kill(victim);
        if server_count > 1 {
            wait_for_progress(&publishers[..3], cluster.hub((victim + 1) % server_count));
        }
        cluster.restart_in_place(victim);
        cluster.wait_joined();
    }

    drop(stop);
    let results = publishers.map(|publisher| (publisher.channel, publisher.thread.join().unwrap()));
    // Its success acknowledges all lines.
    program.finish().ok();
    // Nothing may depend on a cache.
    (0..server_count).for_each(|index| cluster.kill(index));
    (0..server_count).for_each(|index| cluster.restart_in_place(index));
    cluster.wait_joined();

    for (channel, acknowledged) in results {
        let mut saved = BTreeSet::new();
        let mut repeated = history(cluster.hub(0), channel);
        repeated.retain(|number| !saved.insert(*number));
        let lost = Vec::from_iter(acknowledged.iter().filter(|number| !saved.contains(number)));
        println!(
            "{channel}: {kills} kills, {} acknowledged, {} saved",
            acknowledged.len(),
            saved.len()
        );
        assert!(
            lost.is_empty() && repeated.is_empty(),
            "{channel} lacks {lost:?}, and repeats {repeated:?}"
        );
    }
}

/// What the publishers share.
struct Load {
    addrs: Vec<SocketAddr>,
    token: String,
    is_ending: AtomicBool,
}

impl Load {
    /// Returns the numbers to publish, until the test ends.
    fn numbers(&self) -> impl Iterator<Item = usize> {
        (0..).take_while(|_| !self.is_ending.load(Ordering::Relaxed))
    }

    /// Returns the servers in turn.
    fn addr(&self, attempt: usize) -> SocketAddr {
        self.addrs[attempt % self.addrs.len()]
    }
}

/// A thread that publishes consecutive numbers to a channel of its own.
struct Publisher {
    channel: &'static str,
    progress: Arc<AtomicUsize>,
    /// Returns the acknowledged numbers.
    thread: JoinHandle<Vec<usize>>,
}

impl Publisher {
    /// `publish` counts the acknowledgments in its second argument, if it sees them.
    fn start(
        load: &Arc<Load>,
        channel: &'static str,
        publish: impl FnOnce(&Load, &AtomicUsize) -> Vec<usize> + Send + 'static,
    ) -> Publisher {
        let progress = Arc::new(AtomicUsize::new(0));
        let (load, counter) = (load.clone(), progress.clone());
        Publisher {
            channel,
            progress,
            thread: thread::spawn(move || publish(&load, &counter)),
        }
    }

    fn progress(&self) -> usize {
        self.progress.load(Ordering::Relaxed)
    }
}

/// Ends the load when it is dropped, so that the publishers do not outlive a failed test.
struct StopOnDrop(Arc<Load>);

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        self.0.is_ending.store(true, Ordering::Relaxed);
    }
}

/// Waits until `hub` delivers a line of `hubbub pub`, and `publishers` have been acknowledged again.
fn wait_for_progress(publishers: &[Publisher], hub: &Hub) {
    let mut subscriber = hub.operator();
    subscriber.call("subscribe lines").ok();
    subscriber.message();
    drop(subscriber);

    let before = Vec::from_iter(publishers.iter().map(Publisher::progress));
    for (publisher, before) in publishers.iter().zip(before) {
        wait::until(publisher.channel, || {
            (publisher.progress() >= before + MESSAGES_PER_STEP).then_some(())
        });
    }
}

fn post_without_retries(load: &Load, progress: &AtomicUsize) -> Vec<usize> {
    let is_acknowledged = |number: &usize| {
        let result = post(load, load.addr(*number), "posts", "", *number);
        record(result, progress)
    };
    load.numbers().filter(is_acknowledged).collect()
}

fn post_with_keys(load: &Load, progress: &AtomicUsize) -> Vec<usize> {
    let is_acknowledged = |number: &usize| {
        let header = format!("Idempotency-Key: key-{number}\r\n");
        load.numbers().any(|attempt| {
            let result = post(load, load.addr(number + attempt), "keyed", &header, *number);
            record(result, progress)
        })
    };
    load.numbers().filter(is_acknowledged).collect()
}

/// Publishes with QoS 1. Keeps a connection to each server, and does not retry.
fn publish_readings(load: &Load, progress: &AtomicUsize) -> Vec<usize> {
    let mut connections = Vec::from_iter(load.addrs.iter().map(|_| None));
    let mut publish = |number: usize| {
        let slot = &mut connections[number % load.addrs.len()];
        let mut connection = match slot.take() {
            Some(connection) => connection,
            None => Mqtt::connect(load.addr(number), "", &load.token)?,
        };
        connection.publish("readings", &number.to_string())?;
        *slot = Some(connection);
        Ok(())
    };
    (load.numbers())
        .filter(|number| record(publish(*number), progress))
        .collect()
}

/// Feeds `hubbub pub -`, and returns all numbers that it was given.
fn write_lines(load: &Load, mut stdin: ChildStdin) -> Vec<usize> {
    let is_written = |number: &usize| {
        if number.is_multiple_of(LINES_PER_BURST) {
            thread::sleep(PAUSE);
        }
        stdin.write_all(format!("{number}\n").as_bytes()).is_ok()
    };
    load.numbers().take_while(is_written).collect()
}

/// Counts an acknowledgment, or pauses after a failure. Returns `true` for the former.
fn record(result: io::Result<()>, progress: &AtomicUsize) -> bool {
    if result.is_err() {
        thread::sleep(PAUSE);
        return false;
    }
    progress.fetch_add(1, Ordering::Relaxed);
    true
}

/// Publishes `number` over HTTP. Fails unless the status is 200.
fn post(
    load: &Load,
    addr: SocketAddr,
    channel: &str,
    headers: &str,
    number: usize,
) -> io::Result<()> {
    let body = number.to_string();
    let request = format!(
        "POST /{channel} HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {}\r\n\
         {headers}Content-Length: {}\r\n\r\n{body}",
        load.token,
        body.len()
    );
    let mut stream = TcpStream::connect_timeout(&addr, TIMEOUT)?;
    stream.set_read_timeout(Some(wait::DEFAULT_TIMEOUT))?;
    stream.write_all(request.as_bytes())?;

    let mut status = String::new();
    BufReader::new(stream).read_line(&mut status)?;
    if status.starts_with("HTTP/1.1 200") {
        Ok(())
    } else {
        Err(io::Error::other(status))
    }
}

/// Returns the numbers in a channel's whole history.
fn history(hub: &Hub, channel: &str) -> Vec<usize> {
    let mut operator = hub.operator();
    let mut numbers = Vec::new();
    let mut after = "000000000000".to_owned();
    loop {
        let reply = operator.call(&format!("history {channel} 5000 after={after}"));
        let page = reply.json();
        for message in page["messages"].as_array().unwrap() {
            let data = message["data"].to_string();
            numbers.push(data.trim_matches('"').parse().unwrap());
        }
        match page["until"].as_str() {
            Some(until) => until.clone_into(&mut after),
            None => return numbers,
        }
    }
}
