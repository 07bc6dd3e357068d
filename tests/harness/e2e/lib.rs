//! Harness for the end-to-end tests.
//!
//! It runs the real `hubbubd` and `hubbub` binaries as black boxes, provides clients for each
//! protocol, and reads resource usage from `/proc`.

pub mod canary;
pub mod client;
pub mod cluster;
pub mod environment;
pub mod exit;
pub mod flood;
pub mod hub;
pub mod load;
mod noise;
pub mod prerequisite;
pub mod process;
pub mod terminal;
pub mod transcript;
pub mod wait;
pub mod workloads;

pub use canary::Canary;
pub use client::socket::Socket;
pub use client::{Client, Event, Reply};
pub use cluster::{Cluster, settle};
pub use environment::clock::Clock;
pub use environment::closed_port::ClosedPort;
pub use environment::network::Network;
pub use environment::pebble::{self, Pebble};
pub use environment::storage::{Backend, Storage};
pub use hub::Hub;
pub use hubbub_shared::Encoding;
pub use hubbub_testkit::{isolated_command, port};
pub use noise::noise;
pub use process::program::{Finished, Program, hubbub};
pub use terminal::{Terminal, assert_screen};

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
