//! Encodes messages as jobs of the durable queue.
//!
//! The message's payload is the job's payload, and its other fields are JSON in the job's metadata.
//! That JSON also contains the *envelope*: additional fields that each queue defines for itself,
//! such as the sender.

use super::Job;
use crate::Error;
use hubbub_shared::encoding::{Payload, PayloadKind};
use hubbub_shared::message::{Headers, Item, ItemBuf};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::borrow::Cow;

#[derive(Serialize, Deserialize)]
struct EnvelopeJson<'a, T> {
    #[serde(flatten)]
    envelope: T,
    kind: PayloadKind,
    #[serde(skip_serializing_if = "Option::is_none")]
    headers: Option<Cow<'a, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    reply: Option<Cow<'a, str>>,
}

/// Encodes the job metadata for a message. `envelope` must serialize to a JSON object.
pub fn encode(envelope: &impl Serialize, item: Item<'_>) -> String {
    let kind = item.payload.kind();
    let headers = item.headers.map(Into::into);
    let metadata = EnvelopeJson {
        envelope,
        kind,
        headers,
        reply: item.reply,
    };
    serde_json::to_string(&metadata).expect("an envelope serializes to a JSON object")
}

/// Applies `change` to the envelope in a job's metadata. Returns the new metadata, or `None` if it
/// is corrupt.
pub fn update<T: Serialize + DeserializeOwned>(
    metadata: &str,
    change: impl FnOnce(&mut T),
) -> Option<String> {
    let mut metadata: EnvelopeJson<'_, T> = serde_json::from_str(metadata).ok()?;
    change(&mut metadata.envelope);
    serde_json::to_string(&metadata).ok()
}

/// Decodes a job's envelope and message. Fails with [`crate::ErrorKind::Corrupt`] if the job is
/// malformed.
pub fn decode<T: DeserializeOwned>(job: &Job) -> Result<(T, ItemBuf<'_>), Error> {
    let id = job.lease.job;
    let corrupt = |reason: String| Error::corrupt(format!("job {id} is unreadable: {reason}"));
    let EnvelopeJson {
        envelope,
        kind,
        headers,
        reply,
    } = serde_json::from_str(&job.metadata).map_err(|error| corrupt(error.to_string()))?;
    let payload = Payload::new(kind, &job.payload)
        .ok_or_else(|| corrupt("the text payload is not valid UTF-8".into()))?;
    let message = ItemBuf {
        payload: payload.into(),
        headers: Headers::trusted(headers),
        reply,
    };
    Ok((envelope, message))
}
