//! Reminds people once a day of the alerts that they have acknowledged, and that are still unresolved.

use super::db::{self, Alert};
use super::escalation::Pager;
use super::transition;
use crate::paging::delivery::destination::authorize_person;
use crate::paging::delivery::{DeliveryTable, Notice};
use crate::paging::time::DAY_MS;
use hubbub_auth::AccessControl;
use hubbub_broker::AccountId;
use hubbub_shared::Timestamp;
use hubbub_shared::encoding::text::approximate_duration;
use hubbub_shared::names::{HUB_ALERTS, display_name};
use hubbub_store::Error;
use std::time::Duration;

/// The number of alerts that a reminder names.
const MAX_LISTED: usize = 10;

/// Returns when the next reminder of an alert is due. There is none if its acknowledgment expires,
/// or if it is the hub's own, which pages again when it gets worse.
pub(crate) fn due_at(alert: &Alert) -> Option<Timestamp> {
    if alert.resolved_at.is_some() || alert.acked_until.is_some() || alert.channel == HUB_ALERTS {
        return None;
    }
    let reminded_at = alert.reminded_at.unwrap_or(Timestamp::EPOCH);
    Some(alert.acked_at?.max(reminded_at).add_ms(DAY_MS))
}

/// Sends one reminder of `alert` and of the others that the same author has acknowledged.
pub(crate) fn send(pager: &mut Pager<'_>, alert: &Alert) -> Result<(), Error> {
    let Pager { table, access, .. } = *pager;
    let now = pager.now;
    let author = alert.acked_by.as_deref().unwrap_or_default();
    let ids = db::mark_reminded(pager.sql, author)?;
    let acked = db::load(pager.sql, &ids)?;
    for person in recipients(alert, table, access) {
        let readable = acked.iter().rev().filter(|alert| {
            authorize_person(&person, Some(&alert.channel), access, now).is_ok()
                && table.silenced_until(&alert.channel, now).is_none()
        });
        let mut lines = Vec::from_iter(readable.map(|alert| describe(alert, now)));
        if lines.is_empty() {
            continue;
        }
        if lines.len() > MAX_LISTED {
            let more = lines.split_off(MAX_LISTED).len();
            lines.push(format!("and {more} more"));
        }
        let text = format!(
            "Acknowledged by {}, but still unresolved:\n- {}\n\nResolve what is over, under \"Alerts\".",
            display_name(author),
            lines.join("\n- ")
        );
        let notice = Notice {
            key: format!("reminder-{author}"),
            text: &text,
            except: None,
            is_quiet: true,
            stored: None,
        };
        notice.send(pager.sql, table, &[person], pager.wakeups)?;
    }
    Ok(())
}

/// Returns the person who has acknowledged an alert. If that was no person, returns the admins.
fn recipients(alert: &Alert, table: &DeliveryTable, access: &AccessControl) -> Vec<AccountId> {
    let principal = alert.acked_principal.clone().unwrap_or_default();
    let cache = access.cache();
    match principal.account().and_then(|id| cache.account(&id.name)) {
        Some(account) if !table.is_program(account) => vec![account.id()],
        _ => cache.admin_ids(),
    }
}

fn describe(alert: &Alert, now: Timestamp) -> String {
    let age = Duration::from_millis(now.ms_since(alert.opened_at).unsigned_abs());
    let age = approximate_duration(age);
    let headline = transition::headline(alert);
    format!("{headline} ({}), open for {age}", alert.channel)
}
