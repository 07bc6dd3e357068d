//! The buffers of TLS connections, which no quota counts, cannot stop paging unnoticed.

use super::{self_signed_certificate, session};
use hubbub_tests::flood::{MAX_MEMORY, Victim};
use hubbub_tests::{Hub, wait};
use rustls::StreamOwned;
use std::io::{self, Read, Write};
use std::net::TcpStream;

/// Opens connections that send `line`. Then each leaves a TLS record unfinished.
fn hold(hub: &Hub, line: &str) -> Vec<TcpStream> {
    let open = |_| -> io::Result<TcpStream> {
        let socket = TcpStream::connect(hub.addr())?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(wait::DEFAULT_TIMEOUT))?;
        let mut stream = StreamOwned::new(session(&self_signed_certificate(hub), None), socket);
        stream.write_all(format!("{line}\n").as_bytes())?;
        stream.read_exact(&mut [0; 2])?;
        Ok(stream.sock)
    };
    let mut sockets = Vec::from_iter((0..1_500).map(open).map(Result::unwrap));
    let record = [&b"\x17\x03\x03\x40\x00"[..], &[0; 16_000]].concat();
    for socket in &mut sockets {
        // The hub may have evicted it.
        let _ = socket.write_all(&record);
    }
    sockets
}

#[test]
#[ignore = "slow system test"]
fn authorized_strangers_leave_memory_for_new_senders() {
    let victim = Victim::start();
    let mut operator = victim.hub.operator();
    operator.call("allow everyone status read").ok();
    let _held = hold(&victim.hub, "subscribe status");
    wait::until("the hub to make room", || {
        let stats = operator.call("stats");
        let stat = |key: &str| stats.json()[key].as_u64().unwrap();
        (stat("clients") < 1_200 && stat("memory_bytes") < MAX_MEMORY / 5 * 2).then_some(())
    });
    victim.page("disk");
}

#[test]
#[ignore = "slow system test"]
fn paging_is_unhealthy_while_no_sender_has_memory() {
    let victim = Victim::start();
    let mut operator = victim.hub.operator();
    let _held = hold(&victim.hub, &format!("login {}", victim.hub.token()));
    wait::until("the paging health to fail", || {
        let stats = operator.call("stats").raw_json().to_string();
        stats.contains("no memory left").then_some(())
    });
}
