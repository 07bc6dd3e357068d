//! Fuzzes the native protocol's JSON lines encoding.

#![no_main]

use hubbub_shared::Encoding;

libfuzzer_sys::fuzz_target!(|data: &[u8]| hubbub_fuzz::fuzz_decoder(Encoding::Json, data));
