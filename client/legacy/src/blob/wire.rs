//! The client side of the blob protocol.
//!
//! Each connection carries one request and one response. The response decoder performs no I/O;
//! [`BlobStream`] owns the socket.

use crate::connection::{RequestError, with_timeout};
use async_io::Async;
use futures::{AsyncReadExt, AsyncWriteExt};
use hubbub_console::exit::Failure;
use serde::Deserialize;
use serde_json::value::RawValue;
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

/// The maximum response size in bytes. For comparison, the millionth Fibonacci number has 208,988
/// digits.
pub(super) const MAX_RESPONSE_LEN: usize = 16 << 20;
const READ_BUFFER_SIZE: usize = 8 << 10;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum BlobRequest {
    /// Requests the prime factors of a decimal number.
    Factor(String),
    /// Checks whether a text is a palindrome.
    Palindrome(String),
    /// Requests the Fibonacci number at a decimal index.
    Fibonacci(String),
}

impl BlobRequest {
    /// Encodes the request like Python's `json.dumps`: ASCII only, with a space after the colon.
    pub(super) fn json(&self) -> String {
        match self {
            Self::Factor(number) => format!("{{\"factor\": {number}}}"),
            Self::Palindrome(text) => format!("{{\"palindrome\": {}}}", quote_ascii(text)),
            Self::Fibonacci(number) => format!("{{\"fibonacci\": {number}}}"),
        }
    }
}

fn quote_ascii(text: &str) -> String {
    let quoted = serde_json::Value::from(text).to_string();
    let mut out = String::with_capacity(quoted.len());
    let mut utf16 = [0; 2];
    for ch in quoted.chars() {
        if ch.is_ascii() {
            out.push(ch);
        } else {
            for unit in ch.encode_utf16(&mut utf16).iter() {
                out.push_str(&format!("\\u{unit:04x}"));
            }
        }
    }
    out
}

/// Validates a decimal integer of any size and strips leading zeros, which JSON does not allow.
pub(super) fn parse_integer(text: &str) -> Result<String, String> {
    let (sign, digits) = text
        .strip_prefix('-')
        .map_or(("", text), |digits| ("-", digits));
    if digits.is_empty() || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err("expected an integer, such as 75".into());
    }
    let digits = digits.trim_start_matches('0');
    Ok(if digits.is_empty() {
        "0".into()
    } else {
        format!("{sign}{digits}")
    })
}

/// How requests and responses are delimited.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Framing {
    /// A 4-byte little-endian length precedes the JSON.
    LengthPrefixed,
    /// There is no length prefix; a line feed terminates the response.
    Bare,
}

/// An incremental decoder for one response.
#[derive(Debug)]
struct ResponseDecoder {
    framing: Framing,
    bytes: Vec<u8>,
}

impl ResponseDecoder {
    fn new(framing: Framing) -> Self {
        ResponseDecoder {
            framing,
            bytes: Vec::new(),
        }
    }

    /// Appends received bytes and returns the response once it is complete.
    ///
    /// The buffer grows only as data arrives, regardless of the declared length.
    fn feed(&mut self, bytes: &[u8]) -> Result<Option<String>, String> {
        let previous_len = self.bytes.len();
        self.bytes.extend_from_slice(bytes);
        match self.framing {
            Framing::LengthPrefixed => {
                let Some((length_prefix, body)) = self.bytes.split_first_chunk::<4>() else {
                    return Ok(None);
                };
                let declared_len = u32::from_le_bytes(*length_prefix) as usize;
                if declared_len > MAX_RESPONSE_LEN {
                    return Err(format!(
                        "response length of {declared_len} bytes exceeds the limit of \
                         {MAX_RESPONSE_LEN}"
                    ));
                }
                match body.len() {
                    len if len < declared_len => Ok(None),
                    len if len == declared_len => validate_json(body).map(Some),
                    _ => Err(format!(
                        "trailing data after the {declared_len}-byte response"
                    )),
                }
            }
            // Only the new bytes need searching: earlier ones contained no line feed.
            Framing::Bare => match memchr::memchr(b'\n', bytes) {
                Some(end) if end + 1 == bytes.len() => {
                    validate_json(&self.bytes[..previous_len + end]).map(Some)
                }
                Some(_) => Err("trailing data after the response line".into()),
                None if self.bytes.len() > MAX_RESPONSE_LEN => {
                    Err(format!("response is longer than {MAX_RESPONSE_LEN} bytes"))
                }
                None => Ok(None),
            },
        }
    }

    /// Returns the error message for a connection that closed before the response was complete.
    fn truncation_message(&self) -> String {
        match (self.framing, self.bytes.split_first_chunk::<4>()) {
            (_, None) if self.bytes.is_empty() => "connection closed without a response".into(),
            (Framing::LengthPrefixed, Some((length_prefix, body))) => {
                format!(
                    "response truncated after {} of {} bytes",
                    body.len(),
                    u32::from_le_bytes(*length_prefix)
                )
            }
            _ => format!("response truncated after {} bytes", self.bytes.len()),
        }
    }
}

fn validate_json(response: &[u8]) -> Result<String, String> {
    let text =
        std::str::from_utf8(response).map_err(|_| "response is not valid UTF-8".to_owned())?;
    match serde_json::from_str::<&RawValue>(text) {
        Ok(_) => Ok(text.to_owned()),
        Err(error) => Err(format!("response is not valid JSON: {error}")),
    }
}

/// Returns a failure if the response is an error object.
pub(super) fn parse_error(response: &str) -> Option<Failure> {
    #[derive(Deserialize)]
    struct ErrorResponse {
        error: String,
    }
    if !response.starts_with('{') {
        return None;
    }
    let parsed: ErrorResponse = serde_json::from_str(response).ok()?;
    Some(Failure::rejected(parsed.error))
}

/// The address of a blob server and the settings for connecting to it.
#[derive(Debug, Clone, Copy)]
pub(super) struct BlobEndpoint {
    pub addr: SocketAddr,
    pub framing: Framing,
    /// The timeout that applies separately to connecting, sending and receiving.
    pub timeout: Duration,
}

/// A connection, which carries one request and its response.
pub(super) struct BlobStream {
    stream: Async<TcpStream>,
    endpoint: BlobEndpoint,
}

impl BlobEndpoint {
    pub(super) async fn connect(&self) -> Result<BlobStream, RequestError> {
        let connect = Async::<TcpStream>::connect(self.addr);
        Ok(BlobStream {
            stream: with_timeout(self.timeout, connect).await?,
            endpoint: *self,
        })
    }

    /// Sends a request on a new connection and returns the response.
    pub(super) async fn request(&self, request: &str) -> Result<String, Failure> {
        let exchange = async {
            let mut connection = self.connect().await?;
            connection.send(request).await?;
            connection.receive().await
        };
        exchange
            .await
            .map_err(|error| error.into_failure(self.addr))
    }
}

impl BlobStream {
    /// Frames and sends the request.
    pub(super) async fn send(&mut self, request: &str) -> Result<(), RequestError> {
        let mut bytes = Vec::with_capacity(4 + request.len());
        if self.endpoint.framing == Framing::LengthPrefixed {
            let length = u32::try_from(request.len())
                .map_err(|_| RequestError::Protocol("the request is too long".into()))?;
            bytes.extend_from_slice(&length.to_le_bytes());
        }
        bytes.extend_from_slice(request.as_bytes());
        with_timeout(self.endpoint.timeout, self.stream.write_all(&bytes)).await
    }

    /// Reads the response and closes the connection.
    pub(super) async fn receive(mut self) -> Result<String, RequestError> {
        let endpoint = self.endpoint;
        let read_response = async {
            let mut decoder = ResponseDecoder::new(endpoint.framing);
            let mut buffer = vec![0; READ_BUFFER_SIZE];
            loop {
                let read = self.stream.read(&mut buffer).await?;
                if read == 0 {
                    return Err(RequestError::Truncated(decoder.truncation_message()));
                }
                let decoded = decoder.feed(&buffer[..read]);
                if let Some(response) = decoded.map_err(RequestError::Protocol)? {
                    return Ok(response);
                }
            }
        };
        with_timeout(endpoint.timeout, read_response).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hubbub_console::exit::Exit;
    use proptest::collection::vec;
    use proptest::prelude::*;

    fn framed(response: &[u8]) -> Vec<u8> {
        [&(response.len() as u32).to_le_bytes(), response].concat()
    }

    #[test]
    fn request_encoding_matches_original_clients() {
        assert_eq!(BlobRequest::Factor("75".into()).json(), "{\"factor\": 75}");
        assert_eq!(BlobRequest::Factor("75".into()).json().len(), 14);
        assert_eq!(
            BlobRequest::Palindrome("was it a cat i saw".into()).json(),
            "{\"palindrome\": \"was it a cat i saw\"}"
        );
        assert_eq!(
            BlobRequest::Palindrome("é \"😀\"\n".into()).json(),
            r#"{"palindrome": "\u00e9 \"\ud83d\ude00\"\n"}"#
        );
        assert_eq!(
            BlobRequest::Fibonacci("12".into()).json(),
            "{\"fibonacci\": 12}"
        );
    }

    #[test]
    fn integers_are_validated_and_normalized() {
        for (input, expected) in [
            ("75", "75"),
            ("0075", "75"),
            ("0", "0"),
            ("-0", "0"),
            ("-3", "-3"),
        ] {
            assert_eq!(parse_integer(input).as_deref(), Ok(expected));
        }
        let long = "9".repeat(100);
        assert_eq!(parse_integer(&long), Ok(long.clone()));
        for invalid in ["", "-", "7.5", "1e3", "seven", "+7", "٣"] {
            assert!(parse_integer(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn response_is_decoded_at_any_split_point() {
        let encoded = framed(b"[3, 5, 5]");
        for split in 0..encoded.len() {
            let mut decoder = ResponseDecoder::new(Framing::LengthPrefixed);
            assert_eq!(decoder.feed(&encoded[..split]), Ok(None));
            assert_eq!(
                decoder.feed(&encoded[split..]),
                Ok(Some("[3, 5, 5]".into()))
            );
        }
        let mut bare = ResponseDecoder::new(Framing::Bare);
        assert_eq!(bare.feed(b"[3, 5,"), Ok(None));
        assert_eq!(bare.feed(b" 5]\n"), Ok(Some("[3, 5, 5]".into())));
    }

    proptest! {
        #[test]
        fn decoding_is_independent_of_chunking(
            words in vec(".{0,20}", 0..20),
            sizes in vec(1_usize..30, 1..40),
        ) {
            let json = serde_json::to_string(&words).expect("strings are serializable");
            for (framing, encoded) in [
                (Framing::LengthPrefixed, framed(json.as_bytes())),
                (Framing::Bare, format!("{json}\n").into_bytes()),
            ] {
                let mut decoder = ResponseDecoder::new(framing);
                let mut rest = &encoded[..];
                let mut sizes = sizes.iter().cycle();
                loop {
                    let size = *sizes.next().expect("the cycle is infinite");
                    let (chunk, tail) = rest.split_at(rest.len().min(size));
                    rest = tail;
                    let result = decoder.feed(chunk);
                    if rest.is_empty() {
                        prop_assert_eq!(result, Ok(Some(json.clone())));
                        break;
                    }
                    prop_assert_eq!(result, Ok(None));
                    prop_assert!(decoder.truncation_message().contains("truncated after"));
                }
            }
        }

        #[test]
        fn arbitrary_input_yields_json_or_error(
            chunks in vec(vec(any::<u8>(), 0..20), 0..10),
            bare in any::<bool>(),
        ) {
            let framing = if bare { Framing::Bare } else { Framing::LengthPrefixed };
            let mut decoder = ResponseDecoder::new(framing);
            for chunk in chunks {
                match decoder.feed(&chunk) {
                    Ok(None) => {}
                    Ok(Some(response)) => {
                        prop_assert!(serde_json::from_str::<serde_json::Value>(&response).is_ok());
                        break;
                    }
                    Err(message) => {
                        prop_assert!(!message.is_empty());
                        break;
                    }
                }
            }
        }
    }

    #[test]
    fn malformed_responses_are_rejected() {
        let error_for = |framing, bytes: &[u8]| {
            ResponseDecoder::new(framing)
                .feed(bytes)
                .expect_err("malformed response")
        };
        let huge = error_for(Framing::LengthPrefixed, &[0xff; 4]);
        assert!(
            huge.contains("4294967295") && huge.contains(&MAX_RESPONSE_LEN.to_string()),
            "{huge}"
        );
        assert!(
            error_for(
                Framing::LengthPrefixed,
                &[framed(b"1"), vec![b'2']].concat()
            )
            .contains("trailing data")
        );
        assert!(error_for(Framing::LengthPrefixed, &framed(b"[3, 5")).contains("not valid JSON"));
        assert!(error_for(Framing::LengthPrefixed, &framed(b"")).contains("not valid JSON"));
        assert!(error_for(Framing::LengthPrefixed, &framed(b"\xff")).contains("UTF-8"));
        assert!(error_for(Framing::Bare, b"1\n2").contains("trailing data"));
        assert!(error_for(Framing::Bare, &vec![b'1'; MAX_RESPONSE_LEN + 1]).contains("longer"));
    }

    #[test]
    fn declared_length_is_not_preallocated() {
        let mut decoder = ResponseDecoder::new(Framing::LengthPrefixed);
        assert_eq!(
            decoder.feed(&(MAX_RESPONSE_LEN as u32).to_le_bytes()),
            Ok(None)
        );
        assert!(decoder.bytes.capacity() < 1024);
        assert_eq!(
            decoder.truncation_message(),
            format!("response truncated after 0 of {MAX_RESPONSE_LEN} bytes")
        );
        let message = ResponseDecoder::new(Framing::LengthPrefixed).truncation_message();
        assert_eq!(message, "connection closed without a response");
    }

    #[test]
    fn only_error_objects_are_failures() {
        let failure = parse_error("{\"error\": \"invalid request\"}").expect("an error response");
        assert_eq!(
            (failure.exit, failure.message.as_str()),
            (Exit::Rejected, "invalid request")
        );
        for response in ["[3, 5, 5]", "true", "144", "{\"error\": 1}", "{}"] {
            assert!(parse_error(response).is_none(), "{response}");
        }
    }
}
