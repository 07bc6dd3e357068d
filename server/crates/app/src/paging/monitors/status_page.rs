//! Keeps the content of the public status page in memory, so that a visit reads nothing.

use super::monitor::Monitor;
use super::uptime::{self, UptimePeriod};
use super::{db, history, status};
use crate::context::{Result, Server, SqlResult};
use crate::paging::health::liveness;
use hubbub_broker::quota::Tenant;
use hubbub_net::rt;
use hubbub_shared::names::Pattern;
use hubbub_shared::protocol::delivery::MonitorState;
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::uptime::{PublicMonitor, PublicState, StatusPage};
use hubbub_shared::{Timestamp, clock};
use hubbub_store::Sql;
use std::sync::Arc;
use std::time::Duration;

const REFRESH_INTERVAL: Duration = Duration::from_secs(5);
/// The shortest interval between two refreshes while monitors are being changed.
const MIN_REFRESH_INTERVAL: Duration = Duration::from_millis(250);
/// The age at which the page says that it is out of date.
const MAX_AGE: Duration = Duration::from_secs(20);

/// Refreshes the page while any monitor is public. Never returns.
pub(crate) async fn keep_current(server: Arc<Server>) {
    let cache = &server.effects.monitors;
    let current = &server.paging.status_page;
    loop {
        let changed = cache.changed.listen();
        let names = cache.public();
        if names.is_empty() {
            *current.lock() = None;
            changed.await;
            continue;
        }

        let started = clock::now();
        let reader = server.clone();
        // A server that cannot write has not recorded the latest checks.
        if server.delivery.is_available() {
            let tenant = Tenant::default().id;
            let read = (server.store).query(tenant, move |sql| load(sql, &reader, &names));
            if let Ok(page) = read.await {
                *current.lock() = Some((started, Arc::new(page)));
            }
        }
        rt::sleep(MIN_REFRESH_INTERVAL).await;
        rt::timeout_at(started + REFRESH_INTERVAL, changed).await;
    }
}

impl Server {
    /// Returns the content of the status page, or `None` if no monitor is public. It is the same
    /// allocation until it changes. Fails with `storage` until it has been read once.
    pub fn status_page(&self) -> Result<Option<Arc<StatusPage>>> {
        let mut current = self.paging.status_page.lock();
        let Some((read_at, page)) = &mut *current else {
            if self.effects.monitors.public().is_empty() {
                return Ok(None);
            }
            let message = "the status page is not ready yet; try again";
            return Err(ProtocolError::new(Code::Storage, message));
        };
        if !page.stale && clock::since(*read_at) > MAX_AGE {
            let mut stale = StatusPage::clone(page);
            stale.stale = true;
            for monitor in &mut stale.monitors {
                monitor.state = PublicState::Unknown;
            }
            *page = Arc::new(stale);
        }
        Ok(Some(page.clone()))
    }
}

/// Reads the public monitors of the channels and patterns with these `names`.
fn load(sql: &mut dyn Sql, server: &Server, names: &[String]) -> SqlResult<StatusPage> {
    let now = hubbub_store::now(sql)?;
    let patterns = server.effects.monitors.current_patterns(sql)?;
    let outages = liveness::outages(sql)?;
    let period = UptimePeriod::load(sql, uptime::DEFAULT_SPAN, now)?;
    let table = server.delivery.table();

    let mut monitors = Vec::new();
    for row in db::load(sql, names)? {
        let Some(listing) = row.definition.listing.clone() else {
            continue;
        };
        let rows = if row.definition.source.is_pattern() {
            let mut devices = db::matching(sql, &Pattern::parse(&row.definition.channel)?)?;
            devices.retain(|device| patterns.covers(&row.definition, device));
            db::load(sql, &devices)?
        } else {
            vec![row]
        };

        let mut channels = Vec::new();
        let mut states = Vec::new();
        for row in rows {
            let mut monitor = patterns.complete(row, now);
            status::anticipate(&mut monitor, &outages, now);
            states.push(match table.silence(&monitor.definition.channel, now) {
                Some(_) => PublicState::Maintenance,
                None => public_state(&monitor, now),
            });
            channels.push(monitor.definition.channel);
        }
        monitors.push(PublicMonitor {
            name: listing.name,
            state: states.into_iter().min().unwrap_or(PublicState::Unknown),
            note: listing.note,
            uptime: period.describe(&period.tally(sql, &server.access, &channels)?),
        });
    }
    monitors.sort_by_cached_key(|monitor| monitor.name.to_lowercase());
    Ok(StatusPage {
        updated_at: now,
        stale: false,
        monitors,
    })
}

fn public_state(monitor: &Monitor, now: Timestamp) -> PublicState {
    match (history::is_up(monitor, now), status::status(monitor, now).0) {
        (None, _) => PublicState::Unknown,
        (Some(true), MonitorState::Late) if monitor.definition.is_probe() => PublicState::Unknown,
        (Some(false), MonitorState::Down) => PublicState::Down,
        (Some(false), _) | (_, MonitorState::Down) => PublicState::Unstable,
        (Some(true), _) => PublicState::Up,
    }
}
