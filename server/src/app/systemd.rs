//! systemd integration: socket activation, readiness notification and the watchdog. Does nothing
//! when not running under systemd.

use hubbub_broker::Broker;
use hubbub_net::rt;
use hubbub_shared::clock;
use listenfd::ListenFd;
use sd_notify::NotifyState;
use std::io;
use std::net::TcpListener;
use std::sync::Arc;
use std::time::Duration;

/// How often the status line of `systemctl status` is updated.
const STATUS_INTERVAL: Duration = Duration::from_secs(10);

/// Takes the listeners passed by socket activation. Modifies the environment, so it must be called
/// before any thread starts.
pub fn take_listeners() -> io::Result<Vec<TcpListener>> {
    let mut fds = ListenFd::from_env();
    (0..fds.len())
        .filter_map(|index| fds.take_tcp_listener(index).transpose())
        .collect()
}

/// Sends a notification to systemd, if it started this process.
pub fn notify(states: &[NotifyState<'_>]) {
    if let Err(error) = sd_notify::notify(states) {
        log::warn!(error:% = error; "cannot notify systemd");
    }
}

/// Periodically sends a status line and a watchdog keep-alive to systemd.
pub async fn report_status(broker: Arc<Broker>) {
    if std::env::var_os("NOTIFY_SOCKET").is_none() {
        return;
    }
    let interval = sd_notify::watchdog_enabled()
        .map_or(STATUS_INTERVAL, |limit| STATUS_INTERVAL.min(limit / 3));
    let mut last_messages = broker.counters.messages_in.get();
    let mut last_report = clock::local().to_utc();
    loop {
        let messages = broker.counters.messages_in.get();
        let now = clock::local().to_utc();
        let seconds = (now - last_report).num_milliseconds().max(1) as f64 / 1000.0;
        let rate = (messages - last_messages) as f64 / seconds;
        (last_messages, last_report) = (messages, now);
        let prefix = if broker.is_draining() {
            "stopping: "
        } else {
            ""
        };
        let status = format!(
            "{prefix}{} clients, {rate:.0} messages/s",
            broker.clients.count()
        );
        notify(&[NotifyState::Status(&status), NotifyState::Watchdog]);
        rt::sleep(interval).await;
    }
}
