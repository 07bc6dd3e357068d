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
    round_robin_index: usize,
    pub requests: u64,
    pub errors: u64,
    /// Response times, in microseconds. One significant digit is enough for the table.
    pub latencies: Histogram<u32>,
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
        let max_latency_us = hubbub_shared::limits::MAX_REQUEST_TIMEOUT.as_micros() as u64;
        let latencies = Histogram::new_with_bounds(1, max_latency_us, 1).expect("the bounds are constants");
        Service {
            about: about.to_owned(),
            providers: Vec::new(),
            aliases: BTreeMap::new(),
            leases: BTreeMap::new(),
            servers: Vec::new(),
            round_robin_index: 0,
            requests: 0,
            errors: 0,
            latencies,
        }
    }

    /// Counts a finished request.
    pub fn record_completion(&mut self, elapsed: Duration, is_ok: bool) {
        self.errors += u64::from(!is_ok);
        self.latencies.saturating_record((elapsed.as_micros() as u64).max(1));
    }

    /// The next provider in turn that has not been tried: a client here, otherwise, if `may_forward`, the nearest
    /// server. Requests from other servers must stay here, so that they cannot travel in circles.
    pub fn next_provider(&mut self, tried: &[u64], may_forward: bool) -> Option<Provider> {
        self.round_robin_index = self.round_robin_index.wrapping_add(1);
        let count = self.providers.len();
        let local = (0..count)
            .map(|n| &self.providers[self.round_robin_index.wrapping_add(n) % count])
            .find(|provider| !tried.contains(&provider.key) && provider.outbox.is_open());
        let nearest_peer = || {
            let open = self.servers.iter().filter(|server| may_forward && server.outbox().is_open());
            open.filter(|server| !tried.contains(&server.key()))
                .min_by_key(|server| server.rtt_us())
                .cloned()
        };
        local.map(|client| Provider::Client(client.clone(), self.aliases.get(&client.key).cloned()))
            .or_else(|| nearest_peer().map(Provider::Server))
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
