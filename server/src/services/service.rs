//! One service: its providers here and on other servers, whose turn it is, and its statistics. Used only by
//! [`super`], under its lock.

use super::remote::{Offer, RemoteServer};
use hdrhistogram::Histogram;
use hubbub_hub::quota::Lease;
use hubbub_hub::Client;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The state of one service.
pub(super) struct Service {
    pub about: String,
    /// Clients here that offer it.
    pub providers: Vec<Arc<Client>>,
    /// What some of them call it, by their keys.
    pub aliases: BTreeMap<u64, Arc<str>>,
    /// The quota charge of each provider, by its key.
    pub leases: BTreeMap<u64, Lease>,
    /// Servers that have providers.
    pub servers: Vec<Arc<dyn RemoteServer>>,
    turn: usize,
    pub requests: u64,
    pub errors: u64,
    /// Response times, in microseconds. One significant digit is enough for the table.
    pub times: Histogram<u32>,
}

/// Who handles a request.
pub(super) enum Provider {
    /// With its alias for the service.
    Client(Arc<Client>, Option<Arc<str>>),
    Server(Arc<dyn RemoteServer>),
}

impl Provider {
    /// Its key among clients and servers.
    pub fn key(&self) -> u64 {
        match self {
            Provider::Client(client, _) => client.key,
            Provider::Server(server) => server.key(),
        }
    }
}

impl Service {
    /// A service without providers.
    pub fn new(about: &str) -> Self {
        let longest = hubbub_shared::limits::MAX_REQUEST_TIMEOUT.as_micros() as u64;
        let times = Histogram::new_with_bounds(1, longest, 1).expect("the bounds are constants");
        Service {
            about: about.to_owned(),
            providers: Vec::new(),
            aliases: BTreeMap::new(),
            leases: BTreeMap::new(),
            servers: Vec::new(),
            turn: 0,
            requests: 0,
            errors: 0,
            times,
        }
    }

    /// Counts a finished request.
    pub fn finished(&mut self, took: Duration, ok: bool) {
        self.errors += u64::from(!ok);
        self.times.saturating_record((took.as_micros() as u64).max(1));
    }

    /// The next provider in turn that has not been tried: a client here, otherwise, if `may_leave`, the nearest
    /// server. Requests from other servers must stay here, so that they cannot travel in circles.
    pub fn next(&mut self, tried: &[u64], may_leave: bool) -> Option<Provider> {
        self.turn = self.turn.wrapping_add(1);
        let count = self.providers.len();
        let here = (0..count)
            .map(|n| &self.providers[self.turn.wrapping_add(n) % count])
            .find(|p| !tried.contains(&p.key) && p.outbox.is_open());
        let there = || {
            let open = self.servers.iter().filter(|server| may_leave && server.outbox().is_open());
            open.filter(|server| !tried.contains(&server.key()))
                .min_by_key(|server| server.distance())
                .cloned()
        };
        here.map(|client| Provider::Client(client.clone(), self.aliases.get(&client.key).cloned()))
            .or_else(|| there().map(Provider::Server))
    }

    /// Whether clients offer it, on any server.
    pub fn is_offered(&self) -> bool {
        !self.providers.is_empty() || !self.servers.is_empty()
    }

    /// The offer of clients here.
    pub fn offer(&self) -> Option<Offer> {
        let providers = self.providers.len() as u32;
        (providers > 0).then(|| Offer { about: self.about.clone(), providers })
    }
}
