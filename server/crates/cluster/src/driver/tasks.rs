//! The driver's loops, which accept TCP links from other servers, receive gossip and fire timers.

use super::{MAX_PACKET, NodeDriver};
use crate::{link, timeline};
use futures::channel::oneshot;
use hubbub_net::rt::{self, Acceptor};
use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// The number of packets processed before yielding to other tasks.
const PACKETS_PER_YIELD: usize = 64;
/// The maximum number of concurrent inbound handshakes. Their sockets fit within the file
/// descriptors that the server keeps free of clients.
///
/// At the limit, the oldest handshake is aborted. A real peer finishes its handshake in two round
/// trips, so idle connections cannot lock it out.
const MAX_HANDSHAKES: usize = 48;

pub(super) async fn accept_links(driver: Arc<NodeDriver>, acceptor: Acceptor) {
    // Dropping a sender aborts its handshake.
    let mut handshakes: VecDeque<oneshot::Sender<()>> = VecDeque::new();
    loop {
        // `accept` does not yield while connections are pending.
        rt::yield_now().await;
        match acceptor.accept().await {
            Ok((socket, addr)) => {
                handshakes.retain(|handshake| !handshake.is_canceled());
                if handshakes.len() >= MAX_HANDSHAKES {
                    handshakes.pop_front();
                }
                let (abort_handle, aborted) = oneshot::channel();
                handshakes.push_back(abort_handle);
                rt::spawn(link::accept(driver.clone(), socket, addr, aborted));
            }
            Err(e) => {
                log::warn!(error:% = e; "cannot accept a peer connection");
                rt::sleep(Duration::from_millis(100)).await;
            }
        }
    }
}

pub(super) async fn receive_gossip(driver: Arc<NodeDriver>) {
    let mut packet = vec![0; MAX_PACKET + 1];
    loop {
        let received = driver.udp.recv_from(&mut packet).await;
        handle_datagram(&driver, &packet, received);
        // `recv_from` does not yield while packets are pending, so read a bounded number and yield
        // explicitly.
        for _ in 0..PACKETS_PER_YIELD {
            match driver.udp.get_ref().recv_from(&mut packet) {
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => break,
                received => handle_datagram(&driver, &packet, received),
            }
        }
        rt::yield_now().await;
    }
}

fn handle_datagram(
    driver: &Arc<NodeDriver>,
    packet: &[u8],
    received: io::Result<(usize, SocketAddr)>,
) {
    match received {
        Ok((length, from)) => {
            let packet = &packet[..length];
            driver.with_node(|node, now| {
                let Err(error) = node.handle_packet(now, from, packet) else {
                    return;
                };
                // A packet that is not gossip may be a starting server's timeline query.
                let newest = driver.store.as_ref().and_then(|store| store.fence.newest());
                match newest.and_then(|newest| timeline::answer(&driver.keys, packet, newest)) {
                    Some(answer) => drop(driver.udp.get_ref().send_to(&answer, from)),
                    None => driver.log_rejected_packet(from, &error, now),
                }
            });
        }
        // ICMP errors for earlier packets, such as a closed port, surface here.
        Err(e) => log::debug!(error:% = e; "cannot receive a packet"),
    }
}

pub(super) async fn run_timers(driver: Arc<NodeDriver>) {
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
