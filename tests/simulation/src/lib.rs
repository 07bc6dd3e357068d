//! Deterministic simulation of servers that share a database.
//!
//! The servers are the real ones, except for their sockets, gossip and outgoing HTTP. All their
//! tasks and threads run on the test's thread under virtual time, in an order that a seed selects.
//! Nothing runs unless the test waits: for a reply, in [`wait::until`] or in [`World::advance`].
//!
//! [`World`], [`Hub`] and [`Receiver`] mirror `Storage`, `Hub` and `Receiver` of [`hubbub_tests`],
//! whose clients work with both.

mod database;
mod dump;
mod executor;
mod hub;
mod logger;
mod mesh;
mod pipe;
mod receiver;
mod snapshot;
pub mod wait;
mod world;

pub use database::DatabaseFault;
pub use dump::migrated_schema;
pub use hub::{Builder, Hub};
pub use pipe::Pipe;
pub use receiver::Receiver;
pub use world::{World, seeds};

use std::time::Duration;

pub const SECOND: Duration = Duration::from_secs(1);
pub const MINUTE: Duration = Duration::from_secs(60);
pub const HOUR: Duration = Duration::from_secs(3_600);
pub const DAY: Duration = Duration::from_secs(86_400);

/// Generates one test per database backend from each function that takes a [`World`]. The
/// PostgreSQL variant is a system test. `#[ignore = "…"]` before a name makes the other one too.
#[macro_export]
macro_rules! simulate {
    ($($(#[ignore = $reason:literal])? $name:ident),* $(,)?) => {
        $crate::simulate!(@ sqlite, Sqlite, $($(#[ignore = $reason])? $name),*);
        $crate::simulate!(@ postgres, Postgres, $(#[ignore = "system test"] $name),*);
    };
    (@ $module:ident, $backend:ident, $($(#[$attribute:meta])* $name:ident),*) => {
        mod $module {
            $(#[test] $(#[$attribute])* fn $name() {
                for seed in $crate::seeds(1) {
                    $crate::World::run(hubbub_tests::Backend::$backend, seed, super::$name);
                }
            })*
        }
    };
}
