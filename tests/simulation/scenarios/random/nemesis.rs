//! The fault injector.

use super::{Run, up_to};
use hubbub_simulation::{DatabaseFault, SECOND, World};

#[derive(Debug, Clone, Copy)]
enum Fault {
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
}

const FAULTS: [Fault; 13] = [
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

/// Injects a random fault in the middle of some operation, and repairs it after a while.
pub(super) fn inject(world: &World, run: &Run) {
    let names: Vec<_> = run.hubs.borrow().keys().copied().collect();
    let victim = *fastrand::choice(&names).unwrap();
    let remove_victim = || run.hubs.borrow_mut().remove(victim).unwrap();
    let fault = fastrand::choice(FAULTS).unwrap();
    // Some faults outlast a lease.
    let duration = SECOND / 10 + up_to(fastrand::choice([1, 4, 20]).unwrap() * SECOND);

    world.advance_to_commit();
    if fastrand::bool() {
        world.advance(up_to(SECOND / 500));
    }
    run.record("fault", format!("{fault:?} of {victim} for {duration:?}"));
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
    }
    world.advance(duration);

    world.set_database_fault(None);
    world.heal();
    for name in names {
        if !run.hubs.borrow().contains_key(name) {
            let hub = world.hub_named(name).start();
            run.hubs.borrow_mut().insert(name, hub);
        }
    }
    run.record("repaired", format!("{fault:?}"));
}
