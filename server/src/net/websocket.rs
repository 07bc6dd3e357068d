//! WebSocket frames (RFC 6455): the answer to the handshake, frames to a client, and messages from one. Pure.

use base64::prelude::{Engine, BASE64_STANDARD};
use sha1::{Digest, Sha1};

const TEXT: u8 = 1;
const BINARY: u8 = 2;
const CLOSE: u8 = 8;
const PING: u8 = 9;
const PONG: u8 = 10;
const IS_LAST: u8 = 0x80;
const IS_MASKED: u8 = 0x80;

/// What proves that the server has understood the handshake.
pub fn accept_key(key: &str) -> String {
    let hash = Sha1::new().chain_update(key).chain_update("258EAFA5-E914-47DA-95CA-C5AB0DC85B11").finalize();
    BASE64_STANDARD.encode(hash)
}

/// Appends a message of text. If `write` appends nothing, there is none.
pub fn push_text(out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
    push_message(TEXT, out, write);
}

/// The same for a message of any bytes.
pub fn push_binary(out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
    push_message(BINARY, out, write);
}

fn push_message(kind: u8, out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
    let at = out.len();
    out.extend_from_slice(&[IS_LAST | kind, 0]);
    write(out);
    let length = out.len() - at - 2;
    let longer: &[u8] = match length {
        0 => return out.truncate(at),
        1..=125 => return out[at + 1] = length as u8,
        126..=0xffff => &(length as u16).to_be_bytes(),
        _ => &(length as u64).to_be_bytes(),
    };
    out[at + 1] = if longer.len() == 2 { 126 } else { 127 };
    out.splice(at + 2..at + 2, longer.iter().copied());
}

/// Appends a ping.
pub fn push_ping(out: &mut Vec<u8>) {
    out.extend_from_slice(&[IS_LAST | PING, 0]);
}

/// Appends the reply to a ping or a close. Neither is longer than 125 bytes.
fn push_control(kind: u8, payload: &[u8], out: &mut Vec<u8>) {
    out.extend_from_slice(&[IS_LAST | kind, payload.len() as u8]);
    out.extend_from_slice(payload);
}

/// Puts a client's frames together.
#[derive(Debug, Default)]
pub struct Decoder {
    /// The fragments so far of a message that is not complete.
    fragments: Option<Vec<u8>>,
}

/// What a client has sent.
#[derive(Debug, PartialEq, Eq)]
pub enum Received {
    /// A frame that needs no answer: a fragment, or a pong.
    Nothing,
    /// A message.
    Message(Vec<u8>),
    /// Something to send back.
    Reply(Vec<u8>),
    /// The client closes: what to send back before the connection ends.
    Close(Vec<u8>),
}

impl Decoder {
    /// Bytes held for a fragmented message that is not complete.
    pub fn buffered(&self) -> usize {
        self.fragments.as_ref().map_or(0, Vec::capacity)
    }

    /// Reads one frame. Returns it and its length, or `None` if it is not complete. A frame that no client may send closes
    /// the connection.
    pub fn next(&mut self, bytes: &[u8], max: usize) -> Option<(Received, usize)> {
        let [first, second, rest @ ..] = bytes else { return None };
        let (kind, is_last) = (first & 0x0f, first & IS_LAST != 0);
        let (start, length) = match second & !IS_MASKED {
            126 => (4, u64::from(u16::from_be_bytes(*rest.first_chunk()?))),
            127 => (10, u64::from_be_bytes(*rest.first_chunk()?)),
            length => (2, u64::from(length)),
        };
        let so_far = self.fragments.as_ref().map_or(0, Vec::len);
        let length = usize::try_from(length).unwrap_or(usize::MAX);
        let is_control = kind >= CLOSE;
        let is_wrong = first & 0x70 != 0
            || second & IS_MASKED == 0
            || is_control && (!is_last || length > 125)
            || !is_control && (kind == 0) != self.fragments.is_some()
            || ![0, TEXT, BINARY, CLOSE, PING, PONG].contains(&kind);
        if is_wrong {
            return Some((close(1002), bytes.len()));
        }
        if length.saturating_add(so_far) > max {
            return Some((close(1009), bytes.len()));
        }
        let mask: [u8; 4] = *bytes.get(start..)?.first_chunk()?;
        let end = start + 4 + length;
        let payload = bytes.get(start + 4..end)?.iter().enumerate().map(|(at, byte)| byte ^ mask[at % 4]);
        let received = match kind {
            PONG => Received::Nothing,
            PING | CLOSE => {
                let (mut reply, payload) = (Vec::new(), payload.collect::<Vec<u8>>());
                match kind {
                    PING => push_control(PONG, &payload, &mut reply),
                    _ => push_control(CLOSE, payload.get(..2).unwrap_or_default(), &mut reply),
                }
                if kind == PING {
                    Received::Reply(reply)
                } else {
                    Received::Close(reply)
                }
            }
            _ => {
                let mut message = self.fragments.take().unwrap_or_default();
                message.extend(payload);
                if is_last {
                    Received::Message(message)
                } else {
                    self.fragments = Some(message);
                    Received::Nothing
                }
            }
        };
        Some((received, end))
    }
}

fn close(code: u16) -> Received {
    let mut reply = Vec::new();
    push_control(CLOSE, &code.to_be_bytes(), &mut reply);
    Received::Close(reply)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn frame(first: u8, payload: &[u8]) -> Vec<u8> {
        let mut frame = Vec::new();
        push_text(&mut frame, |out| out.extend_from_slice(payload));
        if payload.is_empty() {
            frame = vec![0, 0];
        }
        frame[0] = first;
        frame[1] |= IS_MASKED;
        let mask = [7, 1, 9, 3];
        let at = frame.len() - payload.len();
        frame[at..].iter_mut().zip(mask.iter().cycle()).for_each(|(byte, mask)| *byte ^= mask);
        frame.splice(at..at, mask);
        frame
    }

    #[test]
    fn the_handshake_has_its_answer() {
        // The example of RFC 6455.
        assert_eq!(accept_key("dGhlIHNhbXBsZSBub25jZQ=="), "s3pPLMBiTxaQ9kYGzzhZRbK+xOo=");
    }

    #[test]
    fn a_ping_may_come_between_the_fragments_of_a_message() {
        let mut decoder = Decoder::default();
        let mut next = |frame: Vec<u8>| decoder.next(&frame, 10).map(|(received, _)| received);
        assert_eq!(next(frame(TEXT, b"one ")), Some(Received::Nothing));
        assert_eq!(next(frame(IS_LAST | PING, b"?")), Some(Received::Reply(vec![0x8a, 1, b'?'])));
        assert_eq!(next(frame(IS_LAST, b"two")), Some(Received::Message(b"one two".to_vec())));
        assert_eq!(next(frame(IS_LAST | TEXT, b"12345678901")), Some(close(1009)));
        assert_eq!(next(frame(IS_LAST, b"no start")), Some(close(1002)));
        assert_eq!(next(vec![IS_LAST | TEXT, 1, b'x']), Some(close(1002)), "not masked");
    }

    proptest! {
        #[test]
        fn every_length_is_read_as_it_was_written(length in prop_oneof![1..200_usize, 65_500..65_600_usize]) {
            let payload = vec![b'x'; length];
            let frame = frame(IS_LAST | TEXT, &payload);
            let mut decoder = Decoder::default();
            prop_assert!(decoder.next(&frame[..frame.len() - 1], 1 << 20).is_none());
            prop_assert_eq!(decoder.next(&frame, 1 << 20), Some((Received::Message(payload), frame.len())));
        }

        #[test]
        fn no_bytes_confuse_the_decoder(bytes in prop::collection::vec(any::<u8>(), 0..40)) {
            let (mut decoder, mut at) = (Decoder::default(), 0);
            while let Some((_, used)) = decoder.next(&bytes[at..], 20) {
                prop_assert!(used > 0);
                at += used;
            }
        }
    }
}
