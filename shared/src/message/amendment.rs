//! The headers of edited and deleted messages.
//!
//! The hub changes a stored message in place, so it keeps its id, sequence number and sender. A
//! deleted message becomes a *tombstone*, which has an empty payload and only the hub's headers.

/// The header of an edited message. Its value is the time of the last edit (RFC 3339).
pub const EDITED: &str = "edited";

/// The header of a tombstone. Its value is the name of the user who deleted the message.
pub const DELETED_BY: &str = "deleted-by";

/// The header of a dead letter that holds the id of the message that failed. Deleting that message
/// also deletes the dead letter.
pub const SOURCE_ID: &str = "source-id";
