//! Renders the pages that a phone opens without a login: that of an acknowledgment link, and that of
//! a private topic. They have no script, so they need one request on a poor connection.

use crate::response::{self, Response, ResponseExt};
use crate::web::DRILL_BANNER;
use base64::prelude::{BASE64_STANDARD, Engine};
use hubbub_app::{AckLink, LinkedAlert};
use hubbub_notify::{Content, answer_link, plain_text};
use hubbub_shared::Rfc3339;
use hubbub_shared::encoding::escape::escape_html;
use hubbub_shared::encoding::text::delivery::alert_summary;
use hubbub_shared::encoding::text::{approximate_duration, pluralize};
use hubbub_shared::message::alert::AlertState;
use hubbub_shared::message::notification::shorten;
use hubbub_shared::names::display_name;
use hubbub_shared::protocol::delivery::AlertInfo;
use hubbub_shared::{Timestamp, clock};
use hyper::http::uri::{Authority, Uri};
use hyper::{StatusCode, header};
use sha2::{Digest, Sha256};
use std::sync::LazyLock;
use std::time::Duration;

/// What a person is told about a question that has ended without an answer.
pub(super) const WITHDRAWN: &str = "This question was withdrawn. Nothing waits for an answer.";

const STYLE: &str = include_str!("page.css");
/// The maximum length of the text on the page, in bytes. The web client shows all of it.
const MAX_TEXT_BYTES: usize = 8 << 10;
/// The number of a bundle's alerts that the page lists, and the length of each in bytes.
const MAX_ROWS: usize = 200;
const MAX_ROW_BYTES: usize = 150;

static CONTENT_SECURITY_POLICY: LazyLock<String> = LazyLock::new(|| {
    let style_hash = BASE64_STANDARD.encode(Sha256::digest(STYLE));
    format!(
        "default-src 'none'; style-src 'sha256-{style_hash}'; img-src http: https:; \
         form-action 'self'; base-uri 'none'; frame-ancestors 'none'"
    )
});

/// Renders the alerts of a link, with a button if it can acknowledge any, and a `notice` above that.
pub(super) fn link(link: &AckLink, notice: &str, is_drill: bool) -> Response {
    let first = &link.alerts[0];
    let alert = &first.info;
    let channel = display_name(&alert.channel);
    let (state, notice) = match (&alert.question, alert.state) {
        (None, state) => (state_label(state), notice),
        (Some(_), AlertState::Open | AlertState::Acked) => ("Question", notice),
        (Some(question), _) if question.answer.is_some() => ("Answered", notice),
        (Some(_), _) => ("Withdrawn", WITHDRAWN),
    };
    let text = plain_text(alert.text.trim(), &alert.headers);
    let text = shorten(&text, MAX_TEXT_BYTES);
    let (heading, text) = match (&alert.title, text.split_once('\n')) {
        (Some(title), _) => (title.as_str(), &*text),
        (None, Some(lines)) => lines,
        (None, None) => (&*text, ""),
    };

    let others = &link.alerts[1..];
    let mut list = String::new();
    let mut query = format!("alerts={}", alert.id);
    if !others.is_empty() {
        let rows: String = others.iter().take(MAX_ROWS).map(row).collect();
        let more = pluralize(others.len(), "more alert");
        list = format!("<h2>And {more}</h2>\n<ul>{rows}</ul>\n");
        query = "alerts".to_owned();
    }

    let content = format!(
        "<header><span class=\"state {class}\">{state}</span> <span>{channel}</span></header>\n\
         <h1>{heading}</h1>\n<p class=\"text\">{text}</p>\n{extras}<dl>{timeline}</dl>\n{list}\
         <footer><p role=\"status\">{notice}</p>\n{form}{successor}\
         <a href=\"/?{query}\">Open in Hubbub</a></footer>",
        class = alert.state,
        channel = escape_html(channel),
        heading = escape_html(heading),
        text = escape_html(text.trim()),
        extras = extras(&Content::new(&alert.headers)),
        timeline = timeline(alert, clock::timestamp()),
        notice = escape_html(notice),
        form = form(link),
        successor = successor_link(first),
    );
    page(&format!("{state}: {channel}"), &content, is_drill)
}

/// Explains how to subscribe to the private topic `name` of the hub at `hub_url`, if it `is_valid`.
pub(crate) fn private_topic(hub_url: &str, name: &str, is_valid: bool, is_drill: bool) -> Response {
    if !is_valid {
        let explanation = "In Hubbub, add the ntfy app again under “How I am reached”.";
        let mut response = error("This link is no longer valid", explanation, is_drill);
        *response.status_mut() = StatusCode::NOT_FOUND;
        return response;
    }

    let uri = Uri::try_from(hub_url).unwrap_or_default();
    let content = format!(
        "<h1>Get your notifications in the ntfy app</h1>\n\
         <h2>On Android</h2>\n\
         <a class=\"link\" href=\"ntfy://{address}/{name}?display=Hubbub&amp;secure={is_secure}\">\
         Subscribe in the ntfy app</a>\n\
         <h2>On an iPhone</h2>\n\
         <p>In the ntfy app, tap +, turn on “Use another server”, and enter:</p>\n\
         <dl><dt>Topic</dt><dd><code>{name}</code></dd>\
         <dt>Server</dt><dd><code>{server}</code></dd></dl>\n\
         <p>You need no password. Keep this link to yourself: whoever has it can read your \
         notifications, and acknowledge alerts in your name.</p>\n\
         <footer><a href=\"https://docs.ntfy.sh/subscribe/phone/\">Get the ntfy app</a></footer>",
        address = escape_html(uri.authority().map_or("", Authority::as_str)),
        is_secure = uri.scheme_str() == Some("https"),
        server = escape_html(hub_url),
    );
    page("Add the ntfy app", &content, is_drill)
}

/// Renders an error.
pub(super) fn error(heading: &str, explanation: &str, is_drill: bool) -> Response {
    let content = format!(
        "<h1>{}</h1>\n<p class=\"text\">{}</p>\n\
         <footer><a href=\"/?alerts\">Show all alerts in Hubbub</a></footer>",
        escape_html(heading),
        escape_html(explanation)
    );
    page(heading, &content, is_drill)
}

fn page(title: &str, content: &str, is_drill: bool) -> Response {
    let banner = if is_drill { DRILL_BANNER } else { "" };
    let html = format!(
        "<!doctype html>\n<html lang=\"en\">\n<meta charset=\"utf-8\">\n\
         <meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\n\
         <meta name=\"robots\" content=\"noindex\">\n\
         <title>{} · Hubbub</title>\n<style>{STYLE}</style>\n<main>\n{banner}{content}\n</main>\n</html>\n",
        escape_html(title)
    );
    response::ok("text/html; charset=utf-8", html)
        .with_header(header::CONTENT_SECURITY_POLICY, &CONTENT_SECURITY_POLICY)
        .with_header(header::REFERRER_POLICY, "no-referrer")
        .with_header(header::CACHE_CONTROL, "no-store")
}

fn state_label(state: AlertState) -> &'static str {
    match state {
        AlertState::Open => "Open",
        AlertState::Acked => "Acknowledged",
        AlertState::Resolved => "Resolved",
    }
}

/// Renders an alert's tags, links and picture.
fn extras(content: &Content) -> String {
    let mut html = String::new();
    let emojis = content.emojis.iter().copied();
    for tag in emojis.chain(content.tags.iter().map(String::as_str)) {
        html += &format!("<li>{}</li>", escape_html(tag));
    }
    html = format!("<ul class=\"tags\">{html}</ul>\n");
    for link in content.links().chain(&content.file) {
        html += &format!(
            "<a class=\"link\" href=\"{}\" rel=\"noreferrer\">{}</a>\n",
            escape_html(link.url()),
            escape_html(&link.caption())
        );
    }
    if let Some(picture) = content.picture() {
        html += &format!("<img src=\"{}\" alt=\"\">\n", escape_html(picture.url()));
    }
    html
}

fn form(link: &AckLink) -> String {
    if let Some(question) = link.question() {
        let is_waiting = link.alerts[0].info.resolved_at.is_none();
        let choices = question.choices.iter().filter(|_| is_waiting);
        let buttons = choices.map(|choice| {
            let (action, label) = (answer_link("", choice), escape_html(choice));
            format!("<button formaction=\"{action}\">{label}</button>")
        });
        let buttons = String::from_iter(buttons);
        return format!("<form method=\"post\" class=\"choices\">{buttons}</form>");
    }
    let (what, pronoun) = match link.pending().count() {
        0 => return String::new(),
        1 if link.alerts.len() == 1 => (String::new(), "it"),
        1 => (" 1 alert".to_owned(), "it"),
        count => (format!(" {count} alerts"), "them"),
    };
    format!(
        "<form method=\"post\"><button>Acknowledge{what}</button>\
         <p>Stops repeats and escalation. Others see that {} has taken {pronoun}.</p></form>",
        escape_html(&link.recipient)
    )
}

/// Renders one of the alerts that a page has counted.
fn row(alert: &LinkedAlert) -> String {
    let mut info = alert.info.clone();
    info.text = plain_text(&info.text, &info.headers).into_owned();
    format!(
        "<li><span class=\"state {}\">{}</span> {} ({}) {}</li>\n",
        info.state,
        state_label(info.state),
        escape_html(&shorten(&alert_summary(&info), MAX_ROW_BYTES)),
        escape_html(display_name(&info.channel)),
        successor_link(alert)
    )
}

fn successor_link(alert: &LinkedAlert) -> String {
    let link = |path| format!("<a href=\"{path}\">Show the new alert</a>\n");
    alert.successor.as_ref().map(link).unwrap_or_default()
}

/// Lists who opened, acknowledged and resolved an alert, and when.
fn timeline(alert: &AlertInfo, now: Timestamp) -> String {
    let reopens_at = match alert.state {
        AlertState::Acked => alert.acked_until.as_ref(),
        _ => None,
    };
    let (opened, resolved) = match &alert.question {
        Some(question) => ("Asked", escape_html(&question.describe_end(None))),
        None => ("Opened", "Resolved".to_owned()),
    };
    let events = [
        (opened, Some(&alert.opened_at), Some(&alert.opened_by)),
        (
            "Acknowledged",
            alert.acked_at.as_ref(),
            alert.acked_by.as_ref(),
        ),
        (
            &resolved,
            alert.resolved_at.as_ref(),
            alert.resolved_by.as_ref(),
        ),
        ("Reopens", reopens_at, None),
    ];

    let mut html = String::new();
    for (label, at, name) in events {
        let Some(at) = at else {
            continue;
        };
        let by = name.map(|name| format!(" by <b>{}</b>", escape_html(display_name(name))));
        html += &format!(
            "<dt>{label}</dt><dd><time datetime=\"{0}\" title=\"{0}\">{1}</time>{2}</dd>",
            Rfc3339::new(*at),
            relative_time(*at, now),
            by.unwrap_or_default()
        );
    }
    html
}

/// Formats a time relative to now, because the reader's time zone is unknown.
fn relative_time(at: Timestamp, now: Timestamp) -> String {
    let elapsed_ms = now.ms_since(at);
    let span = approximate_duration(Duration::from_millis(elapsed_ms.unsigned_abs()));
    match elapsed_ms {
        ..-5000 => format!("in {span}"),
        -5000..60_000 => "just now".to_owned(),
        _ => format!("{span} ago"),
    }
}
