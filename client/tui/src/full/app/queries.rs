//! Issues background queries and applies their results.
//!
//! The queries measure latency, set the away status, keep the conversations in step with the hub,
//! and fetch the server list, members, topics, history, search results and names.

use super::sync::COUNT_RETRY_MS;
use super::{App, Away, CountRequest, PageRequest};
use crate::full::input::completion::ArgType;
use crate::full::model::conversation::Participant;
use crate::full::model::paging::PageBounds;
use hubbub_client::conversation::{ConversationsReply, NotifyLevel};
use hubbub_client::people::PersonInfo;
use hubbub_client::reply::{ChannelInfo, SearchReply, TopicReply};
use hubbub_client::{Message, MessageId};
use serde_json::{Map, Value};

/// Polling interval for the round-trip time and the server list.
const STATUS_POLL_INTERVAL_MS: i64 = 5_000;
/// Polling interval for the members of the active channel. Large channels are polled a tenth as
/// often, because the reply lists every member.
const MEMBERS_POLL_INTERVAL_MS: i64 = 5_000;
/// Polling interval for the topic of the active channel. The hub does not announce topic changes.
const TOPIC_POLL_INTERVAL_MS: i64 = 5_000;
/// Polling interval for the accounts, their display names and whether they are online.
const PEOPLE_POLL_INTERVAL_MS: i64 = 30_000;
/// Number of members at which a channel counts as large.
const LARGE_CHANNEL_MEMBERS: usize = 500;
/// Time after which a cached name list is fetched again.
const NAME_CACHE_TTL_MS: i64 = 3_000;
/// Maximum length of each cached name list.
const MAX_CACHED_NAMES: usize = 10_000;

/// A request that the interface sends to the hub in the background.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum HubQuery {
    /// Measures the round-trip time.
    Ping,
    /// Lists the live servers.
    Servers,
    /// Finds the server that a user is connected to.
    UserServer(String),
    /// Lists the members of a channel.
    Members(String),
    /// Fetches the topic of a channel.
    Topic(String),
    /// Fetches the retained message of a channel.
    Retained(String),
    /// Fetches a page of a conversation's history.
    History(PageRequest),
    /// Fetches unread counts.
    Counts(CountRequest),
    /// Adds a conversation to the account's, or changes its notification level.
    Add {
        channel: String,
        /// The level, or `None` for the one from before the conversation was muted.
        notify: Option<NotifyLevel>,
        /// The read marker that a new conversation starts with.
        read: Option<MessageId>,
    },
    /// Removes a conversation from the account's.
    Remove(String),
    /// Advances the account's read marker in a conversation.
    MarkRead(String, MessageId),
    /// Runs `search` with these arguments. The serial number identifies the reply.
    Search(u64, Map<String, Value>),
    /// Looks up one account.
    Person(String),
    /// Lists the accounts.
    People,
    /// Reads the local file that `/upload` was asked to send.
    PreviewFile {
        path: String,
        /// The arguments of the command.
        args: String,
        /// The label of the conversation in which the command was typed.
        label: String,
    },
    /// Lists all channels.
    Channels,
    /// Lists all connected clients.
    Clients,
    /// Lists all services.
    Services,
    /// Replaces the user's welcome text (the text that `/whois` shows) with an away message, and
    /// returns the previous text.
    SetAway(String),
    /// Sets the user's welcome text.
    SetWelcome(String),
}

impl HubQuery {
    /// Returns `true` for queries that can be numerous, because they are issued for every imported
    /// conversation.
    pub(crate) fn is_low_priority(&self) -> bool {
        matches!(self, Self::Add { .. } | Self::Remove(_))
    }

    /// Returns `true` if the query changes what the hub stores for the account.
    pub(crate) fn is_change(&self) -> bool {
        matches!(
            self,
            Self::Add { .. } | Self::Remove(_) | Self::MarkRead(..)
        )
    }
}

/// The result of a [`HubQuery`].
#[derive(Debug)]
pub(crate) enum QueryResult {
    /// The round-trip time in microseconds.
    Ping(u64),
    Servers(Vec<String>),
    /// A user's name and server. The server is `None` if the user is not connected.
    UserServer(String, Option<String>),
    Members(String, Vec<Participant>),
    Topic(String, TopicReply),
    /// A channel, and the start of its retained message if it has one.
    Retained(String, Option<String>),
    History(PageRequest, Vec<Message>, PageBounds),
    Counts(CountRequest, ConversationsReply),
    Added(String, ConversationsReply),
    Search(u64, SearchReply),
    Person(String, Option<PersonInfo>),
    People(Vec<PersonInfo>),
    FilePreview {
        args: String,
        label: String,
        /// The file's summary and first lines, or the reason why it cannot be sent.
        file: Result<(String, Vec<String>), String>,
    },
    Channels(Vec<ChannelInfo>),
    Clients(Vec<String>),
    Services(Vec<String>),
    AwaySet {
        text: String,
        previous_welcome: String,
    },
    /// The query succeeded without returning data.
    Done,
    /// The query failed, with the hub's reason if the hub rejected it.
    Failed(HubQuery, Option<String>),
}

/// Names fetched from the hub for tab completion and the switcher.
#[derive(Debug, Default)]
pub(crate) struct NameCache {
    pub channels: Vec<ChannelInfo>,
    pub people: Vec<PersonInfo>,
    /// The names of the connected clients.
    pub users: Vec<String>,
    pub services: Vec<String>,
    /// The draft line and cursor offset at which Tab was pressed, if that completion is still
    /// waiting for names.
    pub(super) pending_completion: Option<(String, usize)>,
    /// When the channel, user and service lists were last requested.
    requested_at: [i64; 3],
    /// Whether each of those three requests is in flight.
    in_flight: [bool; 3],
}

/// When the periodic queries were last issued.
#[derive(Debug, Default)]
pub(super) struct PollTimes {
    ping: i64,
    pub(super) servers: i64,
    pub(super) people: i64,
}

impl App {
    pub(super) fn send_query(&mut self, query: HubQuery) {
        self.emit(super::UiEffect::Query(query));
    }

    /// Expires timers and issues the periodic queries that are due. Call this several times per
    /// second.
    pub(crate) fn tick(&mut self) {
        let now = self.now;
        if self.flash.as_ref().is_some_and(|(_, until)| *until < now) {
            self.flash = None;
        }
        self.enforce_memory_limit();
        self.save_markers(false);

        if self.connection.lost_at.is_some() {
            return;
        }
        if let Some(idle_limit) = self.config.away_after
            && self.away.is_none()
            && now - self.last_input_at >= idle_limit.as_millis() as i64
        {
            let since = (self.clock)(self.last_input_at).format("%H:%M");
            self.set_away(format!("away since {since}"));
        }
        if now - self.poll_times.ping >= STATUS_POLL_INTERVAL_MS {
            self.poll_times.ping = now;
            self.connection.ping_pending_since = self.connection.ping_pending_since.or(Some(now));
            self.send_query(HubQuery::Ping);
        }
        if now - self.poll_times.servers >= STATUS_POLL_INTERVAL_MS {
            self.poll_times.servers = now;
            self.send_query(HubQuery::Servers);
        }
        if self.identity.account.is_some()
            && now - self.poll_times.people >= PEOPLE_POLL_INTERVAL_MS
            && self.away.is_none()
        {
            self.poll_times.people = now;
            self.send_query(HubQuery::People);
        }

        let active = self.active();
        let interval = if active.members.len() < LARGE_CHANNEL_MEMBERS {
            MEMBERS_POLL_INTERVAL_MS
        } else {
            10 * MEMBERS_POLL_INTERVAL_MS
        };
        let due =
            now - active.members_polled_at >= interval && self.show_members && self.away.is_none();
        if let Some(channel) = active.channel()
            && due
        {
            self.active_mut().members_polled_at = now;
            self.send_query(HubQuery::Members(channel));
        }

        self.poll_topic();
    }

    /// Requests the topic of the active channel if it is due, and its retained message if that may
    /// have changed.
    pub(super) fn poll_topic(&mut self) {
        let is_idle = self.away.is_some() || self.connection.lost_at.is_some();
        let now = self.now;
        let active = self.active_mut();
        let due = now - active.topic_polled_at >= TOPIC_POLL_INTERVAL_MS && !is_idle;
        let channel = match active.channel() {
            Some(channel) if due => channel,
            _ => return,
        };
        active.topic_polled_at = now;
        if std::mem::take(&mut active.retained_stale) || active.retained.is_some() {
            self.send_query(HubQuery::Retained(channel.clone()));
        }
        self.send_query(HubQuery::Topic(channel));
    }

    /// Marks all topics as stale, so that they are fetched again.
    pub(super) fn invalidate_topics(&mut self) {
        for conversation in &mut self.conversations {
            conversation.topic_polled_at = 0;
        }
    }

    /// Applies the result of a background query.
    pub(crate) fn handle_query_result(&mut self, result: QueryResult) {
        // The index into the `requested_at` and `in_flight` arrays of the name cache.
        let slot = match result {
            QueryResult::Channels(_) | QueryResult::Failed(HubQuery::Channels, _) => Some(0),
            QueryResult::Clients(_) | QueryResult::Failed(HubQuery::Clients, _) => Some(1),
            QueryResult::Services(_) | QueryResult::Failed(HubQuery::Services, _) => Some(2),
            _ => None,
        };
        if let Some(slot) = slot {
            self.name_cache.in_flight[slot] = false;
        }
        let has_names = slot.is_some() || matches!(result, QueryResult::People(_));

        match result {
            QueryResult::Ping(micros) => {
                self.connection.latency_us = Some(micros);
                self.connection.ping_pending_since = None;
            }
            QueryResult::Servers(servers) => self.connection.live_servers = servers,
            QueryResult::UserServer(name, server) => self.set_user_server(&name, server),
            QueryResult::Members(channel, mut members) => {
                members.sort();
                // A user can have several connections.
                members.dedup();
                self.update_channel(&channel, |conversation| conversation.members = members);
            }
            QueryResult::Topic(channel, topic) => {
                self.update_channel(&channel, |conversation| conversation.topic = topic.topic);
            }
            QueryResult::Retained(channel, text) => {
                self.update_channel(&channel, |conversation| conversation.retained = text);
            }
            QueryResult::History(request, messages, bounds) => {
                self.handle_page(&request, messages, bounds)
            }
            QueryResult::Counts(request, reply) => self.apply_counts(&request, &reply),
            QueryResult::Added(channel, reply) => self.handle_added(&channel, Ok(reply)),
            QueryResult::Search(serial, page) => self.handle_results(serial, Ok(page)),
            QueryResult::Person(name, person) => self.handle_person(&name, person),
            QueryResult::People(people) => self.name_cache.people = truncate_names(people),
            QueryResult::FilePreview { args, label, file } => {
                self.confirm_upload(&label, &args, file)
            }
            QueryResult::Channels(names) => self.name_cache.channels = truncate_names(names),
            QueryResult::Clients(names) => self.name_cache.users = truncate_names(names),
            QueryResult::Services(names) => self.name_cache.services = truncate_names(names),
            QueryResult::AwaySet {
                text,
                previous_welcome,
            } => {
                // If the user has already returned, restore the welcome text immediately.
                match &mut self.away {
                    Some(away) => {
                        away.text = text;
                        away.previous_welcome.get_or_insert(previous_welcome);
                    }
                    None => self.send_query(HubQuery::SetWelcome(previous_welcome)),
                }
            }
            QueryResult::Done => {}
            QueryResult::Failed(query, reason) => self.handle_failure(query, reason),
        }

        if has_names {
            self.refresh_completion();
            self.refresh_switcher();
        }
    }

    /// Handles a query that the hub rejected for `reason`, or did not answer. A periodic query is
    /// simply issued again at its next interval.
    fn handle_failure(&mut self, query: HubQuery, reason: Option<String>) {
        match (query, reason) {
            (HubQuery::History(request), reason) => {
                self.handle_page_failed(request.serial, reason.as_deref())
            }
            (HubQuery::Counts(_), _) => self.handle_counts_failed(),
            (HubQuery::Search(serial, _), reason) => {
                let reason = reason.unwrap_or_else(|| "no reply from the hub".to_owned());
                self.handle_results(serial, Err(reason));
            }
            (HubQuery::Add { channel, .. }, Some(reason)) => {
                self.handle_added(&channel, Err(reason))
            }
            (HubQuery::Add { channel, .. }, None) => {
                if let Some(index) = self.find_synced(&channel) {
                    self.conversations[index].sync.unsaved = true;
                }
            }
            // The reply to the next count has the hub's marker, so this one is then sent again.
            (HubQuery::MarkRead(channel, _), _) => {
                if let Some(index) = self.find_synced(&channel) {
                    let sync = &mut self.conversations[index].sync;
                    (sync.stale, sync.retry_marker_at) = (true, self.now + COUNT_RETRY_MS);
                }
            }
            // Otherwise the away message would return with the next connection.
            (query @ HubQuery::SetWelcome(_), None) => self.send_query(query),
            (HubQuery::Remove(_), _) => {
                self.flash("the conversation is still open on your other devices")
            }
            _ => {}
        }
    }

    /// Records the server of a direct conversation's user. A known server is never replaced,
    /// because the same name on another server is a different user.
    fn set_user_server(&mut self, name: &str, server: Option<String>) {
        let Some(index) = self.find_direct(name) else {
            return;
        };
        let conversation = &mut self.conversations[index];
        match server {
            _ if conversation.server.is_some() => {}
            Some(server) => conversation.server = Some(server),
            None => conversation.push_notice(self.now, format!("{name} is not connected")),
        }
    }

    fn update_channel(&mut self, channel: &str, update: impl FnOnce(&mut super::Conversation)) {
        if let Some(index) = self.position(|c| c.pattern().is_some() && c.name() == channel) {
            update(&mut self.conversations[index]);
        }
    }

    /// Requests the completion candidates for an argument of `arg_type`, unless the cached list is
    /// still fresh.
    pub(super) fn fetch_names(&mut self, arg_type: ArgType) {
        let (slot, query) = match arg_type {
            ArgType::Channel => (0, HubQuery::Channels),
            ArgType::User => (1, HubQuery::Clients),
            ArgType::Service => (2, HubQuery::Services),
            _ => return,
        };
        if self.now - self.name_cache.requested_at[slot] >= NAME_CACHE_TTL_MS
            && self.connection.lost_at.is_none()
        {
            self.name_cache.requested_at[slot] = self.now;
            self.name_cache.in_flight[slot] = true;
            self.send_query(query);
            if arg_type == ArgType::User {
                self.send_query(HubQuery::People);
            }
        }
    }

    /// Returns `true` if a request for completion names is in flight.
    pub(super) fn is_fetching_names(&self) -> bool {
        self.name_cache.in_flight.contains(&true)
    }

    /// Cancels all queries after the connection was lost.
    pub(super) fn cancel_queries(&mut self) {
        self.connection.ping_pending_since = None;
        self.name_cache.in_flight = [false; 3];
        for conversation in &mut self.conversations {
            conversation.paging.cancel();
        }
        self.emit(super::UiEffect::CancelQueries);
    }

    /// Marks the user as away. Other users see `text` in `/whois` and when they send a direct
    /// message.
    pub(super) fn set_away(&mut self, text: String) {
        if self.away.is_none() {
            self.away = Some(Away {
                text: text.clone(),
                previous_welcome: None,
            });
            self.send_query(HubQuery::SetAway(text));
        }
    }

    /// Clears the away status and restores the welcome text.
    pub(super) fn clear_away(&mut self) {
        // If the previous text is not known yet, `handle_query_result` restores it later.
        if let Some(previous_welcome) = self.away.take().and_then(|away| away.previous_welcome) {
            self.send_query(HubQuery::SetWelcome(previous_welcome));
        }
    }
}

fn truncate_names<T>(mut names: Vec<T>) -> Vec<T> {
    names.truncate(MAX_CACHED_NAMES);
    names
}
