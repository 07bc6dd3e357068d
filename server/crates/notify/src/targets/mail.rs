//! Mail, submitted to the hub's relay.

use super::notifier::{Notifier, Parsed};
use crate::endpoint::PostUrl;
use crate::keys::sha256_hex;
use crate::sender::SendAttempt;
use crate::{Invalid, Link, OutboundMessage, Providers, SendOutcome, ServiceQuota};
use hubbub_shared::encoding::escape::escape_html;
use hubbub_shared::message::alert::{HOPS_HTTP_HEADER, MAIL_ID_MARK};
use lettre::message::header::{HeaderName, HeaderValue};
use lettre::message::{Mailbox, MultiPart};
use lettre::{Address, Message};
use std::sync::Arc;

/// With its HTML copy, a body of this size stays below the 102 KB at which Gmail clips a message.
const MAX_BODY_BYTES: usize = 32 << 10;

struct Mail(Address);

pub(super) fn parse(_scheme: &str, text: &str) -> Parsed {
    match text.parse() {
        Ok(address) if text.is_ascii() && !text.contains(['?', ',', '"', '/']) => {
            Ok(Arc::new(Mail(address)))
        }
        _ => Err(Invalid::new(
            "the recipient must be a single ASCII mail address",
        )),
    }
}

impl Notifier for Mail {
    fn send(&self, attempt: &SendAttempt<'_>) -> Result<SendOutcome, SendOutcome> {
        let relay = attempt.sender.relay(attempt.context.providers)?;
        let message = compose(
            attempt.notification,
            attempt.sender.hub_url(),
            &relay.from,
            &self.0,
        )
        .map_err(|error| SendOutcome::rejected(&format!("could not compose the mail: {error}")))?;
        Ok(relay.send(self.0.clone(), &message.formatted()))
    }

    fn masked(&self) -> String {
        format!("mailto:{}", self.0)
    }

    fn endpoint(&self) -> Option<&PostUrl> {
        None
    }

    fn identity(&self) -> String {
        self.0.to_string().to_ascii_lowercase()
    }

    fn recipient(&self) -> Option<String> {
        Some(self.0.to_string())
    }

    fn quotas(&self, providers: &Providers) -> Vec<ServiceQuota> {
        let relay = providers.mail();
        relay.map(|(url, _)| url.quotas()).unwrap_or_default()
    }
}

fn compose(
    notification: &OutboundMessage,
    hub_url: &str,
    from: &Mailbox,
    to: &Address,
) -> Result<Message, lettre::error::Error> {
    let domain = from.email.domain();
    let mut builder = Message::builder()
        .from(from.clone())
        .to(to.clone().into())
        .subject(notification.decorated_title())
        .message_id(Some(format!("<{}{MAIL_ID_MARK}{domain}>", notification.id)))
        .raw_header(HeaderValue::new(
            HeaderName::new_from_ascii_str(HOPS_HTTP_HEADER),
            notification.hops.to_string(),
        ))
        // Suppresses vacation replies (RFC 3834).
        .raw_header(HeaderValue::new(
            HeaderName::new_from_ascii_str("Auto-Submitted"),
            "auto-generated".into(),
        ));

    // All mails about an alert refer to the same parent, which is never sent. The hash separates
    // the alerts of hubs that share a domain.
    if let Some(alert) = notification.alert() {
        let channel = notification.channel.as_deref().unwrap_or_default();
        let hash = sha256_hex(&format!("{channel} {}", alert.key));
        let parent = format!("<alert.{}.{}@{domain}>", alert.id, &hash[..12]);
        builder = builder.in_reply_to(parent.clone()).references(parent);
    }

    let (text, html) = render(notification, hub_url);
    builder.multipart(MultiPart::alternative_plain_html(
        format!("{}\n", text.trim_start()),
        html,
    ))
}

/// Returns the plain text and the HTML of a mail.
pub(crate) fn render(notification: &OutboundMessage, hub_url: &str) -> (String, String) {
    let content = notification.content();
    let mut text = notification.body().fit(MAX_BODY_BYTES);
    let mut html = "<!DOCTYPE html>\n".to_owned();
    if let Some(icon) = &content.icon {
        html += &image(icon, "height: 48px");
    }
    html += &format!(
        "<p style=\"white-space: pre-wrap\">{}</p>\n",
        escape_html(&text)
    );
    if let Some(picture) = content.picture() {
        html += &image(picture, "max-width: 100%");
    }
    if let Some(file) = &content.file {
        html += &anchor(file.url(), file.url());
    }

    let mut links = Vec::new();
    links.extend(
        notification
            .ack_link(hub_url)
            .map(|url| (notification.ack_label().to_owned(), url)),
    );
    links.extend(
        content
            .links()
            .map(|link| (link.caption(), link.url().to_owned())),
    );
    links.push(("Open in Hubbub".to_owned(), notification.link(hub_url)));
    for (label, url) in links {
        text += &format!("\n\n{label}:\n{url}");
        html += &anchor(&label, &url);
    }
    (text, html)
}

fn anchor(label: &str, url: &str) -> String {
    format!(
        "<p><a href=\"{}\">{}</a></p>\n",
        escape_html(url),
        escape_html(label)
    )
}

fn image(link: &Link, style: &str) -> String {
    format!(
        "<p><img src=\"{}\" alt=\"\" style=\"{style}\"></p>\n",
        escape_html(link.url())
    )
}
