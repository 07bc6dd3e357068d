//! Lets a starting server ask its peers for the newest PostgreSQL timeline that they know of.
//!
//! A query needs only the cluster secret, because a server on an old primary is not registered in
//! the others' database, and so cannot link to them. It does not carry the sender's timeline, so
//! that a server on a promoted copy of the database cannot fence the servers of the original.

use crate::crypto::{KeyRing, MAX_CLOCK_SKEW_MS};
use hubbub_shared::{Timestamp, clock};
use hubbub_store::Timeline;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::Duration;

/// The AEAD associated data of a question. An answer uses the encrypted question as its associated
/// data.
const QUESTION_AAD: &[u8] = b"hubbub timeline";
/// How long a peer has to answer.
const TIMEOUT: Duration = Duration::from_millis(500);

/// Asks the server with the peer port `peer`. Blocks, and returns `None` if it does not answer.
pub fn ask(keys: &KeyRing, peer: SocketAddr) -> Option<Timeline> {
    let socket = match peer {
        SocketAddr::V4(_) => UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)),
        SocketAddr::V6(_) => UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)),
    };
    let socket = socket.ok()?;
    socket.connect(peer).ok()?;
    socket.set_read_timeout(Some(TIMEOUT)).ok()?;
    let now = clock::timestamp().unix_ms().to_be_bytes();
    let question = keys.seal_with_random_nonce(QUESTION_AAD, &now)?;
    socket.send(&question).ok()?;
    let mut answer = [0; 256];
    let length = socket.recv(&mut answer).ok()?;
    serde_json::from_slice(&keys.open_message(&question, &answer[..length])?).ok()
}

/// Returns the answer to `packet`, if that is a recent question.
pub(crate) fn answer(keys: &KeyRing, packet: &[u8], timeline: Timeline) -> Option<Vec<u8>> {
    let question = keys.open_message(QUESTION_AAD, packet)?;
    let asked_at = Timestamp::from_unix_ms(i64::from_be_bytes(question.try_into().ok()?));
    if asked_at.ms_since(clock::timestamp()).unsigned_abs() > MAX_CLOCK_SKEW_MS as u64 {
        return None;
    }
    keys.seal_with_random_nonce(packet, &serde_json::to_vec(&timeline).ok()?)
}
