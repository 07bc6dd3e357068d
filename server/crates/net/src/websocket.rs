//! Sans-I/O WebSocket framing (RFC 6455).
//!
//! Frame headers, opcodes and close codes come from tungstenite. Its connection type is not used,
//! because that type owns a read buffer per connection, allocates a frame's declared length up
//! front, and encodes a message separately for each recipient.

use hubbub_broker::Client;
use hubbub_shared::protocol::error::Code;
use std::io::Cursor;
use tungstenite::protocol::frame::FrameHeader;
use tungstenite::protocol::frame::coding::{CloseCode, Control, Data, OpCode};

/// Maximum payload of a control frame, in bytes (RFC 6455 §5.5).
const MAX_CONTROL_PAYLOAD: usize = 125;
/// Minimum and maximum header size of an unmasked frame, in bytes (RFC 6455 §5.2).
const MIN_HEADER: usize = 2;
const MAX_HEADER: usize = 10;

/// Appends a text message whose payload is produced by `write`. Appends nothing if the payload is
/// empty.
pub fn push_text(out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
    push_unless_empty(Data::Text, out, write);
}

/// Appends a binary message whose payload is produced by `write`. Appends nothing if the payload is
/// empty.
pub fn push_binary(out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
    push_unless_empty(Data::Binary, out, write);
}

/// Replaces a prefix of an encoded binary frame's payload, without copying the rest. The result is
/// two frames: one for the new prefix, and one for the unchanged suffix.
///
/// `rewrite` receives the payload, appends the new prefix, and returns the offset of the suffix in
/// the payload. This function appends the first frame and the header of the second to `out`. It
/// returns the offset of the suffix in `frame`, and the caller must send those bytes next.
pub fn rewrite_binary(
    frame: &[u8],
    out: &mut Vec<u8>,
    rewrite: impl FnOnce(&[u8], &mut Vec<u8>) -> usize,
) -> usize {
    let mut cursor = Cursor::new(frame);
    let (header, _) = FrameHeader::parse(&mut cursor)
        .ok()
        .flatten()
        .expect("the frame was encoded by the hub");
    let mut suffix_start = cursor.position() as usize;
    push_binary(out, |out| {
        suffix_start += rewrite(&frame[suffix_start..], out)
    });
    header
        .format((frame.len() - suffix_start) as u64, out)
        .expect("writing to a Vec cannot fail");
    suffix_start
}

fn push_unless_empty(kind: Data, out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
    let start = out.len();
    push_frame(OpCode::Data(kind), out, write);
    if out.len() == start + MIN_HEADER {
        out.truncate(start);
    }
}

/// Appends a ping.
pub fn push_ping(out: &mut Vec<u8>) {
    push_frame(OpCode::Control(Control::Ping), out, |_| {});
}

/// Appends a pong that echoes a ping's payload.
pub fn push_pong(payload: &[u8], out: &mut Vec<u8>) {
    push_frame(OpCode::Control(Control::Pong), out, |out| {
        out.extend_from_slice(payload)
    });
}

/// Appends a frame with the FIN bit set, whose payload is produced by `write`.
pub fn push_frame(opcode: OpCode, out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
    let start = out.len();
    out.extend_from_slice(&[0; MIN_HEADER]);
    write(out);
    write_header(opcode, out, start);
}

/// Replaces the placeholder at `start` with the header for the payload that follows it.
fn write_header(opcode: OpCode, out: &mut Vec<u8>, start: usize) {
    let length = (out.len() - start - MIN_HEADER) as u64;
    let header = FrameHeader {
        opcode,
        ..FrameHeader::default()
    };
    let mut encoded = [0; MAX_HEADER];
    header
        .format(length, &mut &mut encoded[..])
        .expect("an unmasked header fits");
    match header.len(length) {
        MIN_HEADER => out[start..start + MIN_HEADER].copy_from_slice(&encoded[..MIN_HEADER]),
        header_len => drop(out.splice(
            start..start + MIN_HEADER,
            encoded[..header_len].iter().copied(),
        )),
    }
}

/// A close frame (RFC 6455 §5.5.1).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Close {
    /// `None` only in response to a close frame without a code.
    code: Option<CloseCode>,
    reason: &'static str,
}

impl Close {
    /// A normal closure (status 1000).
    pub const NORMAL: Close = Close::new(CloseCode::Normal, "");
    const NOT_UTF8: Close = Close::new(CloseCode::Invalid, "text must be UTF-8");

    const fn new(code: CloseCode, reason: &'static str) -> Close {
        Close {
            code: Some(code),
            reason,
        }
    }

    const fn protocol_error(reason: &'static str) -> Close {
        Close::new(CloseCode::Protocol, reason)
    }

    /// Appends the frame.
    pub fn push(self, out: &mut Vec<u8>) {
        push_frame(OpCode::Control(Control::Close), out, |out| {
            if let Some(code) = self.code {
                out.extend_from_slice(&u16::from(code).to_be_bytes());
                out.extend_from_slice(self.reason.as_bytes());
            }
        });
    }

    /// Registers this frame to be sent last when the client's connection closes.
    pub fn send_on_close(self, client: &Client) {
        client.set_trailer(move |_, out| self.push(out));
    }
}

impl From<Code> for Close {
    fn from(error: Code) -> Close {
        let code = match error {
            Code::Draining => CloseCode::Away,
            Code::TooLarge => CloseCode::Size,
            Code::Internal | Code::Storage => CloseCode::Error,
            Code::TooMany | Code::RateLimited | Code::SlowConsumer => CloseCode::Again,
            _ => CloseCode::Policy,
        };
        Close::new(code, error.as_str())
    }
}

/// The result of one step of a [`WsDecoder`].
#[derive(Debug, PartialEq, Eq)]
pub enum WsDecoded {
    /// Nothing to deliver: the input was a pong or an incomplete message.
    Pending,
    /// A complete message, and whether it is text or binary. Text is valid UTF-8.
    Message(Data, Vec<u8>),
    /// A ping and its payload. Decoding a ping does not change the decoder's state, so the caller
    /// may leave the bytes unconsumed and decode them again later.
    Ping(Vec<u8>),
    /// The close frame to send after the client closed the connection or violated the protocol.
    /// Later input is discarded.
    Close(Close),
}

/// Validates a client's frames and reassembles its messages. The buffer for a message grows only as
/// its bytes arrive.
#[derive(Debug, Default)]
pub struct WsDecoder {
    partial: Option<PartialMessage>,
    is_closed: bool,
}

/// A partially received message.
#[derive(Debug)]
struct PartialMessage {
    kind: Data,
    payload: Vec<u8>,
    /// Length of the payload prefix that has been validated as UTF-8.
    validated: usize,
    /// Bytes of the current frame that have not arrived yet. Zero between fragments.
    remaining: usize,
    /// The masking key, rotated so that it starts at the next byte.
    mask: [u8; 4],
    is_final: bool,
}

impl WsDecoder {
    /// Returns the number of bytes allocated for an incomplete message.
    pub fn buffered(&self) -> usize {
        self.partial
            .as_ref()
            .map_or(0, |partial| partial.payload.capacity())
    }

    /// Returns `true` once the decoder has produced [`WsDecoded::Close`].
    pub fn is_closed(&self) -> bool {
        self.is_closed
    }

    /// Decodes at most one frame. Returns the result and the number of bytes consumed, or `None` if
    /// more input is needed.
    ///
    /// A message larger than `max_size` bytes is rejected as soon as a frame header shows that it
    /// will exceed the limit.
    pub fn next(&mut self, bytes: &[u8], max_size: usize) -> Option<(WsDecoded, usize)> {
        if bytes.is_empty() {
            return None;
        }
        if self.is_closed {
            return Some((WsDecoded::Pending, bytes.len()));
        }

        self.decode(bytes, max_size).unwrap_or_else(|close| {
            self.partial = None;
            self.is_closed = true;
            Some((WsDecoded::Close(close), bytes.len()))
        })
    }

    fn decode(
        &mut self,
        bytes: &[u8],
        max_size: usize,
    ) -> Result<Option<(WsDecoded, usize)>, Close> {
        if let Some(partial) = self.partial.take_if(|partial| partial.remaining > 0) {
            return self.append(partial, bytes).map(Some);
        }

        let mut cursor = Cursor::new(bytes);
        let parsed = FrameHeader::parse(&mut cursor)
            .map_err(|_| Close::protocol_error("reserved opcode"))?;
        let Some((header, length)) = parsed else {
            return Ok(None);
        };
        let start = cursor.position() as usize;
        let length = usize::try_from(length).unwrap_or(usize::MAX);
        if header.rsv1 || header.rsv2 || header.rsv3 {
            return Err(Close::protocol_error("reserved bits are set"));
        }
        let mask = header
            .mask
            .ok_or(Close::protocol_error("a client must mask its frames"))?;

        let kind = match header.opcode {
            OpCode::Data(kind) => kind,
            OpCode::Control(_) if !header.is_final || length > MAX_CONTROL_PAYLOAD => {
                return Err(Close::protocol_error(
                    "a control frame is fragmented or too long",
                ));
            }
            OpCode::Control(kind) => {
                let Some(masked) = bytes.get(start..start + length) else {
                    return Ok(None);
                };
                let mut payload = masked.to_vec();
                unmask(&mut payload, mask);
                let decoded = match kind {
                    Control::Close => return Err(close_response(&payload)),
                    Control::Ping => WsDecoded::Ping(payload),
                    _ => WsDecoded::Pending,
                };
                return Ok(Some((decoded, start + length)));
            }
        };

        let (kind, payload, validated) = match (kind, self.partial.take()) {
            (Data::Continue, Some(partial)) => (partial.kind, partial.payload, partial.validated),
            (Data::Text | Data::Binary, None) => (kind, Vec::new(), 0),
            _ => return Err(Close::protocol_error("fragments are out of order")),
        };
        if length.saturating_add(payload.len()) > max_size {
            return Err(Close::new(CloseCode::Size, "the message is too large"));
        }
        let partial = PartialMessage {
            kind,
            payload,
            validated,
            remaining: length,
            mask,
            is_final: header.is_final,
        };
        let (decoded, consumed) = self.append(partial, &bytes[start..])?;
        Ok(Some((decoded, start + consumed)))
    }

    /// Consumes as much of the current frame's payload as has arrived.
    fn append(
        &mut self,
        mut partial: PartialMessage,
        bytes: &[u8],
    ) -> Result<(WsDecoded, usize), Close> {
        let start = partial.payload.len();
        let consumed = partial.remaining.min(bytes.len());
        partial.payload.extend_from_slice(&bytes[..consumed]);
        unmask(&mut partial.payload[start..], partial.mask);
        partial.mask.rotate_left(consumed % 4);
        partial.remaining -= consumed;

        let is_complete = partial.is_final && partial.remaining == 0;
        if partial.kind == Data::Text {
            partial.validated +=
                match simdutf8::compat::from_utf8(&partial.payload[partial.validated..]) {
                    Ok(text) => text.len(),
                    // The last character is incomplete, but its remaining bytes may still arrive.
                    Err(error) if error.error_len().is_none() && !is_complete => {
                        error.valid_up_to()
                    }
                    Err(_) => return Err(Close::NOT_UTF8),
                };
        }

        if is_complete {
            return Ok((WsDecoded::Message(partial.kind, partial.payload), consumed));
        }
        self.partial = Some(partial);
        Ok((WsDecoded::Pending, consumed))
    }
}

/// Unmasks a payload in place (RFC 6455 §5.3). Operating on whole words lets the compiler vectorize
/// the loop.
fn unmask(payload: &mut [u8], mask: [u8; 4]) {
    let (words, rest) = payload.as_chunks_mut::<4>();
    for word in words {
        *word = (u32::from_ne_bytes(*word) ^ u32::from_ne_bytes(mask)).to_ne_bytes();
    }
    for (byte, key) in rest.iter_mut().zip(mask) {
        *byte ^= key;
    }
}

/// Validates the payload of a client's close frame and returns the response (RFC 6455 §5.5.1,
/// §7.4).
fn close_response(payload: &[u8]) -> Close {
    if payload.is_empty() {
        return Close {
            code: None,
            reason: "",
        };
    }
    if let Some((code, reason)) = payload.split_first_chunk()
        && let code = CloseCode::from(u16::from_be_bytes(*code))
        && code.is_allowed()
    {
        return std::str::from_utf8(reason).map_or(Close::NOT_UTF8, |_| Close::new(code, ""));
    }
    Close::protocol_error("invalid close code")
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use tungstenite::protocol::frame::Frame;

    const TEXT: OpCode = OpCode::Data(Data::Text);
    const CONTINUATION: OpCode = OpCode::Data(Data::Continue);
    const PING: OpCode = OpCode::Control(Control::Ping);
    const CLOSE: OpCode = OpCode::Control(Control::Close);

    fn frame(opcode: OpCode, is_final: bool, payload: &[u8]) -> Vec<u8> {
        let header = FrameHeader {
            opcode,
            is_final,
            mask: Some([7, 1, 9, 3]),
            ..FrameHeader::default()
        };
        let mut out = Vec::new();
        Frame::from_payload(header, payload.to_vec().into())
            .format(&mut out)
            .expect("writing to a Vec cannot fail");
        out
    }

    /// Decodes `bytes` as if they arrived in reads of `read_size`.
    fn decode(bytes: &[u8], read_size: usize) -> Vec<WsDecoded> {
        let mut decoder = WsDecoder::default();
        let mut unread = Vec::new();
        let mut events = Vec::new();
        for read in bytes.chunks(read_size) {
            unread.extend_from_slice(read);
            while let Some((decoded, consumed)) = decoder.next(&unread, 1000) {
                unread.drain(..consumed);
                events.push(decoded);
            }
        }
        events.retain(|decoded| *decoded != WsDecoded::Pending);
        events
    }

    fn close_code(bytes: &[u8]) -> Option<u16> {
        match decode(bytes, usize::MAX)[..] {
            [WsDecoded::Close(close)] => close.code.map(u16::from),
            ref other => panic!("{other:?}"),
        }
    }

    #[test]
    fn protocol_violations_close_with_1002() {
        let mut reserved_bit = frame(TEXT, true, b"x");
        reserved_bit[0] |= 0x40;
        for bytes in [
            reserved_bit,
            vec![0x81, 1, b'x'],
            frame(OpCode::from(3), true, b""),
            frame(CONTINUATION, true, b"no start"),
            [frame(TEXT, false, b"a"), frame(TEXT, true, b"b")].concat(),
            frame(PING, false, b""),
            frame(PING, true, &[0; 126]),
        ] {
            assert_eq!(close_code(&bytes), Some(1002), "{bytes:?}");
        }
    }

    #[test]
    fn invalid_utf8_fails_fast_with_1007() {
        let surrogate = [
            frame(TEXT, false, b"a\xed"),
            frame(CONTINUATION, false, b"\xa0"),
        ]
        .concat();
        assert_eq!(close_code(&surrogate), Some(1007));
        assert_eq!(
            close_code(&frame(TEXT, true, b"\xff and more")[..7]),
            Some(1007)
        );
        assert_eq!(
            close_code(&frame(TEXT, true, b"truncated \xc3")),
            Some(1007)
        );

        let binary = frame(OpCode::Data(Data::Binary), true, b"\xff");
        assert_eq!(
            decode(&binary, 1),
            [WsDecoded::Message(Data::Binary, vec![0xff])]
        );
    }

    #[test]
    fn close_frame_is_validated_and_ends_input() {
        let response = |code: u16, reason: &[u8]| {
            close_code(&frame(CLOSE, true, &[&code.to_be_bytes(), reason].concat()))
        };
        for code in [1000, 1011, 3000, 4999] {
            assert_eq!(response(code, b"bye"), Some(code));
        }
        for code in [0, 999, 1004, 1005, 1006, 1015, 2999, 5000] {
            assert_eq!(response(code, b""), Some(1002), "{code}");
        }
        assert_eq!(response(1000, b"\xff"), Some(1007));
        assert_eq!(close_code(&frame(CLOSE, true, b"x")), Some(1002));

        let bytes = [frame(CLOSE, true, b""), frame(TEXT, true, b"late")].concat();
        assert_eq!(
            decode(&bytes, 1),
            [WsDecoded::Close(Close {
                code: None,
                reason: ""
            })]
        );
    }

    #[test]
    fn declared_length_is_checked_but_not_preallocated() {
        let bytes = frame(TEXT, true, &[b'x'; 70_000]);
        assert_eq!(close_code(&bytes[..14]), Some(1009));
        assert_eq!(
            close_code(
                &[
                    frame(TEXT, false, &[0; 600]),
                    frame(CONTINUATION, true, &[0; 401])
                ]
                .concat()
            ),
            Some(1009)
        );

        let mut decoder = WsDecoder::default();
        assert_eq!(
            decoder.next(&bytes[..24], usize::MAX),
            Some((WsDecoded::Pending, 24))
        );
        assert!((10..100).contains(&decoder.buffered()));
        assert!(matches!(
            decoder.next(&bytes[24..], usize::MAX),
            Some((WsDecoded::Message(..), _))
        ));
        assert_eq!(decoder.buffered(), 0);
    }

    #[test]
    fn header_uses_minimal_length_encoding() {
        for (length, header) in [
            (0, &[][..]),
            (125, &[0x81, 125]),
            (126, &[0x81, 126, 0, 126]),
            (65_535, &[0x81, 126, 255, 255]),
            (65_536, &[0x81, 127, 0, 0, 0, 0, 0, 1, 0, 0]),
        ] {
            let mut out = vec![1];
            let payload = vec![b'x'; length];
            push_text(&mut out, |out| out.extend_from_slice(&payload));
            assert!(out == [&[1], header, &payload].concat(), "{length}");
        }
    }

    proptest! {
        #[test]
        fn text_is_reassembled_from_arbitrary_splits(
            text in "\\PC{0,100}",
            split in any::<prop::sample::Index>(),
            read_size in 1..50_usize,
        ) {
            let (first, second) = text.as_bytes().split_at(split.index(text.len() + 1));
            let frames = [
                frame(TEXT, false, first),
                frame(PING, true, b"?"),
                frame(CONTINUATION, true, second),
            ];
            let bytes = frames.concat();
            let expected = [
                WsDecoded::Ping(b"?".to_vec()),
                WsDecoded::Message(Data::Text, text.into_bytes()),
            ];
            prop_assert_eq!(decode(&bytes, read_size), expected);
        }

        #[test]
        fn decoding_is_independent_of_read_size(
            bytes in prop::collection::vec(any::<u8>(), 0..40),
        ) {
            prop_assert_eq!(decode(&bytes, 1), decode(&bytes, usize::MAX));
        }
    }
}
