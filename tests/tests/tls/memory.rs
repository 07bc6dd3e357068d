//! The buffers of TLS connections, which no quota counts, cannot stop paging unnoticed.

use super::{self_signed_certificate, session};
use hubbub_tests::flood::{MAX_MEMORY, Victim};
use hubbub_tests::{Hub, wait};
use rustls::StreamOwned;
use std::io::{self, Read, Write};
use std::net::TcpStream;

/// Opens as many connections as it can. Each sends `line`, and then leaves a TLS record unfinished.
fn hold(hub: &Hub, line: &str) -> Vec<TcpStream> {
    let open = |_| -> io::Result<TcpStream> {
        let socket = TcpStream::connect(hub.addr())?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(wait::DEFAULT_TIMEOUT))?;
        let mut stream = StreamOwned::new(session(&self_signed_certificate(hub), None), socket);
        stream.write_all(format!("{line}\n").as_bytes())?;
        stream.read_exact(&mut [0; 2])?;
        let record = [&b"\x17\x03\x03\x40\x00"[..], &[0; 16_000]].concat();
        stream.sock.write_all(&record)?;
        Ok(stream.sock)
    };
    (0..2_000).flat_map(open).collect()
}

#[test]
#[ignore = "slow system test"]
fn authorized_strangers_leave_memory_for_new_senders() {
    let victim = Victim::start();
    let mut operator = victim.hub.operator();
    operator.call("allow everyone up* write").ok();
    let _held = hold(&victim.hub, "ping");
    assert!(victim.hub.stat("memory_bytes") > MAX_MEMORY / 3);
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
