//! The server side of the legacy `fleet` protocol at the byte level: messages, the five-client
//! limit, reports and invalid input.
//!
//! The hub coordinates clients that benchmark their disks. A *run* lasts until its last client has
//! disconnected, and ends with a report. `get_cid` requests a client ID, and `hb` is a heartbeat.

use crate::legacy::{with_legacy, with_legacy_options};
use hubbub_shared::Encoding;
use hubbub_shared::legacy::fleet::{ALL_CHANNELS, FleetReport, FleetStatus};
use hubbub_tests::{Client, Cluster, Hub, Socket, wait};
use serde_json::Value;
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// A native client subscribed to all fleet channels.
pub(crate) struct Watcher(Client);

impl Watcher {
    pub(crate) fn new(hub: &Hub) -> Watcher {
        let mut client = hub.client(Encoding::Json);
        client.call(&format!("subscribe {ALL_CHANNELS}")).ok();
        Watcher(client)
    }

    /// Returns the sender, channel and data of the next message.
    pub(crate) fn next_message(&mut self) -> (String, String, Value) {
        let event = self.0.event();
        let text = |key| event.get(key).as_str().unwrap().to_owned();
        (text("from"), text("channel"), event.get("data").clone())
    }

    /// Skips to the next event of type `kind` and returns its data.
    pub(crate) fn wait_for(&mut self, kind: &str) -> Value {
        loop {
            let (_, _, data) = self.next_message();
            if data["event"] == kind {
                return data;
            }
        }
    }

    /// Waits for the next run to finish and returns its report.
    pub(crate) fn report(&mut self) -> FleetReport {
        serde_json::from_value(self.wait_for("report")).unwrap()
    }
}

/// Connects a fleet client and asserts that it is assigned `id`.
fn join(hub: &Hub, id: u64) -> Socket {
    let mut client = hub.legacy("fleet");
    client.send("get_cid\n");
    assert_eq!(client.expect_line(), format!("set_cid:{id}"));
    client
}

/// Waits for the text and JSON reports of `run`, and returns their contents.
fn report_files(hub: &Hub, run: &str) -> (String, String) {
    let path =
        |extension: &str| -> PathBuf { hub.data_dir().join(format!("fleet/{run}.{extension}")) };
    let read =
        |extension: &str| wait::until("a report", || std::fs::read_to_string(path(extension)).ok());
    (read("txt"), read("json"))
}

#[test]
fn full_session_produces_events_and_report() {
    let hub = with_legacy("fleet");
    let mut watcher = Watcher::new(&hub);
    let mut client = hub.legacy("fleet");
    client.send("get_cid\n");
    assert_eq!(client.expect_line(), "set_cid:100");
    client.send("file_stats:10:50\n");
    client.send("ready\n");
    assert_eq!(client.expect_line(), "run_tests");
    client.send("start\nhb\nsend_stats:12.5:0.5\nsend_stats:7.5:1.5\nfile_roll\nfile_roll\nhb\n");
    client.send("done\n");
    assert_eq!(
        client.read_to_end(),
        b"",
        "the server must close without further output"
    );

    let mut events = Vec::new();
    let mut first_sender = None;
    let report: FleetReport = loop {
        let (sender, channel, data) = watcher.next_message();
        let run = channel.split('.').nth(1).unwrap().to_owned();
        assert_eq!(
            *first_sender.get_or_insert(sender.clone()),
            sender,
            "all events must come from the same client"
        );
        if data["event"] == "report" {
            assert_eq!(channel, format!("fleet.{run}.report"));
            break serde_json::from_value(data).unwrap();
        }
        assert_eq!(
            (&*channel, &data["id"]),
            (&*format!("fleet.{run}.100"), &Value::from(100))
        );
        events.push(data["event"].as_str().unwrap().to_owned());
    };
    let expected = [
        "joined",
        "file_stats",
        "ready",
        "started",
        "heartbeat",
        "stats",
        "stats",
        "file_roll",
        "file_roll",
        "heartbeat",
        "ended",
    ];
    assert_eq!(events, expected);
    let row = &report.clients[0];
    assert_eq!(
        (row.id, row.status, row.files, row.heartbeats),
        (100, FleetStatus::Pass, 2, 2)
    );
    assert_eq!(
        (row.cpu_percent, row.memory_percent),
        (Some(10.0), Some(1.0))
    );
    assert_eq!((row.file_mb, row.chunk_mb), (Some(50.0), Some(10.0)));

    let (text, json) = report_files(&hub, &report.run);
    assert_eq!(text, report.to_text());
    assert_eq!(serde_json::from_str::<FleetReport>(&json).unwrap(), report);
    hub.wait_for_log("1 passed, 0 aborted");
    let history = hub
        .client(Encoding::Json)
        .call("history fleet.reports")
        .json()
        .clone();
    let last = history["messages"][0]["data"].clone();
    assert_eq!(serde_json::from_value::<FleetReport>(last).unwrap(), report);
}

#[test]
fn lines_may_be_fragmented_and_end_in_crlf() {
    let hub = with_legacy("fleet");
    let mut watcher = Watcher::new(&hub);
    let mut client = hub.legacy("fleet");
    for byte in b"get_cid\r\nready\r\n" {
        client.send([*byte]);
    }
    assert_eq!(
        (client.expect_line(), client.expect_line()),
        ("set_cid:100".into(), "run_tests".into())
    );
    let mut pipelined = hub.legacy("fleet");
    pipelined.send(
        "get_cid\nready\nfile_stats:10.5:21.25\nstart\nsend_stats:1e-05:0\ndone\nhb\nget_cid\n",
    );
    assert_eq!(pipelined.read_lines_to_end(), ["set_cid:101", "run_tests"]);
    client.send("done\n");
    assert_eq!(client.read_to_end(), b"");
    let report = watcher.report();
    assert_eq!(report.clients[1].file_mb, Some(21.25));
    assert_eq!(
        (report.passed, report.aborted),
        (2, 0),
        "`done` passes with or without `start`"
    );
}

#[test]
fn sixth_client_is_queued_until_slot_is_free() {
    let hub = with_legacy_options("fleet", &["--idle-timeout", "5s"]);
    let mut watcher = Watcher::new(&hub);
    let mut active: Vec<Socket> = (100..105).map(|id| join(&hub, id)).collect();
    let mut waiting: Vec<Socket> = Vec::new();
    for position in 1..=3 {
        let mut client = hub.legacy("fleet");
        client.send("get_cid\n");
        // `place` is the client's position in the queue.
        assert_eq!(watcher.wait_for("waiting")["place"], position);
        waiting.push(client);
    }

    // Queued clients are exempt from the idle timeout.
    let deadline = Instant::now() + Duration::from_millis(5500);
    while Instant::now() < deadline {
        for client in &mut active {
            client.send("hb\n");
        }
        assert_eq!(waiting[0].line_within(Duration::from_millis(300)), None);
    }

    drop(waiting.remove(1));
    // The `left_line` event reports that a queued client has disconnected.
    watcher.wait_for("left_line");
    active[2].send("done\n");
    assert_eq!(active[2].read_to_end(), b"");
    assert_eq!(waiting[0].expect_line(), "set_cid:105");

    // The idle timeout starts when the client is assigned its id, which happens after this point.
    let started = Instant::now();
    active.remove(0).reset();
    assert_eq!(waiting[1].expect_line(), "set_cid:106");
    active.clear();
    assert_eq!(waiting[1].read_to_end(), b"");
    assert!(
        started.elapsed() >= Duration::from_millis(4500),
        "{:?}",
        started.elapsed()
    );
    assert_eq!(waiting[0].read_to_end(), b"");

    let report = watcher.report();
    assert_eq!(
        report.clients.iter().map(|c| c.id).collect::<Vec<_>>(),
        (100..107).collect::<Vec<_>>()
    );
    assert_eq!((report.passed, report.aborted), (1, 6));
    assert!(
        report.clients[5]
            .reason
            .contains("no line received within 5 s"),
        "{report:?}"
    );
}

#[test]
fn client_disconnecting_without_done_is_aborted() {
    let hub = with_legacy("fleet");
    let mut watcher = Watcher::new(&hub);
    let mut finished = join(&hub, 100);
    let mut crashing = join(&hub, 101);
    let mut unfinished = join(&hub, 102);
    crashing.send("ready\nstart\nsend_stats:5:1\n");
    assert_eq!(crashing.expect_line(), "run_tests");
    watcher.wait_for("stats");
    crashing.reset();
    unfinished.send("done");
    unfinished.shutdown_write();
    assert_eq!(unfinished.read_to_end(), b"");
    finished.send("done\n");
    assert_eq!(finished.read_to_end(), b"");
    let report = watcher.report();
    let statuses: Vec<FleetStatus> = report.clients.iter().map(|client| client.status).collect();
    assert_eq!(
        statuses,
        [
            FleetStatus::Pass,
            FleetStatus::Aborted,
            FleetStatus::Aborted
        ]
    );
    assert_eq!(report.clients[1].cpu_percent, Some(5.0));
}

#[test]
fn invalid_lines_are_ignored_without_ending_run() {
    let hub = with_legacy("fleet");
    let mut watcher = Watcher::new(&hub);
    let mut client = hub.legacy("fleet");
    client.send("hb\nready\nstart\nhello\nget_cid:1\nget_cid\n");
    assert_eq!(client.expect_line(), "set_cid:100");
    client.send("get_cid\nfile_stats:10\n\n{\"op\":\"ping\"}\nsend_stats:1:2\nfile_roll\n");
    client.send(
        b"hb\0\n\xff\xfe\xfd\nh\x1b[2J\nGET_CID\nset_cid:1\nfile_stats:a:b\nfile_stats:0:5\n",
    );
    client.send("ready\n");
    assert_eq!(client.expect_line(), "run_tests");
    client.send(
        "ready\nstart\nstart\nready\nsend_stats:nan:1\nsend_stats:1:inf\nsend_stats:-1:1\ndone\n",
    );
    assert_eq!(client.read_to_end(), b"");
    // The `nonsense` event reports an invalid line.
    let event = watcher.wait_for("nonsense");
    assert!(
        event["reason"]
            .as_str()
            .is_some_and(|reason| !reason.is_empty()),
        "{event}"
    );
    let report = watcher.report();
    let row = &report.clients[0];
    assert_eq!(
        (row.status, row.cpu_percent, row.files),
        (FleetStatus::Pass, None, 0)
    );
    let log = hub.wait_for_log("invalid line from fleet client: get_cid must be sent first");
    assert!(
        !log.contains("\x1b[2J"),
        "escape sequences must not reach the log"
    );
}

#[test]
fn input_from_queued_client_is_processed_on_admission() {
    let hub = with_legacy("fleet");
    let mut watcher = Watcher::new(&hub);
    let mut active: Vec<_> = (100..105).map(|id| join(&hub, id)).collect();
    let session =
        "get_cid\nfile_stats:10:50\nready\nstart\nhb\nsend_stats:12.5:0.5\nfile_roll\ndone\n";
    let mut waiting = [hub.legacy("fleet"), hub.legacy("fleet")];
    for socket in &mut waiting {
        socket.send(session);
        wait::until("the client to be queued", || {
            (watcher.wait_for("waiting")["event"] == "waiting").then_some(())
        });
    }
    // One client half-closes its connection while queued.
    waiting[1].shutdown_write();
    active.remove(0).reset();
    active.remove(0).reset();
    for (id, socket) in (105..).zip(&mut waiting) {
        let output = String::from_utf8(socket.read_to_end()).unwrap();
        assert_eq!(output, format!("set_cid:{id}\nrun_tests\n"));
    }
    drop(active);
    let report = watcher.report();
    let passed: Vec<u64> = report
        .clients
        .iter()
        .filter(|c| c.status == FleetStatus::Pass)
        .map(|c| c.id)
        .collect();
    assert_eq!(passed, [105, 106]);
}

#[test]
fn done_before_get_cid_closes_connection() {
    let hub = with_legacy("fleet");
    let mut client = hub.legacy("fleet");
    client.send("done\n");
    assert_eq!(client.read_to_end(), b"");
}

#[test]
fn invalid_lines_neither_flood_log_nor_block_other_clients() {
    let hub = with_legacy("fleet");
    let mut good = join(&hub, 100);
    let mut bad = join(&hub, 101);
    let flood = "nonsense\n".repeat(20_000);
    bad.send(&flood);
    bad.send("ready\n");
    assert_eq!(bad.expect_line(), "run_tests");
    good.send("ready\n");
    assert_eq!(good.expect_line(), "run_tests");
    let lines = hub
        .wait_for_log("invalid line from fleet client")
        .lines()
        .filter(|line| line.contains("invalid line from fleet client"))
        .count();
    assert!((1..200).contains(&lines), "{lines} lines");
}

#[test]
fn oversized_line_disconnects_only_its_sender() {
    let hub = with_legacy("fleet");
    let mut watcher = Watcher::new(&hub);
    let mut good = join(&hub, 100);
    let mut bad = join(&hub, 101);
    let long = vec![b'x'; 70 << 10];
    // The hub may close the connection before the write completes.
    let _ = bad.try_send(&long);
    assert_eq!(bad.read_to_end(), b"");
    assert_eq!(watcher.wait_for("ended")["id"], 101);
    good.send("ready\n");
    assert_eq!(good.expect_line(), "run_tests");
    let mut longest_line = vec![b'y'; 64 << 10];
    longest_line.push(b'\n');
    good.send(&longest_line);
    good.send("done\n");
    assert_eq!(good.read_to_end(), b"");
    let report = watcher.report();
    assert_eq!((report.passed, report.aborted), (1, 1));
    let closed = hub
        .client(Encoding::Json)
        .call("clients closed")
        .json()
        .to_string();
    assert!(closed.contains("too-large"), "{closed}");
}

#[test]
fn idle_client_is_disconnected() {
    let hub = with_legacy_options("fleet", &["--idle-timeout", "1s"]);
    let mut watcher = Watcher::new(&hub);
    let mut silent = hub.legacy("fleet");
    let mut partial = hub.legacy("fleet");
    let started = Instant::now();
    let mut joined = join(&hub, 100);
    partial.send("get");
    assert_eq!(silent.read_to_end(), b"");
    assert_eq!(
        partial.read_to_end(),
        b"",
        "a partial line must not reset the idle timeout"
    );
    assert_eq!(joined.read_to_end(), b"");
    assert!(
        started.elapsed() >= Duration::from_millis(500),
        "{:?}",
        started.elapsed()
    );
    let report = watcher.report();
    assert_eq!((report.clients.len(), report.aborted), (1, 1));
}

#[test]
fn fleet_clients_appear_in_client_list() {
    let hub = with_legacy("fleet");
    let _client = join(&hub, 100);
    let list = hub.client(Encoding::Json).call("clients").json().clone();
    let encodings: Vec<&Value> = list["clients"]
        .as_array()
        .unwrap()
        .iter()
        .map(|c| &c["encoding"])
        .collect();
    assert!(encodings.contains(&&Value::from("fleet")), "{list}");
}

#[test]
fn each_run_has_own_report_and_client_ids_start_at_100() {
    let hub = with_legacy("fleet");
    let mut watcher = Watcher::new(&hub);
    let mut runs = Vec::new();
    for _ in 0..3 {
        let mut client = join(&hub, 100);
        client.send("done\n");
        assert_eq!(client.read_to_end(), b"");
        runs.push(watcher.report().run);
    }
    runs.dedup();
    assert_eq!(runs.len(), 3, "{runs:?}");
    for run in &runs {
        assert!(report_files(&hub, run).0.starts_with("Fleet run "));
    }
    let history = hub
        .client(Encoding::Json)
        .call("history fleet.reports")
        .json()
        .clone();
    assert_eq!(history["messages"].as_array().map(Vec::len), Some(3));
    let mut client = hub.client(Encoding::Text);
    wait::until("the topic", || {
        client
            .call("topic fleet.reports")
            .ok()
            .contains("reports of test fleets")
            .then_some(())
    });
}

#[test]
fn report_is_published_when_directory_is_unwritable() {
    let hub = with_legacy("fleet");
    let mut watcher = Watcher::new(&hub);
    std::fs::write(
        hub.data_dir().join("fleet"),
        "a file where the directory should be",
    )
    .unwrap();
    let mut client = join(&hub, 100);
    client.send("done\n");
    assert_eq!(client.read_to_end(), b"");
    assert_eq!(watcher.report().passed, 1);
    hub.wait_for_log("but not written to disk");
    let _next = join(&hub, 100);
}

#[test]
fn report_is_written_before_shutdown() {
    let mut hub = with_legacy_options("fleet", &["--drain-deadline", "60s"]);
    let mut done = join(&hub, 100);
    let mut running = join(&hub, 101);
    let mut unregistered = hub.legacy("fleet");
    running.send("ready\nstart\n");
    assert_eq!(running.expect_line(), "run_tests");
    done.send("done\n");
    assert_eq!(done.read_to_end(), b"");
    hub.terminate();
    assert_eq!(
        (running.read_to_end(), unregistered.read_to_end()),
        (vec![], vec![])
    );
    drop((running, unregistered));
    assert!(hub.wait_exit().success());
    let reports = std::fs::read_dir(hub.data_dir().join("fleet"))
        .unwrap()
        .flatten();
    let json = reports
        .map(|entry| entry.path())
        .find(|path| path.extension().is_some_and(|e| e == "json"));
    let report: FleetReport =
        serde_json::from_str(&std::fs::read_to_string(json.unwrap()).unwrap()).unwrap();
    assert_eq!((report.passed, report.aborted), (1, 1));
    assert_eq!(report.clients[1].reason, "the server stopped");
}

#[test]
fn concurrent_clients_are_served_and_reported_in_order() {
    const CLIENTS: usize = 40;
    let hub = with_legacy_options("fleet", &["--threads", "4"]);
    let mut watcher = Watcher::new(&hub);
    // This client stays connected throughout, so that all others belong to the same run.
    let mut first = join(&hub, 100);
    let threads: Vec<_> = (0..CLIENTS)
        .map(|n| {
            let mut client = hub.legacy("fleet");
            std::thread::spawn(move || {
                client.send("get_cid\n");
                let id: u64 = client
                    .expect_line()
                    .strip_prefix("set_cid:")
                    .unwrap()
                    .parse()
                    .unwrap();
                client.send("ready\n");
                assert_eq!(client.expect_line(), "run_tests");
                client.send("start\nhb\nfile_roll\n");
                if n % 2 == 0 {
                    client.send("done\n");
                    assert_eq!(client.read_to_end(), b"");
                } else {
                    client.reset();
                }
                id
            })
        })
        .collect();
    let mut ids: Vec<u64> = threads
        .into_iter()
        .map(|thread| thread.join().unwrap())
        .collect();
    ids.sort_unstable();
    assert_eq!(ids, (101..101 + CLIENTS as u64).collect::<Vec<_>>());
    first.send("done\n");
    assert_eq!(first.read_to_end(), b"");

    let mut active = 0;
    let mut ended = 0;
    let report: FleetReport = loop {
        let (_, _, data) = watcher.next_message();
        match data["event"].as_str().unwrap() {
            "joined" => active += 1,
            "ended" => (active, ended) = (active - 1, ended + 1),
            "report" => break serde_json::from_value(data).unwrap(),
            _ => {}
        }
        assert!((0..=5).contains(&active), "{active} clients are active");
    };
    assert_eq!(
        (ended, report.clients.len()),
        (CLIENTS + 1, CLIENTS + 1),
        "the report comes last"
    );
    assert_eq!(report.passed, CLIENTS as u64 / 2 + 1);
}

#[test]
fn subscriber_on_peer_receives_report() {
    let cluster = Cluster::with(2, |_, builder| {
        builder.args(["--legacy", "fleet=127.0.0.1:0"])
    });
    cluster.wait_joined();
    let mut watcher = Watcher::new(cluster.hub(1));
    let mut client = join(cluster.hub(0), 100);
    client.send("done\n");
    assert_eq!(client.read_to_end(), b"");
    let report = watcher.report();
    assert!(
        report.run.starts_with("alpha-") && report.passed == 1,
        "{report:?}"
    );
}
