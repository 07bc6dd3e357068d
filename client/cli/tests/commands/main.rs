//! Runs the `hubbub` binary against in-process and mock servers.

#![allow(clippy::unwrap_used)]

mod bench;
mod binary;
mod cluster;
mod legacy;
