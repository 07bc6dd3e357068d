//! Keeps the content of the public status page in memory, so that a visit reads nothing.

use super::fleet::Fleets;
use super::uptime::{self, UptimePeriod};
use super::{db, status};
use crate::context::{Result, Server, SqlResult};
use crate::paging::health::liveness;
use hubbub_net::rt;
use hubbub_shared::clock;
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::uptime::{PublicMonitor, PublicState, StatusPage};
use hubbub_store::Reader;
use std::sync::Arc;
use std::time::Duration;

const REFRESH_INTERVAL: Duration = Duration::from_secs(5);
/// The shortest interval between two refreshes while monitors are being changed.
const MIN_REFRESH_INTERVAL: Duration = Duration::from_millis(250);
/// The age at which the page says that it is out of date.
const MAX_AGE: Duration = Duration::from_secs(20);
/// The page reads as a tenant of its own, so that it does not wait for the operator's searches.
const TENANT: u64 = u64::MAX;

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
            let read = (server.store).scan(TENANT, move |sql| load(sql, &reader, &names));
            if let Ok(page) = read.await {
                *current.lock() = Some((started, Arc::new(page)));
            }
        }
        // While many monitors are being changed, a long page takes only a tenth of a thread.
        let pause = 10 * clock::since(started);
        rt::sleep(pause.clamp(MIN_REFRESH_INTERVAL, REFRESH_INTERVAL)).await;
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
fn load(sql: &mut dyn Reader, server: &Server, names: &[String]) -> SqlResult<StatusPage> {
    let now = hubbub_store::now(sql)?;
    let patterns = server.effects.monitors.current_patterns(sql)?;
    let outages = liveness::outages(sql)?;
    let period = UptimePeriod::load(sql, now - uptime::DEFAULT_SPAN..now)?;
    let table = server.delivery.table();
    let shown = |channel: &str, state: PublicState| match table.silence(channel, now) {
        Some(_) => PublicState::Maintenance,
        None => state,
    };

    let mut fleets = Fleets::new(&server.effects.monitors, &server.access, now);
    let mut monitors = Vec::new();
    for row in db::load(sql, names)? {
        let Some(listing) = row.definition.listing.clone() else {
            continue;
        };
        let channel = row.definition.channel.clone();
        let (state, uptime) = if row.definition.source.is_pattern() {
            fleets.read(sql, &channel, |fleet| {
                let states = fleet
                    .public_states()
                    .map(|(device, state)| shown(device, state));
                (
                    states.min().unwrap_or(PublicState::Unknown),
                    fleet.uptime(&period),
                )
            })?
        } else {
            let mut monitor = patterns.complete(row, now);
            status::anticipate(&mut monitor, &outages, now);
            let state = shown(&channel, status::public_state(&monitor, now));
            (
                state,
                period.uptimes(sql, &server.access, &[channel])?.remove(0),
            )
        };
        monitors.push(PublicMonitor {
            name: listing.name,
            state,
            note: listing.note,
            uptime,
        });
    }
    monitors.sort_by_cached_key(|monitor| monitor.name.to_lowercase());
    Ok(StatusPage {
        updated_at: now,
        stale: false,
        monitors,
    })
}
