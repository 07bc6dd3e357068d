//! The tasks that end the connections and permissions that are no longer valid, and that tell people
//! of suspicious logins.

use super::db::logins;
use super::passwords::Suspicion;
use crate::context::{Result, Server};
use crate::paging::delivery::{SecurityNotice, Wakeups};
use crate::schedules::scheduler;
use hubbub_auth::records::Account;
use hubbub_auth::throttle::SUSTAINED_GUESSES;
use hubbub_net::rt;
use hubbub_shared::clock;
use hubbub_store::hints::POLL_INTERVAL;
use std::sync::Arc;
use std::time::Duration;

/// The longest that [`enforce_acls`] sleeps before it checks the time again. This limits how late it
/// wakes up if the wall clock is changed or the machine is suspended.
const MAX_SLEEP: Duration = Duration::from_secs(60);

/// Starts the tasks, and keeps the cache of access control in step with the database.
pub(crate) fn start(server: &Arc<Server>) {
    rt::spawn(expire_provisional(server.clone()));
    rt::spawn(enforce_acls(server.clone()));
    rt::spawn(report_suspicions(server.clone()));
    server.accounts.acl.start(server);
}

async fn report_suspicions(server: Arc<Server>) {
    loop {
        rt::tick(POLL_INTERVAL).await;
        for (name, suspicion) in server.accounts.passwords.take_suspicions() {
            // If this fails, the log still has the attempts.
            let _ = tell_owner(&server, name, suspicion).await;
        }
    }
}

/// Tells the owner of the account with this case-folded name, unless any server has within a day.
async fn tell_owner(server: &Server, name: String, suspicion: Suspicion) -> Result<()> {
    let Some(account) = server.access.cache().account(&name).map(Account::id) else {
        return Ok(());
    };
    let text = match suspicion {
        Suspicion::Guessing => format!(
            "Somebody may be guessing your password: {SUSTAINED_GUESSES} different wrong ones were \
             tried within a day. If that was not you, make sure that your password is long and \
             used nowhere else, and that two-factor authentication is on."
        ),
        Suspicion::MissingCode { protocol, addr } => format!(
            "A login from {addr} ({protocol}) had your correct password but no code, and was \
             refused. If that is your script or device, give it a token. If that was not you, \
             change your password now."
        ),
    };
    let notice = SecurityNotice { account, text };
    let delivery = server.delivery.clone();
    let commit = server.store.transact(move |sql| {
        let sql = sql.lock_hub()?;
        let mut wakeups = Wakeups::default();
        let is_news = match suspicion {
            Suspicion::Guessing => logins::mark_guessing_reported(sql, &name)?,
            Suspicion::MissingCode { .. } => logins::mark_missing_code_reported(sql, &name)?,
        };
        if is_news {
            let table = delivery.current_table(sql)?;
            notice.send(sql, &table, None, &mut wakeups)?;
        }
        Ok(wakeups)
    });
    server.delivery.wake(commit.await?);
    Ok(())
}

/// Closes provisional connections, which have not logged in yet, when their login timeout expires.
async fn expire_provisional(server: Arc<Server>) {
    const INTERVAL: Duration = Duration::from_millis(500);
    loop {
        // The memory for provisional connections shrinks as other connections use more.
        server.writer.trim_provisional();
        let added = server.broker.provisional.added.listen();
        let clients = server.broker.provisional.connections();
        if clients.is_empty() {
            added.await;
        }
        let mut turn = server.writer.turn();
        for client in clients {
            server.expire_provisional(&client, &mut turn);
            turn.yield_if_needed().await;
        }
        turn.finish().await;
        rt::sleep(INTERVAL).await;
    }
}

/// Re-authorizes connected clients after ACL changes and token expiry.
async fn enforce_acls(server: Arc<Server>) {
    // The first iteration always runs, in case the server crashed between a revocation and its
    // cleanup.
    let mut acl_version = None;
    let mut next_expiry = None;
    loop {
        let changed = server.access.changed.listen();
        let mut turn = server.writer.turn();
        let waiters = Arc::new(server.accounts.acl.take_enforcement_waiters());
        let now = turn.now.wall;
        let has_expired = next_expiry.is_some_and(|at| at <= now);
        next_expiry = server.access.cache().next_expiry(now);
        if has_expired || acl_version != Some(server.access.acl_version(None)) {
            acl_version = Some(server.access.acl_version(None));
            rt::spawn(scheduler::delete_revoked(server.clone(), waiters.clone()));
            for client in server.broker.clients.all() {
                server.enforce_acl(&client, &mut turn);
                turn.yield_if_needed().await;
            }
        }
        // ACL changes that wait for enforcement complete when both this task and `delete_revoked`
        // have dropped `waiters`.
        drop(waiters);
        turn.finish().await;
        let remaining = next_expiry.map_or(MAX_SLEEP, |at| at.since(clock::timestamp()));
        rt::timeout_at(clock::now() + remaining.min(MAX_SLEEP), changed).await;
    }
}
