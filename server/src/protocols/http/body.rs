//! Collects the body of a request, within a limit and the client's memory quota.

use super::problem::Problem;
use super::transport::Activity;
use crate::net::connection::lease_input;
use crate::rt;
use bytes::Bytes;
use http_body_util::BodyExt;
use hubbub_hub::quota::Lease;
use hubbub_hub::{memory, Client};
use hyper::body::{Body as _, Incoming};
use parking_lot::Mutex;
use std::time::Instant;

/// How many chunks are read before other connections get their turn. A guess at a fraction of a millisecond.
const CHUNKS_PER_TURN: usize = 128;

/// A complete body.
pub struct Body {
    /// The content.
    pub bytes: Bytes,
    _lease: Lease,
}

/// Reads a body to its end. The first read answers `Expect: 100-continue`.
///
/// # Errors
/// 413 if it has more than `max` bytes, 429 or 503 if there is no memory for it, and 400 if it is malformed or cut off.
pub async fn read(
    mut incoming: Incoming,
    max: usize,
    client: &Client,
    activity: &Mutex<Activity>,
) -> Result<Body, Problem> {
    let too_large = || Problem::new(41301, format!("a body may have at most {max} bytes"));
    if incoming.size_hint().lower() > max as u64 {
        return Err(too_large());
    }

    let (mut buffer, mut lease, mut chunks) = (Vec::new(), Lease::default(), 0);
    while !incoming.is_end_stream() {
        let Some(frame) = incoming.frame().await else { break };
        let frame =
            frame.map_err(|_| Problem::new(40000, "the body is incomplete, or its chunks are malformed"))?;
        // Trailers mean nothing here.
        let Ok(chunk) = frame.into_data() else { continue };
        if buffer.len() + chunk.len() > max {
            return Err(too_large());
        }
        if buffer.is_empty() && incoming.is_end_stream() {
            return Ok(Body { bytes: chunk, _lease: lease });
        }

        let capacity = buffer.capacity();
        buffer.extend_from_slice(&chunk);
        if buffer.capacity() > capacity {
            drop(lease);
            lease = lease_buffer(client, buffer.capacity())?;
        }
        activity.lock().last_progress = Instant::now();
        chunks += 1;
        if chunks % CHUNKS_PER_TURN == 0 {
            rt::turn_of_long_work().await;
        }
    }
    Ok(Body { bytes: buffer.into(), _lease: lease })
}

/// Charges a buffer to a client. Fails with 429 if its quota is used up, or the server is short of memory.
pub fn lease_buffer(client: &Client, bytes: usize) -> Result<Lease, Problem> {
    if !memory::may_hold(bytes) {
        return Err(memory::refusal().into());
    }
    Ok(lease_input(client, bytes)?)
}
