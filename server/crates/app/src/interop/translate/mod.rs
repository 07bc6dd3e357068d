//! Lossless translation of MQTT and NATS names and headers.
//!
//! Both protocols allow things that the hub does not: arbitrary characters in names, and repeated
//! header names. These are escaped so that a message reaches subscribers of its own protocol
//! unchanged. Only the names of [`RESERVED`] headers stay escaped, so that they cannot be forged.

mod names;

pub use names::{NameSyntax, SUBJECTS, TOPICS, group_name};

use hubbub_shared::message::headers::RESERVED;
use hubbub_shared::message::{BASE64, Headers};
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::limits::MAX_HEADERS;

/// Builds [`Headers`] from a list in which names may repeat.
#[derive(Default)]
pub struct HeadersBuilder<'a> {
    pub headers: Headers<'static>,
    names: Vec<&'a str>,
}

impl<'a> HeadersBuilder<'a> {
    /// Appends a protocol-defined header such as `mqtt-qos`, without escaping its name.
    pub fn append_protocol_header(&mut self, name: &str, value: &str) {
        self.headers.append(name, value);
    }

    /// Reserves `name` for a protocol-defined header, so that a user header with that name is
    /// escaped.
    pub fn reserve(&mut self, name: &'a str) {
        self.names.push(name);
    }

    /// Appends a user header. A repeated or reserved name gets a numeric suffix, as in `tag#2`.
    ///
    /// Fails with `too-many` if the header limit is reached.
    pub fn append_user_header(&mut self, name: &'a str, value: &str) -> Result<(), ProtocolError> {
        /// The number of header slots set aside for protocol-defined headers.
        const RESERVED_HEADERS: usize = 8;
        if self.names.len() + RESERVED_HEADERS >= MAX_HEADERS {
            let message = format!(
                "a message may have at most {} headers",
                MAX_HEADERS - RESERVED_HEADERS
            );
            return Err(ProtocolError::new(Code::TooMany, message));
        }

        let occurrences = self.names.iter().filter(|it| **it == name).count();
        self.names.push(name);
        if occurrences > 0
            || name == BASE64.0
            || RESERVED.contains(&name)
            || strip_number(name).is_some()
            || original_header_name(name).is_none()
        {
            self.headers
                .append(&format!("{name}#{}", occurrences + 1), value);
        } else {
            self.headers.append(name, value);
        }
        Ok(())
    }
}

/// Reverses the escaping of [`HeadersBuilder::append_user_header`]. Returns `None` for a
/// protocol-defined header. A [`RESERVED`] name stays escaped.
pub fn original_header_name(name: &str) -> Option<&str> {
    match strip_number(name) {
        Some(bare) if RESERVED.contains(&bare) => Some(name),
        Some(bare) => Some(bare),
        None => Some(name).filter(|name| !name.starts_with("mqtt-") && *name != "nats-status"),
    }
}

/// Returns `name` without a suffix such as `#2`, or `None` if it has none.
fn strip_number(name: &str) -> Option<&str> {
    let (bare, number) = name.rsplit_once('#')?;
    number.parse::<u8>().is_ok().then_some(bare)
}

/// Returns `true` if MQTT client libraries accept `c` in a string. Some disconnect on control
/// characters and noncharacters.
#[inline]
pub fn is_printable(c: char) -> bool {
    !c.is_control() && !('\u{fdd0}'..='\u{fdef}').contains(&c) && c as u32 & 0xfffe != 0xfffe
}

#[cfg(test)]
mod tests {
    use super::*;
    use hubbub_shared::message::{ItemBuf, unpack};
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn payload_and_headers_round_trip(
            payload in prop_oneof![
                prop::collection::vec(any::<u8>(), 0..9),
                Just(b"aGk=".to_vec()),
            ],
            expected in prop::collection::vec(
                ("a|a#2|a#1|encoding|edited#1|mqtt-qos|[\"\\\\\n#ü]{0,3}", "base64|.{0,4}"),
                0..6,
            ),
        ) {
            let mut headers = HeadersBuilder::default();
            headers.append_protocol_header("mqtt-qos", "1");
            for (name, value) in &expected {
                headers.append_user_header(name, value).expect("within the header limit");
            }
            let message = ItemBuf::from_bytes(&payload, headers.headers, None);
            let mut unpacked = Vec::new();
            let item = message.item();
            prop_assert!(item.headers.is_some_and(|json| Headers::parse(json).is_ok()));
            let bytes = unpack(item.payload, item.headers, |name, value| {
                if let Some(name) = original_header_name(name) {
                    unpacked.push((name.to_owned(), value.to_owned()));
                }
            });
            prop_assert_eq!((&*bytes, &unpacked), (&*payload, &expected));
        }
    }
}
