//! Describes the dependents of a cause in its alert.

use super::monitor::Monitor;
use super::review::Review;
use super::{db, history, needs, texts};
use crate::context::SqlResult;
use hubbub_shared::encoding::text::pluralize;
use hubbub_shared::names::Pattern;

/// The number of dependents that an alert names in its text, and in its title.
const MAX_NAMED: usize = 10;
const MAX_NAMED_IN_TITLE: usize = 2;

/// The effect of a monitor's failure on its dependents.
pub(super) struct Impact {
    /// A sentence that names them.
    pub sentence: String,
    /// The highest priority of the alerts that the cause holds, or is about to.
    pub priority: u8,
    /// A clause for the title of the cause's recovery, if it still holds any alerts.
    pub reservation: Option<String>,
}

/// Returns the impact of a channel's monitor, or `None` if it has no dependents.
pub(super) fn assess(review: &mut Review<'_>, channel: &str) -> SqlResult<Option<Impact>> {
    let names = needs::dependents(review.sql, &[channel.to_owned()])?;
    if names.is_empty() {
        return Ok(None);
    }
    let mut channels = Vec::new();
    for name in &names {
        channels.extend(db::covered_by(review.sql, &Pattern::parse(name)?)?);
    }
    channels.retain(|name| name != channel && !review.is_silenced(name));

    let now = review.now;
    let rows = db::load(review.sql, &channels)?.into_iter();
    let mut dependents = Vec::from_iter(rows.map(|row| review.patterns.complete(row, now)));
    dependents.retain(|dependent| !dependent.needs.is_empty());
    let priorities = dependents
        .iter()
        .filter_map(|it| it.endangered_priority(now));
    let is_held = |dependent: &&Monitor| {
        dependent.state.held_by() == Some(channel) && history::is_up(dependent, now) == Some(false)
    };
    let held = dependents.iter().filter(is_held);
    let held = Vec::from_iter(held.map(|it| &it.definition.channel));
    let reservation = (!held.is_empty()).then(|| {
        let verb = if held.len() == 1 { "has" } else { "have" };
        let names = list(review, &held, MAX_NAMED_IN_TITLE);
        format!("but {names} {verb} yet to recover")
    });
    let affected = list(review, &Vec::from_iter(&names), MAX_NAMED);
    Ok(Some(Impact {
        sentence: format!("This affects {affected}"),
        priority: priorities.max().unwrap_or(0),
        reservation,
    }))
}

/// Names up to `limit` of the `channels` that are not private, and counts the others.
fn list(review: &Review<'_>, channels: &[&String], limit: usize) -> String {
    let public = channels.iter().filter(|it| !review.access.is_private(it));
    let named = Vec::from_iter(public.take(limit).map(|it| texts::name(it)));
    match channels.len() - named.len() {
        0 => named.join(", "),
        count if named.is_empty() => pluralize(count, "other monitor"),
        count => format!("{} and {count} more", named.join(", ")),
    }
}
