//! Sends a new subscription the retained messages that it covers. There may be many, so it goes on as the client takes them.
//! Each is read when it is sent, so it is never older than a live one that came before.

use super::filter::{Filter, Parsed};
use super::message::{Delivery, Terms};
use super::queue::Entry;
use super::record::RETAINED;
use super::session::{Session, STORED};
use crate::translate::Draft;
use hubbub_hub::Batch;
use std::sync::Arc;

/// The retained messages that a subscription has not had yet.
pub struct Scan {
    /// The subscription.
    pub filter: Filter,
    parsed: Parsed,
    /// All their keys begin like this.
    prefix: String,
    after: Arc<str>,
}

impl Scan {
    /// `None` if it lacks none.
    pub fn new(filter: Filter) -> Option<Scan> {
        let parsed = filter.lacks_retained.then(|| filter.parse())?.ok()?;
        let literal = parsed.pattern.as_str().split(['*', '>']).next()?.trim_end_matches('.');
        Some(Scan { prefix: format!("{RETAINED}{literal}"), filter, parsed, after: Arc::default() })
    }

    /// Looks at the next message, and sends it if it is wanted. Returns whether there may be more.
    pub fn step(&mut self, session: &Session, batch: &mut Batch) -> bool {
        let hub = &session.server.hub;
        let Some((key, value)) = hub.values.next(&self.prefix, &self.after) else { return false };
        batch.worked(STORED / 4);
        let channel = &key[RETAINED.len()..];
        let text = value.text.filter(|_| self.parsed.matches(channel) && session.may_read(channel));
        if let Some(draft) = text.and_then(|text| serde_json::from_str::<Draft<'_>>(&text).ok()) {
            batch.worked(STORED + draft.bytes());
            let terms = Terms::of(draft.headers.as_deref());
            if terms.expires_ms <= batch.now.unix_ms {
                hub.values.set(&key, None, value.at_ms);
            } else {
                let id = (hub.channels.history.next_id(batch.now.unix_ms, 1), self.filter.number);
                let entry = Entry::new(id, Delivery { retain: true, ..self.filter.delivery(&terms) });
                session.deliver(&mut session.state.lock(), entry, channel, &draft.item(), batch);
            }
        }
        self.after = key;
        self.parsed.pattern.is_wild()
    }
}
