//! The providers and statistics of a single service.

use super::remote::{Offer, RemoteServer};
use hdrhistogram::Histogram;
use hubbub_hub::Client;
use hubbub_hub::quota::QuotaLease;
use indexmap::IndexMap;
use std::sync::Arc;
use std::time::Duration;

/// The state of one service.
pub(super) struct Service {
    /// The description shown in the list of services.
    pub description: String,
    /// Local clients that offer the service, by client key.
    pub providers: IndexMap<u64, LocalProvider, foldhash::fast::RandomState>,
    /// Peers that have providers.
    pub servers: Vec<Arc<dyn RemoteServer>>,
    round_robin_index: usize,
    pub requests: u64,
    pub errors: u64,
    /// Response times in microseconds, to one significant digit.
    pub latencies: Histogram<u32>,
}

/// A client of this server that offers a service.
pub(super) struct LocalProvider {
    pub client: Arc<Client>,
    /// The name under which the client knows the service, if it differs.
    pub alias: Option<Arc<str>>,
    /// The client's memory quota for this offer. Released on drop.
    pub _memory_charge: QuotaLease,
}

/// The target of a request.
pub(super) enum Provider {
    /// A local client and its alias for the service.
    Client(Arc<Client>, Option<Arc<str>>),
    Server(Arc<dyn RemoteServer>),
}

impl Provider {
    /// Returns the key of the client or peer.
    pub(super) fn key(&self) -> u64 {
        match self {
            Provider::Client(client, _) => client.key,
            Provider::Server(server) => server.key(),
        }
    }
}

impl Service {
    /// Creates a service without providers.
    pub(super) fn new(description: &str) -> Self {
        let max_latency_us =
            hubbub_shared::protocol::limits::MAX_REQUEST_TIMEOUT.as_micros() as u64;
        let latencies =
            Histogram::new_with_bounds(1, max_latency_us, 1).expect("the bounds are constants");
        Service {
            description: description.to_owned(),
            providers: IndexMap::default(),
            servers: Vec::new(),
            round_robin_index: 0,
            requests: 0,
            errors: 0,
            latencies,
        }
    }

    /// Records the latency and result of a finished request.
    pub(super) fn record_completion(&mut self, elapsed: Duration, is_ok: bool) {
        self.errors += u64::from(!is_ok);
        self.latencies
            .saturating_record((elapsed.as_micros() as u64).max(1));
    }

    /// Selects a provider that is not in `tried`. Local clients are preferred, in round-robin
    /// order. If there is none and `may_forward` is set, selects the peer with the lowest
    /// round-trip time.
    ///
    /// `may_forward` is `false` for requests from peers, which prevents routing loops.
    pub(super) fn next_provider(&mut self, tried: &[u64], may_forward: bool) -> Option<Provider> {
        self.round_robin_index = self.round_robin_index.wrapping_add(1);
        let count = self.providers.len();
        let local = (0..count)
            .map(|n| &self.providers[self.round_robin_index.wrapping_add(n) % count])
            .find(|LocalProvider { client, .. }| {
                !tried.contains(&client.key) && client.outbox.is_open()
            });
        let nearest_peer = || {
            let open = self
                .servers
                .iter()
                .filter(|server| may_forward && server.outbox().is_open());
            open.filter(|server| !tried.contains(&server.key()))
                .min_by_key(|server| server.rtt_us())
                .cloned()
        };
        local
            .map(|local| Provider::Client(local.client.clone(), local.alias.clone()))
            .or_else(|| nearest_peer().map(Provider::Server))
    }

    /// Returns `true` if a client on any server offers the service.
    pub(super) fn is_offered(&self) -> bool {
        !self.providers.is_empty() || !self.servers.is_empty()
    }

    /// Returns this server's offer, if the service has local providers.
    pub(super) fn offer(&self) -> Option<Offer> {
        let providers = self.providers.len() as u32;
        (providers > 0).then(|| Offer {
            description: self.description.clone(),
            providers,
        })
    }
}
