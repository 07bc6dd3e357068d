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

/// The `Idempotency-Key` of a request.
///
/// Its prefix is a hash of the header, and its number a fingerprint of the message. Another message
/// under the same header is thus never taken for a duplicate.
pub struct RequestKey {
    keys: IdempotencyKeys<'static>,
    /// Set by [`Server::check_request_key`], and released by [`publish_command`].
    claim: Option<Claim>,
}

impl RequestKey {
    /// `content` is whatever a retry of the request repeats.
    pub fn new(header: &str, content: &[&str]) -> RequestKey {
        // 14 hexadecimal digits are within the range of a key's number.
        let fingerprint = u64::from_str_radix(&digest(content)[..14], 16);
        let keys = IdempotencyKeys {
            index: 0,
            count: 1,
            prefix: digest(&[header]).into(),
            number: fingerprint.expect("a digest is hexadecimal"),
        };
        RequestKey { keys, claim: None }
    }

    /// Returns an identifier that is the same for all requests with this header.
    pub fn id(&self) -> &str {
        &self.keys.prefix
    }
}

impl Server {
    /// Finds out whether any server has published a message under `key`, so that
    /// [`publish_command`] recognizes a duplicate. Returns `false` if it was a different message.
    ///
    /// # Errors
    /// Those of [`Server::authorize_publish`].
    pub async fn check_request_key(
        &self,
        caller: &Caller,
        channel: &str,
        key: &mut RequestKey,
    ) -> Result<bool> {
        let grant = self.authorize_publish(caller, channel, Now::read())?;
        let keys = scope_keys(&self.key_scope(caller), &key.keys);
        let find_number = || {
            let mut dedup = self.broker.dedup.lock();
            let entries = dedup.entries_from(grant.name(), &keys.prefix, 0, 1, clock::now());
            entries.first().map(|(number, ..)| *number)
        };
        if find_number().is_none() {
            key.claim = Some(self.look_up_keys(grant.name(), &keys.prefix, 0).await);
        }
        Ok(find_number().is_none_or(|number| number == keys.number))
    }
}

/// Runs a single `publish` command. Its retries are recognized by `request_key`, by the argument `once`, or
/// else by their content.
pub fn publish_command(
    call: Call<'_>,
    delivery_scope: DeliveryScope,
    request_key: Option<RequestKey>,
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
    let key = match command.text("once")? {
        Some(once) => Some(IdempotencyKeys::new(once, 0)?),
        None => request_key.as_ref().map(|key| key.keys.clone()),
    };
    let attempt = match &key {
        // A key alone expires too soon for a sender that backs off during a long outage.
        Some(IdempotencyKeys { prefix, number, .. }) => {
            Attempt::new((prefix, number), RETRY_WINDOW).with_key((prefix, number))
        }
        None => {
            let [item] = &items;
            let content = (item.payload.as_bytes(), item.headers, &item.reply);
            Attempt::new(content, RETRY_WINDOW)
        }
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
