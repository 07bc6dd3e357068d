//! Simulated TCP connections between servers.
//!
//! Bytes arrive in order, but delayed and fragmented. A connection stalls while the network is cut,
//! and its two endpoints observe a close at different times.

use crate::world::{Event, MS, SEC, Time, World, trace};
use hubbub_broker::Remote;
use hubbub_broker::outbox::{Chunk, NextWrite};
use hubbub_cluster::link::arbiter::DialError;
use hubbub_cluster::link::frame::{self, Frame};
use hubbub_cluster::link::handshake::RejectCode;
use hubbub_cluster::{Member, Peer};
use hubbub_shared::RunId;
use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;

const CONNECT_TIMEOUT: Time = 3 * SEC;
const HANDSHAKE_TIMEOUT: Time = 5 * SEC;

/// A connection between two servers. Side 0 dialed and side 1 accepted.
pub(crate) struct Connection {
    endpoints: [Endpoint; 2],
}

pub(crate) struct Endpoint {
    pub host: usize,
    /// Identifies the server process that owns this endpoint.
    pub incarnation: u64,
    addr: SocketAddr,
    member: Member,
    peer: Option<Arc<Peer>>,
    state: State,
    in_flight: VecDeque<(Time, Segment)>,
    last_arrival: Time,
    /// Bytes that the host has received but the process has not yet read.
    receive_buffer: Vec<u8>,
    /// Whether a delayed read is scheduled.
    read_scheduled: bool,
    /// Whether the remote endpoint has closed.
    eof: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Open,
    /// Closed locally, but the local reader has not noticed yet.
    Closing,
    Closed,
    /// The host died without closing the connection.
    HostDown,
}

#[derive(Debug)]
enum Segment {
    /// The last message of the handshake.
    HandshakeProof,
    Bytes(Vec<u8>),
    Fin,
    Reset,
}

#[derive(Debug)]
pub(crate) struct DialAttempt {
    host: usize,
    incarnation: u64,
    from: SocketAddr,
    /// The dialing server.
    me: Member,
    /// The ID of the server that is expected at `addr`.
    to: RunId,
    addr: SocketAddr,
    started: Time,
}

impl World {
    fn random_latency(&mut self) -> Time {
        match self.rng.u32(0..100) {
            0..2 if !self.is_healed => self.rng.u64(100 * MS..800 * MS),
            _ => self.rng.u64(100..5 * MS),
        }
    }

    /// Starts a connection attempt to `addr`, where the server with the ID `to` is expected.
    pub(crate) fn dial(&mut self, host: usize, to: RunId, addr: SocketAddr) {
        let Some(process) = self.process(host) else {
            return;
        };
        let incarnation = process.incarnation;
        let me = process.node.me().clone();
        let attempt = DialAttempt {
            host,
            incarnation,
            from: self.hosts[host].addr,
            me,
            to,
            addr,
            started: self.time,
        };
        let delay = self.random_latency();
        self.enqueue(delay, None, Event::Dial(Box::new(attempt)));
    }

    /// Handles a connection attempt at the target host, which may reject it.
    pub(crate) fn handle_dial(&mut self, attempt: DialAttempt) {
        let DialAttempt {
            host,
            incarnation,
            from,
            to,
            addr,
            started,
            ..
        } = attempt;
        let fail = |world: &mut World, at: Time, failure: DialError| {
            let delay = at.saturating_sub(world.time);
            world.enqueue(
                delay,
                Some((host, incarnation)),
                Event::DialFailed(to, failure),
            );
        };
        let response_at = self.time + self.random_latency();

        if self.network.is_cut(from, addr) || self.network.is_cut(addr, from) {
            return fail(self, started + CONNECT_TIMEOUT, DialError::Unreachable);
        }
        let Some(target) = self.hosts.iter().position(|host| host.addr == addr) else {
            return fail(self, started + CONNECT_TIMEOUT, DialError::Unreachable);
        };
        let is_up = self.hosts[target].is_up;
        let Some(process) = self.process(target) else {
            return if is_up {
                fail(self, response_at, DialError::ConnectionRefused)
            } else {
                fail(self, started + CONNECT_TIMEOUT, DialError::Unreachable)
            };
        };
        if process.suspended {
            return if self.time < started + HANDSHAKE_TIMEOUT {
                self.enqueue(50 * MS, None, Event::Dial(Box::new(attempt)))
            } else {
                fail(self, response_at, DialError::Unreachable)
            };
        }
        if !self.is_healed && self.rng.u32(0..50) == 0 {
            return fail(self, response_at, DialError::Unreachable);
        }

        let Some(process) = self.process(target) else {
            return;
        };
        let member = process.node.me().clone();
        let target_incarnation = process.incarnation;
        let leaving = process.leaving;
        if member.id != to {
            return fail(
                self,
                response_at,
                DialError::Rejected(RejectCode::WrongRunId, "wrong run ID".into()),
            );
        }
        if leaving {
            return fail(
                self,
                response_at,
                DialError::Rejected(RejectCode::Draining, "draining".into()),
            );
        }
        let mut admitted = Ok(());
        self.with_node(target, |node, now| admitted = node.admit(now, &attempt.me));
        if let Err((code, message)) = admitted {
            return fail(self, response_at, DialError::Rejected(code, message));
        }

        self.last_connection_id += 1;
        let conn = self.last_connection_id;
        let new_endpoint = |host, incarnation, addr, member| Endpoint {
            host,
            incarnation,
            addr,
            member,
            peer: None,
            state: State::Open,
            in_flight: VecDeque::new(),
            last_arrival: 0,
            receive_buffer: Vec::new(),
            read_scheduled: false,
            eof: false,
        };
        let endpoints = [
            new_endpoint(host, incarnation, from, attempt.me),
            new_endpoint(target, target_incarnation, addr, member),
        ];
        self.connections.insert(conn, Connection { endpoints });
        self.enqueue(HANDSHAKE_TIMEOUT, None, Event::HandshakeTimeout(conn));
        self.enqueue(
            response_at - self.time,
            Some((host, incarnation)),
            Event::Accepted(conn),
        );
    }

    /// Delivers the handshake response to the dialing side.
    pub(crate) fn handle_accepted(&mut self, conn: u64) {
        let Some(Connection {
            endpoints: [from, to],
        }) = self.connections.get(&conn)
        else {
            return;
        };
        let host = from.host;
        let incarnation = from.incarnation;
        let id = to.member.id;
        if from.state != State::Open
            || to.state != State::Open
            || self.network.is_cut(to.addr, from.addr)
        {
            return self.enqueue(
                HANDSHAKE_TIMEOUT,
                Some((host, incarnation)),
                Event::DialFailed(id, DialError::Unreachable),
            );
        }
        self.send_segment(conn, 0, Segment::HandshakeProof);
        self.complete_handshake(conn, 0);
    }

    /// Completes the handshake on one side, which then registers the connection as a link to its
    /// peer.
    fn complete_handshake(&mut self, conn: u64, side: usize) {
        let Some(Connection { endpoints }) = self.connections.get(&conn) else {
            return;
        };
        let host = endpoints[side].host;
        let member = endpoints[1 - side].member.clone();
        let now_ms = self
            .server(host)
            .map_or(0, |server| server.cluster.clock_us(self.now(host)) / 1000);
        let Some(process) = self.process_mut(host) else {
            return;
        };
        let link = process.next_link_id();
        let peer = Arc::new(Peer::new(link, member.clone(), None));
        peer.last_received_ms.store(now_ms, Ordering::Relaxed);
        process.links.insert(link, (peer.clone(), conn, side));
        if let Some(Connection { endpoints }) = self.connections.get_mut(&conn) {
            endpoints[side].peer = Some(peer);
        }
        self.with_node(host, |node, now| {
            node.on_handshake(now, link, &member, side == 0)
        });
    }

    /// Closes the accepting side if its handshake has not completed.
    pub(crate) fn handle_handshake_timeout(&mut self, conn: u64) {
        let Some(Connection { endpoints: [_, to] }) = self.connections.get_mut(&conn) else {
            return;
        };
        if to.peer.is_none() && to.state == State::Open {
            to.state = State::Closed;
            self.send_segment(conn, 1, Segment::Fin);
        }
    }

    fn send_segment(&mut self, conn: u64, from: usize, segment: Segment) {
        let delay = self.random_latency();
        let time = self.time;
        let Some(Connection { endpoints }) = self.connections.get_mut(&conn) else {
            return;
        };
        let to = &mut endpoints[1 - from];
        to.last_arrival = to.last_arrival.max(time + delay);
        let at = to.last_arrival;
        to.in_flight.push_back((at, segment));
        self.enqueue(at - time, None, Event::SegmentArrival(conn, 1 - from));
    }

    /// Writes a peer's outbox to its connection.
    pub(crate) fn flush_peer(&mut self, host: usize, peer: &Arc<dyn Remote>) {
        let Some(process) = self.process(host) else {
            return;
        };
        let Some((_, conn, side)) = process.links.values().find(|(p, ..)| p.key == peer.key())
        else {
            return;
        };
        let conn = *conn;
        let side = *side;
        let mut written_chunk = Chunk::default();
        loop {
            let open = self
                .connections
                .get(&conn)
                .is_some_and(|connection| connection.endpoints[side].state == State::Open);
            match peer.outbox().next_chunk(written_chunk) {
                NextWrite::Idle => return,
                NextWrite::Ended if open => return self.send_segment(conn, side, Segment::Fin),
                NextWrite::Ended => return,
                NextWrite::Chunk(mut chunk) => {
                    let bytes = take_bytes(&mut chunk);
                    if open {
                        self.write(conn, side, bytes);
                    }
                    written_chunk = chunk;
                }
            }
        }
    }

    /// Writes `bytes`, occasionally split in the middle of a random frame.
    ///
    /// Some frames contain random client IDs, so frame lengths differ between runs with the same
    /// seed. To stay deterministic, this picks a frame by its index rather than by a byte offset.
    fn write(&mut self, conn: u64, side: usize, bytes: Vec<u8>) {
        let mut frame_starts = vec![0];
        while let Some(length_prefix) = bytes
            .get(frame_starts[frame_starts.len() - 1]..)
            .and_then(|rest| rest.first_chunk::<4>())
        {
            frame_starts.push(
                frame_starts[frame_starts.len() - 1]
                    + 4
                    + u32::from_be_bytes(*length_prefix) as usize,
            );
        }
        let mut rest = bytes.as_slice();
        if self.rng.u32(0..6) == 0 {
            let frame = self.rng.usize(0..frame_starts.len() - 1);
            let permille = self.rng.usize(0..1000);
            let split = frame_starts[frame]
                + 1
                + (frame_starts[frame + 1] - frame_starts[frame] - 1) * permille / 1000;
            let (first, second) = rest.split_at(split);
            self.send_segment(conn, side, Segment::Bytes(first.to_vec()));
            rest = second;
        }
        self.send_segment(conn, side, Segment::Bytes(rest.to_vec()));
    }

    /// Delivers the next in-flight segment to one side's host.
    pub(crate) fn deliver_segment(&mut self, conn: u64, side: usize) {
        let Some(Connection { endpoints }) = self.connections.get(&conn) else {
            return;
        };
        let to = &endpoints[side];
        let from = &endpoints[1 - side];
        if to.in_flight.front().is_none_or(|(at, _)| *at > self.time) {
            return;
        }
        let host = to.host;
        let incarnation = to.incarnation;
        let state = to.state;
        let suspended = self
            .process(host)
            .is_some_and(|p| p.incarnation == incarnation && p.suspended);
        // The host buffers data segments for a suspended process. All other segments wait until the
        // process resumes.
        let can_buffer = suspended && matches!(to.in_flight.front(), Some((_, Segment::Bytes(_))));
        if self.network.is_cut(from.addr, to.addr) || (suspended && !can_buffer) {
            return self.enqueue(100 * MS, None, Event::SegmentArrival(conn, side));
        }

        let host_responds = self.hosts[host].is_up || self.process(host).is_some();
        let same_addr = self.hosts[host].addr == to.addr;
        let Some(Connection { endpoints }) = self.connections.get_mut(&conn) else {
            return;
        };
        let Some((_, segment)) = endpoints[side].in_flight.pop_front() else {
            return;
        };
        match (state, segment) {
            (State::Closed | State::Closing, _) => {}
            (State::HostDown, Segment::Bytes(_)) if host_responds && same_addr => {
                self.send_segment(conn, side, Segment::Reset)
            }
            (State::HostDown, _) => {}
            (State::Open, Segment::HandshakeProof) => self.complete_handshake(conn, side),
            (State::Open, Segment::Bytes(bytes)) => {
                endpoints[side].receive_buffer.extend(bytes);
                if suspended || self.rng.u32(0..10) == 0 {
                    self.connections
                        .get_mut(&conn)
                        .expect("the connection exists")
                        .endpoints[side]
                        .read_scheduled = true;
                    let delay = self.rng.u64(MS..20 * MS);
                    self.enqueue(delay, Some((host, incarnation)), Event::Read(conn, side));
                } else if !endpoints[side].read_scheduled {
                    self.read(conn, side);
                }
            }
            (State::Open, segment) => {
                endpoints[side].eof = true;
                // A reset may overtake unread data.
                if matches!(segment, Segment::Reset) && self.rng.bool() {
                    endpoints[side].receive_buffer.clear();
                }
                if !endpoints[side].read_scheduled {
                    self.read(conn, side);
                }
            }
        }
    }

    /// Reads one side's receive buffer, and handles EOF.
    pub(crate) fn read(&mut self, conn: u64, side: usize) {
        self.handle_frames(conn, side);
        let Some(Connection { endpoints }) = self.connections.get_mut(&conn) else {
            return;
        };
        endpoints[side].read_scheduled = false;
        if endpoints[side].eof && endpoints[side].state == State::Open {
            self.handle_eof(conn, side);
        }
    }

    fn handle_frames(&mut self, conn: u64, side: usize) {
        let Some(Connection { endpoints }) = self.connections.get_mut(&conn) else {
            return;
        };
        let host = endpoints[side].host;
        let sender_incarnation = endpoints[1 - side].incarnation;
        let Some(peer) = endpoints[side].peer.clone() else {
            return;
        };
        let bytes = std::mem::take(&mut endpoints[side].receive_buffer);
        let Some(server) = self.server(host) else {
            return;
        };
        if !bytes.is_empty() {
            let now_ms = server.cluster.clock_us(self.now(host)) / 1000;
            peer.last_received_ms.store(now_ms, Ordering::Relaxed);
        }

        let mut consumed = 0;
        loop {
            let mut turn = self.begin_turn(host);
            let start = consumed;
            let mut adopted = false;
            let mut frames_left = self.rng.u32(1..5);
            while frames_left > 0 && !adopted {
                let next = frame::decode(&bytes[consumed..])
                    .unwrap_or_else(|e| panic!("invalid frame from {}: {e}", peer.name));
                let Some((frame, length)) = next else {
                    break;
                };
                consumed += length;
                frames_left -= 1;
                match frame {
                    // The peer has chosen this connection as the one link between the two servers.
                    Frame::Adopt => adopted = true,
                    frame => {
                        if let Frame::Messages(batch) = &frame {
                            self.check_batch(batch, sender_incarnation);
                        }
                        server
                            .cluster
                            .peers
                            .handle_frame(&server.broker, &peer, frame, &mut turn);
                    }
                }
            }
            self.finish_turn(host, turn);
            if adopted {
                self.with_node(host, |node, now| node.on_adopted(now, peer.link_id()));
            }
            if consumed == start {
                break;
            }
        }
        if let Some(Connection { endpoints }) = self.connections.get_mut(&conn) {
            endpoints[side]
                .receive_buffer
                .splice(..0, bytes[consumed..].iter().copied());
        }
    }

    /// Closes one side of a connection. That side's reader handles any buffered data before it
    /// notices the close.
    pub(crate) fn close_endpoint(&mut self, conn: u64, side: usize) {
        let Some(Connection { endpoints }) = self.connections.get_mut(&conn) else {
            return;
        };
        let endpoint = &mut endpoints[side];
        if endpoint.state != State::Open {
            return;
        }
        endpoint.state = State::Closing;
        if let Some(peer) = &endpoint.peer {
            peer.outbox.fail();
        }
        let owner = Some((endpoint.host, endpoint.incarnation));
        self.send_segment(conn, side, Segment::Fin);
        let delay = self.rng.u64(0..2 * MS);
        self.enqueue(delay, owner, Event::ReaderClosed(conn, side));
    }

    /// Handles the end of the stream on one side.
    pub(crate) fn handle_eof(&mut self, conn: u64, side: usize) {
        self.handle_frames(conn, side);
        let Some(Connection { endpoints }) = self.connections.get_mut(&conn) else {
            return;
        };
        let endpoint = &mut endpoints[side];
        if matches!(endpoint.state, State::Closed | State::HostDown) {
            return;
        }
        let was_open = endpoint.state == State::Open;
        endpoint.state = State::Closed;
        let host = endpoint.host;
        let peer = endpoint.peer.clone();
        if was_open {
            self.send_segment(conn, side, Segment::Fin);
        }

        let Some(peer) = peer else {
            return;
        };
        peer.outbox.fail();
        let Some(process) = self.process_mut(host) else {
            return;
        };
        process.links.remove(&peer.link_id());
        let name = self.hosts[host].name.clone();
        trace!(
            self,
            "{name}: link {} to {} closed",
            peer.link_id(),
            peer.name
        );
        self.with_node(host, |node, now| node.on_link_lost(now, peer.link_id()));
        self.finish_drain_if_links_closed(host);
    }

    /// Closes all connections of a dead process. If `silently` is set, its peers are not notified.
    pub(crate) fn drop_connections(&mut self, host: usize, incarnation: u64, silently: bool) {
        let owned: Vec<(u64, usize)> = self
            .connections
            .iter()
            .flat_map(|(id, connection)| [(*id, connection, 0), (*id, connection, 1)])
            .filter(|(_, connection, side)| {
                connection.endpoints[*side].host == host
                    && connection.endpoints[*side].incarnation == incarnation
            })
            .map(|(id, _, side)| (id, side))
            .collect();
        for (conn, side) in owned {
            let Some(Connection { endpoints }) = self.connections.get_mut(&conn) else {
                continue;
            };
            let previous_state = endpoints[side].state;
            endpoints[side].state = if silently {
                State::HostDown
            } else {
                State::Closed
            };
            if !silently && previous_state == State::Open {
                let segment = if self.rng.bool() {
                    Segment::Fin
                } else {
                    Segment::Reset
                };
                self.send_segment(conn, side, segment);
            }
        }
    }

    /// Resets a connection. The two sides observe the reset at different times.
    pub(crate) fn break_connection(&mut self, conn: u64) {
        for side in [0, 1] {
            let Some(Connection { endpoints }) = self.connections.get_mut(&conn) else {
                return;
            };
            if endpoints[side].state == State::Open && endpoints[side].peer.is_some() {
                let lost = endpoints[side].in_flight.len();
                endpoints[side].in_flight.clear();
                trace!(
                    self,
                    "connection {conn} breaks on side {side}, {lost} segments lost"
                );
                self.send_segment(conn, 1 - side, Segment::Reset);
            }
        }
    }
}

/// Returns the remaining bytes of a chunk, and marks them as written.
pub(crate) fn take_bytes(chunk: &mut Chunk) -> Vec<u8> {
    let mut bytes = Vec::new();
    while chunk.remaining() > 0 {
        let start = bytes.len();
        for slice in chunk.slices().0 {
            bytes.extend_from_slice(&slice);
        }
        chunk.advance(bytes.len() - start);
    }
    bytes
}
