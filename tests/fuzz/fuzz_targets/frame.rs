//! Fuzzes the native protocol's length-prefixed frame encoding.

#![no_main]

use hubbub_shared::Encoding;

libfuzzer_sys::fuzz_target!(|data: &[u8]| hubbub_fuzz::fuzz_decoder(Encoding::Frame, data));
