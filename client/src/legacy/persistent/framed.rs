//! Length-prefixed framing for one connection of the legacy *persistent* protocol.
//!
//! Exchanges are cancel-safe. If a request is canceled, the rest of its frame is written before the
//! next request, and its response is discarded.

use super::Error;
use crate::rt::TcpStream;
use futures::{AsyncReadExt, AsyncWriteExt};
use hubbub_shared::legacy::persistent::classes::{name_to_stem, response_class};
use hubbub_shared::legacy::persistent::{CLOSE, Dialect, LegacyMessage, push_request};
use hubbub_shared::names::quote;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::ops::Range;

/// The read size in bytes.
const READ_SIZE: usize = 16 << 10;
/// The maximum size of an incoming frame in bytes. Matches the native client's line limit.
const MAX_FRAME: usize = 64 << 20;
/// A buffer that has grown beyond this many bytes is shrunk after use.
const MAX_IDLE_CAPACITY: usize = 1 << 20;

pub(super) struct Framed {
    stream: TcpStream,
    dialect: Dialect,
    module_prefix: String,
    /// Outgoing frames, of which `written` bytes have been sent.
    out: Vec<u8>,
    written: usize,
    /// Received bytes. `unread` is the range not yet consumed.
    input: Vec<u8>,
    unread: Range<usize>,
    /// The number of requests still awaiting a response.
    outstanding: u64,
    /// The reason the connection failed, if it has.
    failure: Option<String>,
}

impl Framed {
    pub(super) fn new(stream: TcpStream, dialect: Dialect, module_prefix: String) -> Self {
        Framed {
            stream,
            dialect,
            module_prefix,
            out: Vec::new(),
            written: 0,
            input: Vec::new(),
            unread: 0..0,
            outstanding: 0,
            failure: None,
        }
    }

    /// Sends a request and waits for its response.
    pub(super) async fn exchange<Q, A>(&mut self, name: &str, data: &Q) -> Result<A, Error>
    where
        Q: Serialize + ?Sized,
        A: DeserializeOwned,
    {
        if let Some(reason) = &self.failure {
            return Err(Error::disconnected(reason.clone()));
        }

        if self.written == self.out.len() {
            self.out.clear();
            self.out.shrink_to(MAX_IDLE_CAPACITY);
            self.written = 0;
        }

        let write = |out: &mut Vec<u8>| serde_json::to_writer(out, data);
        push_request(
            self.dialect,
            &self.module_prefix,
            name,
            &mut self.out,
            write,
        )
        .map_err(Error::bad_argument)?;
        self.outstanding += 1;
        match self.flush_and_receive().await {
            Ok(body) => self.decode(name, body),
            Err(reason) => {
                self.failure = Some(reason.clone());
                Err(Error::disconnected(reason))
            }
        }
    }

    /// Writes all queued frames and returns the body of the last outstanding response.
    async fn flush_and_receive(&mut self) -> Result<Range<usize>, String> {
        let describe = |error: std::io::Error| format!("the connection failed: {error}");
        while self.written < self.out.len() {
            match self.stream.write(&self.out[self.written..]).await {
                Ok(0) => return Err("the connection no longer accepts data".to_owned()),
                Ok(count) => self.written += count,
                // The server may have sent an error response before closing the connection. If so,
                // return that response instead of the write error.
                Err(error) => {
                    return self.read_last_response().await.map_err(|_| describe(error));
                }
            }
        }
        self.read_last_response().await
    }

    /// Reads the response to the latest request, discarding the responses to canceled ones.
    async fn read_last_response(&mut self) -> Result<Range<usize>, String> {
        loop {
            let body = self.read_frame().await?;
            self.outstanding = self.outstanding.saturating_sub(1);
            if self.outstanding == 0 {
                return Ok(body);
            }
        }
    }

    /// Reads the next frame and returns the range of its body in `input`.
    async fn read_frame(&mut self) -> Result<Range<usize>, String> {
        loop {
            let unread = &self.input[self.unread.clone()];
            let mut frame_len = 4;
            if let Some(length) = unread.first_chunk::<4>() {
                let length = u32::from_be_bytes(*length) as usize;
                if length > MAX_FRAME {
                    return Err(format!(
                        "invalid frame from the server: it announces {length} bytes"
                    ));
                }
                frame_len += length;
                if unread.len() >= frame_len {
                    let body = self.unread.start + 4..self.unread.start + frame_len;
                    self.unread.start = body.end;
                    return Ok(body);
                }
            }
            self.reserve(frame_len);
            match self.stream.read(&mut self.input[self.unread.end..]).await {
                Ok(0) => return Err("the server closed the connection".to_owned()),
                Ok(count) => self.unread.end += count,
                Err(error) => return Err(format!("the connection failed: {error}")),
            }
        }
    }

    /// Moves the unread bytes to the front, and reserves space for a frame of `frame_len` bytes or
    /// for one read.
    fn reserve(&mut self, frame_len: usize) {
        self.input.copy_within(self.unread.clone(), 0);
        self.unread = 0..self.unread.len();
        let size = frame_len.max(self.unread.len() + READ_SIZE);
        // Do not trust an announced length: grow to at most twice the bytes that have arrived.
        let size = size.min((self.unread.len() * 2).max(self.unread.len() + READ_SIZE));
        if self.input.len() < size {
            self.input.resize(size, 0);
        } else if self.input.len() > MAX_IDLE_CAPACITY && size <= MAX_IDLE_CAPACITY {
            self.input.truncate(size);
            self.input.shrink_to_fit();
        }
    }

    /// Decodes the response to the request `name`.
    fn decode<A: DeserializeOwned>(&mut self, name: &str, body: Range<usize>) -> Result<A, Error> {
        let text = std::str::from_utf8(&self.input[body]).map_err(Error::bad_reply)?;
        let message = match LegacyMessage::parse_canonical(text, self.dialect) {
            Some(message) => message,
            None => LegacyMessage::parse(text, self.dialect).map_err(Error::bad_reply)?,
        };
        if let Some((code, description)) = message.error() {
            return Err(Error::Rejected { code, description });
        }

        let expected = match self.dialect {
            Dialect::Plain => format!("{name}-res"),
            Dialect::Pickle => {
                response_class(&self.module_prefix, &name_to_stem(name).unwrap_or_default())
            }
        };
        if message.type_name != expected {
            let reason = if message.is_close() && name != CLOSE {
                "the server closed the connection: it is shutting down, or the connection was idle"
                    .into()
            } else {
                format!("expected {expected}, got {}", quote(&message.type_name))
            };
            self.failure = Some(reason.clone());
            return Err(Error::disconnected(reason));
        }

        serde_json::from_str(&message.payload()).or_else(|error| {
            // `parse_canonical` assumes that `data` is the last member, but other server
            // implementations may add members after it. Retry with the general parser.
            let reparsed = LegacyMessage::parse(text, self.dialect).ok();
            let data = reparsed.and_then(|message| serde_json::from_str(&message.payload()).ok());
            data.ok_or_else(|| Error::bad_reply(format!("response to {name}: {error}")))
        })
    }
}
