//! What the alert of a cause says about its dependents.

use super::monitor::Monitor;
use super::review::Review;
use super::{db, history, needs, texts};
use crate::context::SqlResult;
use hubbub_shared::encoding::text::pluralize;
use hubbub_shared::names::Pattern;

/// The number of dependents that an alert names.
const MAX_NAMED: usize = 10;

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
    let reservation = match dependents.iter().filter(is_held).count() {
        0 => None,
        1 => Some("but 1 monitor that needs it has yet to recover".to_owned()),
        count => Some(format!(
            "but {count} monitors that need it have yet to recover"
        )),
    };

    let public = names.iter().filter(|name| !review.access.is_private(name));
    let named = Vec::from_iter(public.take(MAX_NAMED).map(|name| texts::name(name)));
    let list = match names.len() - named.len() {
        0 => named.join(", "),
        count if named.is_empty() => pluralize(count, "other monitor"),
        count => format!("{} and {count} more", named.join(", ")),
    };
    Ok(Some(Impact {
        sentence: format!("This affects {list}"),
        priority: priorities.max().unwrap_or(0),
        reservation,
    }))
}
