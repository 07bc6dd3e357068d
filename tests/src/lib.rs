//! Harness for the end-to-end tests.
//!
//! It runs the real `hubbubd` and `hubbub` binaries as black boxes, provides clients for each
//! protocol, and reads resource usage from `/proc`.
//!
//! Missing binaries are built on demand, but stale ones are not rebuilt. After a change, run
//! `cargo test --workspace` instead of testing only this package.

pub mod binaries;
pub mod brokers;
pub mod canary;
pub mod client;
mod clock;
pub mod cluster;
pub mod disk;
pub mod http;
pub mod hub;
pub mod network;
mod nobody;
mod noise;
pub mod others;
pub mod postgres;
pub mod process;
pub mod program;
pub mod socket;
pub mod terminal;
pub mod transcript;
pub mod wait;
pub mod wire;
pub mod workloads;

pub use canary::Canary;
pub use client::{Client, Event, Reply};
pub use clock::Clock;
pub use cluster::Cluster;
pub use disk::{Backend, Storage};
pub use hub::Hub;
pub use hubbub_shared::Encoding;
pub use hubbub_testkit::{port, prerequisite};
pub use network::Network;
pub use nobody::ClosedPort;
pub use noise::noise;
pub use program::{hubbub, Finished, Program};
pub use socket::Socket;
pub use terminal::{assert_screen, Terminal};

/// Generates one test per encoding from each function that takes an [`Encoding`].
#[macro_export]
macro_rules! in_every_encoding {
    ($($name:ident),* $(,)?) => {$(
        mod $name {
            #[test]
            fn text() {
                super::$name($crate::Encoding::Text);
            }
            #[test]
            fn json() {
                super::$name($crate::Encoding::Json);
            }
            #[test]
            fn frame() {
                super::$name($crate::Encoding::Frame);
            }
        }
    )*};
}
