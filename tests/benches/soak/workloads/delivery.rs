//! Alerts and monitors, with routes and escalation policies to a receiver that sometimes fails.

use super::{Spawner, Tokens, array, string};
use crate::ledger::{Promise, find_tag, tag};
use crate::worker::{Role, Worker};
use hubbub_tests::client::http;
use hubbub_tests::environment::receiver::{Receiver, Request, Response};
use hubbub_tests::{Client, Encoding, Socket};
use std::time::{Duration, Instant};

const ALERTS: &str = "alerts.>";
/// The channel whose alerts escalate to a webhook, which receives every page of a storm.
const FREQUENT_ALERTS: &str = "alerts.ops";
/// The channel whose alerts page the people of a rotation.
const ON_CALL_ALERTS: &str = "alerts.db";
/// A monitor whose pings stop again and again.
const FLAKY_MONITOR: &str = "beats.flaky";
const STEADY_MONITORS: usize = 5;

/// The receiver's paths, with the source of the route to each.
const ROUTES: [(&str, &str); 3] = [
    ("ordinary", "hooks.>"),
    ("durable", "durable.hooks"),
    ("pages", ALERTS),
];
/// The receiver's paths that escalation policies page.
const ESCALATIONS: &str = "escalations";
const MONITORS: &str = "monitors";
/// The people of the rotation, and the paths of their contact methods.
const FIRST_PERSON: &str = "cat";
const SECOND_PERSON: &str = "dan";

/// The receiver fails for [`OUTAGE_S`] in each period of this many seconds. A route's second retry,
/// after about 35 s, never meets the next outage.
const OUTAGE_PERIOD_S: u64 = 70;
const OUTAGE_S: u64 = 4;

pub(super) fn start(spawner: &mut Spawner<'_>, operator: &mut Client) {
    let receiver = Receiver::start();
    for (path, source) in ROUTES {
        let url = receiver.url(path);
        operator.call(&format!("route add {source} {url}")).ok();
    }
    for name in [FIRST_PERSON, SECOND_PERSON] {
        let url = receiver.url(name);
        operator
            .call(&format!("account add {name} role=member"))
            .ok();
        operator
            .call(&format!("contact add person={name} {url}"))
            .ok();
    }
    let escalations = receiver.url(ESCALATIONS);
    let monitors = receiver.url(MONITORS);
    for command in [
        // Every run of an hour includes a hand-over.
        format!("rotation set db {FIRST_PERSON} {SECOND_PERSON} every=1h from=00:00 tz=UTC"),
        format!("policy set db channels={ON_CALL_ALERTS} rotation:db 5s=rotation:db+1"),
        format!("policy set ops channels={FREQUENT_ALERTS} 5s={escalations}"),
        format!("policy set monitors channels={FLAKY_MONITOR} 0s={monitors}"),
    ] {
        operator.call(&command).ok();
    }
    let mut add_monitor = |channel: &str, every: &str| {
        let reply = operator.call(&format!("monitor add {channel} every={every}"));
        let url = string(&reply.json()["ping_url"]);
        url[url.find("/v1/ping/").expect("unexpected ping URL")..].to_owned()
    };
    let flaky = add_monitor(FLAKY_MONITOR, "3s");
    let steady: Vec<String> = (0..STEADY_MONITORS)
        .map(|n| add_monitor(&format!("beats.{n}"), "10s"))
        .collect();

    let started = Instant::now();
    spawner.spawn("webhooks", Role::Consumer, move |worker, _| {
        receive(worker, &receiver, started.elapsed().as_secs());
    });
    spawner.spawn("alerts: open", Role::Producer, open_alerts);
    spawner.spawn("alerts: on call", Role::Producer, |worker, tokens| {
        // More frequent pages to a person would be bundled.
        worker.pause(20_000);
        let mut client = worker.client(Encoding::Json, &tokens.ann);
        let promises = [
            Promise::AlertPage,
            Promise::FirstPersonPage,
            Promise::SecondPersonPage,
        ];
        open_alert(worker, &mut client, ON_CALL_ALERTS, &promises);
    });
    spawner.spawn("alerts: ack and resolve", Role::Producer, respond);
    spawner.spawn("monitors: steady", Role::Producer, move |worker, _| {
        for path in &steady {
            worker.pause(1_000);
            ping(worker, path);
        }
    });
    spawner.spawn("monitors: flaky", Role::Producer, move |worker, _| {
        // The hub retains the last 1,000 alerts of monitors, which no hour can fill. At this rate,
        // they are within the noise that the tables of alerts are allowed.
        worker.pause(25_000);
        let ledger = worker.ledger();
        let awaiting = ledger.awaiting(Promise::MissedHeartbeat, Duration::ZERO);
        if awaiting.is_empty() {
            ping(worker, &flaky);
            let id = ledger.begin(&[Promise::MissedHeartbeat], None);
            ledger.acknowledge(id, FLAKY_MONITOR);
        }
    });
}

/// Sets the receiver's response for the time `elapsed_s`, and records the accepted requests.
fn receive(worker: &mut Worker, receiver: &Receiver, elapsed_s: u64) {
    let outages = [
        Response::Status(500),
        Response::RetryAfter(3),
        Response::Hold,
    ];
    let response = if elapsed_s % OUTAGE_PERIOD_S >= OUTAGE_PERIOD_S - OUTAGE_S {
        outages[(elapsed_s / OUTAGE_PERIOD_S) as usize % outages.len()]
    } else {
        Response::OK
    };
    for path in ROUTES.map(|(path, _)| path).into_iter().chain([
        ESCALATIONS,
        MONITORS,
        FIRST_PERSON,
        SECOND_PERSON,
    ]) {
        receiver.respond(path, response);
        for request in receiver.take(path) {
            // A held request is accepted when the outage ends.
            if matches!(request.response, Response::OK | Response::Hold) {
                record(worker, path, &request);
                worker.progress();
            }
        }
    }
    worker.pause(250);
}

fn record(worker: &Worker, path: &str, request: &Request) {
    let ledger = worker.ledger();
    let body = request.json();
    let (text, promise) = match (path, string(&body["type"])) {
        ("ordinary" | "durable", "message") => (&body["data"], Promise::Webhook),
        ("pages", "alert.opened") => (&body["alert"]["key"], Promise::AlertPage),
        ("pages", "alert.resolved") => (&body["alert"]["key"], Promise::AlertResolution),
        (ESCALATIONS, "alert.escalated") => (&body["alert"]["key"], Promise::AlertEscalation),
        (FIRST_PERSON, "alert.opened" | "alert.escalated") => {
            (&body["alert"]["key"], Promise::FirstPersonPage)
        }
        (SECOND_PERSON, "alert.opened" | "alert.escalated") => {
            (&body["alert"]["key"], Promise::SecondPersonPage)
        }
        (MONITORS, "alert.opened") => {
            for (id, _) in ledger.awaiting(Promise::MissedHeartbeat, Duration::from_secs(3)) {
                ledger.arrive(id, Promise::MissedHeartbeat);
            }
            return;
        }
        _ => return,
    };
    ledger.arrive_tagged(string(text), promise);
}

/// Opens alerts with new keys, fast enough to reach the limit of 1,000 resolved alerts per account
/// within a third of an hour.
fn open_alerts(worker: &mut Worker, tokens: &Tokens) {
    let mut client = worker.client(Encoding::Json, &tokens.ann);
    while worker.pause(800) {
        let promises: &[Promise] = if worker.rng.u32(..5) == 0 {
            &[Promise::AlertPage, Promise::AlertEscalation]
        } else {
            &[Promise::AlertPage]
        };
        open_alert(worker, &mut client, FREQUENT_ALERTS, promises);
    }
}

fn open_alert(worker: &Worker, client: &mut Client, channel: &str, promises: &[Promise]) {
    let id = worker.ledger().begin(promises, None);
    let open = format!("alert open {channel} key={} disk full", tag(id));
    client.call(&open).ok();
    worker.ledger().acknowledge(id, "opened");
    worker.progress();
}

/// Acknowledges and later resolves each alert whose pages have arrived. Doing so earlier would
/// cancel them.
fn respond(worker: &mut Worker, tokens: &Tokens) {
    let mut client = worker.client(Encoding::Json, &tokens.ann);
    while worker.pause(1_500) {
        let ledger = worker.ledger();
        let reply = client.call(&format!("alerts {ALERTS}"));
        for alert in array(&reply.json()["alerts"]) {
            let channel = string(&alert["channel"]);
            let key = string(&alert["key"]);
            let id = find_tag(key).expect("keys are tags");
            let pages = [
                Promise::AlertPage,
                Promise::AlertEscalation,
                Promise::FirstPersonPage,
                Promise::SecondPersonPage,
            ];
            if pages.iter().any(|page| ledger.is_pending(id, *page)) {
                continue;
            }

            if alert["state"] == "open" {
                client.call(&format!("alert ack {channel} key={key}")).ok();
            } else {
                ledger.extend(id, &[Promise::AlertResolution], None);
                let resolve = format!("alert resolve {channel} key={key}");
                client.call(&resolve).ok();
                ledger.acknowledge(id, "resolved");
            }
            worker.progress();
        }
    }
}

fn ping(worker: &Worker, path: &str) {
    let mut socket = Socket::connect(worker.addrs().client);
    let response = http::request_on(&mut socket, &format!("POST {path}"), &[], "done");
    assert_eq!(response.status, 200, "{response:?}");
    worker.progress();
}
