//! Links between the servers. They carry the real frames, but a perfect failure detector replaces
//! gossip and handshakes, which have a simulation of their own in `server/tests/simulation`.

use crate::executor::{self, ProcessId};
use crate::{Pipe, SECOND};
use hubbub_broker::{Now, TurnContext};
use hubbub_cluster::link::frame;
use hubbub_cluster::membership::MemberState;
use hubbub_cluster::view::MemberStatus;
use hubbub_cluster::{ClusterView, Load, Member, Peer};
use hubbub_net::rt;
use hubbub_net::writer::SocketWriter;
use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// The running servers.
#[derive(Default)]
pub(crate) struct Mesh(RefCell<Vec<Rc<Host>>>);

/// A running server's place in the network.
pub(crate) struct Host {
    pub process: ProcessId,
    pub member: Member,
    pub view: Arc<ClusterView>,
    pub writer: Arc<SocketWriter>,
    /// A handle to each connection, so that a crash can close them all.
    pub connections: RefCell<Vec<Pipe>>,
}

impl Mesh {
    pub(crate) fn join(&self, host: &Rc<Host>) {
        for other in self.0.borrow().iter() {
            link(host, other);
        }
        self.0.borrow_mut().push(host.clone());
        self.update_members();
    }

    pub(crate) fn leave(&self, host: &Host) {
        host.connections.take();
        self.0
            .borrow_mut()
            .retain(|other| other.process != host.process);
        self.update_members();
        for other in self.0.borrow().iter().cloned() {
            let Member { id, name, .. } = host.member.clone();
            other.process.spawn(async move {
                rt::sleep(SECOND / 10).await;
                other
                    .turn(|turn| {
                        other.view.peers.remove_server(
                            &other.writer.broker,
                            id,
                            &name,
                            "server-lost",
                            turn,
                        )
                    })
                    .await;
            });
        }
    }

    /// Returns the time until a server is running: zero if one is, and `None` if all have exited.
    pub(crate) fn downtime(&self) -> Option<Duration> {
        self.0
            .borrow()
            .iter()
            .map(|host| host.process.remaining_pause())
            .min()
    }

    pub(crate) fn partition(&self) {
        for peer in self
            .0
            .borrow()
            .iter()
            .flat_map(|host| host.view.peers.all())
        {
            peer.close();
        }
    }

    pub(crate) fn heal(&self) {
        let hosts = self.0.borrow();
        for (index, host) in hosts.iter().enumerate() {
            for other in &hosts[..index] {
                if host.view.peers.get(other.member.id).is_none() {
                    link(host, other);
                }
            }
        }
    }

    fn update_members(&self) {
        let hosts = self.0.borrow();
        let now = Now::read();
        let status = |host: &Rc<Host>| MemberStatus {
            member: host.member.clone(),
            state: MemberState::Alive,
            load: Load {
                uptime_s: host.view.uptime_s(now) as u32,
                ..Load::default()
            },
            updated: now,
        };
        for host in hosts.iter() {
            let others = hosts.iter().filter(|other| other.process != host.process);
            host.view.set_members(others.map(status).collect());
        }
    }
}

fn link(first: &Rc<Host>, second: &Rc<Host>) {
    let pipe = Pipe::default();
    for (host, other, remote_end) in [(first, second, pipe.opposite()), (second, first, pipe)] {
        let stream = Box::new(remote_end.opposite());
        let peer = Peer::new(executor::next_id(), other.member.clone(), Some(stream));
        host.process
            .spawn(host.clone().run_link(Arc::new(peer), remote_end.opposite()));
        host.connections.borrow_mut().push(remote_end);
    }
}

impl Host {
    async fn turn<T>(&self, work: impl FnOnce(&mut TurnContext) -> T) -> T {
        let mut turn = self.writer.turn();
        let output = work(&mut turn);
        turn.finish().await;
        output
    }

    pub(crate) async fn send_heartbeats(self: Rc<Self>) {
        let view = &self.view;
        loop {
            rt::sleep(SECOND).await;
            self.turn(|turn| {
                view.peers
                    .send_heartbeat(&self.writer.broker, view.clock_us(turn.now), turn)
            })
            .await;
        }
    }

    async fn run_link(self: Rc<Self>, peer: Arc<Peer>, pipe: Pipe) {
        let broker = &self.writer.broker;
        let peers = &self.view.peers;
        self.turn(|turn| peers.activate(broker, &peer, turn)).await;

        let mut input = Vec::new();
        while pipe.receive(&mut input).await.is_some() {
            self.writer.input_gate.wait().await;
            let mut consumed = 0;
            while let Some((frame, length)) =
                frame::decode(&input[consumed..]).expect("invalid frame")
            {
                self.turn(|turn| peers.handle_frame(broker, &peer, frame, turn))
                    .await;
                consumed += length;
            }
            input.drain(..consumed);
            while self
                .turn(|turn| peers.send_snapshot(broker, &peer, turn))
                .await
            {
                rt::yield_now().await;
            }
        }

        peer.close();
        self.turn(|turn| peers.deactivate(broker, &peer, turn))
            .await;
    }
}
