//! The background tasks of the cluster: accepting links, receiving packets, and timers. Started by [`Driver`],
//! and decides nothing.

use super::{Driver, MAX_PACKET};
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
const PACKETS_PER_TURN: usize = 64;
/// The most handshakes in progress on accepted connections: fewer than the file descriptors reserved from
/// clients, more than a cluster has servers that start at once. A guess. Beyond it, the oldest makes room: a server
/// of the cluster needs only two round trips, and strangers who keep connections open must not keep it out.
const MAX_HANDSHAKES: usize = 48;

pub(super) async fn accept_links(driver: Arc<Driver>, acceptor: Acceptor) {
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
                let (handshake, aborted) = oneshot::channel();
                handshakes.push_back(handshake);
                let driver = driver.clone();
                rt::spawn(async move {
                    let authenticated =
                        match select(aborted, isolate_task(link::accept(&driver, socket, addr))).await {
                            Either::Left(_) => None,
                            Either::Right((authenticated, _)) => authenticated,
                        };
                    if let Some((session, socket, early_data)) = authenticated {
                        link::run(driver, socket, session, early_data, false).await;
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

pub(super) async fn receive_gossip(driver: Arc<Driver>) {
    let mut packet = vec![0; MAX_PACKET + 1];
    loop {
        let received = driver.udp.recv_from(&mut packet).await;
        handle_datagram(&driver, &packet, received);
        // Waiting for a packet gives nobody a turn while there are some.
        for _ in 0..PACKETS_PER_TURN {
            match driver.udp.get_ref().recv_from(&mut packet) {
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => break,
                received => handle_datagram(&driver, &packet, received),
            }
        }
        rt::yield_now().await;
    }
}

fn handle_datagram(driver: &Arc<Driver>, packet: &[u8], received: io::Result<(usize, SocketAddr)>) {
    match received {
        Ok((length, from)) => {
            let packet = &packet[..length];
            driver.with_node(|node, now| {
                if let Err(error) = node.handle_packet(now, from, packet) {
                    driver.log_rejected_packet(from, &error, now);
                }
            });
        }
        // The kernel reports here that an earlier packet reached a closed port.
        Err(e) => log::debug!(error:% = e; "a packet was rejected"),
    }
}

pub(super) async fn run_timers(driver: Arc<Driver>) {
    loop {
        let deadline_changed = driver.deadline_changed.listen();
        let deadline = driver.node.lock().deadline();
        match deadline {
            None => deadline_changed.await,
            Some(deadline) => {
                if rt::timeout_at(deadline, deadline_changed).await.is_none() {
                    driver.with_node(|node, now| node.handle_timeout(now, fastrand::f64()));
                }
            }
        }
    }
}
