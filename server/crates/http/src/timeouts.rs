//! Enforces `--idle-timeout` and `--stall-timeout` on an HTTP connection.

use super::transport::SharedSocket;
use hubbub_net::rt::LazyTimer;
use hubbub_net::writer::{SocketWriter, WriteTarget};
use hubbub_shared::clock;
use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

/// Fails when the client has read nothing for `--stall-timeout`. If `may_idle_out` is set, also
/// returns when it has sent no request for `--idle-timeout`.
///
/// Activity on `socket` does not wake the future, so poll it after each use of the socket.
pub(super) async fn expire(
    socket: &SharedSocket,
    writer: &Arc<SocketWriter>,
    may_idle_out: bool,
) -> Result<(), &'static str> {
    let client = &socket.client;
    let idle_timeout = Duration::from_secs(socket.broker.limits.idle_timeout_s);
    let stall_timeout = Duration::from_secs(socket.broker.limits.stall_timeout_s);
    let mut timer = LazyTimer::default();
    let mut progress_at_close = None;
    loop {
        let expired = poll_fn(|context| {
            let activity = socket.activity.lock();
            let deadline = if !activity.is_write_blocked {
                may_idle_out.then(|| activity.last_progress + idle_timeout)
            } else if client.outbox.is_open() {
                Some(activity.last_progress + stall_timeout)
            } else {
                // A client that the hub has closed cannot extend its time by reading slowly.
                Some(*progress_at_close.get_or_insert(activity.last_progress) + stall_timeout)
            };
            timer.poll(deadline, context)
        });
        expired.await;

        if socket.activity.lock().is_write_blocked {
            client.on_stalled(writer, stall_timeout);
            return Err("connection timed out");
        }
        if !client.is_waiting() && client.outbox.queued() == 0 {
            // Browsers open connections speculatively, so an idle timeout is not an error.
            return Ok(());
        }
        socket.activity.lock().last_progress = clock::now();
    }
}
