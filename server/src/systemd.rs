//! What systemd and the server tell each other: the sockets that systemd holds, whether the server is ready, and that it
//! still runs. Without systemd, all of it does nothing.

use crate::rt;
use chrono::Utc;
use hubbub_hub::Hub;
use listenfd::ListenFd;
use sd_notify::NotifyState;
use std::io;
use std::net::TcpListener;
use std::sync::Arc;
use std::time::Duration;

/// How often the status changes that `systemctl status` shows. A guess.
const STATUS_INTERVAL: Duration = Duration::from_secs(10);

/// Takes the sockets that systemd has opened for this process. Call it before any thread starts, because it reads the
/// environment and removes what it has read.
pub fn take_listeners() -> io::Result<Vec<TcpListener>> {
    let mut fds = ListenFd::from_env();
    (0..fds.len()).filter_map(|index| fds.take_tcp_listener(index).transpose()).collect()
}

/// Tells systemd something, if it has started this process.
pub fn notify(states: &[NotifyState<'_>]) {
    if let Err(error) = sd_notify::notify(states) {
        log::warn!(error:% = error; "cannot reach systemd");
    }
}

/// Tells that the server is ready or has ended a reload, what it is doing from time to time, and that it still runs as
/// often as systemd's watchdog wants to hear it.
pub async fn report_status(hub: Arc<Hub>) {
    if std::env::var_os("NOTIFY_SOCKET").is_none() {
        return;
    }
    let interval = sd_notify::watchdog_enabled().map_or(STATUS_INTERVAL, |limit| STATUS_INTERVAL.min(limit / 3));
    let (mut last_messages, mut last_report) = (hub.counters.messages_in.get(), Utc::now());
    loop {
        let (messages, now) = (hub.counters.messages_in.get(), Utc::now());
        let seconds = (now - last_report).num_milliseconds().max(1) as f64 / 1000.0;
        let rate = (messages - last_messages) as f64 / seconds;
        (last_messages, last_report) = (messages, now);
        let prefix = if hub.is_draining() { "stopping: " } else { "" };
        let status = format!("{prefix}{} clients, {rate:.0} messages/s", hub.clients.count());
        notify(&[NotifyState::Status(&status), NotifyState::Watchdog]);
        rt::sleep(interval).await;
    }
}
