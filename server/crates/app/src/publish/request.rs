//! Publishes the single message of an HTTP request, and recognizes the request's retries.

use super::claims::Claim;
use super::idempotency::scope_keys;
use super::retries::Attempt;
use super::submission::Acks;
use super::{Acknowledgment, Messages, parse_message};
use crate::context::{Call, Caller, Outcome, Result, Server};
use hubbub_auth::digest;
use hubbub_broker::dedup::IdempotencyKeys;
use hubbub_broker::{DeliveryScope, Now};
use hubbub_shared::clock;
use hubbub_shared::protocol::reply::{PublishedReply, Reply};
use std::time::Duration;

/// How long after a refusal the same request is its retry. `curl --retry` backs off to ten minutes.
const RETRY_WINDOW: Duration = Duration::from_secs(15 * 60);

/// Identifies a request, so that its retries are recognized.
pub struct RequestIdentity {
    attempt: Attempt,
    /// The `Idempotency-Key`. Its prefix is a hash of the header, and its number a fingerprint of the
    /// message. Another message under the same header is thus never taken for a duplicate.
    key: Option<IdempotencyKeys<'static>>,
    /// Set by [`Server::check_request_key`], and released by [`publish_command`].
    claim: Option<Claim>,
}

impl RequestIdentity {
    /// `content` is whatever a retry of the request repeats. It must not include anything that the hub
    /// adds to the message, such as the URL of a file.
    pub fn new(idempotency_key: Option<&str>, content: &[&str]) -> RequestIdentity {
        let key = idempotency_key.map(|header| {
            // 14 hexadecimal digits are within the range of a key's number.
            let fingerprint = u64::from_str_radix(&digest(content)[..14], 16);
            IdempotencyKeys {
                index: 0,
                count: 1,
                prefix: digest(&[header]).into(),
                number: fingerprint.expect("a digest is hexadecimal"),
            }
        });
        let attempt = match &key {
            Some(key) => keyed_attempt(key),
            None => Attempt::new(content, RETRY_WINDOW),
        };
        RequestIdentity {
            attempt,
            key,
            claim: None,
        }
    }

    /// Returns an identifier that is the same for all requests with this `Idempotency-Key`, if the
    /// request has one.
    pub fn key_id(&self) -> Option<&str> {
        Some(&self.key.as_ref()?.prefix)
    }
}

impl Server {
    /// Finds out whether any server has published a message under the key of `request`, so that
    /// [`publish_command`] recognizes a duplicate. Returns `false` if it was a different message.
    ///
    /// # Errors
    /// Those of [`Server::authorize_publish`].
    pub async fn check_request_key(
        &self,
        caller: &Caller,
        channel: &str,
        request: &mut RequestIdentity,
    ) -> Result<bool> {
        let Some(key) = &request.key else {
            return Ok(true);
        };
        let grant = self.authorize_publish(caller, channel, Now::read())?;
        let keys = scope_keys(&self.key_scope(caller), key);
        let find_number = || {
            let mut dedup = self.broker.dedup.lock();
            let entries = dedup.entries_from(grant.name(), &keys.prefix, 0, 1, clock::now());
            entries.first().map(|(number, ..)| *number)
        };
        if find_number().is_none() {
            request.claim = Some(self.look_up_keys(grant.name(), &keys.prefix, 0).await);
        }
        Ok(find_number().is_none_or(|number| number == keys.number))
    }
}

/// Runs a single `publish` command. Its retries are recognized by the argument `once`, or else by
/// `request`.
pub fn publish_command(
    call: Call<'_>,
    delivery_scope: DeliveryScope,
    request: RequestIdentity,
) -> Result<Outcome> {
    let Call {
        server,
        caller,
        command,
        turn,
    } = call;
    let message = parse_message(caller, command)?;
    let grant = server.authorize_publish(caller, &command.required("channel")?, turn.now)?;
    let items = [message.item()];

    // `once` is the protocol's name for the idempotency key.
    let (attempt, key) = match command.text("once")? {
        Some(once) => {
            let key = IdempotencyKeys::new(once, 0)?;
            (keyed_attempt(&key), Some(key))
        }
        None => (request.attempt, request.key),
    };
    let messages = Messages {
        keys: key.as_slice(),
        acks: Acks::All(command.id),
        acknowledgment: Acknowledgment::Flushed,
        attempt: Some(attempt),
        delivery_scope,
        ..Messages::new(&items)
    };
    let published = server.publish(caller, &grant, messages, turn)?;
    let Some(published) = published.into_outcome()? else {
        return Ok(Outcome::Deferred);
    };

    let is_durable = published.first_id.position().is_some();
    let origin = match server.broker.channels.tail.origin() {
        Some(origin) if is_durable => origin.to_string(),
        _ => server.broker.origin.clone(),
    };
    Ok(Outcome::Reply(Reply::Published(PublishedReply {
        origin,
        seq: published.first_seq,
        id: published.first_id,
        subscribers: published.receivers,
    })))
}

/// Describes a request with an idempotency key. The key alone expires too soon for a sender that backs
/// off during a long outage.
fn keyed_attempt(key: &IdempotencyKeys<'_>) -> Attempt {
    let key = (&key.prefix, key.number);
    Attempt::new(key, RETRY_WINDOW).with_key(key)
}
