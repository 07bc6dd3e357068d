//! Fuzzes the parser of inbound mail.

#![no_main]

use hubbub_smtp::InboundMail;

const SECRET: &str = "tk_abcdefghijkmnpqrstuvwxyz23456";
const MAX_TEXT_BYTES: usize = 200;

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    if let Ok(mail) = InboundMail::parse(data, MAX_TEXT_BYTES) {
        assert!(mail.text.len() <= MAX_TEXT_BYTES);
        assert!(!mail.subject.contains(char::is_control));
        assert!(!mail.text.contains(SECRET) && !mail.subject.contains(SECRET));
    }
});
