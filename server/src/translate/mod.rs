//! Carries what MQTT and NATS allow and the hub does not: any bytes in payloads, any characters in names, and headers that
//! come twice. What a client publishes reaches clients of its own protocol unchanged. Pure; those protocols call it.

mod names;

pub use names::{group, Naming, SUBJECTS, TOPICS};

use base64::prelude::{Engine, BASE64_STANDARD};
use hubbub_hub::Item;
use hubbub_shared::encoding::escape::push_json_string;
use hubbub_shared::encoding::scan::{string, Scanner};
use hubbub_shared::encoding::{Payload, PayloadBuf, PayloadKind};
use hubbub_shared::limits::MAX_HEADERS;
use hubbub_shared::refusal::{Code, Refusal};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::borrow::Cow;

/// The header of a payload that is not UTF-8. ntfy's apps know it too.
const BASE64: (&str, &str) = ("encoding", "base64");
/// The headers of a message that has only that one.
pub const ONLY_BASE64: &str = r#"{"encoding":"base64"}"#;

/// A message in the hub's form.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Draft<'a> {
    /// The payload. It is serialized as text.
    #[serde(serialize_with = "serialize_text", deserialize_with = "deserialize_text")]
    pub payload: PayloadBuf<'a>,
    /// Headers: a JSON object of strings.
    pub headers: Option<Cow<'a, str>>,
    /// The channel to reply to.
    pub reply: Option<Cow<'a, str>>,
}

impl<'a> Draft<'a> {
    /// A message of any bytes.
    #[inline]
    pub fn new(payload: &'a [u8], mut headers: Headers<'_>, reply: Option<Cow<'a, str>>) -> Self {
        let payload = Payload::new(PayloadKind::Text, payload).unwrap_or_else(|| {
            headers.set(BASE64.0, BASE64.1);
            Payload::Bytes(payload)
        });
        Draft { payload: payload.into(), headers: headers.finish().map(Cow::Owned), reply }
    }

    /// Copies a message of the hub.
    pub fn of(item: &Item<'_>) -> Draft<'static> {
        Draft {
            payload: item.payload.into(),
            headers: item.headers.map(Into::into),
            reply: item.reply.clone(),
        }
        .into_owned()
    }

    /// Restores a message from its [`Draft::stored_payload`] and its other fields.
    pub fn from_stored(payload: Vec<u8>, headers: Option<String>, reply: Option<String>) -> Self {
        let mut is_base64 = false;
        if let Some(headers) = headers.as_deref().filter(|headers| headers.contains(BASE64.1)) {
            each_header(headers, |name, value| is_base64 |= (name, value) == BASE64);
        }
        let payload = if is_base64 {
            PayloadBuf::Bytes(payload.into())
        } else {
            let text = String::from_utf8(payload)
                .unwrap_or_else(|text| String::from_utf8_lossy(text.as_bytes()).into());
            PayloadBuf::Text(text.into())
        };
        Draft { payload, headers: headers.map(Cow::Owned), reply: reply.map(Cow::Owned) }
    }

    /// Returns the bytes that were published, without Base64.
    pub fn stored_payload(&self) -> Cow<'_, [u8]> {
        let headers = self.headers.as_deref().filter(|headers| headers.contains(BASE64.1));
        unpack(self.payload.get(), headers, |_, _| {})
    }

    /// As the hub publishes it.
    #[inline]
    pub fn item(&self) -> Item<'_> {
        let reply = self.reply.as_deref().map(Cow::Borrowed);
        Item { payload: self.payload.get(), headers: self.headers.as_deref(), reply }
    }

    /// The same without anything borrowed.
    pub fn into_owned(self) -> Draft<'static> {
        let own = |text: Cow<'_, str>| Cow::Owned(text.into_owned());
        Draft {
            payload: self.payload.into_owned(),
            headers: self.headers.map(own),
            reply: self.reply.map(own),
        }
    }

    /// Its size in bytes.
    pub fn bytes(&self) -> usize {
        self.payload.get().len()
            + [&self.headers, &self.reply].into_iter().flatten().map(|text| text.len()).sum::<usize>()
    }
}

fn serialize_text<S: Serializer>(payload: &PayloadBuf<'_>, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&payload.get().to_text())
}

fn deserialize_text<'de, D: Deserializer<'de>>(deserializer: D) -> Result<PayloadBuf<'static>, D::Error> {
    Ok(PayloadBuf::Text(String::deserialize(deserializer)?.into()))
}

/// Collects the headers of a message.
#[derive(Default)]
pub struct Headers<'a> {
    json: Vec<u8>,
    names: Vec<&'a str>,
}

impl<'a> Headers<'a> {
    /// Sets a header that the protocol itself needs.
    pub fn set(&mut self, name: &str, value: &str) {
        self.json.push(if self.json.is_empty() { b'{' } else { b',' });
        push_json_string(name, &mut self.json);
        self.json.push(b':');
        push_json_string(value, &mut self.json);
    }

    /// Keeps a name for [`Headers::set`].
    pub fn reserve(&mut self, name: &'a str) {
        self.names.push(name);
    }

    /// Adds a header of the publisher. If its name is taken, it gets a number: `tag#2`.
    pub fn add(&mut self, name: &'a str, value: &str) -> Result<(), Refusal> {
        /// The protocols need up to so many.
        const OWN: usize = 8;
        if self.names.len() + OWN >= MAX_HEADERS {
            let message = format!("a message may have at most {} headers", MAX_HEADERS - OWN);
            return Err(Refusal::new(Code::TooMany, message));
        }
        let earlier = self.names.iter().filter(|known| **known == name).count();
        self.names.push(name);
        match earlier > 0 || name == BASE64.0 || publishers_name(name) != Some(name) {
            true => self.set(&format!("{name}#{}", earlier + 1), value),
            false => self.set(name, value),
        }
        Ok(())
    }

    #[inline]
    fn finish(mut self) -> Option<String> {
        self.json.first()?;
        self.json.push(b'}');
        String::from_utf8(self.json).ok()
    }
}

/// The name that the publisher gave to a header. `None` for those of the protocols themselves.
pub fn publishers_name(name: &str) -> Option<&str> {
    match name.rsplit_once('#') {
        Some((bare, number)) if number.parse::<u8>().is_ok() => Some(bare),
        _ => Some(name).filter(|name| !name.starts_with("mqtt-") && *name != "nats-status"),
    }
}

/// Calls `each` with the name and the value of every header.
pub fn each_header(headers: &str, mut each: impl FnMut(&str, &str)) {
    // They were checked when they were published.
    let _ = Scanner::new(headers).object(|name, value| {
        let quoted = name.contains('\\').then(|| format!("\"{name}\""));
        let name = quoted.as_deref().and_then(string).unwrap_or(Cow::Borrowed(name));
        each(&name, &string(value).unwrap_or_default());
        Ok(())
    });
}

/// Returns the bytes that were published, and decodes them if they came as Base64 text. Calls `each` for the other headers.
#[inline]
pub fn unpack<'a>(
    payload: Payload<'a>,
    headers: Option<&str>,
    mut each: impl FnMut(&str, &str),
) -> Cow<'a, [u8]> {
    let mut bytes = match payload {
        Payload::Json(_) => match payload.to_text() {
            Cow::Borrowed(text) => Cow::Borrowed(text.as_bytes()),
            Cow::Owned(text) => Cow::Owned(text.into_bytes()),
        },
        _ => Cow::Borrowed(payload.as_bytes()),
    };
    if let Some(headers) = headers {
        each_header(headers, |name, value| {
            if (name, value) != BASE64 {
                each(name, value);
            } else if payload.kind() != PayloadKind::Bytes {
                match BASE64_STANDARD.decode(&bytes) {
                    Ok(decoded) => bytes = decoded.into(),
                    Err(_) => each(name, value),
                }
            }
        });
    }
    bytes
}

/// Whether MQTT's libraries accept a character in a string. Some close the connection if they get another one.
pub fn is_printable(c: char) -> bool {
    !c.is_control() && !('\u{fdd0}'..='\u{fdef}').contains(&c) && c as u32 & 0xfffe != 0xfffe
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn any_bytes_and_headers_come_out_as_they_went_in(
            payload in prop_oneof![prop::collection::vec(any::<u8>(), 0..9), Just(b"aGk=".to_vec())],
            given in prop::collection::vec(("a|a#2|a#1|encoding|mqtt-qos|[\"\\\\\n#ü]{0,3}", "base64|.{0,4}"), 0..6),
        ) {
            let mut headers = Headers::default();
            headers.set("mqtt-qos", "1");
            given.iter().for_each(|(name, value)| headers.add(name, value).expect("they are few"));
            let (draft, mut found) = (Draft::new(&payload, headers, None), Vec::new());
            let item = draft.item();
            prop_assert!(item.headers.is_some_and(|json| hubbub_shared::message::Headers::parse(json).is_ok()));
            let bytes = unpack(item.payload, item.headers, |name, value| {
                found.extend(publishers_name(name).map(|name| (name.to_owned(), value.to_owned())));
            });
            prop_assert_eq!((&*bytes, &found), (&*payload, &given));
        }
    }
}
