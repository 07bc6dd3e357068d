//! The cluster side of services: exchanging offers with peers, and forwarding requests.

use super::Services;
use super::dispatch::push_reply;
use super::pending::{Pending, ReplyTo};
use super::service::Service;
use hubbub_broker::{Broker, Remote, TurnContext};
use hubbub_shared::encoding::Payload;
use hubbub_shared::names::ClientName;
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::limits::MAX_REQUEST_TIMEOUT;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

/// A peer that accepts forwarded requests.
pub trait RemoteServer: Remote {
    /// Returns the round-trip time, in microseconds.
    fn rtt_us(&self) -> u32;
    /// Appends a request to `out`, encoded for the connection to this peer.
    fn push_request(&self, request: &RemoteRequest<'_>, out: &mut Vec<u8>);
    /// Appends the reply to a request from this peer.
    fn push_reply(&self, id: u64, result: Result<Payload<'_>, &ProtocolError>, out: &mut Vec<u8>);
}

/// A request forwarded between servers.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct RemoteRequest<'a> {
    /// The request's ID on the sending server.
    pub id: u64,
    pub service: &'a str,
    /// The caller's name.
    pub from: &'a str,
    pub payload: Payload<'a>,
    /// The remaining timeout.
    pub timeout: Duration,
}

/// A summary of one server's providers for a service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offer {
    /// The service's description.
    pub description: String,
    /// The number of clients that provide the service.
    pub providers: u32,
}

impl Services {
    /// Starts recording provider changes for peers.
    pub fn start_change_tracking(&self) {
        self.dispatcher.lock().changed.get_or_insert_default();
    }

    /// Stops recording provider changes, once no peers remain.
    pub fn stop_change_tracking(&self) {
        self.dispatcher.lock().changed = None;
    }

    /// Returns the services whose local providers changed since the last call.
    pub fn take_changes(&self) -> BTreeSet<Arc<str>> {
        self.dispatcher
            .lock()
            .changed
            .as_mut()
            .map(std::mem::take)
            .unwrap_or_default()
    }

    /// Returns this server's offer for a service, if it has local providers.
    pub fn local_offer(&self, name: &str) -> Option<Offer> {
        self.dispatcher.lock().services.get(name)?.offer()
    }

    /// Returns up to `limit` services whose names sort after `name`, in alphabetical order. Each is
    /// paired with this server's offer, if it has one.
    pub fn offers_after(&self, name: &str, limit: usize) -> Vec<(Arc<str>, Option<Offer>)> {
        let dispatcher = self.dispatcher.lock();
        let next = dispatcher
            .services
            .range::<str, _>((Bound::Excluded(name), Bound::Unbounded))
            .take(limit);
        next.map(|(name, service)| (name.clone(), service.offer()))
            .collect()
    }

    /// Records a peer's offer for a service, or removes it if `offer` is `None`.
    pub fn set_remote(&self, name: &str, server: &Arc<dyn RemoteServer>, offer: Option<Offer>) {
        let mut dispatcher = self.dispatcher.lock();
        if let Some(offer) = offer {
            let service = dispatcher
                .services
                .entry(name.into())
                .or_insert_with(|| Service::new(&offer.description));
            service.servers.retain(|other| other.key() != server.key());
            service.servers.push(server.clone());
        } else if let Some(service) = dispatcher.services.get_mut(name) {
            service.servers.retain(|other| other.key() != server.key());
            dispatcher.remove_if_unused(name);
        }
    }

    /// Handles a lost connection to a peer. Reassigns the requests that were forwarded to the peer,
    /// and drops the requests that were received from it.
    pub fn on_peer_lost(&self, key: u64, broker: &Broker, turn: &mut TurnContext) {
        self.dispatcher.lock().pending.remove_by_caller(key);
        self.on_responder_lost(key, broker, turn);
    }

    /// Handles a request forwarded by a peer.
    pub fn on_peer_request(
        &self,
        broker: &Broker,
        server: &Arc<dyn RemoteServer>,
        request: &RemoteRequest<'_>,
        turn: &mut TurnContext,
    ) {
        let id = request.id;
        let Ok(from) = ClientName::parse(request.from) else {
            let error = ProtocolError::new(Code::BadName, "invalid caller name");
            return push_reply(server, id, Err(&error), turn);
        };
        if broker.is_draining() {
            let error = ProtocolError::new(Code::NoResponders, broker.draining_error().message);
            return push_reply(server, id, Err(&error), turn);
        }

        let pending = Box::new(Pending {
            reply_to: ReplyTo::Server(server.clone(), id),
            started: turn.now.instant,
            deadline: turn.now.instant + request.timeout.min(MAX_REQUEST_TIMEOUT),
            from,
            service: request.service.into(),
            payload: request.payload.to_buf().into(),
            charged_bytes: 0,
            _memory_charge: Default::default(),
            fairness_key: server.key(),
            tried: Vec::new(),
            idempotency_key: None,
            ticket: None,
        });
        self.start_request(&mut self.dispatcher.lock(), pending, broker, turn);
    }

    /// Handles a peer's reply to a forwarded request.
    pub fn on_peer_reply(
        &self,
        broker: &Broker,
        server: u64,
        id: u64,
        result: Result<Payload<'_>, ProtocolError>,
        turn: &mut TurnContext,
    ) {
        let mut dispatcher = self.dispatcher.lock();
        let Some(pending) = dispatcher.pending.take(id, server) else {
            return;
        };
        match result.as_ref().copied() {
            // The peer lost its last provider, but other servers may still have one.
            Err(error) if error.code == Code::NoResponders => {
                dispatcher.redeliver(pending, broker, turn)
            }
            result => Self::complete(dispatcher, pending, result, broker, turn),
        }
    }
}
