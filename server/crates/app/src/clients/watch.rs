//! The `watch` command, which tells clients when their copies of lists are out of date.
//!
//! A notice names only a kind of data, and the client asks for what it may see. Changes are found by
//! comparing versions once a second, so commands need not announce them.

use crate::context::{Call, Outcome, Result, Server, reply_done};
use hubbub_broker::quota::Tenant;
use hubbub_net::rt;
use hubbub_shared::encoding::Outgoing;
use hubbub_shared::protocol::error::ProtocolError;
use hubbub_store::SqlExt;
use hubbub_store::hints::{Hint, POLL_INTERVAL};
use std::sync::Arc;

/// The kinds of data that can be watched. [`SELECT_VERSIONS`] covers all but the first two.
const KINDS: [&str; 9] = [
    "clients",
    "database",
    "accounts",
    "alerts",
    "channels",
    "edits",
    "monitors",
    "paging",
    "schedules",
];

/// A kind of data with two numbers, of which one differs after a change.
type Version = (String, i64, i64);

/// Selects the [`Version`] of each kind.
const SELECT_VERSIONS: &str = "
    SELECT CASE name WHEN 'acl' THEN 'accounts' WHEN 'amendments' THEN 'edits' ELSE name END,
        version, 0 FROM feed WHERE name IN ('acl', 'amendments', 'channels')
    UNION ALL SELECT 'alerts', coalesce((SELECT max(id) FROM alert_event), 0),
        CAST(coalesce(sum(id * (round + priority + open_count) + coalesce(acked_ms, 0)), 0) AS BIGINT)
        FROM alert WHERE resolved_ms IS NULL
    UNION ALL SELECT 'monitors', coalesce(max(used), 0), (SELECT count(*) FROM monitor WHERE is_alerting)
        FROM quota_usage WHERE resource = 'monitors' AND tenant = '*'
    UNION ALL SELECT 'paging', coalesce((SELECT version FROM feed WHERE name = 'destinations'), 0),
        (SELECT count(*) FROM silence WHERE since_ms <= now_ms()) - count(*)
        FROM destination WHERE is_failing
    UNION ALL SELECT 'schedules', coalesce((SELECT max(job) FROM schedule), 0), coalesce(max(used), 0)
        FROM quota_usage WHERE resource = 'schedules' AND tenant = '*'";

/// Replaces what the caller's connection watches.
pub(crate) fn watch(call: Call<'_>) -> Result<Outcome> {
    let words = call.command.words("kinds")?;
    if !words.iter().all(|word| KINDS.contains(&&**word)) {
        let message = format!("you can watch any of: {}", KINDS.join(", "));
        return Err(ProtocolError::bad_argument(message));
    }
    let mut kinds = KINDS.to_vec();
    kinds.retain(|kind| words.iter().any(|word| word == kind));
    let reply = match &kinds[..] {
        [] => "watching nothing".to_owned(),
        kinds => format!("watching {}", kinds.join(", ")),
    };
    let client = call.caller.client()?;
    let mut watchers = call.server.watchers.lock();
    watchers.insert(client.key, (Arc::downgrade(client), kinds));
    reply_done(reply)
}

/// Starts to send the notices.
pub(crate) fn start(server: &Arc<Server>) {
    rt::spawn(follow_clients(server.clone()));
    rt::spawn(send_notices(server.clone()));
}

/// Tells all servers when the clients of this one have changed.
async fn follow_clients(server: Arc<Server>) {
    let mut last = None;
    loop {
        rt::tick(POLL_INTERVAL).await;
        let version = (
            server.broker.clients.version(),
            server.broker.channels.subscription_version(),
            server.cluster.peers.all().len(),
        );
        if last.replace(version) != Some(version) {
            server.store.hints.broadcast(Hint::Clients);
        }
    }
}

async fn send_notices(server: Arc<Server>) {
    let hints = server.store.hints.follow(Hint::Clients);
    let access = &server.access;
    let watchers = &server.watchers;
    let mut versions: Vec<Version> = Vec::new();
    loop {
        let received = hints.next().await;
        watchers
            .lock()
            .retain(|_, (client, kinds)| client.strong_count() > 0 && !kinds.is_empty());
        if watchers.lock().is_empty() {
            versions.clear();
            continue;
        }

        let mut changed = Vec::new();
        if received.contains(&Hint::Clients) {
            changed.push("clients".to_owned());
        }
        if received.contains(&Hint::Poll) {
            let store = &server.store;
            let read = store.query(Tenant::default().id, |sql| {
                sql.query::<Version>(SELECT_VERSIONS, &[])
            });
            if let Ok(latest) = read.await {
                let new = latest.iter().filter(|version| !versions.contains(version));
                changed.extend(new.map(|(kind, ..)| kind.clone()));
                changed.push("database".to_owned());
                versions = latest;
            } else {
                // Try again in the next round. Notices about clients need no database.
                rt::tick(POLL_INTERVAL).await;
                store.hints.notify_local(&Hint::Poll);
            }
        }

        let recipients = Vec::from_iter(watchers.lock().values().cloned());
        let mut turn = server.writer.turn();
        for (client, mut kinds) in recipients {
            kinds.retain(|kind| changed.iter().any(|changed| changed == kind));
            if !kinds.is_empty()
                && let Some(client) = client.upgrade()
                && let Ok(()) = access.require_any_permission(client.login().as_deref())
            {
                let notice = Outgoing::Notice("changed", &kinds.join(" "));
                server.broker.send(&client, &notice, 0, &mut turn);
            }
            turn.yield_if_needed().await;
        }
        turn.finish().await;
    }
}
