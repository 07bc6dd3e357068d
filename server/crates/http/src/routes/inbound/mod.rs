//! Inbound webhooks: converts the notifications of other services to messages.
//!
//! Each format is a pure function from a request body to a [`Converted`]. The message then takes
//! the ordinary publish path, on which its `alert` header changes an alert.

mod alertmanager;
pub(super) mod discord;
pub(super) mod gotify;
mod grafana;
mod lenient;
mod markup;
pub(super) mod pagerduty;
mod slack;

use super::idempotency::identify_publication;
use super::metrics::REJECTED_WEBHOOKS;
use crate::body::MAX_TEXT;
use crate::body::RequestBody;
use crate::endpoint::WebhookFormat;
use crate::error::HttpError;
use crate::ntfy::buttons::{Buttons, MAX_URL_BYTES, is_link};
use crate::ntfy::json;
use crate::ntfy::publication::{self, Publication};
use crate::ntfy::template::FieldValues;
use crate::ntfy::template::alert_group::hash_key;
use crate::request::{HttpRequest, check_json_size, is_truthy};
use crate::response::{self, Response};
use crate::session::HttpSession;
use bytes::Bytes;
use flate2::Crc;
use hubbub_shared::message::Headers;
use hubbub_shared::message::actions::is_missing;
use hubbub_shared::message::alert::{self, AlertState};
use hubbub_shared::message::notification::{MAX_TITLE_BYTES, is_url, shorten};
use hubbub_shared::names::validate_channel_name;
use hubbub_shared::protocol::access::Permission;
use hubbub_shared::protocol::error::DenialReason;
use serde_json::Value;

/// The note that replaces a link of more than [`MAX_URL_BYTES`].
const LINK_TOO_LONG: &str = "A link was left out, because it is too long.";

/// The result of converting a webhook.
#[derive(Debug, Default)]
struct Converted {
    /// The message to publish, or `None` if the event is valid but of no interest.
    message: Option<InboundMessage>,
    /// The response that the sender expects on success. By default, the message is echoed.
    response: Option<Response>,
}

/// The content of a message. Empty strings are omitted.
#[derive(Debug, Default, Clone)]
struct InboundMessage {
    title: String,
    text: String,
    /// Separated by commas.
    tags: String,
    click: String,
    buttons: Buttons,
    icon: String,
    /// The URL of an attached image.
    image: String,
    /// The names and contents of uploaded files.
    files: Vec<(String, Bytes)>,
    is_markdown: bool,
    priority: Option<u8>,
    /// The alert's requested state and its key.
    alert: Option<(AlertState, String)>,
    /// The value of the [`alert::MEMBERS`] header.
    members: String,
    /// The value of the [`alert::ROUTING_KEY`] header.
    routing_key: String,
    /// The value of the [`alert::SOURCE`] header.
    source: String,
}

impl HttpSession {
    /// Publishes an inbound webhook to `channel`, if its path has one.
    ///
    /// The response is sent after the commit. A storage failure has a 5xx status, which makes the
    /// sender retry.
    pub(super) async fn receive_webhook(
        &mut self,
        format: WebhookFormat,
        channel: Option<&str>,
        request: &HttpRequest<'_>,
        body: &mut RequestBody,
    ) -> Result<Response, HttpError> {
        if request.method == "GET" {
            return Err(HttpError::new(40500, "send webhooks as POST requests"));
        }
        let channel = &self.authorize_webhook(format, channel)?;
        // Gotify has a priority parameter of its own.
        let priority = match request.priority() {
            Some(text) if format != WebhookFormat::Gotify => {
                Some(publication::parse_priority(&text)?)
            }
            _ => None,
        };

        let converted = self.convert(format, request, body).await;
        if let Err(error) = &converted {
            let format = format.name();
            let reason = format!("{format} webhook rejected for {channel}: {}", error.message);
            self.shared.server.broker.log_failure(&self.client, &reason);
            REJECTED_WEBHOOKS.get_or_create(&[("format", format)]).inc();
        }
        let converted = converted?;

        let Some(mut message) = converted.message else {
            return Ok(response::json(&serde_json::json!({})));
        };
        if matches!(message.alert, None | Some((AlertState::Open, _))) {
            message.priority = priority.or(message.priority);
        }

        let mut files = std::mem::take(&mut message.files);
        if message.text.len() > MAX_TEXT {
            files.push(("message.txt".into(), message.text.clone().into()));
        }
        for (name, _) in files.iter().skip(1) {
            message.push_line(&format!("{name}: not stored: a message has only one file"));
        }
        let file = files.into_iter().next();
        // A retry is the same request, whether or not the hub can store its file.
        let checksum = file.as_ref().map(|(_, content)| {
            let mut crc = Crc::new();
            crc.update(content);
            crc.sum()
        });
        let mut publication = message.clone().into_publication(channel);
        let identity = identify_publication(request, &publication, checksum);

        let mut stored = None;
        if let Some((name, content)) = file {
            // A retry can bring the file. But an alert must page even if the disk is full.
            let may_wait = message.alert.is_none() && self.shared.server.has_shared_database();
            body.replace(content);
            publication.filename = Some(name.clone().into());
            match Box::pin(self.store_attachment(&publication, request, body)).await {
                Ok(file) => {
                    stored = Some(file);
                    // A message has only one attachment.
                    let image = std::mem::take(&mut message.image);
                    message.push_line(&image);
                }
                Err(error) if error.status() == 503 && may_wait => {
                    return Err(error);
                }
                // The message still arrives.
                Err(error) => message.push_line(&format!("{name}: not stored: {}", error.message)),
            }
            publication = message.into_publication(channel);
        }
        let echo = self
            .publish_with_file(publication, stored, identity)
            .await??;
        Ok(converted.response.unwrap_or(echo))
    }

    /// Returns the channel of a webhook, if the caller may publish to it. Without one in the path,
    /// it is the only channel of a restricted token, or else the one named after the format.
    fn authorize_webhook(
        &self,
        format: WebhookFormat,
        in_path: Option<&str>,
    ) -> Result<String, HttpError> {
        let access = &self.shared.server.access;
        let token_place = match format {
            WebhookFormat::Gotify => "as the application's token",
            WebhookFormat::PagerDuty => "as the routing key",
            WebhookFormat::Discord | WebhookFormat::Slack => "at the end of the URL",
            WebhookFormat::Alertmanager | WebhookFormat::Grafana => "as a bearer token",
        };
        let format = format.name();
        let channel = match in_path {
            Some(channel) => validate_channel_name(channel)?.to_owned(),
            None => access
                .token_channel(self.caller.login.as_deref())
                .unwrap_or_else(|| format.clone()),
        };
        let Err(mut denial) = self.authorize(Permission::Write, &channel) else {
            return Ok(channel);
        };

        if denial.reason == Some(DenialReason::LoginRequired) {
            // The usual advice is to log in, which a webhook cannot do.
            denial.message = format!("anonymous clients may not publish to {channel}").into();
        }
        let mut error = HttpError::from(denial);
        let message = error.message.to_mut();
        if !self.is_authenticated() {
            *message += &format!("; send a token {token_place}");
        } else if in_path.is_none() {
            *message +=
                &format!("; to choose the channel, add /v1/{format}/CHANNEL to the server's URL");
        }
        Err(error)
    }

    async fn convert(
        &mut self,
        format: WebhookFormat,
        request: &HttpRequest<'_>,
        body: &mut RequestBody,
    ) -> Result<Converted, HttpError> {
        let bytes = request.to_utf8(self.read_alert_body(body).await?);
        let content_type = String::from(request.header("content-type").unwrap_or_default());
        let query = gotify::query_fields(request);
        let waits = request
            .query_parameter(&["wait"])
            .is_some_and(|it| is_truthy(&it));
        let convert = move || match format {
            WebhookFormat::Alertmanager => alertmanager::convert(&bytes),
            WebhookFormat::Discord => discord::convert(&bytes, &content_type, waits),
            WebhookFormat::Gotify => gotify::convert(&bytes, &content_type, &query),
            WebhookFormat::Grafana => grafana::convert(&bytes),
            WebhookFormat::PagerDuty => pagerduty::convert(&bytes),
            WebhookFormat::Slack => slack::convert(&bytes, &content_type),
        };
        if self.has_large_body {
            self.render(convert).await
        } else {
            convert()
        }
    }
}

impl InboundMessage {
    /// Takes the content from the output of a built-in template.
    fn from_fields(mut fields: FieldValues) -> Self {
        let [title, text, tags, click, actions, image] =
            ["title", "message", "tags", "click", "actions", "attach"]
                .map(|name| fields.remove(name).unwrap_or_default());
        Self {
            title,
            text,
            tags,
            click,
            buttons: Buttons::from_header(&actions),
            image,
            ..Self::default()
        }
    }

    /// Uses the name of a file, an image or a link as the text, if there is neither a text nor a
    /// title. Returns `false` if the message has nothing to show.
    fn ensure_text(&mut self) -> bool {
        if !self.title.is_empty() || !self.text.is_empty() {
            return true;
        }
        let file_name = self.files.first().map_or("", |(name, _)| name);
        let names = [
            file_name,
            &self.image,
            &self.click,
            self.buttons.first_label(),
        ];
        self.text = names
            .into_iter()
            .find(|it| !it.is_empty())
            .unwrap_or_default()
            .to_owned();
        !self.text.is_empty()
    }

    /// Uses the first heading as the title, and appends later ones to the text.
    fn push_heading(&mut self, heading: &str) {
        if self.title.is_empty() {
            heading.trim().clone_into(&mut self.title);
        } else {
            self.push_line(heading);
        }
    }

    /// Appends `name: value` to the text, or whichever of them is not blank.
    fn push_field(&mut self, name: &str, value: &str) {
        match (name.trim().trim_end_matches(':'), value.trim()) {
            ("", line) | (line, "") => self.push_line(line),
            (name, value) => self.push_line(&format!("{name}: {value}")),
        }
    }

    /// Makes a click open the first link, and adds [buttons](Self::add_button) for the others.
    fn add_link(&mut self, label: &str, url: &str) {
        if self.click.is_empty() && is_url(url) && !is_missing(url) {
            url.clone_into(&mut self.click);
        } else if self.click != url {
            self.add_button(label, url);
        }
    }

    /// Adds a button that opens `url`, or else appends the URL to the text.
    fn add_button(&mut self, label: &str, url: &str) {
        if url.len() > MAX_URL_BYTES {
            self.push_line(LINK_TOO_LONG);
        } else if !is_missing(url) && !self.buttons.add(label, url) {
            self.push_field(label, url);
        }
    }

    /// Appends a line to the text, unless it is blank.
    fn push_line(&mut self, line: &str) {
        if line.trim().is_empty() {
            return;
        }
        if !self.text.is_empty() && !self.text.ends_with('\n') {
            self.text.push('\n');
        }
        self.text.extend([line.trim(), "\n"]);
    }

    /// Attaches the first image, and appends the URLs of the others to the text.
    fn add_image(&mut self, url: &str) {
        if url.len() > MAX_URL_BYTES {
            self.push_line("An image was left out, because its URL is too long.");
        } else if self.image.is_empty() && is_link(url) {
            url.clone_into(&mut self.image);
        } else {
            self.push_line(url);
        }
    }

    fn into_publication(mut self, channel: &str) -> Publication<'_> {
        if self.text.trim().is_empty() {
            self.text = std::mem::take(&mut self.title);
        }
        let image = std::mem::take(&mut self.image);
        self.add_image(&image);
        if self.click.len() > MAX_URL_BYTES {
            self.click.clear();
            self.push_line(LINK_TOO_LONG);
        }

        let (state, key) = self
            .alert
            .as_ref()
            .map(|(state, key)| (state.as_str(), key.as_str()))
            .unwrap_or_default();
        let priority = self.priority.map(|priority| priority.to_string());
        let mut headers = Headers::default();
        for (name, value) in [
            ("title", &*shorten(self.title.trim(), MAX_TITLE_BYTES)),
            ("tags", &shorten(&self.tags, publication::MAX_TAGS_BYTES)),
            ("click", &self.click),
            ("actions", &self.buttons.to_header()),
            ("icon", if is_link(&self.icon) { &self.icon } else { "" }),
            ("priority", priority.as_deref().unwrap_or_default()),
            (alert::STATE, state),
            (alert::KEY, key),
            (alert::MEMBERS, &self.members),
            (alert::ROUTING_KEY, &self.routing_key),
            (alert::SOURCE, &self.source),
        ] {
            if !value.is_empty() {
                headers.append(name, value);
            }
        }
        if self.is_markdown {
            headers.append("content-type", "text/markdown");
        }
        let image = &self.image;
        if !image.is_empty() {
            let name = hubbub_shared::message::notification::file_name(image);
            let file = publication::linked_attachment(name, image, Some("image/*"));
            headers.append("attachment", &file);
        }

        Publication {
            channel: channel.into(),
            text: shorten(self.text.trim(), MAX_TEXT).into_owned().into(),
            headers,
            ..Publication::default()
        }
    }
}

/// Parses a body that must be a JSON object. Fails with 400 if it is not, and with 413 if it has
/// too many values.
fn parse_object(body: &[u8]) -> Result<Value, HttpError> {
    check_json_size(body)?;
    let value = json::parse(body).map_err(HttpError::not_json)?;
    if !value.is_object() {
        return Err(HttpError::new(40024, "the body is not a JSON object"));
    }
    Ok(value)
}

/// Returns `identifier` if it is a valid sequence id, and its hash otherwise.
fn to_key(identifier: &str) -> String {
    publication::check_sequence_id(identifier).map_or_else(|_| hash_key(identifier), str::to_owned)
}
