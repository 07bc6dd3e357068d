//! Concurrent clients under random faults. Each workload checks a promise of
//! `docs/reference/guarantees.md`.
//!
//! A run injects faults while the clients work, lets the hub recover, and then checks the outcome.

mod client;
mod mqtt;
mod nemesis;
mod paging;
mod queues;
mod replay;
mod retained;
mod revocation;
mod saved;
mod schedules;

use hubbub_net::rt;
use hubbub_shared::clock;
use hubbub_simulation::{HOUR, Hub, Pipe, SECOND, World, seeds};
use hubbub_tests::{Backend, Client};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fmt::Display;
use std::rc::Rc;
use std::time::Duration;

/// The number of seeds for each workload in the system tests. The default tests run one.
const SEEDS: u64 = 3;
const FAULTS_PER_RUN: usize = 8;
const SERVERS: [&str; 3] = ["alpha", "beta", "gamma"];

/// Prepares the hub and spawns clients. Returns the function that checks the outcome.
type Workload = fn(&World, &Rc<Run>) -> Check;
type Check = fn(&Run);

macro_rules! workloads {
    ($($test:ident => $module:ident,)*) => {
        const ALL: &[Workload] = &[$($module::start),*];

        $(#[test]
        fn $test() {
            for seed in seeds(1) {
                simulate(seed, &[$module::start]);
            }
        })*

        mod more_seeds {
            $(#[test]
            #[ignore = "slow system test"]
            fn $test() {
                for seed in super::seeds(super::SEEDS) {
                    super::simulate(seed, &[super::$module::start]);
                }
            })*
        }
    };
}

workloads! {
    subscribers_receive_each_durable_message_once_and_in_order => replay,
    every_job_is_processed => queues,
    schedules_are_published_once_unless_canceled => schedules,
    deleted_tokens_stop_working => revocation,
    persistent_sessions_lose_no_message => mqtt,
    servers_agree_on_retained_messages => retained,
    alerts_and_monitors_reach_their_targets => paging,
}

#[test]
#[ignore = "slow system test"]
fn seed_determines_the_trace() {
    for seed in seeds(2) {
        let [first, second] = [seed; 2].map(|seed| simulate(seed, ALL));
        for (first, second) in first.iter().zip(&second) {
            assert_eq!(first, second, "HUBBUB_SEED={seed}");
        }
        assert_eq!(first.len(), second.len(), "HUBBUB_SEED={seed}");
    }
}

/// The state that the clients and the fault injector share.
#[derive(Default)]
struct Run {
    hubs: RefCell<BTreeMap<&'static str, Hub>>,
    /// The command-line arguments of every server.
    args: Vec<String>,
    /// The token of an admin.
    token: String,
    /// Set when clients must stop creating work.
    is_ending: Cell<bool>,
    faults: RefCell<Vec<nemesis::Injection>>,
    trace: RefCell<Vec<Observation>>,
}

#[derive(Debug, PartialEq)]
struct Observation {
    at: std::time::SystemTime,
    kind: &'static str,
    value: String,
}

impl Run {
    /// Starts the servers, and creates an admin.
    fn start(world: &World, names: &[&'static str], args: Vec<String>) -> Rc<Run> {
        let mut run = Run {
            args,
            ..Run::default()
        };
        run.start_missing(world, names);
        let mut operator = run.operator();
        operator.call("account add root role=admin").ok();
        run.token = client::text(&operator.call("token create root").json()["token"]);
        Rc::new(run)
    }

    /// Starts those of the servers that are not running.
    fn start_missing(&self, world: &World, names: &[&'static str]) {
        for name in names {
            if !self.hubs.borrow().contains_key(name) {
                let hub = world.hub_named(name).args(&self.args).start();
                self.hubs.borrow_mut().insert(name, hub);
            }
        }
    }

    fn record(&self, kind: &'static str, value: impl Display) {
        log::info!("{kind}: {value}");
        self.trace.borrow_mut().push(Observation {
            at: clock::wall(),
            kind,
            value: value.to_string(),
        });
    }

    /// Returns the recorded values of one kind, in order.
    fn values(&self, kind: &str) -> Vec<String> {
        let trace = self.trace.borrow();
        let matching = trace.iter().filter(|observation| observation.kind == kind);
        matching
            .map(|observation| observation.value.clone())
            .collect()
    }

    /// Asserts that values were recorded as `cause`, and each of them also as `effect`.
    #[track_caller]
    fn assert_implies(&self, cause: &str, effect: &str) {
        let mut values = self.values(cause);
        assert!(!values.is_empty(), "never happened: {cause}");
        let effects = self.values(effect);
        values.retain(|value| !effects.contains(value));
        assert!(values.is_empty(), "{cause}, but not {effect}: {values:?}");
    }

    /// Connects to a random server, if any is running.
    fn connect(&self) -> Option<Pipe> {
        fastrand::choice(self.hubs.borrow().values()).map(Hub::connect)
    }

    fn operator(&self) -> Client {
        self.hubs.borrow()[SERVERS[0]].operator()
    }

    /// Returns the texts of a channel's messages, oldest first.
    fn history(&self, channel: &str) -> Vec<String> {
        let reply = self.operator().call(&format!("history {channel} 1000"));
        let messages = reply.json()["messages"].as_array().unwrap().iter();
        messages
            .map(|message| client::text(&message["data"]))
            .collect()
    }

    /// Spawns a client that calls `step` with consecutive numbers until the run ends. A step
    /// returns `None` if a fault has interrupted it.
    fn produce(
        self: &Rc<Self>,
        world: &World,
        step: impl AsyncFn(&Run, u32) -> Option<()> + 'static,
    ) {
        let run = self.clone();
        world.spawn(async move {
            for number in (0..).take_while(|_| !run.is_ending.get()) {
                step(&run, number).await;
                rt::sleep(up_to(2 * SECOND)).await;
            }
        });
    }

    /// Spawns a client that starts `session` again whenever it ends.
    fn consume(
        self: &Rc<Self>,
        world: &World,
        mut session: impl AsyncFnMut(&Run) -> Option<()> + 'static,
    ) {
        let run = self.clone();
        world.spawn(async move {
            loop {
                session(&run).await;
                rt::sleep(up_to(3 * SECOND)).await;
            }
        });
    }

    /// Decides at random whether a consumer disconnects.
    fn should_disconnect(&self) -> bool {
        !self.is_ending.get() && fastrand::u8(..8) == 0
    }
}

fn up_to(max: Duration) -> Duration {
    max.mul_f64(fastrand::f64())
}

fn simulate(seed: u64, workloads: &[Workload]) -> Vec<Observation> {
    World::run(Backend::Sqlite, seed, |world| {
        let names = &SERVERS[..=seed as usize % SERVERS.len()];
        let run = Run::start(world, names, Vec::new());

        let checks: Vec<_> = workloads.iter().map(|start| start(world, &run)).collect();
        world.advance(5 * SECOND);
        for _ in 0..FAULTS_PER_RUN {
            nemesis::inject(world, &run, &nemesis::FAULTS);
            world.advance(up_to(4 * SECOND));
        }

        run.is_ending.set(true);
        world.advance(15 * SECOND);
        world.fast_forward(2 * HOUR);
        world.advance(5 * SECOND);
        for check in checks {
            check(&run);
        }
        run.trace.take()
    })
}
