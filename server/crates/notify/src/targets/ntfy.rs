//! A person's private topic, to which their ntfy apps subscribe on the hub itself.
//!
//! The target is `ntfy:TOPIC`. For iOS, it is followed by `:ios`, and optionally by `:` and the URL of
//! the upstream server. The caller publishes [`Sender::topic_message`]. Sending then only wakes the
//! app on iOS, because the others keep a connection open.

use super::notifier::{Notifier, Parsed};
use super::ntfy_ios::{NtfyIos, parse_upstream};
use crate::answer_link;
use crate::content::{self, Link};
use crate::endpoint::PostUrl;
use crate::keys::sha256_hex;
use crate::sender::SendAttempt;
use crate::{Invalid, OutboundMessage, Providers, SendOutcome, Sender, ServiceQuota, Verdict};
use hubbub_shared::message::notification::{Action, ActionKind, MAX_ACTIONS, Notification};
use hubbub_shared::message::update::{EVENT, control_event};
use hubbub_shared::message::{Headers, ItemBuf};
use hubbub_shared::names::direct::is_private_topic;
use serde_json::{Value, json};
use std::sync::Arc;

/// The header that has the name of the private topic that a message is for.
pub const TOPIC_HEADER: &str = "topic";

/// The size up to which ntfy's own server sends a text.
const MAX_TEXT_BYTES: usize = 4096;
/// The priority at which the app on Android can ring until it is stopped.
const INSISTENT_PRIORITY: u8 = 5;
const ACKNOWLEDGE_ID: &str = "acknowledge";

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
        let notification = attempt.notification;
        let (Some(upstream), Some(id)) = (&self.upstream, &notification.message_id) else {
            return Ok(SendOutcome::new(
                Verdict::Accepted,
                "published to the topic",
            ));
        };
        let mut outcome = upstream.wake(attempt, &self.name, id)?;
        // A pause would also keep later messages out of the topic. Only pages are worth asking again.
        if matches!(outcome.verdict, Verdict::Retry(Some(_))) {
            outcome.verdict = if notification.is_page() {
                Verdict::Retry(None)
            } else {
                Verdict::Rejected
            };
        }
        Ok(outcome)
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

    fn quotas(&self, providers: &Providers) -> Vec<ServiceQuota> {
        let upstream = self.upstream.as_ref();
        upstream.map_or_default(|upstream| upstream.quotas(providers))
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
        if notification.alert().is_none()
            && let Some(event) = control_event(&notification.message.headers)
        {
            let mut headers = Headers::default();
            headers.append(TOPIC_HEADER, topic);
            headers.append(EVENT, event);
            headers.append("sequence", &sequence_id(notification).unwrap_or_default());
            return Ok(ItemBuf::text("", headers));
        }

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
        let link = published
            .click
            .as_ref()
            .and_then(|url| Link::with_any_scheme("Link", url));
        let click = match (&ack_link, &link) {
            (Some(url), _) => url.clone(),
            (None, Some(link)) if notification.follows_click() => {
                body.push_line(&format!("Opens {}", link.place()));
                link.url().to_owned()
            }
            _ => notification.link(hub_url),
        };

        let mut actions = published.buttons();
        if notification.is_page() {
            // If there are too many, the acknowledgment page has those that open an address.
            actions.sort_by_key(|it| it.action == ActionKind::View);
            // Only an acknowledgment may remove a page from the screen.
            for action in &mut actions {
                action.clear = false;
            }
        }
        let priority = notification.priority();
        let mut buttons = ack_link.map_or_default(|link| response_buttons(notification, &link));
        buttons.extend(actions.into_iter().filter_map(publishers_button));
        if let Some(link) = link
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
        headers.append("priority", &priority.to_string());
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

/// Returns the headers of a [topic's message](Sender::topic_message) without those that show its
/// source. A page can still be acknowledged, and replaced by its follow-up.
pub fn erase_topic_headers(headers: &Headers<'_>) -> Headers<'static> {
    let mut kept = Headers::default();
    for name in [TOPIC_HEADER, "priority", "sequence"] {
        if let Some(value) = headers.get(name) {
            kept.append(name, &value);
        }
    }

    let buttons = Notification::from_headers(headers).buttons();
    if let Some(button) = buttons.iter().find(|button| button.id == ACKNOWLEDGE_ID)
        && let Some(link) = &button.url
    {
        kept.append("click", link);
        kept.append("actions", &json!([button]).to_string());
    }
    kept
}

/// Returns a button for each choice of a question, or else one that acknowledges.
fn response_buttons(notification: &OutboundMessage, ack_link: &str) -> Vec<Value> {
    // Before version 1.26 of the Android app, only a swipe stops "Keep alerting", so a notification that
    // may be ringing must stay. See `NotificationService.kt` in
    // <https://github.com/binwiederhier/ntfy-android>.
    let clear = notification.priority() < INSISTENT_PRIORITY;
    let button = |id: &str, label: &str, url: &str| {
        json!({
            "id": id, "action": "http", "label": label, "clear": clear, "url": url, "method": "POST",
        })
    };
    if notification.choices().is_empty() {
        return vec![button(ACKNOWLEDGE_ID, "Acknowledge", ack_link)];
    }
    let choices = notification.choices().iter().enumerate();
    let buttons = choices.map(|(index, choice)| {
        button(
            &format!("answer-{index}"),
            choice,
            &answer_link(ack_link, choice),
        )
    });
    buttons.collect()
}

/// Shows beside the label where a button leads, so that it cannot pass for the hub's. Returns `None`
/// if its URL is invalid.
fn publishers_button(mut action: Action) -> Option<Value> {
    if matches!(action.action, ActionKind::View | ActionKind::Http) {
        let link = Link::with_any_scheme(&action.label, action.url.as_ref()?)?;
        action.label = link.caption();
        action.url = Some(link.url().to_owned());
    } else {
        action.label = content::caption(&action.label, "on this phone");
    }
    action.id.insert_str(0, "publisher-");
    Some(json!(action))
}

/// Returns the id under which a message replaces an earlier one of its channel, or a resolution its
/// page. Pages replace nothing, because the app on Android does not ring for a replacement.
fn sequence_id(notification: &OutboundMessage) -> Option<String> {
    if notification.more > 0 {
        return None;
    }
    if let Some(alert) = notification.alert() {
        return Some(format!("page-{}", alert.page_id));
    }
    let sequence = notification.header("sequence")?;
    let channel = notification.channel.as_ref()?;
    Some(sha256_hex(&format!("{channel} {sequence}")))
}
