//! Heartbeats: once a second, sends one to all linked servers, reports this server's load, and closes dead
//! links. Started by [`Shell`].

use super::{seen, Shell};
use crate::cluster::Load;
use crate::rt;
use hubbub_hub::{Batch, Now};
use std::sync::atomic::Ordering;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How often to send heartbeats and report the load.
const HEARTBEAT: Duration = Duration::from_secs(1);
/// A link that has been silent for this long counts as dead. Five heartbeats.
const SILENT: Duration = Duration::from_secs(5);
/// If a heartbeat is this late, our own process was suspended and the peers were not silent.
const PAUSED: Duration = Duration::from_millis(2_500);

/// Runs for ever.
pub(super) async fn send_heartbeats(shell: Arc<Shell>) {
    let (mut last, mut cpu) = (Instant::now(), cpu_time());
    loop {
        rt::sleep(HEARTBEAT).await;
        let now = Now::read();
        let elapsed = now.instant.saturating_duration_since(last);
        let used = cpu_time();
        let per_mille = (used.saturating_sub(cpu)).as_secs_f64() / elapsed.as_secs_f64().max(1e-3) * 1e3;
        (last, cpu) = (now.instant, used);
        let now_ms = shell.clock_ms();
        for peer in shell.servers.peers.all() {
            if elapsed > PAUSED {
                peer.heard_ms.store(now_ms, Ordering::Relaxed);
            } else if now_ms.saturating_sub(peer.heard_ms.load(Ordering::Relaxed)) > SILENT.as_millis() as u64
            {
                log::warn!(server = &*peer.name; "no heartbeat for {} s; replacing the link", SILENT.as_secs());
                peer.end();
            }
        }
        let mut batch = Batch::new(now);
        shell.servers.peers.send_heartbeat(&shell.writer.hub, shell.servers.clock_us(now), &mut batch);
        shell.writer.finish(batch).await;
        let load = load(&shell, per_mille as u16, now);
        shell.servers.set_load(load);
        shell.with_node(|node, now| {
            node.set_load(now, load);
            shell.servers.see(seen(node, now));
        });
    }
}

/// CPU time of this process so far, from the kernel's 10 ms ticks (proc(5), fields 14 and 15).
fn cpu_time() -> Duration {
    let stat = std::fs::read_to_string("/proc/self/stat").unwrap_or_default();
    // The process name, in parentheses, may contain anything.
    let fields = stat.rsplit_once(')').map_or("", |(_, fields)| fields);
    let ticks: u64 = fields.split_whitespace().skip(11).take(2).filter_map(|n| n.parse::<u64>().ok()).sum();
    Duration::from_millis(10 * ticks)
}

pub(super) fn load(shell: &Shell, cpu: u16, now: Now) -> Load {
    let (hub, servers) = (&shell.hub, &shell.servers);
    let clients = hub.clients.all();
    Load {
        at: 0, // set when it is gossiped
        clients: clients.len() as u32,
        max_clients: u32::try_from(hub.limits.max_clients).unwrap_or(u32::MAX),
        channels: hub.channels.count() as u32,
        queued: clients.iter().map(|client| client.outbox.queued() as u64).sum(),
        cpu,
        uptime_s: servers.uptime_s(now) as u32,
        draining: hub.is_draining() || servers.is_leaving(),
    }
}
