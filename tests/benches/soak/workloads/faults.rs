//! Conditions on a pattern of sensors, and probes. Some stay healthy, and one of each keeps failing.

use super::mqtt::{check, connect_clean};
use super::{Spawner, Tokens, string};
use crate::ledger::Promise;
use crate::rig::STEADY;
use crate::worker::{Role, Worker};
use hubbub_tests::environment::receiver::{Receiver, Response};
use hubbub_tests::{Client, Encoding};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

const HEALTHY_SENSORS: usize = 20;
/// Enough probes for each of the servers to run some.
const HEALTHY_SITES: usize = 20;

/// The last part of the failing monitors' channels, and the receiver's path for the failing site.
const FAILING: &str = "failing";
/// The receiver's path for the pages.
const PAGES: &str = "pages";

const COLD: &str = r#"{"temp":-18.5}"#;
const WARM: &str = r#"{"temp":-3}"#;

/// A monitor that fails until it has paged, and then recovers until its alert is resolved.
struct Fault {
    channel: &'static str,
    page: Promise,
    recovery: Promise,
}

const SENSOR: Fault = Fault {
    channel: "freezers.failing",
    page: Promise::ConditionPage,
    recovery: Promise::ConditionRecovery,
};
const SITE: Fault = Fault {
    channel: "sites.failing",
    page: Promise::ProbePage,
    recovery: Promise::ProbeRecovery,
};

impl Fault {
    /// Returns `true` if the monitor should be failing now. Starts a new fault after a recovery.
    ///
    /// A fault that soon returns must stay away ever longer before its alert resolves, so the
    /// commands in `reset` first make the hub forget the previous one.
    fn advance(&self, worker: &mut Worker, tokens: &Tokens, reset: &[&str]) -> bool {
        // The hub retains the last 1,000 alerts of an admin's probes, which no hour can fill. At
        // this rate, they are within the noise that the tables of alerts are allowed.
        const AVERAGE_HEALTHY_STEPS: u32 = 15;

        let is_healthy = pending(worker, self.recovery).is_none();
        if is_healthy && worker.run.is_loading() && worker.rng.u32(..AVERAGE_HEALTHY_STEPS) == 0 {
            let mut admin = log_in(worker.run.addrs[STEADY].client, &tokens.admin);
            for command in reset {
                admin.call(command).ok();
            }
            let id = worker.ledger().begin(&[self.page, self.recovery], None);
            worker.ledger().acknowledge(id, self.channel);
        }
        pending(worker, self.page).is_some()
    }
}

pub(super) fn start(spawner: &mut Spawner<'_>, operator: &mut Client) {
    let receiver = Arc::new(Receiver::start());
    let pages = receiver.url(PAGES);
    let policy = format!("policy set faults channels=freezers.>,sites.> {pages}");
    operator.call(&policy).ok();
    // Ann's resolved alerts soon reach their limit, so those of her monitor add no rows.
    let mut ann = log_in(spawner.run.addrs[STEADY].client, &spawner.tokens.ann);
    ann.call(r#"monitor add freezers.* every=2m expect="temp < -15""#)
        .ok();
    // Only a device that has reported can be forgotten.
    ann.call(&format!("publish {} {COLD}", SENSOR.channel)).ok();
    let sites = (0..HEALTHY_SITES).map(|n| n.to_string());
    for name in sites.chain([FAILING.to_owned()]) {
        operator.call(&add_probe(&receiver, &name)).ok();
    }

    // The sensors and sites must outlast the load, or the last fault could not end.
    let mut next_sensor = 0;
    spawner.spawn("faults: sensors", Role::Consumer, move |worker, tokens| {
        send_readings(worker, tokens, &mut next_sensor);
    });
    let site = receiver.clone();
    let mut expected_checks = [None; HEALTHY_SITES];
    spawner.spawn("faults: sites", Role::Consumer, move |worker, tokens| {
        serve_sites(worker, tokens, &site, &mut expected_checks);
    });
    spawner.spawn("faults: pages", Role::Consumer, move |worker, _| {
        receive_pages(worker, &receiver);
    });
}

fn log_in(addr: SocketAddr, token: &str) -> Client {
    let mut client = Client::connect(addr, Encoding::Json);
    client.call(&format!("login {token}")).ok();
    client
}

/// Returns the command that adds the probe of a site.
fn add_probe(receiver: &Receiver, site: &str) -> String {
    let url = receiver.url(site);
    format!("monitor add sites.{site} probe={url} every=10s for=10s")
}

/// Returns the ID of the operation that has yet to keep `promise`, if there is one.
fn pending(worker: &Worker, promise: Promise) -> Option<u64> {
    let awaiting = worker.ledger().awaiting(promise, Duration::ZERO);
    awaiting.first().map(|(id, _)| *id)
}

/// Publishes a reading of the failing sensor and of a healthy one, about once a second.
fn send_readings(worker: &mut Worker, tokens: &Tokens, next_sensor: &mut usize) {
    let mut client = connect_clean(worker, &tokens.ann);
    let forget = format!("monitor forget {}", SENSOR.channel);
    while worker.pause(1_000) {
        let is_failing = SENSOR.advance(worker, tokens, &[&forget]);
        let reading = if is_failing { WARM } else { COLD };
        check(client.publish(&format!("freezers/{FAILING}"), reading, false));
        check(client.publish(&format!("freezers/{next_sensor}"), COLD, false));
        *next_sensor = (*next_sensor + 1) % HEALTHY_SENSORS;
        worker.progress();
    }
}

/// Sets the response of the failing site, and expects another check of each healthy one.
fn serve_sites(
    worker: &mut Worker,
    tokens: &Tokens,
    receiver: &Receiver,
    expected_checks: &mut [Option<u64>],
) {
    let delete = format!("monitor delete {}", SITE.channel);
    let response = if SITE.advance(worker, tokens, &[&delete, &add_probe(receiver, FAILING)]) {
        Response::Status(503)
    } else {
        Response::OK
    };
    receiver.respond(FAILING, response);
    receiver.take(FAILING);

    let ledger = worker.ledger();
    for (site, expected) in expected_checks.iter_mut().enumerate() {
        if !receiver.take(&site.to_string()).is_empty()
            && let Some(id) = expected.take()
        {
            ledger.arrive(id, Promise::ProbeCheck);
            worker.progress();
        }
        if expected.is_none() && worker.run.is_loading() {
            let id = ledger.begin(&[Promise::ProbeCheck], None);
            ledger.acknowledge(id, &format!("sites.{site}"));
            *expected = Some(id);
        }
    }
    worker.pause(1_000);
}

/// Records the pages and resolutions of the two faults. Any other page fails the run.
fn receive_pages(worker: &mut Worker, receiver: &Receiver) {
    for request in receiver.take(PAGES) {
        let body = request.json();
        let mut faults = [SENSOR, SITE].into_iter();
        let Some(fault) = faults.find(|fault| body["channel"] == fault.channel) else {
            worker.run.fail(format!("a healthy monitor paged: {body}"));
            continue;
        };

        // A resolution can arrive twice, so it counts only once the current fault has paged.
        let has_paged = pending(worker, fault.page).is_none();
        let promise = match string(&body["type"]) {
            "alert.opened" => fault.page,
            "alert.resolved" if has_paged => fault.recovery,
            _ => continue,
        };
        if let Some(id) = pending(worker, promise) {
            worker.ledger().arrive(id, promise);
            worker.progress();
        }
    }
    worker.pause(250);
}
