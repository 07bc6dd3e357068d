//! Routes incoming messages and events to their conversations, and decides when to ring the bell.

use super::{App, Identity, Query};
use crate::full::config::BellPolicy;
use crate::full::model::conversation::ConversationKind;
use crate::full::model::entry::{ChatMessage, EntryKind, parse_timestamp, text_payload};
use crate::full::text::mention;
use crate::inbox::{Incoming, ServiceRequest};
use hubbub_client::{Event, Gap, Message};
use hubbub_console::render;
use hubbub_console::style::Style;
use hubbub_shared::encoding::json as wire;
use hubbub_shared::message::notification::DEFAULT_PRIORITY;
use hubbub_shared::protocol::event::Direct;
use serde_json::value::RawValue;

/// How long after the last input the user is presumed to be watching the screen, unless the
/// terminal reports that it lost focus.
const ATTENTION_WINDOW_MS: i64 = 10_000;

/// The importance of a message, which determines whether it rings the bell.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Urgency {
    Low,
    Normal,
    Mention,
}

impl App {
    /// Handles an item from the session's inbox.
    pub(crate) fn handle_incoming(&mut self, incoming: Incoming) {
        match incoming {
            Incoming::Message(message) => self.handle_message(message),
            Incoming::Gap(gap) => self.handle_gap(&gap),
            Incoming::Event(event) => self.handle_event(event),
            Incoming::Request(request) => self.handle_request(&request),
            Incoming::Unsubscribed(pattern) => {
                let text = format!(
                    "unsubscribed from {pattern}: the hub rejected the subscription; use /join to \
                     retry"
                );
                let now = self.now;
                self.update_hub_and_active(|c| {
                    c.scrollback
                        .push(now, EntryKind::Error(text.as_str().into()));
                });
            }
            Incoming::Closed => self.closed = true,
        }
    }

    fn handle_message(&mut self, message: Message) {
        let Some(index) = self.find_channel(&message.channel) else {
            return;
        };
        self.last_channel_index = index;

        let timestamp = parse_timestamp(&message.at);
        let is_wildcard = self.conversations[index].name() != message.channel;
        let channel = is_wildcard.then(|| message.channel.as_str().into());
        let message = ChatMessage {
            channel,
            ..self.prepare_message(message)
        };
        let own = message.own;
        let urgency = match message.priority {
            _ if message.mention => Urgency::Mention,
            _ if message.notifies == Some(false) => Urgency::Low,
            ..DEFAULT_PRIORITY => Urgency::Low,
            _ => Urgency::Normal,
        };

        let is_visible = self.is_visible(index);
        self.conversations[index].push_message(timestamp, message, is_visible);
        if !own {
            self.notify(index, urgency);
        }
    }

    /// Converts a channel message for display, recording whether the user sent it or is mentioned
    /// in it.
    pub(super) fn prepare_message(&self, message: Message) -> ChatMessage {
        let own = self.is_own(&message);
        let message = ChatMessage::from_message(message);
        let is_mention = |message: &ChatMessage| {
            message.priority > DEFAULT_PRIORITY
                || self.is_mention(message.data.get())
                || (!message.prefix.is_empty()
                    && self.is_mention(text_payload(&message.prefix).get()))
        };
        ChatMessage {
            own,
            mention: !own && message.notifies.unwrap_or_else(|| is_mention(&message)),
            ..message
        }
    }

    /// Returns `true` if the payload contains the user's name or a word from the `highlight`
    /// setting.
    fn is_mention(&self, raw: &str) -> bool {
        mention::mentions_any(raw, std::slice::from_ref(&self.identity.name))
            || (!self.config.highlight.is_empty()
                && mention::mentions_any(raw, &self.config.highlight))
    }

    fn handle_gap(&mut self, gap: &Gap) {
        // If the channel has no conversation, use the one for hub notices, which is at index 0.
        let index = self.find_channel(&gap.channel).unwrap_or(0);
        let now = self.now;
        if index == 0 {
            return self.conversations[0].push_notice(now, render::gap(gap));
        }
        self.conversations[index].push_gap(
            now,
            format!("{} missed", render::pluralize(gap.missed, "message")),
        );
    }

    fn handle_direct(&mut self, direct: Direct) {
        // `origin` identifies the sender's server, in the form `SERVER-XXXXXX` with six hex digits.
        let server = direct
            .origin
            .rsplit_once('-')
            .map(|(server, _)| server.to_owned());
        let timestamp = parse_timestamp(&direct.at);
        let Some(index) = self.conversation_for_sender(&direct.from, server.as_deref()) else {
            let text = wire::parse_string(direct.data.get()).unwrap_or(direct.data.get().into());
            let from = server
                .map(|server| format!("{}@{server}", direct.from))
                .unwrap_or(direct.from);
            self.conversations[0].push_notice(timestamp, format!("message from {from}: {text}"));
            return self.notify_hub_conversation();
        };
        let message = ChatMessage {
            mention: true,
            ..ChatMessage::new(direct.from, direct.data)
        };
        let is_visible = self.is_visible(index);
        self.conversations[index].push_message(timestamp, message, is_visible);
        self.notify(index, Urgency::Mention);
    }

    fn notify_hub_conversation(&mut self) {
        if self.active_index != 0 {
            self.conversations[0].unread += 1;
            self.conversations[0].mentions += 1;
        }
        self.notify(0, Urgency::Mention);
    }

    /// Returns `true` if new messages in this conversation are immediately visible to the user.
    fn is_visible(&self, index: usize) -> bool {
        index == self.active_index && self.focused && self.active().scroll.is_following()
    }

    /// Displays a direct message that the user sent, because the hub does not echo it.
    pub(super) fn push_sent_direct(&mut self, to: &str, data: Box<RawValue>) {
        let index = self.open_direct(to);
        let now = self.now;
        let from = self.identity.name.clone();
        self.conversations[index].pinned = true;
        self.conversations[index].push_message(
            now,
            ChatMessage {
                own: true,
                ..ChatMessage::new(from, data)
            },
            true,
        );
        if index != self.active_index {
            self.flash(format!("sent to {to}"));
        }
    }

    fn handle_request(&mut self, request: &ServiceRequest) {
        let text = wire::parse_string(request.data.get()).unwrap_or(request.data.get().into());
        let notice = format!(
            "request from {} to {}: {text}\nreply with /respond {} TEXT",
            request.from, request.service, request.request_id
        );
        let now = self.now;
        self.conversations[0].push_notice(now, notice);
        self.notify_hub_conversation();
    }

    fn handle_event(&mut self, event: Event) {
        match event {
            Event::Direct(direct) => return self.handle_direct(direct),
            // Ignored here, because the same gap also arrives as `Incoming::Gap`.
            Event::Gap(_) => return,
            Event::Rejected(error) => {
                let now = self.now;
                return self.update_hub_and_active(|c| {
                    c.scrollback
                        .push(now, EntryKind::Error(error.to_string().into()));
                });
            }
            Event::Disconnected { .. } => {
                self.connection.lost_at = Some(self.connection.lost_at.unwrap_or(self.now));
                self.cancel_queries();
            }
            // The notice may announce that a server is leaving the cluster, so refresh the server
            // list on the next tick.
            Event::Notice(ref notice) => {
                self.poll_times.servers = 0;
                if notice.code == "access" {
                    // Losing access may close the conversation that displays the notice, so show
                    // the notice in the status line too.
                    self.flash(notice.message.clone());
                }
            }
            Event::Reconnected { .. } => self.handle_reconnect(),
            _ => {}
        }

        if let Some(text) = render::event(&event, Style::PLAIN) {
            let (now, text) = (self.now, text.trim_start_matches("* ").to_owned());
            self.update_hub_and_active(|conversation| conversation.push_notice(now, text.clone()));
        }
    }

    /// Applies `update` to the hub conversation and to the active one.
    fn update_hub_and_active(&mut self, mut update: impl FnMut(&mut super::Conversation)) {
        update(&mut self.conversations[0]);
        if self.active_index != 0 {
            update(&mut self.conversations[self.active_index]);
        }
    }

    /// Handles a reconnect. Missed channel messages have already been replayed at this point.
    fn handle_reconnect(&mut self) {
        let lost_at = self.connection.lost_at.take().unwrap_or(self.now);
        let now = self.now;
        let seconds = (now - lost_at) as f64 / 1000.0;

        // Direct messages cannot be replayed.
        let is_direct = |c: &&mut super::Conversation| {
            matches!(
                c.kind,
                ConversationKind::Direct(_) | ConversationKind::Anonymous
            )
        };
        for conversation in self.conversations.iter_mut().filter(is_direct) {
            conversation.push_gap(
                now,
                format!("offline for {seconds:.1} s; messages sent meanwhile were lost"),
            );
        }

        self.invalidate_topics();
        self.poll_times = super::queries::PollTimes::default();
        if let Some(away) = &self.away {
            let text = away.text.clone();
            self.send_query(Query::SetWelcome(text));
        }
    }

    /// Updates the client's identity. Retains the previous origin (the ID of the connected server)
    /// for [`Self::is_own`].
    pub(crate) fn set_identity(&mut self, identity: Identity) {
        if identity.origin != self.identity.origin {
            self.previous_origin = std::mem::take(&mut self.identity.origin);
        }
        self.identity = identity;
    }

    /// Returns `true` if this client sent `message`, judging by the sender's name and server. The
    /// previously connected server also counts, because messages published there can still arrive
    /// after a failover.
    pub(super) fn is_own(&self, message: &Message) -> bool {
        message.from == self.identity.name
            && (message.origin == self.identity.origin || message.origin == self.previous_origin)
    }

    /// Rings the bell for a message in conversation `index`, unless the conversation is muted, the
    /// user is watching it or the bell policy excludes `urgency`.
    fn notify(&mut self, index: usize, urgency: Urgency) {
        if self.conversations[index].muted {
            return;
        }
        let is_active = index == self.active_index && self.active().scroll.is_following();
        let is_watching =
            is_active && self.focused && self.now - self.last_input_at < ATTENTION_WINDOW_MS;
        let should_ring = match self.config.bell {
            BellPolicy::All => urgency != Urgency::Low,
            BellPolicy::Mentions => urgency == Urgency::Mention,
            BellPolicy::Never => false,
        };
        if should_ring && !is_watching {
            self.ring_bell();
        }
    }

    /// Handles the terminal gaining or losing focus.
    pub(crate) fn set_focused(&mut self, focused: bool) {
        self.focused = focused;
        if focused {
            self.last_input_at = self.now;
            if self.active().scroll.is_following() {
                self.active_mut().mark_read();
            }
        }
    }
}
