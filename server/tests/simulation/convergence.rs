//! Liveness checks, which must hold once all faults are repaired.

use crate::chaos::{CHANNELS, GROUPS};
use crate::clients::Role;
use crate::world::{SEC, World, trace};
use hubbub_app::Server;
use hubbub_broker::{Channel, Interest};
use hubbub_cluster::peers;
use hubbub_cluster::peers::tables::{ClientRow, ReplicatedTable};
use hubbub_services::Offer;
use hubbub_shared::RunId;
use hubbub_shared::names::{Pattern, is_server_local};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;
use uuid::Uuid;

const CONVERGENCE_TIMEOUT: u64 = 10 * SEC;

fn channels(server: &Server) -> Vec<Arc<Channel>> {
    server
        .broker
        .channels
        .list_from(Bound::Unbounded, usize::MAX)
}

/// Returns the channels and patterns for which the server advertises its subscribers to peers.
fn patterns(server: &Server) -> Vec<Pattern> {
    let literals = channels(server)
        .into_iter()
        .map(|channel| Pattern::parse(&channel.name).expect("a channel"));
    let all = literals.chain(server.broker.channels.matcher.patterns());
    all.filter(|pattern| !is_server_local(pattern.as_str()))
        .collect()
}

/// Returns the services offered by a server's clients.
fn offers(server: &Server) -> Vec<(Arc<str>, Offer)> {
    let all = server.services.offers_after("", usize::MAX).into_iter();
    all.filter_map(|(name, offer)| Some((name, offer?)))
        .collect()
}

impl World {
    /// Checks that all servers agree on membership and replicated state, and that each pair of
    /// servers shares exactly one link (TCP connection).
    fn check_converged(&self) -> Result<(), String> {
        let active = self.active_hosts();
        let id = |host: usize| {
            self.process(host)
                .map_or(RunId::NIL, |process| process.id())
        };
        let all: BTreeSet<RunId> = active.iter().map(|host| id(*host)).collect();
        for &host in &active {
            let Some(process) = self.process(host) else {
                continue;
            };
            let name = &self.hosts[host].name;
            let live_members = process
                .node
                .members()
                .filter(|m| self.considers_live(host, m.member.id));
            let mut view: BTreeSet<RunId> = live_members.map(|m| m.member.id).collect();
            view.insert(process.id());
            if view != all {
                let members: Vec<_> = process
                    .node
                    .members()
                    .map(|m| (&m.member.name, m.member.pid, m.state))
                    .collect();
                return Err(format!("{name} has members {members:?}"));
            }
            let links: BTreeSet<RunId> = process
                .server
                .cluster
                .peers
                .all()
                .iter()
                .map(|p| p.member.id)
                .collect();
            if links.len() + 1 != all.len()
                || process.server.cluster.peers.all().len() != links.len()
            {
                return Err(format!(
                    "{name} has {} links but {} peers",
                    links.len(),
                    all.len() - 1
                ));
            }
            for &other in active.iter().filter(|other| **other != host) {
                self.check_same_link(host, other)?;
                self.check_replicas(host, other)?;
            }
        }
        Ok(())
    }

    fn connection_to(&self, host: usize, to: usize) -> Option<u64> {
        let process = self.process(host)?;
        let other = self.process(to)?;
        let peer = process.server.cluster.peers.get(other.id())?;
        process.links.get(&peer.link_id()).map(|(_, conn, _)| *conn)
    }

    fn check_same_link(&self, a: usize, b: usize) -> Result<(), String> {
        let conns = (self.connection_to(a, b), self.connection_to(b, a));
        match conns {
            (Some(conn_a), Some(conn_b)) if conn_a == conn_b => Ok(()),
            _ => Err(format!(
                "{} and {} use different connections: {conns:?}",
                self.hosts[a].name, self.hosts[b].name
            )),
        }
    }

    /// Checks that `host` has an up-to-date copy of `remote`'s subscriptions (`Interest`), services
    /// and clients.
    fn check_replicas(&self, host: usize, remote: usize) -> Result<(), String> {
        let (Some(process), Some(other)) = (self.process(host), self.process(remote)) else {
            return Ok(());
        };
        let Some(peer) = process.server.cluster.peers.get(other.id()) else {
            return Err("no link".into());
        };
        let label = format!(
            "{}'s replica of {}",
            self.hosts[host].name, self.hosts[remote].name
        );
        let replicas = peer.replicas.lock();

        let replicated: BTreeMap<String, Interest> = replicas
            .interest
            .sorted()
            .into_iter()
            .map(|(k, v)| (k.clone(), v.clone()))
            .collect();
        let patterns = patterns(&other.server);
        let actual: BTreeMap<String, Interest> = patterns
            .iter()
            .map(|pattern| {
                (
                    pattern.to_string(),
                    other.server.broker.channels.interest(pattern),
                )
            })
            .filter(|(_, interest)| !interest.is_empty())
            .collect();
        if replicated != actual {
            return Err(format!(
                "{label} has interest {replicated:?}, expected {actual:?}"
            ));
        }

        let replicated: BTreeSet<String> = replicas
            .services
            .sorted()
            .into_iter()
            .map(|(k, v)| format!("{k} {v:?}"))
            .collect();
        let actual: BTreeSet<String> = offers(&other.server)
            .into_iter()
            .map(|(k, v)| format!("{k} {v:?}"))
            .collect();
        if replicated != actual {
            return Err(format!(
                "{label} has services {replicated:?}, expected {actual:?}"
            ));
        }

        let mut clients: ReplicatedTable<ClientRow> = ReplicatedTable::default();
        for client in other.server.broker.clients.all() {
            clients.set(&client.id.to_string(), Some(peers::client_row(&client)));
        }
        if process.server.cluster.peers.directory().digest(other.id()) != clients.digest() {
            return Err(format!("{label} has an outdated client table"));
        }
        Ok(())
    }

    /// Waits for convergence and then checks the guarantees that clients rely on.
    pub(crate) fn check_healed(&mut self) {
        let elapsed = self
            .run_until(CONVERGENCE_TIMEOUT, World::check_converged)
            .unwrap_or_else(|error| panic!("no convergence within 10 s: {error}"));
        trace!(self, "converged after {elapsed} µs");
        self.run_for(SEC);
        self.check_converged()
            .unwrap_or_else(|error| panic!("diverged after converging: {error}"));
        self.check_watchers();

        let probers: Vec<usize> = self
            .active_hosts()
            .into_iter()
            .map(|host| self.connect(host, Role::Prober))
            .collect();
        for prober in &probers {
            self.clients[*prober].records_replies = true;
        }
        self.run_for(SEC);
        self.check_probes(&probers);
        self.check_lists(&probers);
        self.check_services(&probers);
        // Wait longer than the longest request timeout, which is 3 seconds.
        self.run_for(SEC * 7 / 2);
        self.check_nothing_pending();
        assert!(self.checks.received_count > 0, "no messages were delivered");
    }

    /// Checks that the events received by each [`Role::Watcher`] match the clients that are
    /// actually connected.
    fn check_watchers(&self) {
        let active = self.active_hosts();
        let open: BTreeSet<Uuid> = active
            .iter()
            .filter_map(|host| self.server(*host))
            .flat_map(|server| server.broker.clients.all())
            .map(|c| c.id)
            .collect();
        let index_of = |id: &Uuid| self.checks.clients_by_id.get(id).copied();
        for host in active {
            let Some(process) = self.process(host) else {
                continue;
            };
            for client_idx in process
                .clients
                .values()
                .filter(|index| self.clients[**index].role == Role::Watcher)
            {
                let connected = &self.clients[*client_idx].deliveries.connected;
                let reported: BTreeSet<Uuid> = connected
                    .iter()
                    .filter(|(_, open)| **open)
                    .map(|(id, _)| *id)
                    .collect();
                // A watcher misses its own `opened` event, which is published before it subscribes.
                let own_id = BTreeSet::from([self.clients[*client_idx].client.id]);
                let stale: Vec<_> = reported.difference(&open).map(index_of).collect();
                let missing: Vec<_> = open
                    .difference(&reported)
                    .filter(|id| !own_id.contains(id))
                    .map(index_of)
                    .collect();
                let name = &self.hosts[host].name;
                assert!(
                    stale.is_empty(),
                    "{name} missed the closed events of clients {stale:?}"
                );
                assert!(
                    missing.is_empty(),
                    "{name} missed the opened events of clients {missing:?}"
                );
            }
        }
    }

    /// Publishes a probe message on each channel from each server, and checks that it reaches every
    /// subscriber exactly once.
    fn check_probes(&mut self, probers: &[usize]) {
        for channel in CHANNELS {
            for &prober in probers {
                for sim_client in &mut self.clients {
                    sim_client.probes.clear();
                }
                let command_id = self.send_command(
                    prober,
                    &format!(
                        r#""op":"publish","channel":"{channel}","data":{{"p":{prober},"n":{}}}"#,
                        self.time
                    ),
                );
                self.run_for(SEC / 10);
                // For each group: the number of subscribed members, and the number of copies
                // received.
                let mut groups: BTreeMap<&str, (usize, usize)> = BTreeMap::new();
                let mut expected = 0;
                for (index, sim_client) in self
                    .clients
                    .iter()
                    .enumerate()
                    .filter(|(_, sim_client)| !sim_client.disconnected)
                {
                    let subscriptions = sim_client.client.subscriptions();
                    let is_subscribed = subscriptions.iter().any(|s| s.pattern.matches(channel));
                    let received = sim_client.probes.len();
                    if let Role::Member(group) = sim_client.role {
                        let group = groups.entry(group).or_default();
                        *group = (group.0 + usize::from(is_subscribed), group.1 + received);
                        continue;
                    }
                    expected += usize::from(is_subscribed);
                    assert_eq!(
                        received,
                        usize::from(is_subscribed),
                        "client {index} received {received} copies of prober {prober}'s probe on \
                         {channel}"
                    );
                }
                for group in GROUPS {
                    let (members, received) = groups.get(group).copied().unwrap_or_default();
                    assert_eq!(
                        received,
                        members.min(1),
                        "group {group} has {members} members on {channel} and received {received} \
                         copies"
                    );
                    expected += members.min(1);
                }
                let reply = self.clients[prober]
                    .replies
                    .get(&command_id)
                    .expect("a reply to the publish");
                let subscribers = reply["ok"]["subscribers"].as_u64().expect("a number");
                // The count may exceed `expected`, because a client on another server counts once
                // for each of its matching patterns.
                assert!(
                    subscribers >= expected as u64,
                    "{subscribers} subscribers reported on {channel}, expected at least {expected}"
                );
            }
        }
    }

    fn expect_ok(&self, client_idx: usize, id: u64) -> &Value {
        let reply = self.clients[client_idx]
            .replies
            .get(&id)
            .unwrap_or_else(|| panic!("no reply {id} for {client_idx}"));
        reply
            .get("ok")
            .unwrap_or_else(|| panic!("client {client_idx} received an error: {reply}"))
    }

    /// Checks that, on every server, the `clients` and `who` commands list each client exactly
    /// once.
    fn check_lists(&mut self, probers: &[usize]) {
        let servers: Vec<_> = self
            .active_hosts()
            .into_iter()
            .filter_map(|host| self.server(host))
            .collect();
        for &prober in probers {
            let clients_command_id = self.send_command(prober, r#""op":"clients""#);
            let who_commands: Vec<_> = CHANNELS
                .iter()
                .map(|c| {
                    (
                        *c,
                        self.send_command(prober, &format!(r#""op":"who","channel":"{c}""#)),
                    )
                })
                .collect();
            self.run_for(SEC / 4);
            let list = self.expect_ok(prober, clients_command_id);
            assert!(
                list.get("missing")
                    .is_none_or(|m| m.as_array().is_some_and(Vec::is_empty)),
                "{}",
                list["missing"]
            );
            let rows = list["clients"].as_array().expect("rows");
            let mut ids: Vec<String> = rows
                .iter()
                .map(|row| row["client_id"].to_string())
                .collect();
            ids.sort();
            let mut all: Vec<String> = servers
                .iter()
                .flat_map(|server| server.broker.clients.all())
                .map(|c| format!("\"{}\"", c.id))
                .collect();
            all.sort();
            assert_eq!(
                ids.len(),
                all.len(),
                "`clients` returned the wrong number of clients"
            );
            assert!(ids == all, "`clients` returned the wrong clients");
            for (channel, who_command_id) in who_commands {
                let row_count = self.expect_ok(prober, who_command_id)["clients"]
                    .as_array()
                    .expect("rows")
                    .len();
                let is_subscribed = |sim_client: &&crate::clients::SimClient| {
                    !sim_client.disconnected
                        && sim_client
                            .client
                            .subscriptions()
                            .iter()
                            .any(|s| s.pattern.matches(channel))
                };
                assert_eq!(
                    row_count,
                    self.clients.iter().filter(is_subscribed).count(),
                    "who {channel}"
                );
            }
        }
    }

    /// Checks that every service is reachable from every server.
    fn check_services(&mut self, probers: &[usize]) {
        let servers: Vec<_> = self
            .active_hosts()
            .into_iter()
            .filter_map(|host| self.server(host))
            .collect();
        let offered: BTreeSet<String> = servers
            .iter()
            .flat_map(|server| offers(server))
            .map(|(name, _)| name.to_string())
            .collect();
        for &prober in probers {
            let command_ids: Vec<u64> = offered
                .iter()
                .map(|service| {
                    let data = format!(r#"{{"q":{}}}"#, self.rng.u32(..));
                    let command = format!(
                        r#""op":"request","service":"{service}","timeout_ms":2000,"data":{data}"#
                    );
                    self.send_command(prober, &command)
                })
                .collect();
            self.run_for(SEC / 2);
            for id in command_ids {
                self.expect_ok(prober, id);
            }
        }
    }

    /// Checks that no request or command is still waiting for a reply.
    fn check_nothing_pending(&self) {
        for host in self.active_hosts() {
            let Some(server) = self.server(host) else {
                continue;
            };
            assert_eq!(
                server.services.counts().1,
                0,
                "requests are still pending on {}",
                server.broker.name
            );
        }
        for (index, sim_client) in self
            .clients
            .iter()
            .enumerate()
            .filter(|(_, sim_client)| !sim_client.disconnected)
        {
            assert!(
                sim_client.pending.is_empty(),
                "client {index} has pending commands: {:?}",
                sim_client.pending
            );
        }
    }
}
