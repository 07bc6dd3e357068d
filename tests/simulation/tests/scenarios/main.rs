//! The rules of durable state and timers, tested under virtual time.

#![allow(clippy::unwrap_used)]

mod random;
