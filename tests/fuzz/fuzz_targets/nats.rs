//! Fuzzes the server's handling of a NATS connection.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| hubbub_fuzz::fuzz_session("nats", data));
