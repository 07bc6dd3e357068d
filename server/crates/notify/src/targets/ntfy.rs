//! A person's private topic, to which their ntfy apps subscribe on the hub itself.
//!
//! The target is `ntfy:TOPIC`. For iOS, it is followed by `:ios`, and optionally by `:` and the URL of
//! the upstream server. The caller publishes [`Sender::topic_message`]. Sending then only wakes the
//! app on iOS, because the others keep a connection open.

use super::notifier::{Notifier, Parsed};
use super::ntfy_ios::{NtfyIos, parse_upstream};
use crate::content::{self, Link};
use crate::endpoint::PostUrl;
use crate::keys::sha256_hex;
use crate::sender::SendAttempt;
use crate::{Invalid, OutboundMessage, SendOutcome, Sender, Verdict};
use hubbub_shared::message::notification::{Action, MAX_ACTIONS, Notification};
use hubbub_shared::message::{Headers, ItemBuf};
use hubbub_shared::names::direct::is_private_topic;
use serde_json::{Value, json};
use std::sync::Arc;

/// The header that has the name of the private topic that a message is for.
pub const TOPIC_HEADER: &str = "topic";

/// The size up to which ntfy's own server sends a text.
const MAX_TEXT_BYTES: usize = 4096;

struct PrivateTopic {
    name: String,
    upstream: Option<NtfyIos>,
}

pub(super) fn parse(_scheme: &str, text: &str) -> Parsed {
    let (name, upstream) = match text.split_once(":ios") {
        Some((name, url)) => (name, Some(parse_upstream(url.trim_start_matches(':'))?)),
        None => (text, None),
    };
    if !is_private_topic(name) {
        return Err(Invalid::new(
            "the ntfy app is a contact method, whose topic the hub chooses",
        ));
    }
    let name = name.to_owned();
    Ok(Arc::new(PrivateTopic { name, upstream }))
}

impl Notifier for PrivateTopic {
    fn send(&self, attempt: &SendAttempt<'_>) -> Result<SendOutcome, SendOutcome> {
        match (&self.upstream, &attempt.notification.message_id) {
            (Some(upstream), Some(id)) => upstream.wake(attempt, &self.name, id),
            _ => Ok(SendOutcome::new(
                Verdict::Accepted,
                "published to the topic",
            )),
        }
    }

    fn masked(&self) -> String {
        self.upstream
            .as_ref()
            .map_or_else(|| "ntfy".to_owned(), NtfyIos::masked)
    }

    fn endpoint(&self) -> Option<&PostUrl> {
        self.upstream.as_ref()?.endpoint()
    }

    fn identity(&self) -> String {
        self.name.clone()
    }

    fn private_topic(&self) -> Option<&str> {
        Some(&self.name)
    }
}

impl Sender {
    /// Renders a notification as a message for the [private topic](crate::Target::private_topic)
    /// `topic`. Once it is published, pass its id to [`Sender::send`] as the `message_id`.
    ///
    /// # Errors
    ///
    /// Fails during a restore drill.
    pub fn topic_message(
        &self,
        topic: &str,
        notification: &OutboundMessage,
    ) -> Result<ItemBuf<'static>, Invalid> {
        self.check_may_send()?;
        let hub_url = self.hub_url();
        let reachable = notification.with_reachable_attachment(hub_url);
        let notification = reachable.as_ref().unwrap_or(notification);
        let content = notification.content();
        let published = Notification::from_headers(&notification.message.headers);
        let ack_link = notification.ack_link(hub_url);
        let title = notification.decorated_title();

        let mut body = notification.body();
        body.hide_tags();
        body.hide_attachment_url();
        // The app also opens the links of other apps, such as `geo:`.
        let click = match (&ack_link, &published.click) {
            (Some(link), _) => link.clone(),
            (None, Some(url)) if notification.follows_click() => {
                let scheme = url.split(':').next().unwrap_or_default();
                let place = content.click.as_ref().map_or(scheme, Link::host);
                body.push_line(&format!("Opens {place}"));
                url.to_string()
            }
            _ => notification.link(hub_url),
        };

        let mut buttons = Vec::from_iter(ack_link.as_deref().map(acknowledge_button));
        buttons.extend(published.buttons().into_iter().map(publishers_button));
        if let Some(link) = &content.click
            && !notification.follows_click()
            && !buttons.iter().any(|it| it["url"] == link.url())
        {
            buttons.push(json!({
                "id": "link", "action": "view", "label": link.caption(), "url": link.url(),
            }));
        }
        buttons.truncate(MAX_ACTIONS);

        let mut headers = Headers::default();
        headers.append(TOPIC_HEADER, topic);
        headers.append("title", &title);
        headers.append("priority", &notification.priority().to_string());
        headers.append("click", &click);
        let optional = [
            (
                "actions",
                (!buttons.is_empty()).then(|| json!(buttons).to_string()),
            ),
            (
                "attachment",
                notification.attachment().map(|it| json!(it).to_string()),
            ),
            ("icon", content.icon.as_ref().map(|it| it.url().to_owned())),
            (
                "tags",
                (!content.tags.is_empty()).then(|| content.tags.join(",")),
            ),
            ("sequence", sequence_id(notification)),
        ];
        for (name, value) in optional {
            if let Some(value) = value {
                headers.append(name, &value);
            }
        }

        let text = body.fit(MAX_TEXT_BYTES);
        Ok(ItemBuf::text(
            if text.is_empty() { title } else { text },
            headers,
        ))
    }
}

fn acknowledge_button(ack_link: &str) -> Value {
    json!({
        "id": "acknowledge", "action": "http", "label": "Acknowledge", "clear": true,
        "url": ack_link, "method": "POST",
    })
}

/// Shows beside the label where a button leads, so that it cannot pass for the hub's.
fn publishers_button(mut action: Action) -> Value {
    let url = action.url.as_deref().unwrap_or_default();
    action.label = match Link::new(&action.label, url) {
        Some(link) => link.caption(),
        None => content::caption(&action.label, "on this phone"),
    };
    action.id.insert_str(0, "publisher-");
    json!(action)
}

/// Returns the id under which a message replaces an earlier one of its channel. Pages replace
/// nothing, because the app on Android does not ring for a replacement.
fn sequence_id(notification: &OutboundMessage) -> Option<String> {
    let sequence = notification.header("sequence")?;
    let channel = notification.channel.as_ref()?;
    let is_single_message = notification.alert().is_none() && notification.more == 0;
    is_single_message.then(|| sha256_hex(&format!("{channel} {sequence}")))
}
