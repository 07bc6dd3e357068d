//! The providers and statistics of a single service.

use super::dispatch::find_builtin;
use super::remote::{Offer, RemoteServer};
use hdrhistogram::Histogram;
use hubbub_broker::Client;
use hubbub_broker::quota::QuotaPermit;
use hubbub_shared::protocol::limits::MAX_REQUEST_TIMEOUT;
use hubbub_shared::protocol::reply::ServiceInfo;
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
    pub _memory_charge: QuotaPermit,
}

impl Service {
    /// Creates a service without providers.
    pub(super) fn new(description: &str) -> Self {
        let max_latency_us = MAX_REQUEST_TIMEOUT.as_micros() as u64;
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

    /// Selects the next local provider in round-robin order whose key is not in `tried`.
    pub(super) fn next_provider(&mut self, tried: &[u64]) -> Option<&LocalProvider> {
        self.round_robin_index = self.round_robin_index.wrapping_add(1);
        let count = self.providers.len();
        (0..count)
            .map(|n| &self.providers[self.round_robin_index.wrapping_add(n) % count])
            .find(|local| !tried.contains(&local.client.key) && local.client.outbox.is_open())
    }

    /// Selects the peer with the lowest round-trip time whose key is not in `tried`.
    pub(super) fn nearest_peer(&self, tried: &[u64]) -> Option<&Arc<dyn RemoteServer>> {
        self.servers
            .iter()
            .filter(|server| server.outbox().is_open() && !tried.contains(&server.key()))
            .min_by_key(|server| server.rtt_us())
    }

    /// Returns `true` if a client on any server offers the service.
    pub(super) fn is_offered(&self) -> bool {
        !self.providers.is_empty() || !self.servers.is_empty()
    }

    /// Returns the row of the `services` command, or `None` if only peers provide the service.
    pub(super) fn info(&self, name: &str) -> Option<ServiceInfo> {
        let builtin = find_builtin(name);
        if self.providers.is_empty() && builtin.is_none() {
            return None;
        }
        let uses_builtin =
            builtin.is_some_and(|builtin| !builtin.replaceable || !self.is_offered());
        Some(ServiceInfo {
            name: name.to_owned(),
            description: self.description.clone(),
            providers: self.providers.len() as u64 + u64::from(uses_builtin),
            requests: self.requests,
            errors: self.errors,
            p50_us: self.latencies.value_at_quantile(0.5),
            p99_us: self.latencies.value_at_quantile(0.99),
        })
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
