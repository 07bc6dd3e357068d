//! Every acknowledged message is in the history once, unless its retention has dropped it.
//!
//! Unlike the other workloads, this one runs on both databases, and also under power cuts and
//! failovers. The history is checked during the faults, while all servers but one are dead, and after
//! all have been replaced.

mod ledger;
mod publishers;

use self::ledger::Ledger;
use self::publishers::Publisher;
use super::client::Connection;
use super::nemesis::{self, Fault};
use super::{FAULTS_PER_RUN, Run, SEEDS, SERVERS, up_to};
use hubbub_shared::clock;
use hubbub_simulation::{Receiver, SECOND, World, seeds};
use hubbub_tests::Backend;
use std::rc::Rc;

const CHANNELS: [&str; 5] = ["plain", "monitored", "durable", "routed", "grouped"];
/// The `--history-messages` of the seeds with a small retention.
const SMALL_RETENTION: usize = 8;

#[test]
fn acknowledged_messages_are_in_the_history_once() {
    check_seeds(Backend::Sqlite, 1);
}

#[test]
#[ignore = "slow system test"]
fn more_seeds() {
    // Enough for each variant of `Setup`.
    check_seeds(Backend::Sqlite, 2 * SEEDS);
}

#[test]
#[ignore = "system test"]
fn postgres() {
    check_seeds(Backend::Postgres, SEEDS);
}

#[test]
#[ignore = "slow system test"]
fn acknowledging_unsaved_messages_is_detected() {
    let is_detected = |seed: &u64| {
        World::run(Backend::Sqlite, *seed, |world| {
            world.discard_journal();
            !find_violations(world, *seed).is_empty()
        })
    };
    let detected = seeds(SEEDS).filter(is_detected).count();
    println!("detected in {detected} of {} seeds", seeds(SEEDS).count());
    assert!(detected > 0);
}

fn check_seeds(backend: Backend, count: u64) {
    for seed in seeds(count) {
        World::run(backend, seed, |world| {
            let violations = find_violations(world, seed);
            assert!(violations.is_empty(), "{}", violations.join("\n"));
        });
    }
}

/// What varies between the seeds, apart from the random choices.
struct Setup {
    servers: &'static [&'static str],
    publishers: &'static [Publisher],
    channels: &'static [&'static str],
    /// The number of messages that a non-durable channel keeps, if a run can exceed it.
    retention: Option<usize>,
    /// Whether the history is read during the faults. Such reads recover the journals of dead and
    /// frozen servers, which must also work without them.
    has_reader: bool,
    faults: Vec<Fault>,
}

impl Setup {
    fn new(backend: Backend, seed: u64) -> Setup {
        let mut setup = Setup {
            servers: &SERVERS[..SERVERS.len() - seed as usize % SERVERS.len()],
            publishers: &Publisher::ALL,
            channels: &CHANNELS,
            retention: None,
            has_reader: seed % 7 < 5,
            faults: nemesis::FAULTS.into(),
        };
        setup.faults.extend([Fault::Crash, Fault::Freeze]);
        setup.faults.extend([Fault::PowerCut; 3]);
        if backend == Backend::Postgres {
            setup.faults.extend([Fault::Failover; 3]);
        }
        if seed % 4 == 3 {
            setup.retention = Some(SMALL_RETENTION);
            // The check must know which messages are the newest.
            setup.faults.retain(|fault| *fault != Fault::ClockJump);
        }
        if seed % 5 == 4 {
            // No other publisher's commit flushes these messages to disk.
            setup.publishers = &[Publisher::Mqtt; 3];
            setup.channels = &CHANNELS[..1];
        }
        setup
    }
}

fn find_violations(world: &World, seed: u64) -> Vec<String> {
    let setup = Setup::new(world.backend(), seed);
    let args = (setup.retention).map(|count| format!("--history-messages={count}"));
    let run = Run::start(world, setup.servers, Vec::from_iter(args));
    let mut operator = run.operator();
    for command in [
        "create durable keep=forever",
        &format!("route add routed {}", Receiver.url("routed")),
        "monitor add monitored every=1h kind=activity",
        "subscribe grouped group=workers ack=on",
    ] {
        operator.call(command).ok();
    }
    drop(operator);

    let ledger = Rc::new(Ledger::new(world.backend(), setup.retention));
    start_clients(world, &run, &ledger, &setup);
    world.advance(2 * SECOND);
    for _ in 0..FAULTS_PER_RUN {
        nemesis::inject(world, &run, &setup.faults);
        world.advance(up_to(4 * SECOND));
    }

    let check_running_servers = || {
        let names = Vec::from_iter(run.hubs.borrow().keys().copied());
        for name in names {
            let mut operator = run.hubs.borrow()[name].operator();
            for channel in setup.channels {
                let asked_at = clock::now();
                let reply = operator.call(&history_command(channel));
                ledger.check(&run, channel, asked_at, reply.json());
            }
        }
    };
    // The publishers are still at work, so the dead servers leave journals.
    world.advance(SECOND);
    run.record("fault", "all servers but one stay down");
    (run.hubs.borrow_mut()).retain(|name, _| *name == SERVERS[0]);
    check_running_servers();

    run.is_ending.set(true);
    run.record("fault", "all servers are replaced");
    drop(run.hubs.take());
    run.start_missing(world, setup.servers);
    // Long enough for the last retries, and for the journals to be truncated.
    world.advance(15 * SECOND);
    check_running_servers();

    assert!(!run.values("acknowledged").is_empty());
    run.values("violation")
}

fn start_clients(world: &World, run: &Rc<Run>, ledger: &Rc<Ledger>, setup: &Setup) {
    let channels = setup.channels;
    for (index, &publisher) in setup.publishers.iter().enumerate() {
        let ledger = ledger.clone();
        run.produce(world, async move |run, number| {
            // Half of the messages go to the ordinary channel.
            let channel = fastrand::choice([channels[0], fastrand::choice(channels)?])?;
            let name = format!("{publisher:?}{index}");
            publisher
                .publish(run, &ledger, channel, &name, number)
                .await
        });
    }

    if setup.has_reader {
        let ledger = ledger.clone();
        run.produce(world, async move |run, _| {
            let channel = fastrand::choice([channels[0], fastrand::choice(channels)?])?;
            let mut connection = Connection::open(run).await?;
            let asked_at = clock::now();
            let reply = connection.call(&history_command(channel)).await?;
            // A reply may be incomplete if it says that the database has failed.
            if !reply["missing"].to_string().contains("the database") {
                ledger.check(run, channel, asked_at, &reply);
            }
            Some(())
        });
    }
}

fn history_command(channel: &str) -> String {
    format!("history {channel} 5000")
}
