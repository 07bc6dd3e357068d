//! The legacy points protocol. As soon as a client connects, the server sends it the coordinates of
//! two random points, embedded in fixed text, and closes the connection.

use hubbub_app::{NewRequest, Server};
use hubbub_broker::{Client, CloseReason, Format, TurnContext};
use hubbub_net::connection_handler::{Input, Protocol};
use hubbub_shared::encoding::{Outgoing, Payload};
use hubbub_shared::legacy::points::{RANDOM_LEN, encode_response};
use hubbub_shared::protocol::limits::DEFAULT_REQUEST_TIMEOUT;
use serde::Deserialize;
use std::sync::Arc;

pub static FORMAT: Format = Format::replies_only("points", push);

/// The [`Protocol`] of a connection whose response is already queued. It discards all input.
struct PointsConnection;

/// Sends the response and closes the connection.
pub fn serve(server: &Server, client: &Arc<Client>, turn: &mut TurnContext) -> Box<dyn Protocol> {
    server.broker.flush_counters(turn);
    let request = NewRequest {
        service: "points",
        payload: Payload::Json("null"),
        timeout: DEFAULT_REQUEST_TIMEOUT,
        command_id: None,
        fairness_key: None,
        idempotency_key: None,
    };
    let reason = match server.request(client, &request, turn) {
        Ok(()) => "answered",
        Err(cause) => {
            log::debug!(error = cause.message.as_ref(); "points request failed");
            "points request failed"
        }
    };
    server
        .broker
        .close(client, CloseReason::Silent(reason), turn);
    Box::new(PointsConnection)
}

impl Protocol for PointsConnection {
    fn on_data(&mut self, _: &mut TurnContext, input: Input<'_>) -> usize {
        input.unread().len()
    }

    fn is_finished(&self) -> bool {
        true
    }
}

/// The field of the `points` service's reply that the response is built from.
#[derive(Deserialize)]
struct PointsReply<'a> {
    bytes: &'a str,
}

/// Appends the response for a valid service reply, and ignores all other output.
fn push(outgoing: &Outgoing<'_>, out: &mut Vec<u8>) {
    let Outgoing::Response(_, _, reply) = outgoing else {
        return;
    };
    let Some(bytes) = random_bytes(&reply.to_str()) else {
        return;
    };
    out.extend_from_slice(&encode_response(&bytes));
}

/// Decodes the hex-encoded random bytes in a service reply.
fn random_bytes(reply: &str) -> Option<[u8; RANDOM_LEN]> {
    let reply: PointsReply<'_> = serde_json::from_str(reply).ok()?;
    if reply.bytes.len() != 2 * RANDOM_LEN {
        return None;
    }
    Some(u128::from_str_radix(reply.bytes, 16).ok()?.to_be_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn response_has_random_bytes_at_offset_34() {
        let mut out = Vec::new();
        let json = r#"{"bytes":"000102030405060708090a0b0c0d0eff","a":[0.0,0.0],"b":[0.0,0.0]}"#;
        push(
            &Outgoing::Response(None, "points", Payload::Json(json)),
            &mut out,
        );
        assert_eq!(out.len(), 81);
        assert_eq!(
            out[34..50],
            [0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 255]
        );
        for invalid in [
            "{}",
            r#"{"bytes":"00"}"#,
            r#"{"bytes":"+00102030405060708090a0b0c0d0ef"}"#,
        ] {
            assert_eq!(random_bytes(invalid), None, "{invalid}");
        }
    }
}
