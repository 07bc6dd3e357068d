//! Manages the conversation list: lookup, creation, eviction and persistence.

use super::{App, HubQuery};
use crate::full::model::conversation::{Conversation, ConversationKind};
use crate::full::model::entry::{ChatMessage, EntryKind};
use crate::full::model::saved_state::{SavedMessage, SavedState, recent_messages};
use crate::parser::Addressee;
use hubbub_client::conversation::NotifyLevel;
use hubbub_client::direct::other_participant;
use hubbub_client::people::PersonInfo;
use hubbub_shared::names::Pattern;
use serde_json::value::RawValue;

/// Maximum number of direct conversations. At the limit, a message from a new sender evicts an idle
/// conversation. If no conversation is idle, the message is displayed among the hub's notices.
const MAX_DIRECT_CONVERSATIONS: usize = 500;
/// Size limit of all scrollbacks together: several days of traffic for a busy team.
const MAX_TOTAL_BYTES: usize = 128 << 20;

/// Splits `NAME@SERVER` into the name and the optional server.
fn split_user(name: &str) -> (&str, Option<&str>) {
    match name.split_once('@') {
        Some((bare, server)) => (bare, Some(server)),
        None => (name, None),
    }
}

/// Returns `true` for the names that the hub generates for unnamed clients: `anon-` and six hex
/// digits.
pub(super) fn is_anonymous(name: &str) -> bool {
    let digits = split_user(name).0.strip_prefix("anon-").unwrap_or_default();
    digits.len() == 6 && digits.bytes().all(|byte| byte.is_ascii_hexdigit())
}

impl App {
    /// Activates the conversation for `target`, creating it if the target is a user.
    pub(crate) fn activate_target(&mut self, target: &Addressee) {
        match target {
            Addressee::Channel(name) => {
                if let Some(index) = self.find_channel(name) {
                    self.activate(index);
                }
            }
            Addressee::User(name) => {
                let index = self.open_direct(name);
                // If the name has no `@SERVER` suffix, look up the server again, because the name
                // may now belong to a different user.
                if split_user(name).1.is_none() {
                    self.conversations[index].server = None;
                }
                self.conversations[index].pinned = true;
                self.look_up_user(index);
                self.activate(index);
            }
        }
    }

    /// Finds out where the messages of the direct conversation at `index` go: to the channel of an
    /// account, or else to a client on some server.
    pub(super) fn look_up_user(&mut self, index: usize) {
        let c = &self.conversations[index];
        let name = match c.kind.user() {
            Some(name) if c.direct_channel.is_none() => name,
            _ => return,
        };
        if self.identity.account.is_some() {
            self.send_query(HubQuery::Person(name.to_owned()));
        } else if c.server.is_none() {
            self.send_query(HubQuery::UserServer(name.to_owned()));
        }
    }

    /// Applies the result of looking up the account `name`.
    pub(super) fn handle_person(&mut self, name: &str, person: Option<PersonInfo>) {
        let Some(index) = self.find_direct(name) else {
            return;
        };
        match person.and_then(|person| Some((person.channel?, person.name))) {
            Some((channel, name)) => drop(self.open_stored_direct(&channel, Some(&name))),
            None if self.conversations[index].server.is_none() => {
                self.send_query(HubQuery::UserServer(name.to_owned()));
            }
            None => {}
        }
    }

    /// Finds or creates the conversation for the direct messages that the hub stores in `channel`.
    /// `with` is the other account's name, if it is known. Returns `None` if the user is not a
    /// participant, or [`MAX_DIRECT_CONVERSATIONS`] is reached.
    pub(super) fn open_stored_direct(
        &mut self,
        channel: &str,
        with: Option<&str>,
    ) -> Option<usize> {
        if let Some(index) = self.find_synced(channel) {
            return Some(index);
        }
        let folded = other_participant(channel, self.identity.account.as_deref()?)?;
        let listed = self.person(&folded).map(|person| person.name.as_str());
        let name = with.or(listed).unwrap_or(&folded).to_owned();

        // A conversation that has another channel belongs to a deleted account of the same name.
        let unstored = self.find_direct(&name);
        let index =
            match unstored.filter(|index| self.conversations[*index].direct_channel.is_none()) {
                Some(index) => index,
                None if self.reserve_direct_slot() => {
                    self.add_conversation(ConversationKind::Direct(name))
                }
                None => return None,
            };
        let conversation = &mut self.conversations[index];
        conversation.direct_channel = Some(channel.to_owned());
        conversation.paging.loaded = false;
        (conversation.sync.stale, conversation.sync.settled) = (true, false);
        Some(index)
    }

    /// Returns the index of the conversation for channel `name`. If the channel has no conversation
    /// of its own, returns the first one whose pattern matches it.
    pub(crate) fn find_channel(&self, name: &str) -> Option<usize> {
        let is_exact = |c: &Conversation| c.pattern().is_some_and(|p| p.as_str() == name);
        // Consecutive messages usually belong to the same channel.
        let last = self.last_channel_index;
        if self.conversations.get(last).is_some_and(is_exact) {
            return Some(last);
        }
        self.position(is_exact)
            .or_else(|| self.position(|c| c.pattern().is_some_and(|p| p.matches(name))))
    }

    /// Returns the index of the direct conversation for `NAME` or `NAME@SERVER`.
    ///
    /// `NAME@SERVER` matches the conversation with that user on that server, or else one whose
    /// server is unknown. A bare `NAME` matches regardless of the server.
    pub(super) fn find_direct(&self, name: &str) -> Option<usize> {
        let (bare, server) = split_user(name);
        let is_named = |c: &Conversation, name: &str| {
            let user = c.kind.user();
            user.is_some_and(|user| user.eq_ignore_ascii_case(name))
        };
        if server.is_none() {
            return self.position(|c| is_named(c, bare));
        }
        let has_bare_name = |c: &Conversation| {
            let user = c.kind.user();
            user.is_some_and(|user| split_user(user).0.eq_ignore_ascii_case(bare))
        };
        self.position(|c| has_bare_name(c) && c.server.as_deref() == server)
            .or_else(|| self.position(|c| is_named(c, name)))
            .or_else(|| self.position(|c| is_named(c, bare) && c.server.is_none()))
    }

    /// Like [`Self::find_direct`], but creates the conversation if necessary.
    pub(super) fn open_direct(&mut self, name: &str) -> usize {
        let (bare, server) = split_user(name);
        let index = match self.find_direct(name) {
            Some(index) => index,
            // A user on another server already has a conversation under the bare name, so name this
            // one `NAME@SERVER`.
            None if self.find_direct(bare).is_some() => {
                self.add_conversation(ConversationKind::Direct(name.to_owned()))
            }
            None => self.add_conversation(ConversationKind::Direct(bare.to_owned())),
        };
        if let Some(server) = server {
            self.conversations[index].server = Some(server.to_owned());
        }
        index
    }

    /// Finds or creates the conversation for an incoming direct message. Returns `None` if
    /// [`MAX_DIRECT_CONVERSATIONS`] is reached.
    ///
    /// A conversation with a draft is never reassigned to another server, so that the draft cannot
    /// reach the wrong user.
    pub(super) fn conversation_for_sender(
        &mut self,
        name: &str,
        server: Option<&str>,
    ) -> Option<usize> {
        // Scripts get a new generated name on every connection, so all such senders share one
        // conversation. A sender gets a separate conversation only after the user has written to
        // it.
        if is_anonymous(name) && self.find_direct(name).is_none() {
            return Some(self.open_anonymous());
        }

        // An account is the same user on every server.
        let is_account = |index: &usize| self.conversations[*index].direct_channel.is_some();
        if let Some(index) = self.find_direct(name).filter(is_account) {
            return Some(index);
        }

        let Some(server) = server else {
            return self
                .find_direct(name)
                .or_else(|| self.reserve_direct_slot().then(|| self.open_direct(name)));
        };
        let qualified_name = format!("{name}@{server}");
        if let Some(index) = self.find_direct(&qualified_name) {
            let c = &self.conversations[index];
            if c.server.as_deref() == Some(server) || c.draft.is_empty() {
                self.conversations[index].server = Some(server.to_owned());
                return Some(index);
            }
        }

        // If the sender's previous server is no longer alive, assume that the same user has
        // reconnected to another server.
        if let Some(index) = self.find_direct(name)
            && let c = &mut self.conversations[index]
            && let Some(previous) = &c.server
            && !self.connection.live_servers.contains(previous)
            && c.draft.is_empty()
        {
            c.push_notice(self.now, format!("{name} is now on {server}"));
            c.server = Some(server.to_owned());
            return Some(index);
        }

        if !self.reserve_direct_slot() {
            return None;
        }
        let index = match self.find_direct(name) {
            Some(_) => self.add_conversation(ConversationKind::Direct(qualified_name)),
            None => self.add_conversation(ConversationKind::Direct(name.to_owned())),
        };
        self.conversations[index].server = Some(server.to_owned());
        Some(index)
    }

    /// Returns the index of the conversation shared by all anonymous senders, creating it if
    /// necessary.
    fn open_anonymous(&mut self) -> usize {
        let existing = self.position(|c| c.kind == ConversationKind::Anonymous);
        existing.unwrap_or_else(|| self.add_conversation(ConversationKind::Anonymous))
    }

    /// Restores the anonymous messages saved by the previous session.
    pub(crate) fn restore_anonymous(&mut self, messages: &[SavedMessage]) {
        for saved in messages {
            // Skip invalid JSON, which can occur if the state file was edited by hand.
            let Ok(data) = RawValue::from_string(saved.data.clone()) else {
                continue;
            };
            let index = self.open_anonymous();
            let message = EntryKind::Message(ChatMessage::new(&*saved.from, data));
            self.conversations[index].scrollback.push(saved.at, message);
        }
    }

    /// Returns `true` if another direct conversation can be added. At the limit, evicts the idle
    /// conversation whose last entry is oldest. A conversation is idle if it is not pinned and has
    /// no unread messages and no draft.
    fn reserve_direct_slot(&mut self) -> bool {
        let is_direct = |c: &Conversation| matches!(c.kind, ConversationKind::Direct(_));
        if self.conversations.iter().filter(|c| is_direct(c)).count() < MAX_DIRECT_CONVERSATIONS {
            return true;
        }
        let is_idle =
            |c: &Conversation| is_direct(c) && c.unread == 0 && c.draft.is_empty() && !c.pinned;
        let all = self.conversations.iter().enumerate();
        let candidates = all.filter(|(index, c)| is_idle(c) && *index != self.active_index);
        let oldest =
            candidates.min_by_key(|(_, c)| c.scrollback.last().map_or(0, |entry| entry.timestamp));
        let Some((index, _)) = oldest else {
            return false;
        };
        self.remove_conversation(index);
        true
    }

    pub(super) fn add_conversation(&mut self, kind: ConversationKind) -> usize {
        // Channels are listed before direct conversations.
        let mut conversation = Conversation::new(kind, self.config.scrollback);
        let is_direct = |c: &Conversation| c.pattern().is_none() && c.kind != ConversationKind::Hub;
        let index = match self.position(is_direct) {
            Some(first_direct) if !is_direct(&conversation) => first_direct,
            _ => self.conversations.len(),
        };
        conversation.sync.stale = conversation.synced_channel().is_some();
        self.conversations.insert(index, conversation);
        if index <= self.active_index {
            self.active_index += 1;
        }
        self.refresh_switcher();
        index
    }

    pub(super) fn remove_conversation(&mut self, index: usize) {
        if index == 0 || index >= self.conversations.len() {
            return;
        }
        let was_active = index == self.active_index;
        let removed = self.conversations.remove(index);
        self.stash_in_history(&removed.draft.text());
        if self.active_index >= index {
            self.active_index -= 1;
        }
        if was_active {
            self.start_opening();
        }
        self.refresh_switcher();
    }

    /// Adds and removes channel conversations to match the subscribed `patterns`. Returns the index
    /// of the last conversation added, if any.
    pub(crate) fn sync_channels(&mut self, patterns: &[Pattern]) -> Option<usize> {
        let is_unsubscribed = |c: &Conversation| c.pattern().is_some_and(|p| !patterns.contains(p));
        while let Some(index) = self.position(is_unsubscribed) {
            self.remove_conversation(index);
        }

        let mut added = None;
        for pattern in patterns {
            let kind = ConversationKind::Channel(pattern.clone());
            if self.conversations.iter().any(|c| c.kind == kind) {
                continue;
            }
            let index = self.add_conversation(kind);
            added = Some(index);
            self.conversations[index].sync.listed = self.sync.joining.contains(pattern);
        }
        added
    }

    /// Closes the direct conversation with `user`.
    pub(crate) fn close_direct(&mut self, user: &str) {
        if let Some(index) = self.find_direct(user) {
            if let Some(channel) = self.conversations[index].direct_channel.clone() {
                self.unlist(&channel);
            }
            self.remove_conversation(index);
        }
    }

    /// Restores the direct conversations, notification levels and read markers of the previous
    /// session.
    pub(crate) fn restore(&mut self, saved: &SavedState) {
        for name in &saved.users {
            let index = self.open_direct(name);
            self.conversations[index].pinned = true;
            self.look_up_user(index);
        }
        for conversation in &mut self.conversations {
            let label = conversation.label();
            if saved.notify_all.contains(&label) {
                conversation.notify = NotifyLevel::All;
            }
            if saved.muted.contains(&label) {
                conversation.unmuted =
                    std::mem::replace(&mut conversation.notify, NotifyLevel::Muted);
            }
            let channel = conversation.synced_channel();
            if let Some(&marker) = channel.and_then(|channel| saved.markers.get(channel)) {
                conversation.read.marker = Some(marker);
                conversation.sync.saved_marker = Some(marker);
            }
        }
        self.sync.list_stale = true;
    }

    /// Returns the state to save for the next session. A direct conversation is included only if it
    /// is pinned, meaning that the user opened it or wrote to it, and the hub does not store
    /// it.
    pub(crate) fn saved_state(&self) -> SavedState {
        let all = || self.conversations.iter();
        let saved_user = |c: &Conversation| match c.target() {
            _ if c.direct_channel.is_some() => None,
            // Generated names do not outlive their connection.
            Some(Addressee::User(name)) if c.pinned && !is_anonymous(&name) => Some(name),
            _ => None,
        };
        let anonymous = all().find(|c| c.kind == ConversationKind::Anonymous);
        let newest_first = anonymous
            .into_iter()
            .flat_map(|c| c.scrollback.iter().rev());
        let messages = newest_first.filter_map(|entry| {
            let message = entry.message()?;
            Some((entry.timestamp, &*message.from, message.data.get()))
        });

        let account = self.synced_account();
        let marker = |c: &Conversation| {
            if account.is_some() {
                return None;
            }
            Some((c.synced_channel()?.to_owned(), c.sync.saved_marker?))
        };
        // A muted conversation is also listed with its earlier level.
        let labels_with = |level| {
            let has_level =
                move |c: &&Conversation| c.notify == level || c.is_muted() && c.unmuted == level;
            all().filter(has_level).map(Conversation::label)
        };

        SavedState {
            channels: all().filter_map(Conversation::pattern).cloned().collect(),
            users: all().filter_map(saved_user).collect(),
            muted: labels_with(NotifyLevel::Muted).collect(),
            notify_all: labels_with(NotifyLevel::All).collect(),
            markers: all().filter_map(marker).collect(),
            account: account.map(str::to_owned),
            active: Some(self.active().label()),
            anonymous: recent_messages(messages),
        }
    }

    /// Enforces [`MAX_TOTAL_BYTES`] by repeatedly halving the largest scrollback, except that of
    /// the active conversation.
    pub(super) fn enforce_memory_limit(&mut self) {
        let size = |c: &Conversation| c.scrollback.bytes();
        while self.conversations.iter().map(size).sum::<usize>() > MAX_TOTAL_BYTES {
            let inactive = self
                .conversations
                .iter_mut()
                .enumerate()
                .filter(|(index, _)| *index != self.active_index);
            let Some((_, largest)) = inactive.max_by_key(|(_, c)| size(c)) else {
                return;
            };
            match largest.scrollback.len() {
                0 => return,
                1 => largest.clear(),
                _ => largest.scrollback.trim_to(size(largest) / 2),
            }
            largest.push_notice(
                self.now,
                "older messages were dropped: the total scrollback is limited to 128 MiB",
            );
        }
    }
}
