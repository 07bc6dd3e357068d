//! Sends a new subscription the retained messages that it covers. There may be many, so it continues as the client takes them.
//! Each is read from the cache when it is sent. The session defers its live messages until all scans have ended.

use super::filter::{Filter, Parsed};
use super::message::{Delivery, Terms};
use super::queue::Entry;
use super::retained::RetainedStore;
use super::session::{Session, STORED};
use hubbub_hub::Batch;
use std::sync::Arc;

/// The retained messages that a subscription has not had yet.
pub struct Scan {
    /// The subscription.
    pub filter: Filter,
    parsed: Parsed,
    /// The common prefix of their channels.
    prefix: String,
    after: Arc<str>,
}

impl Scan {
    /// Starts a scan, unless the subscription lacks no retained messages.
    pub fn new(filter: Filter) -> Option<Scan> {
        let parsed = filter.lacks_retained.then(|| filter.parse())?.ok()?;
        let prefix = parsed.pattern.as_str().split(['*', '>']).next()?.trim_end_matches('.').to_owned();
        Some(Scan { prefix, filter, parsed, after: Arc::default() })
    }

    /// Examines the next message, and sends it if it matches. Returns whether there may be more.
    pub fn step(&mut self, retained: &RetainedStore, session: &Session, batch: &mut Batch) -> bool {
        let Some((channel, message)) = retained.next(&self.prefix, &self.after) else { return false };
        batch.worked(STORED / 4);
        if message.expires_ms > batch.now.unix_ms
            && self.parsed.parent.iter().chain([&self.parsed.pattern]).any(|it| it.matches(&channel))
            && !self.filter.excludes(&channel)
            && session.may_read(&channel)
        {
            let (draft, number) = (&message.draft, self.filter.number);
            batch.worked(STORED + draft.bytes());
            let id = (session.server.hub.channels.history.next_id(batch.now.unix_ms, 1), number);
            let delivery = self.filter.delivery(&Terms::of(draft.headers.as_json()));
            let mut state = session.state.lock();
            if !state.is_superseded(number, &channel) {
                let entry = Entry::new(id, Delivery { retain: true, ..delivery });
                session.deliver_now(&mut state, entry, &channel, &draft.item(), batch);
            }
        }
        self.after = channel;
        self.parsed.pattern.is_wild()
    }
}
