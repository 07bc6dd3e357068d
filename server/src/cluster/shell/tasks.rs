//! The background tasks of the cluster: accepting links, receiving packets, and timers. Started by [`Shell`],
//! and decides nothing.

use super::{Shell, MAX_PACKET};
use crate::cluster::link;
use crate::rt::{self, Acceptor};
use crate::supervisor::isolate_task;
use futures::channel::oneshot;
use futures::future::{select, Either};
use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// Packets handled in one turn before other tasks run. A guess.
const PACKETS_A_TURN: usize = 64;
/// The most handshakes in progress on accepted connections: fewer than the file descriptors reserved from
/// clients, more than a cluster has servers that start at once. A guess. Beyond it, the oldest makes room: a server
/// of the cluster needs only two round trips, and strangers who keep connections open must not keep it out.
const MAX_HANDSHAKES: usize = 48;

pub(super) async fn accept(shell: Arc<Shell>, acceptor: Acceptor) {
    // Dropping one ends its handshake.
    let mut handshakes: VecDeque<oneshot::Sender<()>> = VecDeque::new();
    loop {
        // Accepting gives nobody a turn while connections wait.
        rt::yield_now().await;
        match acceptor.accept().await {
            Ok((socket, addr)) => {
                handshakes.retain(|handshake| !handshake.is_canceled());
                if handshakes.len() >= MAX_HANDSHAKES {
                    handshakes.pop_front();
                }
                let (handshake, displaced) = oneshot::channel();
                handshakes.push_back(handshake);
                let shell = shell.clone();
                rt::spawn(async move {
                    let proven =
                        match select(displaced, isolate_task(link::accept(&shell, socket, addr))).await {
                            Either::Left(_) => None,
                            Either::Right((proven, _)) => proven,
                        };
                    if let Some((met, socket, rest)) = proven {
                        link::run(shell, socket, met, rest, false).await;
                    }
                });
            }
            Err(e) => {
                log::warn!(error:% = e; "cannot accept a connection from a server");
                rt::sleep(Duration::from_millis(100)).await;
            }
        }
    }
}

pub(super) async fn receive(shell: Arc<Shell>) {
    let mut packet = vec![0; MAX_PACKET + 1];
    loop {
        let received = shell.udp.recv_from(&mut packet).await;
        take(&shell, &packet, received);
        // Waiting for a packet gives nobody a turn while there are some.
        for _ in 0..PACKETS_A_TURN {
            match shell.udp.get_ref().recv_from(&mut packet) {
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => break,
                received => take(&shell, &packet, received),
            }
        }
        rt::yield_now().await;
    }
}

fn take(shell: &Arc<Shell>, packet: &[u8], received: io::Result<(usize, SocketAddr)>) {
    match received {
        Ok((length, from)) => {
            let packet = &packet[..length];
            shell.with_node(|node, now| {
                if let Err(why) = node.receive(now, from, packet) {
                    shell.refused(from, &why, now);
                }
            });
        }
        // The kernel reports here that an earlier packet reached a closed port.
        Err(e) => log::debug!(error:% = e; "a packet was rejected"),
    }
}

pub(super) async fn keep_time(shell: Arc<Shell>) {
    loop {
        let sooner = shell.sooner.listen();
        let deadline = shell.node.lock().deadline();
        match deadline {
            None => sooner.await,
            Some(deadline) => {
                if rt::before(deadline, sooner).await.is_none() {
                    shell.with_node(|node, now| node.on_time(now, fastrand::f64()));
                }
            }
        }
    }
}
