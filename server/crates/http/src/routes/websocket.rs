//! Tunnels a protocol over a WebSocket.
//!
//! For the native protocol, each WebSocket message carries one JSON object. Other protocols receive
//! the concatenated message payloads as a byte stream.

use crate::error::HttpError;
use crate::request::HttpRequest;
use crate::response::{self, Response, ResponseExt};
use crate::session::HttpSession;
use hubbub_app::{Caller, Server};
use hubbub_broker::quota::{QuotaPermit, memory};
use hubbub_broker::{Client, CloseReason, Format, LogLimit, TurnContext};
use hubbub_net::connection_handler::{CLOSED_BY_CLIENT, Input, Protocol};
use hubbub_net::listener::ProtocolFactory;
use hubbub_net::websocket::{Close, WsDecoded, WsDecoder, push_pong, push_text};
use hubbub_shared::clock;
use hubbub_shared::encoding::{Encoding, Outgoing};
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hyper::{StatusCode, header};
use parking_lot::Mutex;
use std::sync::{Arc, LazyLock};
use std::time::Instant;
use tungstenite::handshake::derive_accept_key;

/// The maximum number of input bytes to decode before executing the decoded commands. It matches
/// the read size of a plain connection.
const MAX_BATCH_BYTES: usize = 64 << 10;

const UPGRADE_DROPPED: &str = "a proxy does not forward WebSockets; it must use HTTP/1.1 and pass \
    on the Upgrade and Connection headers";

static LOG_LIMIT: LazyLock<Mutex<LogLimit>> = LazyLock::new(Mutex::default);

/// The output format of native clients on a WebSocket, without message ids.
pub(crate) static JSON: Format = Format {
    has_ids: false,
    with_ids: Some(&WITH_IDS),
    ..WITH_IDS
};

/// The same format with message ids.
static WITH_IDS: Format = Format {
    encode_message: |message, _, out| {
        push_object(out, |out| Encoding::Json.push_message(message, out))
    },
    receives_messages: true,
    has_ids: true,
    ..Format::replies_only("websocket", |outgoing, out| {
        push_object(out, |out| Encoding::Json.push(outgoing, out))
    })
};

/// Appends a text frame with the JSON line from `write`, without its newline.
fn push_object(out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
    push_text(out, |out| {
        write(out);
        out.pop_if(|last| *last == b'\n');
    });
}

/// Builds the response to a WebSocket handshake (RFC 6455 §4.2). Of the subprotocols that the
/// client offers, it selects the first whose name starts with `protocol`.
pub(crate) fn handshake_response(
    request: &HttpRequest<'_>,
    protocol: Option<&str>,
) -> Result<Response, HttpError> {
    let is_handshake = request.is_websocket_upgrade() && !request.is_head && !request.is_http_10;
    let key = match request.header("sec-websocket-key") {
        Some(key) if is_handshake => key,
        // Proxies forward this header, but drop the hop-by-hop `Upgrade` unless told otherwise.
        Some(_) if !request.is_head => {
            if let Some(suppressed) = LOG_LIMIT.lock().try_acquire(clock::now()) {
                log::warn!(suppressed; "{UPGRADE_DROPPED}");
            }
            return Err(HttpError::new(40016, UPGRADE_DROPPED));
        }
        _ => {
            let message = "this endpoint requires a WebSocket handshake";
            return Err(HttpError::new(40016, message));
        }
    };
    if request
        .header("sec-websocket-version")
        .is_some_and(|version| version != "13")
    {
        return Err(HttpError::new(
            42600,
            "unsupported WebSocket version; expected 13",
        ));
    }

    let response = response::empty(StatusCode::SWITCHING_PROTOCOLS)
        .with_header(header::UPGRADE, "websocket")
        .with_header(header::CONNECTION, "Upgrade")
        .with_header_value(
            header::SEC_WEBSOCKET_ACCEPT,
            derive_accept_key(key.as_bytes()),
        );
    let mut offered = request
        .header("sec-websocket-protocol")
        .unwrap_or_default()
        .split(',')
        .map(str::trim);
    Ok(
        match protocol.and_then(|name| offered.find(|offered| offered.starts_with(name))) {
            Some(selected) => response.with_header_value(header::SEC_WEBSOCKET_PROTOCOL, selected),
            None => response,
        },
    )
}

/// An adapter that runs another [`Protocol`] inside WebSocket frames.
struct WebSocketTunnel {
    server: Arc<Server>,
    client: Arc<Client>,
    caller: Caller,
    inner: Box<dyn Protocol>,
    /// Whether `inner` is the native protocol in its JSON lines encoding.
    is_native: bool,
    decoder: WsDecoder,
    /// Decoded input that `inner` has not consumed yet.
    pending: Vec<u8>,
    /// Whether `pending` may contain complete commands.
    has_commands: bool,
    /// The memory quota held for `pending` and for the fragments in `decoder`.
    permit: QuotaPermit,
    /// Whether the client has sent a close frame or an invalid frame. Earlier commands are still
    /// executed and answered.
    is_closing: bool,
}

impl HttpSession {
    /// Responds to a WebSocket handshake, and hands the connection to the protocol of `factory`.
    /// Without a `subprotocol`, that is the native protocol, with one JSON object per message.
    pub(super) async fn open_tunnel(
        &mut self,
        request: &HttpRequest<'_>,
        subprotocol: Option<&str>,
        factory: &ProtocolFactory,
    ) -> Result<Response, HttpError> {
        let response = handshake_response(request, subprotocol)?;
        let upgraded = self.upgrade(|Self { shared, client, .. }, turn| {
            let inner = factory(client, turn);
            let is_native = subprotocol.is_none();
            if is_native {
                client.begin_stream(&JSON);
            }
            client.set_trailer(|error, out| error.map_or(Close::NORMAL, Close::from).push(out));
            Ok(Box::new(WebSocketTunnel {
                server: shared.server.clone(),
                client: client.clone(),
                caller: Caller::new(client.clone()),
                inner,
                is_native,
                has_commands: false,
                decoder: WsDecoder::default(),
                pending: Vec::new(),
                permit: QuotaPermit::default(),
                is_closing: false,
            }))
        });
        upgraded.await.map(|()| response)
    }
}

impl WebSocketTunnel {
    /// Passes the pending input to the inner protocol, which may consume only part of it.
    fn process_pending(&mut self, turn: &mut TurnContext) {
        let consumed = self.inner.on_data(turn, Input::Borrowed(&self.pending));
        self.pending.drain(..consumed);
        if let Some(next) = self.inner.take_next_protocol() {
            self.inner = next;
            return self.process_pending(turn);
        }
        // Leftover input is normally an incomplete command, but may hold complete commands if the
        // inner protocol stopped early. For the native protocol, `pending` only ever holds complete
        // commands.
        let may_have_stopped_early = self.is_native
            || turn.should_yield()
            || self.inner.is_blocked()
            || self.inner.has_work();
        self.has_commands = may_have_stopped_early && !self.pending.is_empty();
    }

    /// Charges buffered input to the client's memory quota. Fails with `too-many` if the quota is
    /// exhausted.
    fn charge_buffers(&mut self) -> Result<(), ProtocolError> {
        self.permit = QuotaPermit::default();
        let bytes = self.pending.len() + self.decoder.buffered();
        if !self.has_commands && !memory::may_hold(bytes) {
            return Err(memory::exhausted_error());
        }
        if bytes > 0 {
            self.permit = self.client.reserve_memory(bytes)?;
        }
        Ok(())
    }

    /// Appends the payload of a received WebSocket message to `pending`.
    fn buffer_message(&mut self, message: &[u8], turn: &mut TurnContext) {
        if !self.is_native {
            self.has_commands = true;
            return self.pending.extend_from_slice(message);
        }

        let message = message.trim_ascii_start();
        // Clients respond to heartbeats with a blank message. Drop it, because a blank first line
        // would select the text encoding.
        if message.is_empty() {
            return;
        }
        if !message.starts_with(b"{") {
            self.process_pending(turn);
            let message = r#"expected one JSON object per message, such as {"op":"help","id":1}"#;
            let error = ProtocolError::new(Code::BadJson, message);
            self.server
                .broker
                .send(&self.client, &Outgoing::Error(None, &error), 0, turn);
            return;
        }

        let start = self.pending.len();
        self.pending.extend_from_slice(message);
        // Line breaks between JSON tokens are whitespace, so they can be replaced to fit the object
        // on one line.
        for byte in &mut self.pending[start..] {
            if matches!(byte, b'\n' | b'\r') {
                *byte = b' ';
            }
        }
        self.pending.push(b'\n');
        self.has_commands = true;
    }
}

impl Protocol for WebSocketTunnel {
    fn on_data(&mut self, turn: &mut TurnContext, input: Input<'_>) -> usize {
        let unread = input.unread();
        let mut used = 0;
        loop {
            self.process_pending(turn);
            // Stop decoding while commands are pending, for example because the client is not
            // reading its replies.
            if self.is_closing || self.is_finished() || self.has_commands {
                break;
            }

            self.caller.refresh();
            let batch_start = used;
            let limits = self.server.limits_for(&self.caller);
            // One WebSocket message may hold several MQTT packets, so use the larger of the two
            // limits.
            let max = if self.is_native {
                limits.max_frame
            } else {
                limits.max_frame.max(limits.max_packet)
            };
            // Execute consecutive messages together, so that publishes to the same channel form one
            // batch.
            while used - batch_start < MAX_BATCH_BYTES && !self.is_closing {
                let Some((decoded, length)) = self.decoder.next(&unread[used..], max) else {
                    break;
                };
                match decoded {
                    WsDecoded::Pending => {}
                    WsDecoded::Message(_, message) => self.buffer_message(&message, turn),
                    // Leave the ping unconsumed. It is decoded again after the preceding commands
                    // have run.
                    WsDecoded::Ping(_) if self.has_commands => break,
                    WsDecoded::Ping(payload) => {
                        turn.write(&self.client, 0, |out| push_pong(&payload, out));
                    }
                    WsDecoded::Close(close) => {
                        close.send_on_close(&self.client);
                        self.is_closing = true;
                    }
                }
                used += length;
            }
            if used == batch_start {
                break;
            }
        }

        self.pending.shrink_to(2 * self.pending.len());
        if let Err(error) = self.charge_buffers() {
            self.server
                .broker
                .close(&self.client, CloseReason::Error(error), turn);
        }
        used
    }

    fn is_finished(&self) -> bool {
        self.is_closing && !self.has_commands && !self.client.has_pipeline()
            || self.inner.is_finished()
    }

    fn deadline(&self) -> Option<Instant> {
        self.inner.deadline()
    }

    fn on_deadline(&mut self, turn: &mut TurnContext) {
        self.inner.on_deadline(turn);
    }

    fn on_disconnect(&mut self, reason: &'static str, turn: &mut TurnContext) {
        self.inner.on_disconnect(reason, turn);
        if self.is_closing {
            self.server
                .broker
                .close(&self.client, CloseReason::Silent(CLOSED_BY_CLIENT), turn);
        }
    }

    fn is_blocked(&self) -> bool {
        let awaits_replies = self.is_closing && !self.has_commands && self.client.has_pipeline();
        awaits_replies || self.inner.is_blocked()
    }

    fn has_work(&self) -> bool {
        self.has_commands || self.inner.has_work()
    }

    fn send_keepalive(&mut self, turn: &mut TurnContext) {
        self.inner.send_keepalive(turn);
    }
}
