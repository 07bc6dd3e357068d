//! Renders the status page. It loads nothing else, so a login proxy needs to exempt only its path.

use crate::web::DRILL_BANNER;
use base64::prelude::{BASE64_STANDARD, Engine};
use hubbub_shared::Rfc3339;
use hubbub_shared::encoding::escape::escape_html;
use hubbub_shared::encoding::text::approximate_duration;
use hubbub_shared::protocol::uptime::{BarKind, PublicMonitor, PublicState, StatusPage, UptimeBar};
use sha2::{Digest, Sha256};
use std::sync::LazyLock;
use std::time::Duration;

const STYLE: &str = include_str!("page.css");

/// It lets other pages embed this one, as the dashboards of home networks do.
pub(super) static CONTENT_SECURITY_POLICY: LazyLock<String> = LazyLock::new(|| {
    let style_hash = BASE64_STANDARD.encode(Sha256::digest(STYLE));
    format!("default-src 'none'; style-src 'sha256-{style_hash}'; img-src data:; base-uri 'none'")
});

pub(super) fn render(page: &StatusPage, is_drill: bool) -> String {
    let states = page.monitors.iter().map(|monitor| monitor.state);
    let worst = states.min().unwrap_or(PublicState::Unknown);
    let headline = match worst {
        _ if page.stale => "This page is out of date",
        PublicState::Down => "Something is not working",
        PublicState::Unstable => "Something is unstable",
        PublicState::Unknown => "Not everything is known",
        PublicState::Maintenance => "Maintenance is under way",
        PublicState::Up => "Everything is working",
    };
    let updated_at = Rfc3339::new(page.updated_at).to_string();
    format!(
        "<!doctype html>\n<html lang=\"en\">\n<meta charset=\"utf-8\">\n\
         <meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\n\
         <meta name=\"robots\" content=\"noindex\">\n\
         <meta http-equiv=\"refresh\" content=\"30\">\n<link rel=\"icon\" href=\"data:,\">\n\
         <title>Status: {headline}</title>\n<style>{STYLE}</style>\n<main>\n{banner}\
         <h1 class=\"{class}\">{headline}</h1>\n<ul>\n{rows}</ul>\n\
         <footer>Each bar is a day, and the last is the past 24 hours. \
         Updated on {date} at {time} UTC.</footer>\n</main>\n</html>\n",
        banner = if is_drill { DRILL_BANNER } else { "" },
        class = label(worst).1,
        rows = String::from_iter(page.monitors.iter().map(row)),
        date = &updated_at[..10],
        time = &updated_at[11..16],
    )
}

/// Returns the name of a state, and the class that has its color.
fn label(state: PublicState) -> (&'static str, &'static str) {
    match state {
        PublicState::Down => ("Down", "bad"),
        PublicState::Unstable => ("Unstable", "partial"),
        PublicState::Unknown => ("Unknown", "unknown"),
        PublicState::Maintenance => ("Maintenance", "planned"),
        PublicState::Up => ("Up", "good"),
    }
}

fn row(monitor: &PublicMonitor) -> String {
    let (state, class) = label(monitor.state);
    let note = monitor.note.as_deref().map(escape_html);
    let uptime = match monitor.uptime.percent {
        Some(percent) => format!("{percent} % uptime"),
        None => "No uptime yet".to_owned(),
    };
    let bars = &monitor.uptime.bars;
    format!(
        "<li><h2>{name}</h2><span class=\"state {class}\">{state}</span>\n{note}\
         <div class=\"bars\" aria-hidden=\"true\">{bars}</div>\n\
         <p class=\"axis\"><span>{days} days ago</span><b>{uptime}</b><span>Now</span></p></li>\n",
        name = escape_html(&monitor.name),
        note = note.map_or_default(|note| format!("<p class=\"note\">{note}</p>\n")),
        days = bars.len(),
        bars = String::from_iter(bars.iter().map(bar)),
    )
}

fn bar(bar: &UptimeBar) -> String {
    let time = |seconds| approximate_duration(Duration::from_secs(seconds));
    let (class, title) = match bar.kind() {
        BarKind::LongFailure => ("bad", format!("Failed for {}", time(bar.down_s))),
        BarKind::ShortFailure => ("partial", format!("Failed for {}", time(bar.down_s))),
        BarKind::Maintenance => (
            "planned",
            format!("Maintenance for {}", time(bar.maintenance_s)),
        ),
        BarKind::Up => ("good", "No failure".to_owned()),
        BarKind::NoData => ("none", "No data".to_owned()),
    };
    format!("<i class=\"{class}\" title=\"{title}\"></i>")
}
