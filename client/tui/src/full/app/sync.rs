//! Keeps the conversation list, read markers, notification levels and unread counts in step with
//! the hub.
//!
//! With an account, the hub stores them and announces every change. Without one, this device keeps
//! them and passes its markers to the hub for counting. In both cases a conversation is counted
//! only after it is subscribed, so that no message falls between the count and the subscription.

use super::{App, HubQuery, UiEffect};
use crate::account::feed_patterns;
use crate::full::model::conversation::{Conversation, ConversationKind};
use hubbub_client::MessageId;
use hubbub_client::conversation::{
    ConversationChange, ConversationInfo, ConversationsReply, NotifyLevel,
};
use hubbub_client::direct::is_direct_channel;
use hubbub_shared::names::{Pattern, overlap};
use std::collections::BTreeMap;

/// Minimum interval between two requests for counts.
const COUNT_INTERVAL_MS: i64 = 250;
/// Delay before counts are requested, or a read marker is sent, again after a failure.
pub(super) const COUNT_RETRY_MS: i64 = 10_000;
/// Minimum interval at which read markers are sent to the hub.
const REPORT_INTERVAL_MS: i64 = 1_000;
/// Minimum interval at which read markers change the state file. Each change is written to disk.
const SAVE_INTERVAL_MS: i64 = 5_000;

/// A request for unread counts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CountRequest {
    /// The conversations to count, with this device's read markers.
    pub markers: BTreeMap<String, Option<MessageId>>,
    pub scope: CountScope,
}

/// The conversations that the reply to a [`CountRequest`] lists.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum CountScope {
    /// Those in [`CountRequest::markers`].
    Markers,
    /// One of the account's conversations.
    One(String),
    /// All of the account's conversations.
    Account,
}

/// The progress of synchronization with the hub.
#[derive(Debug, Default)]
pub(super) struct HubSync {
    /// Whether the hub stores the conversations, and this client receives the changes.
    pub has_feeds: bool,
    /// Whether the account's list must be requested, because it may have unknown conversations.
    pub list_stale: bool,
    /// Whether a request for counts, or a subscription to the account's channels, is in flight.
    pub busy: bool,
    /// Whether the last request for counts failed.
    failed: bool,
    next_count_at: i64,
    next_save_at: i64,
    /// The account's channels and patterns that are being subscribed.
    pub joining: Vec<Pattern>,
}

impl App {
    /// Sends the requests that are due: new conversations and notification levels, then counts.
    pub(super) fn sync_with_hub(&mut self) {
        if self.connection.lost_at.is_some() {
            return;
        }
        if self.sync.has_feeds {
            let additions = self.conversations.iter_mut().filter_map(take_addition);
            self.effects.extend(additions.map(UiEffect::Query));
        }

        // A new conversation cannot be shown before it is counted, so it is exempt from the minimum
        // interval between requests.
        let is_new = |c: &Conversation| c.sync.stale && !c.sync.settled;
        let is_urgent = self.conversations.iter().any(is_new);
        if !self.sync.busy && (is_urgent || self.now >= self.sync.next_count_at) {
            self.request_counts();
        }
    }

    fn request_counts(&mut self) {
        let wants_list =
            std::mem::take(&mut self.sync.list_stale) && self.identity.account.is_some();
        let stale = self.conversations.iter().filter(|c| c.sync.stale);
        let stale: Vec<&str> = stale.filter_map(Conversation::synced_channel).collect();
        let scope = match stale[..] {
            [] if !wants_list => return,
            _ if !self.sync.has_feeds => CountScope::Markers,
            [channel] if !wants_list => CountScope::One(channel.to_owned()),
            _ => CountScope::Account,
        };

        let mut markers = BTreeMap::new();
        for conversation in &mut self.conversations {
            let is_stale = std::mem::take(&mut conversation.sync.stale);
            if let Some(channel) = conversation.synced_channel()
                && (is_stale || scope == CountScope::Account)
            {
                markers.insert(channel.to_owned(), conversation.read.marker);
            }
        }
        self.sync.busy = true;
        self.send_query(HubQuery::Counts(CountRequest { markers, scope }));
    }

    /// Applies the reply to `request`.
    pub(super) fn apply_counts(&mut self, request: &CountRequest, reply: &ConversationsReply) {
        self.sync.failed = false;
        if request.scope == CountScope::Markers && reply.changes.is_some() {
            // The hub stores the conversations. Subscribe to their changes, and then start over.
            return self.emit(UiEffect::SubscribeFeeds(feed_patterns(reply)));
        }
        self.sync.busy = false;
        self.sync.next_count_at = self.now + COUNT_INTERVAL_MS;
        if self.sync.has_feeds != reply.changes.is_some() {
            // The user has logged in or out since the request.
            return self.mark_all_stale();
        }

        let mut unknown = Vec::new();
        for info in &reply.conversations {
            let marker = request.markers.get(&info.channel).copied().flatten();
            match self.find_synced(&info.channel) {
                Some(index) => self.apply_info(index, info, marker),
                None if !self.sync.has_feeds => {}
                None if is_direct_channel(&info.channel) => {
                    let with = info.with.as_deref();
                    if let Some(index) = self.open_stored_direct(&info.channel, with) {
                        self.apply_info(index, info, None);
                    }
                }
                None => unknown.extend(Pattern::parse(&info.channel)),
            }
        }
        unknown.retain(|pattern| !self.sync.joining.contains(pattern));
        if !unknown.is_empty() {
            self.sync.joining.extend(unknown.iter().cloned());
            self.emit(UiEffect::Subscribe(unknown));
        }

        for channel in request.markers.keys() {
            if !reply.conversations.iter().any(|c| c.channel == *channel) {
                self.handle_unlisted(channel);
            }
        }
        if request.scope == CountScope::Account {
            self.retry_initial_activation();
        }
        self.refresh_switcher();
    }

    /// Applies what the hub has reported about the conversation at `index`. `sent_marker` is this
    /// device's read marker at the time of the request.
    fn apply_info(
        &mut self,
        index: usize,
        info: &ConversationInfo,
        sent_marker: Option<MessageId>,
    ) {
        let c = &mut self.conversations[index];
        let counted_from = if self.sync.has_feeds {
            if !std::mem::replace(&mut c.sync.listed, true) {
                // Discard the marker from before the login, so that the account's marker applies.
                c.read.marker = None;
            }
            if !c.sync.unsaved {
                c.notify = info.notify;
            }
            c.advance_marker(info.read);
            c.sync.saved_marker = Some(info.read);
            info.read
        } else {
            c.read.is_provisional |= c.read.marker.is_none();
            c.read.marker.get_or_insert(info.read);
            sent_marker.unwrap_or(info.read)
        };
        c.sync.stale |= !c.set_counts(info, counted_from);
        c.sync.settled = true;
        c.private = info.private;

        let previous = c.sync.revision.replace(info.revision);
        if std::mem::take(&mut c.sync.may_have_missed) && previous != Some(info.revision) {
            c.unload();
            // A command can list the messages of a channel in any conversation.
            for conversation in &mut self.conversations {
                conversation.scrollback.drop_message_lists();
            }
        }
    }

    /// Handles a conversation that the hub has left out of its reply.
    fn handle_unlisted(&mut self, channel: &str) {
        let Some(index) = self.find_synced(channel) else {
            return;
        };
        let c = &mut self.conversations[index];
        if self.sync.has_feeds && c.sync.listed {
            return self.drop_conversation(index);
        }
        // The hub itself lists the direct conversations that others start.
        let is_own_choice = c.pinned || c.direct_channel.is_none();
        c.sync.unsaved |= self.sync.has_feeds && is_own_choice;
        c.sync.settled |= !c.sync.unsaved;
    }

    /// Falls back to this device's own counts until the hub can provide them.
    pub(super) fn handle_counts_failed(&mut self) {
        self.mark_all_stale();
        self.sync.busy = false;
        // Retry at once after the first failure, and with a delay after consecutive ones. A
        // reconnect resets the delay.
        let is_repeated = std::mem::replace(&mut self.sync.failed, true);
        self.sync.next_count_at = self.now + if is_repeated { COUNT_RETRY_MS } else { 0 };
        for conversation in &mut self.conversations {
            conversation.sync.settled = true;
        }
    }

    /// Applies the result of adding `channel` to the account's conversations.
    pub(super) fn handle_added(
        &mut self,
        channel: &str,
        result: Result<ConversationsReply, String>,
    ) {
        let Some(index) = self.find_synced(channel) else {
            return;
        };
        self.conversations[index].sync.settled = true;
        match result {
            Ok(reply) => {
                if let Some(info) = reply.conversations.first() {
                    self.apply_info(index, info, None);
                }
            }
            Err(error) => {
                let text =
                    format!("this conversation is not saved for your other devices: {error}");
                self.conversations[index].push_error(self.now, &text);
            }
        }
    }

    /// Applies a change that this or another device of the account has made.
    pub(super) fn handle_change(&mut self, change: ConversationChange) {
        match change {
            ConversationChange::Updated { channel } => match self.find_synced(&channel) {
                Some(index) => self.conversations[index].sync.stale = true,
                None => self.sync.list_stale = true,
            },
            ConversationChange::Paged(page) => self.handle_paged(&page),
            ConversationChange::Removed { channel } => {
                if let Some(index) = self.find_synced(&channel) {
                    self.drop_conversation(index);
                }
            }
            ConversationChange::Silence {
                channel,
                by,
                reason,
                since,
                until,
            } => {
                let time = |at: hubbub_shared::Timestamp| {
                    (self.clock)(at.unix_ms()).format("%a %-d %b %H:%M")
                };
                let since = time(since);
                let mut text = match until.map(time) {
                    Some(until) => format!("{by} silenced {channel} from {since} until {until}"),
                    None => format!("{by} lifted the silence of {channel} from {since}"),
                };
                if !reason.is_empty() {
                    text += &format!(": {reason}");
                }
                for c in &mut self.conversations {
                    let is_covered = |own: &str| {
                        own == channel || !c.private && overlap(own, &channel).is_some()
                    };
                    if c.synced_channel().is_some_and(is_covered) {
                        c.push_notice(self.now, text.as_str());
                    }
                }
            }
            ConversationChange::Read { channel, read } => {
                let Some(index) = self.find_synced(&channel) else {
                    return;
                };
                let c = &mut self.conversations[index];
                c.sync.saved_marker = c.sync.saved_marker.max(Some(read));
                if c.read.marker >= Some(read) {
                    return;
                }
                c.advance_marker(read);
                if c.read.marker < c.read.newest {
                    c.sync.stale = true;
                } else if index == self.active_index {
                    c.mark_read();
                } else {
                    c.scroll_to_newest();
                }
            }
        }
    }

    /// Sends the read markers that have advanced to the hub or, without an account, releases them
    /// to the state file. Unless `force`, does so only if the last time was long enough ago.
    pub(crate) fn save_markers(&mut self, force: bool) {
        let has_feeds = self.sync.has_feeds;
        let is_offline = has_feeds && self.connection.lost_at.is_some();
        if is_offline || (!force && self.now < self.sync.next_save_at) {
            return;
        }

        let interval = if has_feeds {
            REPORT_INTERVAL_MS
        } else {
            SAVE_INTERVAL_MS
        };
        for c in &mut self.conversations {
            let marker = c.read.marker.filter(|id| Some(*id) > c.sync.saved_marker);
            let (Some(marker), Some(channel)) = (marker, c.synced_channel()) else {
                continue;
            };
            if !force && self.now < c.sync.retry_marker_at {
                continue;
            }
            if has_feeds {
                let query = HubQuery::MarkRead(channel.to_owned(), marker);
                self.effects.push(UiEffect::Query(query));
            }
            c.sync.saved_marker = Some(marker);
            self.sync.next_save_at = self.now + interval;
        }
    }

    /// Sets the notification level of the conversation at `index`, on all devices if possible.
    pub(super) fn set_notify(&mut self, index: usize, level: NotifyLevel) {
        let conversation = &mut self.conversations[index];
        if !conversation.is_muted() {
            conversation.unmuted = conversation.notify;
        }
        conversation.notify = level;
        conversation.sync.is_unmuted = false;
        conversation.sync.unsaved |= self.sync.has_feeds;
    }

    /// Records whether the session is subscribed to the account's channels.
    pub(crate) fn set_has_feeds(&mut self, has_feeds: bool) {
        if std::mem::replace(&mut self.sync.has_feeds, has_feeds) != has_feeds {
            self.mark_all_stale();
            self.sync.next_count_at = 0;
        }
    }

    /// Handles the end of an [`UiEffect::SubscribeFeeds`].
    pub(crate) fn handle_feeds_subscribed(&mut self, has_feeds: bool) {
        self.set_has_feeds(has_feeds);
        self.sync.busy = false;
        if !has_feeds {
            self.sync.failed = true;
            self.handle_counts_failed();
        }
    }

    /// Declares that `patterns`, which are being subscribed, are among the account's conversations.
    pub(crate) fn expect_listed(&mut self, patterns: &[Pattern]) {
        self.sync.joining.extend_from_slice(patterns);
    }

    /// Handles the end of subscribing to `patterns`, after the conversations have been added.
    pub(crate) fn handle_subscribed(&mut self, patterns: &[Pattern]) {
        self.sync.joining.retain(|p| !patterns.contains(p));
        self.retry_initial_activation();
    }

    /// Removes `channel` from the account's conversations, after the user has closed it.
    pub(crate) fn unlist(&mut self, channel: &str) {
        if self.sync.has_feeds {
            self.send_query(HubQuery::Remove(channel.to_owned()));
        }
    }

    /// Returns the account whose conversations the list mirrors, if any.
    pub(crate) fn synced_account(&self) -> Option<&str> {
        let is_mirror = self.sync.has_feeds || self.conversations.iter().any(|c| c.sync.listed);
        is_mirror.then_some(self.identity.account.as_deref()?)
    }

    /// Closes the conversations of the previous account, after the user has logged in.
    pub(super) fn switch_account(&mut self) {
        let is_previous = |c: &Conversation| c.sync.listed || c.direct_channel.is_some();
        while let Some(index) = self.position(is_previous) {
            self.drop_conversation(index);
        }
        self.name_cache.people.clear();
        self.poll_times.people = 0;
        self.mark_all_stale();
        self.sync.next_count_at = 0;
    }

    /// Requests all counts again, and reloads the conversations that were amended meanwhile. Call
    /// this after events may have been lost.
    pub(super) fn resync(&mut self) {
        self.refresh_results();
        self.mark_all_stale();
        self.sync.next_count_at = 0;
        for conversation in &mut self.conversations {
            conversation.sync.may_have_missed = conversation.sync.revision.is_some();
        }
    }

    fn mark_all_stale(&mut self) {
        self.sync.list_stale = true;
        for conversation in &mut self.conversations {
            conversation.sync.stale = conversation.synced_channel().is_some();
        }
    }

    /// Returns the index of the conversation that the hub knows as `channel`.
    pub(super) fn find_synced(&self, channel: &str) -> Option<usize> {
        self.position(|c| c.synced_channel() == Some(channel))
    }

    /// Closes a conversation that is no longer among the account's.
    fn drop_conversation(&mut self, index: usize) {
        if let ConversationKind::Channel(pattern) = &self.conversations[index].kind {
            self.emit(UiEffect::Unsubscribe(pattern.clone()));
        }
        self.remove_conversation(index);
    }
}

/// Returns the query that saves `conversation` on the hub, if it has unsaved changes.
fn take_addition(conversation: &mut Conversation) -> Option<HubQuery> {
    if !std::mem::take(&mut conversation.sync.unsaved) {
        return None;
    }
    let is_known_to_hub = conversation.sync.is_unmuted && conversation.sync.listed;
    Some(HubQuery::Add {
        channel: conversation.synced_channel()?.to_owned(),
        notify: (!is_known_to_hub).then_some(conversation.notify),
        read: conversation.read.marker,
    })
}
