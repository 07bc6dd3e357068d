//! The points system: every client is sent two random points inside a fixed text, and the connection closes.
//! Nothing is read.

use crate::net::connection::{Input, Protocol};
use crate::operations::{NewRequest, Server};
use hubbub_hub::{Batch, Client, Farewell, Format};
use hubbub_shared::encoding::{Out, Payload};
use hubbub_shared::limits::DEFAULT_REQUEST_TIMEOUT;
use hubbub_shared::points::{frame, RANDOM};
use serde::Deserialize;
use std::sync::Arc;

/// The format of the points system.
pub static FORMAT: Format = Format::replies_only("points", push);

/// A connection that has been served already.
struct Served;

/// Serves a connection.
pub fn serve(server: &Server, client: &Arc<Client>, batch: &mut Batch) -> Box<dyn Protocol> {
    server.hub.count(batch);
    let request = NewRequest {
        service: "points",
        payload: Payload::Json("null"),
        within: DEFAULT_REQUEST_TIMEOUT,
        re: None,
        turn: None,
        once: None,
    };
    let reason = match server.request(client, &request, batch) {
        Ok(()) => "answered",
        Err(refusal) => {
            log::debug!(error = refusal.message.as_ref(); "no points for a client of the points system");
            "no points to send"
        }
    };
    server.hub.close(client, Farewell::Left(reason), batch);
    Box::new(Served)
}

impl Protocol for Served {
    fn on_data(&mut self, _: &mut Batch, input: Input<'_>) -> usize {
        input.unread().len()
    }

    fn is_finished(&self) -> bool {
        true
    }
}

/// The part of the service's reply that is sent.
#[derive(Deserialize)]
struct Answer<'a> {
    bytes: &'a str,
}

/// Appends the response, if there is one.
fn push(what: &Out<'_>, out: &mut Vec<u8>) {
    let Out::Answered(_, _, answer) = what else { return };
    let Some(bytes) = random_bytes(&answer.to_str()) else { return };
    out.extend_from_slice(&frame(&bytes));
}

/// The random bytes, which the service returns in hexadecimal.
fn random_bytes(answer: &str) -> Option<[u8; RANDOM]> {
    let answer: Answer<'_> = serde_json::from_str(answer).ok()?;
    Some(
        u128::from_str_radix(answer.bytes, 16)
            .ok()
            .filter(|_| answer.bytes.len() == 2 * RANDOM)?
            .to_be_bytes(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_has_81_bytes_with_the_random_ones_from_the_34th() {
        let mut out = Vec::new();
        let json = r#"{"bytes":"000102030405060708090a0b0c0d0eff","a":[0.0,0.0],"b":[0.0,0.0]}"#;
        push(&Out::Answered(None, "points", Payload::Json(json)), &mut out);
        assert_eq!(out.len(), 81);
        assert_eq!(out[34..50], [0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 255]);
        for odd in ["{}", r#"{"bytes":"00"}"#, r#"{"bytes":"+00102030405060708090a0b0c0d0ef"}"#] {
            assert_eq!(random_bytes(odd), None, "{odd}");
        }
    }
}
