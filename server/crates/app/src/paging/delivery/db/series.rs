//! What each [series](hubbub_shared::message::update) of messages has sent to whom.
//!
//! The rows are jobs that nobody claims. They have no channel, because they are not its pending work.

use super::destinations::DestinationId;
use hubbub_shared::message::id::MessageId;
use hubbub_shared::message::update::Version;
use hubbub_store::queue::{self, NewJob, QueueId};
use hubbub_store::{Error, HubLock, SqlExt};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

const QUEUE: &str = "message-series";

/// The number of series that the hub remembers. The next message of any other notifies like a first.
const MAX_SERIES: usize = 10_000;

/// The state of a series.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Series {
    pub latest: Option<Version>,
    /// The destinations that were notified, except for programs.
    pub recipients: BTreeMap<DestinationId, Recipient>,
}

/// A destination that was notified of a series.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Recipient {
    /// The latest message that has notified it.
    pub notification: MessageId,
    /// The latest message that was queued to replace that silently.
    pub update: Option<MessageId>,
    /// Whether it has accepted every message since.
    pub is_current: bool,
    /// Whether the latest message mentions its person.
    pub is_mentioned: bool,
}

/// Returns the series with this `id`, which is empty if it is unknown.
pub(crate) fn load(sql: &mut dyn HubLock, id: &str) -> Result<Series, Error> {
    let select = "SELECT metadata FROM job
        WHERE queue = (SELECT id FROM queue WHERE name = $1) AND key = $2";
    let json: Option<String> = sql.query_opt(select, &[&QUEUE, &id])?;
    Ok(json.map_or_default(|json| serde_json::from_str(&json).unwrap_or_default()))
}

/// Stores series by their IDs.
pub(crate) fn save(sql: &mut dyn HubLock, all: &BTreeMap<String, Series>) -> Result<(), Error> {
    let encode = |series| serde_json::to_string(series).expect("plain fields serialize to JSON");
    let encoded = Vec::from_iter(all.values().map(encode));
    let rows = std::iter::zip(all.keys(), &encoded).map(|(id, metadata)| NewJob {
        key: Some(id),
        metadata,
        ..NewJob::default()
    });
    let queue: QueueId = queue::open(sql, QUEUE)?;
    queue::enqueue(sql, queue, &Vec::from_iter(rows))
}

/// Forgets the least recently updated series beyond [`MAX_SERIES`].
pub(crate) fn trim(sql: &mut dyn HubLock) -> Result<(), Error> {
    let queue: QueueId = queue::open(sql, QUEUE)?;
    let delete = "DELETE FROM job WHERE queue = $1 AND due_ms <
        (SELECT due_ms FROM job WHERE queue = $1 ORDER BY due_ms DESC LIMIT 1 OFFSET $2)";
    sql.execute(delete, &[&queue, &MAX_SERIES]).map(drop)
}
