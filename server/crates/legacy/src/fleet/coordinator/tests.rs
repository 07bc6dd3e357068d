use super::*;
use hubbub_shared::{Timestamp, clock};
use proptest::prelude::*;
use std::collections::BTreeSet;
use std::time::Duration;

/// A coordinator with a manually advanced clock.
struct Fleet {
    coordinator: Coordinator,
    now: Now,
}

impl Fleet {
    fn new() -> Fleet {
        let now = Now {
            instant: clock::now(),
            wall: Timestamp::from_unix_ms(1_777_627_800_000),
        };
        Fleet {
            coordinator: Coordinator::new("alpha"),
            now,
        }
    }

    fn advance(&mut self, seconds: u64) {
        self.now.instant += Duration::from_secs(seconds);
        self.now.wall += Duration::from_secs(seconds);
    }

    fn handle_line(&mut self, key: u64, line: &str) -> LineOutcome {
        let line = FleetLine::parse(line.as_bytes()).expect("line is valid");
        let identity = || ClientIdentity {
            client: format!("anon-{key}"),
            addr: format!("127.0.0.1:{key}"),
        };
        self.coordinator.handle_line(key, line, identity, self.now)
    }

    /// Handles a line that must be accepted, and returns the lines sent in response with their
    /// recipients.
    fn send(&mut self, key: u64, line: &str) -> Vec<(u64, String)> {
        assert_eq!(
            self.handle_line(key, line),
            LineOutcome::Accepted,
            "client {key} sent {line}"
        );
        sent_lines(&self.effects())
    }

    fn effects(&mut self) -> Vec<FleetEffect> {
        std::iter::from_fn(|| self.coordinator.poll_effect()).collect()
    }

    fn disconnect(&mut self, key: u64) -> Vec<FleetEffect> {
        self.coordinator
            .handle_disconnect(key, "connection reset", self.now);
        self.effects()
    }
}

fn sent_lines(effects: &[FleetEffect]) -> Vec<(u64, String)> {
    let as_line = |effect: &FleetEffect| match effect {
        FleetEffect::Send(key, line) => Some((*key, line.trim_end().to_owned())),
        _ => None,
    };
    effects.iter().filter_map(as_line).collect()
}

fn published_events(effects: &[FleetEffect]) -> Vec<(String, FleetEvent)> {
    let as_event = |effect: &FleetEffect| match effect {
        FleetEffect::Publish(_, channel, event) => Some((channel.clone(), event.clone())),
        _ => None,
    };
    effects.iter().filter_map(as_event).collect()
}

fn report(effects: &[FleetEffect]) -> Option<FleetReport> {
    effects.iter().find_map(|effect| match effect {
        FleetEffect::Report(_, report) => Some((**report).clone()),
        _ => None,
    })
}

#[test]
fn completed_session_produces_report() {
    let mut fleet = Fleet::new();
    assert_eq!(fleet.send(1, "get_cid"), [(1, "set_cid:100".to_owned())]);
    assert_eq!(fleet.send(1, "file_stats:10:50"), []);
    assert_eq!(fleet.send(1, "ready"), [(1, "run_tests".to_owned())]);
    assert_eq!(fleet.send(1, "start"), []);
    for line in [
        "hb",
        "send_stats:10:1",
        "file_roll",
        "send_stats:20:2",
        "hb",
        "file_roll",
    ] {
        fleet.advance(2);
        assert_eq!(fleet.send(1, line), []);
    }
    fleet.advance(3);
    assert_eq!(fleet.handle_line(1, "done"), LineOutcome::Done);
    let effects = fleet.effects();
    let report = report(&effects).expect("the run has ended");
    assert_eq!(report.run, "alpha-20260501T093000Z");
    assert_eq!(
        (report.passed, report.aborted, report.seconds),
        (1, 0, 15.0)
    );
    let client = &report.clients[0];
    assert_eq!(
        (client.id, client.status, client.reason.as_str()),
        (100, FleetStatus::Pass, "done")
    );
    assert_eq!(
        (client.ran_s, client.files, client.heartbeats),
        (15.0, 2, 2)
    );
    assert_eq!(
        (client.cpu_percent, client.memory_percent),
        (Some(15.0), Some(1.5))
    );
    assert_eq!((client.file_mb, client.chunk_mb), (Some(50.0), Some(10.0)));
    let channels: Vec<String> = published_events(&effects)
        .into_iter()
        .map(|(channel, _)| channel)
        .collect();
    assert_eq!(
        channels,
        [
            "fleet.alpha-20260501T093000Z.100",
            "fleet.alpha-20260501T093000Z.report"
        ]
    );
    assert_eq!(
        fleet.disconnect(1),
        [],
        "disconnect after done has no effect"
    );
}

#[test]
fn sixth_client_is_queued_until_slot_frees() {
    let mut fleet = Fleet::new();
    for key in 1..=5 {
        assert_eq!(
            fleet.send(key, "get_cid"),
            [(key, format!("set_cid:{}", 99 + key))]
        );
    }
    for key in 6..=8 {
        assert_eq!(fleet.handle_line(key, "get_cid"), LineOutcome::Accepted);
        let effects = fleet.effects();
        assert_eq!(sent_lines(&effects), []);
        let waiting = FleetEvent::Waiting {
            client: format!("anon-{key}"),
            position: key as usize - 5,
        };
        assert_eq!(
            published_events(&effects),
            [("fleet.alpha-20260501T093000Z.line".to_owned(), waiting)]
        );
    }
    assert!(
        matches!(fleet.handle_line(6, "hb"), LineOutcome::Invalid(_)),
        "a queued client has no id"
    );
    assert_eq!(
        sent_lines(&fleet.disconnect(7)),
        [],
        "a queued client's disconnect frees no slot"
    );
    fleet.advance(4);
    assert_eq!(fleet.handle_line(2, "done"), LineOutcome::Done);
    let effects = fleet.effects();
    assert_eq!(sent_lines(&effects), [(6, "set_cid:105".to_owned())]);
    assert!(effects.contains(&FleetEffect::Activate(6)));
    assert!(
        published_events(&effects)
            .iter()
            .any(|(_, event)| matches!(event, FleetEvent::Joined { waited_s: 4.0, .. }))
    );
    assert_eq!(
        sent_lines(&fleet.disconnect(5)),
        [(8, "set_cid:106".to_owned())]
    );
    for key in [1, 3, 4, 6] {
        assert_eq!(report(&fleet.disconnect(key)), None);
    }
    let report = report(&fleet.disconnect(8)).expect("the last client has left");
    assert_eq!(
        report
            .clients
            .iter()
            .map(|client| client.id)
            .collect::<Vec<_>>(),
        (100..107).collect::<Vec<_>>()
    );
    assert_eq!((report.passed, report.aborted), (1, 6));
}

#[test]
fn disconnect_without_done_aborts_client() {
    let mut fleet = Fleet::new();
    fleet.send(1, "get_cid");
    fleet.send(1, "start");
    fleet.advance(3);
    let report = report(&fleet.disconnect(1)).expect("a report");
    let client = &report.clients[0];
    assert_eq!(
        (client.status, client.reason.as_str(), client.ran_s),
        (FleetStatus::Aborted, "connection reset", 3.0)
    );
    assert_eq!((client.cpu_percent, client.file_mb), (None, None));
}

#[test]
fn out_of_order_lines_have_no_effect() {
    let mut fleet = Fleet::new();
    for line in [
        "ready",
        "start",
        "hb",
        "file_stats:1:2",
        "send_stats:1:1",
        "file_roll",
    ] {
        assert_eq!(
            fleet.handle_line(1, line),
            LineOutcome::Invalid("get_cid must be sent first"),
            "{line}"
        );
    }
    assert_eq!(
        fleet.handle_line(1, "done"),
        LineOutcome::Done,
        "a client may always leave"
    );
    assert_eq!(fleet.effects(), []);
    assert_eq!(
        fleet.disconnect(1),
        [],
        "a client that never joined starts no run"
    );
    fleet.send(1, "get_cid");
    for line in ["get_cid", "send_stats:1:1", "file_roll"] {
        assert!(
            matches!(fleet.handle_line(1, line), LineOutcome::Invalid(_)),
            "{line}"
        );
    }
    fleet.send(1, "ready");
    assert!(matches!(
        fleet.handle_line(1, "ready"),
        LineOutcome::Invalid(_)
    ));
    fleet.send(1, "start");
    for line in ["ready", "start"] {
        assert!(
            matches!(fleet.handle_line(1, line), LineOutcome::Invalid(_)),
            "{line}"
        );
    }
    assert_eq!(fleet.effects(), []);
    fleet
        .coordinator
        .report_invalid_line(1, "nope".into(), "unknown");
    assert!(matches!(
        published_events(&fleet.effects())[0].1,
        FleetEvent::InvalidLine { id: 100, .. }
    ));
}

#[test]
fn each_run_has_fresh_ids_and_unique_name() {
    let mut fleet = Fleet::new();
    let mut names = BTreeSet::new();
    for _ in 0..3 {
        assert_eq!(fleet.send(1, "get_cid"), [(1, "set_cid:100".to_owned())]);
        names.insert(report(&fleet.disconnect(1)).expect("a report").run);
    }
    let expected = [
        "alpha-20260501T093000Z",
        "alpha-20260501T093000Z-2",
        "alpha-20260501T093000Z-3",
    ];
    assert!(names.iter().eq(expected), "{names:?}");
    let mut coordinator = Coordinator::new("a.b[c]|d");
    assert_eq!(
        coordinator.next_run_name(fleet.now),
        "a-b-c--d-20260501T093000Z"
    );
}

#[test]
fn client_beyond_run_limit_waits_for_next_run() {
    let mut fleet = Fleet::new();
    fleet.send(0, "get_cid");
    for key in 1..MAX_CLIENTS_PER_RUN {
        fleet.send(key, "get_cid");
        fleet.disconnect(key);
    }
    assert_eq!(
        fleet.send(5000, "get_cid"),
        [],
        "the run has used all of its ids, although only one client is active"
    );
    let effects = fleet.disconnect(0);
    assert_eq!(
        report(&effects).expect("a report").clients.len() as u64,
        MAX_CLIENTS_PER_RUN
    );
    assert_eq!(sent_lines(&effects), [(5000, "set_cid:100".to_owned())]);
    let json_len = report(&effects)
        .map(|report| report.to_json().len())
        .expect("a report");
    assert!(json_len < 256 << 10, "a full report has {json_len} bytes");
}

const LINES: [&str; 8] = [
    "get_cid",
    "ready",
    "file_stats:10:50",
    "start",
    "hb",
    "send_stats:5:1",
    "file_roll",
    "done",
];

proptest! {
    /// For any sequence of lines, at most five clients are active, ids are unique within a run,
    /// each client is reported exactly once, and no state remains after all clients disconnect.
    #[test]
    fn every_run_ends(steps in proptest::collection::vec((0..9_u64, 0..9_usize), 0..200)) {
        let mut fleet = Fleet::new();
        let mut reports = Vec::new();
        let mut ids = Vec::new();
        let disconnect_all = (0..9_u64).map(|key| (key, LINES.len()));
        for (key, line) in steps.into_iter().chain(disconnect_all) {
            match LINES.get(line) {
                Some(line) => drop(fleet.handle_line(key, line)),
                None => fleet.coordinator.handle_disconnect(key, "gone", fleet.now),
            }
            for effect in fleet.effects() {
                match effect {
                    FleetEffect::Send(_, line) if line.starts_with("set_cid:") => ids.push(line),
                    FleetEffect::Report(_, report) => {
                        let reported: BTreeSet<u64> =
                            report.clients.iter().map(|client| client.id).collect();
                        prop_assert_eq!(reported.len(), report.clients.len());
                        prop_assert_eq!(report.clients.len(), ids.len());
                        prop_assert_eq!(ids.iter().collect::<BTreeSet<_>>().len(), ids.len());
                        ids.clear();
                        reports.push(report.run);
                    }
                    _ => {}
                }
            }
            let active = fleet.coordinator.run.as_ref().map_or(0, |run| run.active.len());
            prop_assert!(active <= MAX_ACTIVE);
            prop_assert!(active == MAX_ACTIVE || fleet.coordinator.queue.is_empty());
            prop_assert_eq!(active == 0, fleet.coordinator.run.is_none());
        }
        prop_assert!(fleet.coordinator.run.is_none());
        prop_assert!(fleet.coordinator.queue.is_empty());
        prop_assert!(ids.is_empty());
        prop_assert_eq!(reports.iter().collect::<BTreeSet<_>>().len(), reports.len());
    }
}
