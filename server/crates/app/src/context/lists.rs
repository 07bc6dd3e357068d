//! Helpers for the commands that list something on all servers.
//!
//! Each server collects its own rows, in as many turns as that takes. The server that has received
//! the command merges them, and filters them again, because the ACLs of a peer may be out of date.

use crate::context::{OwnedCall, Result, Server};
use hubbub_auth::Visibility;
use hubbub_broker::{ENTRY_COST, Principal, TurnContext};
use hubbub_cluster::rpc::{Procedure, Responses, Targets};
use hubbub_shared::protocol::limits::Limits;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// The number of channels or services that a list fetches at a time.
pub(crate) const SCAN_CHUNK: usize = 64;

/// The argument of a procedure that returns a list. The peer filters the list for the viewer before
/// it truncates it.
#[derive(Serialize, Deserialize)]
pub(crate) struct ListRequest<Q> {
    pub query: Q,
    /// `None` if the caller may see everything.
    viewer: Option<Principal>,
}

impl<Q> ListRequest<Q> {
    /// Returns the filter for the caller on the requesting server.
    pub(crate) fn visibility(&self, server: &Server) -> Visibility {
        match &self.viewer {
            Some(viewer) => Visibility::remote(&server.access, viewer.clone()),
            None => Visibility::default(),
        }
    }
}

/// Fetches the lists of `targets`, as the caller may see them. The caller's later commands run
/// meanwhile.
pub(crate) async fn gather<Q: Serialize, L: DeserializeOwned>(
    call: &OwnedCall,
    procedure: &Procedure<ListRequest<Q>, L>,
    query: Q,
    targets: Targets,
) -> Result<Responses<L>> {
    let viewer = call.visibility().viewer();
    call.ask(procedure, &ListRequest { query, viewer }, targets)
        .await
}

/// A list of rows that is limited in both row count and total size. The size limit keeps a reply
/// from overflowing the client's outbox.
pub(crate) struct BoundedRows<T> {
    pub rows: Vec<T>,
    max_rows: usize,
    bytes: usize,
    pub truncated: bool,
}

impl<T> BoundedRows<T> {
    pub(crate) fn new(max_rows: usize) -> Self {
        BoundedRows {
            rows: Vec::new(),
            max_rows,
            bytes: 0,
            truncated: false,
        }
    }

    /// Adds a row if it fits, and otherwise marks the list as truncated.
    pub(crate) fn push(&mut self, row: T, bytes: usize, limits: &Limits, turn: &mut TurnContext) {
        turn.consume_budget(ENTRY_COST + bytes);
        if self.rows.len() >= self.max_rows || self.bytes + bytes > limits.max_queue / 4 {
            self.truncated = true;
            return;
        }
        self.bytes += bytes;
        self.rows.push(row);
    }
}

/// Truncates `rows` to at most `limit` rows and `max_bytes` bytes. Returns `true` if any row was
/// removed.
pub(crate) fn truncate_rows<T>(
    rows: &mut Vec<T>,
    limit: usize,
    max_bytes: usize,
    bytes: impl Fn(&T) -> usize,
) -> bool {
    let mut total = 0;
    let fits = rows.iter().take(limit).take_while(|row| {
        total += bytes(row);
        total <= max_bytes
    });
    let count = fits.count();
    let is_truncated = count < rows.len();
    rows.truncate(count);
    is_truncated
}
