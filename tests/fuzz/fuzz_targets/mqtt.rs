//! Fuzzes the server's handling of an MQTT connection.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| hubbub_fuzz::fuzz_session("mqtt", data));
