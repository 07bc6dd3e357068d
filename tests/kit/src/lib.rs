//! Test support that depends on no other Hubbub crate, so that the unit tests of every crate can
//! use it. The end-to-end harness re-exports it.

pub mod port;
