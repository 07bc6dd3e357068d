//! The fault injector.

use super::{Run, up_to};
use hubbub_shared::clock;
use hubbub_simulation::{DatabaseFault, SECOND, World};
use std::ops::Range;
use std::time::Instant;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    Crash,
    CrashAll,
    Restart,
    Freeze,
    Stall,
    Partition,
    ClockJump,
    Database(DatabaseFault),
    /// The server never finds out whether its last commit was applied.
    CrashInDoubt,
    PowerCut,
    /// A synchronous replica replaces PostgreSQL's primary.
    Failover,
}

/// A fault that has begun.
pub(super) struct Injection {
    pub fault: Fault,
    /// When it began, and when it is repaired.
    pub period: Range<Instant>,
}

/// The faults after which the database has all its commits.
pub(super) const FAULTS: [Fault; 13] = [
    Fault::Crash,
    Fault::CrashAll,
    Fault::Restart,
    Fault::Freeze,
    Fault::Stall,
    Fault::Partition,
    Fault::ClockJump,
    Fault::Database(DatabaseFault::Down),
    Fault::Database(DatabaseFault::RejectsCommits),
    Fault::Database(DatabaseFault::Full),
    Fault::Database(DatabaseFault::LosesConfirmations),
    Fault::Database(DatabaseFault::LosesCommits),
    Fault::CrashInDoubt,
];

/// Injects one of `faults` in the middle of some operation, and repairs it after a while.
pub(super) fn inject(world: &World, run: &Run, faults: &[Fault]) {
    let names: Vec<_> = run.hubs.borrow().keys().copied().collect();
    let victim = *fastrand::choice(&names).unwrap();
    let remove_victim = || run.hubs.borrow_mut().remove(victim).unwrap();
    let fault = *fastrand::choice(faults).unwrap();
    // Some faults outlast a lease.
    let duration = SECOND / 10 + up_to(fastrand::choice([1, 4, 20]).unwrap() * SECOND);

    world.advance_to_commit();
    if fastrand::bool() {
        world.advance(up_to(SECOND / 500));
    }
    run.record("fault", format!("{fault:?} of {victim} for {duration:?}"));
    let mut began_at = clock::now();
    match fault {
        Fault::Crash => remove_victim().kill(),
        Fault::CrashAll => drop(run.hubs.take()),
        Fault::Restart => remove_victim().stop(),
        Fault::Freeze => run.hubs.borrow()[victim].freeze(duration),
        Fault::Stall => run.hubs.borrow()[victim].stall_database(duration),
        Fault::Partition => world.partition(),
        Fault::ClockJump => world.jump_clock(fastrand::i64(-600..600)),
        Fault::Database(fault) => world.set_database_fault(Some(fault)),
        Fault::CrashInDoubt => {
            world.set_database_fault(Some(DatabaseFault::LosesConfirmations));
            world.advance_to_commit();
            world.advance(SECOND / 100);
            remove_victim().kill();
        }
        Fault::PowerCut => {
            world.cut_power(|| run.hubs.take().into_values());
            began_at = clock::now();
        }
        Fault::Failover => {
            world.fail_over();
            began_at = clock::now();
        }
    }
    let period = began_at..clock::now() + duration;
    run.faults.borrow_mut().push(Injection { fault, period });
    world.advance(duration);

    world.set_database_fault(None);
    world.heal();
    run.start_missing(world, &names);
    run.record("repaired", format!("{fault:?}"));
}
