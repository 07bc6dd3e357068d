//! Routes incoming messages and events to their conversations, and decides when to ring the bell.

use super::{App, HubQuery, SessionIdentity};
use crate::alerts::page_lines;
use crate::format::is_for_programs;
use crate::full::config::BellPolicy;
use crate::full::model::conversation::ConversationKind;
use crate::full::model::entry::{ChatMessage, EntryKind, parse_timestamp, text_payload};
use crate::full::text::mention;
use crate::session::SentDirect;
use crate::stream::StreamItem;
use hubbub_client::conversation::{NotifyLevel, PageEvent};
use hubbub_client::direct::is_direct_channel;
use hubbub_client::notification::TYPED;
use hubbub_client::{Event, Gap, Message};
use hubbub_console::render;
use hubbub_console::style::Style;
use hubbub_shared::encoding::text::pluralize;
use hubbub_shared::encoding::{Payload, json as wire};
use hubbub_shared::message::alert;
use hubbub_shared::message::mentions;
use hubbub_shared::message::notification::DEFAULT_PRIORITY;
use hubbub_shared::protocol::event::{Direct, Request};

/// How long after the last input the user is presumed to be watching the screen, unless the
/// terminal reports that it lost focus.
const ATTENTION_WINDOW_MS: i64 = 10_000;
/// How far apart an alert's message and its first page may arrive. Repeats are at least 30 s apart.
const SAME_ALERT_WINDOW_MS: i64 = 5_000;

/// The importance of a message, which determines whether it rings the bell.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Urgency {
    Low,
    Normal,
    Mention,
}

impl App {
    /// Handles an item from the session's stream.
    pub(crate) fn handle_incoming(&mut self, incoming: StreamItem) {
        match incoming {
            StreamItem::Message(message) => self.handle_message(message),
            StreamItem::Gap(gap) => self.handle_gap(&gap),
            StreamItem::Event(event) => self.handle_event(event),
            StreamItem::Change(change) => self.handle_change(change),
            StreamItem::Request(request) => self.handle_request(&request),
            StreamItem::Unsubscribed(pattern) => {
                let text = format!(
                    "unsubscribed from {pattern}: the hub rejected the subscription; use /join to \
                     retry"
                );
                self.report_error(&text);
            }
            StreamItem::Closed => self.closed = true,
        }
    }

    fn handle_message(&mut self, message: Message) {
        let index = if is_direct_channel(&message.channel) {
            self.open_stored_direct(&message.channel, None)
        } else {
            self.find_channel(&message.channel)
        };
        let Some(index) = index else {
            return;
        };
        self.last_channel_index = index;

        // The hub counts a message in every conversation that matches it, and so must the client.
        // Wildcards never match a private channel.
        let is_public = !self.conversations[index].private;
        for other in (0..self.conversations.len()).filter(|other| is_public && *other != index) {
            let pattern = self.conversations[other].wildcard();
            if pattern.is_some_and(|pattern| pattern.matches(&message.channel)) {
                self.push_live(other, message.clone());
            }
        }
        let alert_id = message.headers.get(alert::ID);
        let alert_id = alert_id.and_then(|id| id.parse().ok());
        if let Some(urgency) = self.push_live(index, message)
            && self.should_ring(index, urgency)
        {
            match alert_id {
                Some(id) => self.ring_for_alert(id),
                None => self.ring_bell(),
            }
        }
    }

    /// Shows a page wherever the user is, and rings unless the bell is disabled.
    pub(super) fn handle_paged(&mut self, page: &PageEvent) {
        let lines = page_lines(page);
        for line in &lines {
            self.report_error(line);
        }
        self.count_hub_mention();
        // The newest entries may be scrolled out of view, or covered by a popup.
        self.flash(&lines[0]);
        if self.config.bell != BellPolicy::Never {
            self.ring_for_alert(page.alert_id);
        }
    }

    /// Rings once for an alert's message and its page, whichever arrives first.
    fn ring_for_alert(&mut self, id: u64) {
        match self.last_alert_bell.take() {
            Some((last, at)) if last == id && self.now - at < SAME_ALERT_WINDOW_MS => {}
            _ => {
                self.last_alert_bell = Some((id, self.now));
                self.ring_bell();
            }
        }
    }

    /// Adds a live message to the conversation at `index`. Returns its urgency, unless the user
    /// has typed it.
    fn push_live(&mut self, index: usize, message: Message) -> Option<Urgency> {
        let timestamp = parse_timestamp(&message.at);
        let message = self.prepare_message(index, message);
        let updates = &self.conversations[index].updates;
        let urgency = match message.priority {
            _ if message.own => None,
            _ if updates.is_silent(timestamp, &message) => Some(Urgency::Low),
            _ if message.important => Some(Urgency::Mention),
            _ if message.notifies == Some(false) => Some(Urgency::Low),
            ..DEFAULT_PRIORITY => Some(Urgency::Low),
            _ => Some(Urgency::Normal),
        };

        let is_visible = self.is_visible(index);
        if self.opening && index == self.active_index && self.is_present() {
            self.seen_while_opening += 1;
        }
        let conversation = &mut self.conversations[index];
        if self.identity.account.is_none() {
            conversation.start_at_first_message(message.id);
        }
        conversation.push_message(timestamp, message, is_visible);
        urgency
    }

    /// Converts a message for display in the conversation at `index`, recording whether the user
    /// sent it or is mentioned in it.
    pub(super) fn prepare_message(&self, index: usize, message: Message) -> ChatMessage {
        let conversation = &self.conversations[index];
        let is_direct = conversation.kind.user().is_some();
        let is_wildcard = !is_direct && conversation.name() != message.channel;
        let channel = is_wildcard.then(|| message.channel.as_str().into());
        // A message under the user's name counts as the user's own only if it was typed, or is a
        // direct message to another user. Other messages from the user's scripts can notify.
        let is_to_other = (conversation.kind.user()).is_some_and(|name| !self.is_own_name(name));
        let is_typed = message.headers.get(TYPED).is_some();
        let own = self.is_own_name(&message.from) && (is_typed || is_to_other);

        let message = ChatMessage::from_message(message);
        let mention = if is_direct {
            !own
        } else {
            self.is_mention(message.data.get())
        };
        let is_important = || {
            let is_highlighted = |raw: &str| mention::mentions_any(raw, &self.config.highlight);
            mention
                || message.priority > DEFAULT_PRIORITY
                || (!self.config.highlight.is_empty()
                    && (is_highlighted(message.data.get())
                        || is_highlighted(text_payload(&message.prefix).get())))
        };
        ChatMessage {
            channel,
            own,
            mention,
            important: !own && message.notifies.unwrap_or_else(is_important),
            ..message
        }
    }

    /// Returns `true` if the JSON payload `raw` mentions the user, by the rule that the hub applies
    /// to counts and push notifications.
    fn is_mention(&self, raw: &str) -> bool {
        let SessionIdentity { account, name, .. } = &self.identity;
        let name = account.as_ref().unwrap_or(name);
        let mentioned = mentions::candidates(Payload::Json(raw));
        mentioned
            .iter()
            .any(|other| other.eq_ignore_ascii_case(name))
    }

    pub(super) fn is_own_name(&self, name: &str) -> bool {
        let mut own_names = self.identity.account.iter().chain([&self.identity.name]);
        own_names.any(|own| own.eq_ignore_ascii_case(name))
    }

    fn handle_gap(&mut self, gap: &Gap) {
        // If the channel has no conversation, use the one for hub notices, which is at index 0.
        let index = self
            .find_synced(&gap.channel)
            .or_else(|| self.find_channel(&gap.channel))
            .unwrap_or(0);
        let conversation = &mut self.conversations[index];
        conversation.sync.stale = conversation.synced_channel().is_some();
        if index == 0 {
            return conversation.push_notice(self.now, render::gap(gap));
        }
        // Unless the newest messages are loaded, paging through the history reveals the gap.
        if conversation.scrollback.newer.is_none() {
            let text = format!("{} missed", pluralize(gap.missed, "message"));
            conversation.push_gap(self.now, text);
        }
    }

    fn handle_direct(&mut self, direct: Direct) {
        // `origin` identifies the sender's server, in the form `SERVER-XXXXXX` with six hex digits.
        let server = direct.origin.rsplit_once('-').map(|(server, _)| server);
        let timestamp = parse_timestamp(&direct.at);
        let Some(index) = self.conversation_for_sender(&direct.from, server) else {
            let text = wire::parse_string(direct.data.get()).unwrap_or(direct.data.get().into());
            let from = server
                .map(|server| format!("{}@{server}", direct.from))
                .unwrap_or(direct.from);
            self.conversations[0].push_notice(timestamp, format!("message from {from}: {text}"));
            return self.notify_hub_conversation();
        };
        let message = ChatMessage {
            id: direct.id,
            mention: true,
            important: true,
            ..ChatMessage::new(direct.from, direct.data)
        };
        let is_visible = self.is_visible(index);
        self.conversations[index].push_message(timestamp, message, is_visible);
        self.notify(index, Urgency::Mention);
    }

    fn notify_hub_conversation(&mut self) {
        self.count_hub_mention();
        self.notify(0, Urgency::Mention);
    }

    fn count_hub_mention(&mut self) {
        if self.active_index != 0 {
            self.conversations[0].unread += 1;
            self.conversations[0].mentions += 1;
        }
    }

    /// Returns `true` if new messages in this conversation are immediately visible to the user.
    fn is_visible(&self, index: usize) -> bool {
        let c = &self.conversations[index];
        index == self.active_index && self.is_watching() && c.is_following() && c.unread == 0
    }

    /// Displays a direct message that the user sent, unless the hub echoes it.
    pub(super) fn handle_sent_direct(&mut self, sent: &SentDirect) {
        let stored = match &sent.channel {
            Some(channel) if self.sync.has_feeds => self.open_stored_direct(channel, None),
            _ => None,
        };
        let index = stored.unwrap_or_else(|| self.open_direct(&sent.to));
        let conversation = &mut self.conversations[index];
        conversation.pinned = true;

        if stored.is_none() {
            let message = ChatMessage {
                own: true,
                ..ChatMessage::new(self.identity.name.as_str(), text_payload(&sent.text))
            };
            conversation.push_message(self.now, message, true);
        }
        if sent.channel.is_none() && conversation.direct_channel.is_some() {
            let text = "delivered, but not saved: it will be missing from the history";
            conversation.push_error(self.now, text);
        }
        if index != self.active_index {
            self.flash(format!("sent to {}", sent.to));
        }
    }

    fn handle_request(&mut self, request: &Request) {
        let text = wire::parse_string(request.data.get()).unwrap_or(request.data.get().into());
        let notice = format!(
            "request from {} to {}: {text}\nreply with /respond {} TEXT",
            request.from, request.service, request.request_id
        );
        self.conversations[0].push_notice(self.now, notice);
        self.notify_hub_conversation();
    }

    fn handle_event(&mut self, event: Event) {
        match event {
            Event::Direct(direct) => return self.handle_direct(direct),
            Event::Amended(message) => return self.handle_amended(&message),
            Event::Lagged(_) => self.resync(),
            // Ignored here, because the same gap also arrives as `Incoming::Gap`.
            Event::Gap(_) => return,
            Event::Rejected(error) => {
                return self.report_error(&render::label_direct_channels(&error.to_string()));
            }
            // The status line shows an outage, so the conversations need no notice of it.
            Event::Disconnected { .. } => {
                self.connection.lost_at = Some(self.connection.lost_at.unwrap_or(self.now));
                self.cancel_queries();
                self.flash = None;
                let text = render::event_text(&event).unwrap_or_default();
                return self.conversations[0].push_notice(self.now, text);
            }
            Event::Reconnected { .. } => {
                self.handle_reconnect();
                return self.flash(render::event_text(&event).unwrap_or_default());
            }
            _ if is_for_programs(&event) => return,
            Event::Notice(ref notice) => {
                if notice.code == "backfill" {
                    return self.flash(&notice.message);
                }
                if notice.code == "deleted" {
                    // The channel has a new revision, so its conversations are reloaded.
                    self.resync();
                }
                if notice.code == "access" {
                    // Losing access may close the conversation that displays the notice, so show
                    // the notice in the status line too.
                    self.flash(render::label_direct_channels(&notice.message));
                }
            }
            _ => {}
        }

        if let Some(text) = render::event(&event, Style::PLAIN) {
            self.push_to_hub_and_active(EntryKind::Notice(text.trim_start_matches("* ").into()));
        }
    }

    /// Shows an error in the hub conversation and in the active one.
    fn report_error(&mut self, text: &str) {
        self.push_to_hub_and_active(EntryKind::Error(text.into()));
    }

    /// Appends an entry to the hub conversation and to the active one.
    fn push_to_hub_and_active(&mut self, kind: EntryKind) {
        let now = self.now;
        if self.active_index != 0 {
            self.active_mut().scrollback.push(now, kind.clone());
        }
        self.conversations[0].scrollback.push(now, kind);
    }

    /// Handles a reconnect. Missed channel messages have already been replayed at this point.
    fn handle_reconnect(&mut self) {
        let lost_at = self.connection.lost_at.take().unwrap_or(self.now);
        let seconds = (self.now - lost_at) as f64 / 1000.0;
        // Direct messages cannot be replayed, unless the hub stores them.
        for c in &mut self.conversations {
            let is_direct = c.kind.user().is_some() || c.kind == ConversationKind::Anonymous;
            if is_direct && c.direct_channel.is_none() {
                let text =
                    format!("offline for {seconds:.1} s; any messages sent meanwhile were lost");
                c.push_gap(self.now, text);
            }
        }

        self.resync();
        self.invalidate_topics();
        self.poll_times = super::queries::PollTimes::default();
        // The client library restores an away message only if the hub has received it before.
        if let Some(away) = &self.away
            && away.previous_welcome.is_none()
        {
            self.send_query(HubQuery::SetAway(away.text.clone()));
        }
    }

    /// Updates the client's identity.
    pub(crate) fn set_identity(&mut self, identity: SessionIdentity) {
        let previous = std::mem::replace(&mut self.identity, identity);
        if previous.account != self.identity.account {
            self.switch_account();
        }
    }

    fn notify(&mut self, index: usize, urgency: Urgency) {
        if self.should_ring(index, urgency) {
            self.ring_bell();
        }
    }

    /// Returns `true` for a message in conversation `index`, unless the conversation is muted, the
    /// user is watching it or the bell policy excludes `urgency`.
    fn should_ring(&self, index: usize, urgency: Urgency) -> bool {
        let level = self.conversations[index].notify;
        if level == NotifyLevel::Muted {
            return false;
        }
        let is_active = index == self.active_index && self.active().is_following();
        let is_watching =
            is_active && self.focused && self.now - self.last_input_at < ATTENTION_WINDOW_MS;
        let should_ring = match self.config.bell {
            BellPolicy::All => urgency != Urgency::Low,
            BellPolicy::Mentions if level == NotifyLevel::All => urgency != Urgency::Low,
            BellPolicy::Mentions => urgency == Urgency::Mention,
            BellPolicy::Never => false,
        };
        should_ring && !is_watching
    }

    /// Handles the terminal gaining or losing focus.
    pub(crate) fn set_focused(&mut self, focused: bool) {
        self.focused = focused;
        if focused {
            self.last_input_at = self.now;
            self.resume_reading();
        }
    }

    /// Goes back to the first message that arrived while the user was not watching.
    pub(super) fn resume_reading(&mut self) {
        if self.active().unread > 0 && self.active().is_following() {
            self.opening = true;
            self.open_active();
        }
    }
}
