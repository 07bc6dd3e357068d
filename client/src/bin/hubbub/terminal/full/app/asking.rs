//! Questions that the terminal asks by itself: people, topics, history, the round trip, the servers, and
//! names for completion. Also the away state.

use super::super::completion::Wanted;
use super::super::conversation::{Kind, Person};
use super::super::entry::{millis, What};
use super::{App, Away};
use hubbub_client::reply::TopicReply;
use hubbub_client::Message;

/// How often the round trip is measured and the servers are counted, in milliseconds. A guess.
const EVERY: i64 = 5_000;
/// How often the people of the current channel are asked for. A tenth as often for crowds, since the answer
/// lists everybody.
const PEOPLE_EVERY: i64 = 5_000;
/// How often the topic of the current channel is asked for. The hub does not announce changes.
const TOPIC_EVERY: i64 = 5_000;
/// A channel with this many people is a crowd.
const CROWD: usize = 500;
/// How old a list for completion may be.
const FRESH: i64 = 3_000;
/// Names that are kept for completion.
const MAX_KNOWN: usize = 10_000;

/// A question to the hub.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Question {
    /// The round-trip time.
    Ping,
    /// Which servers there are.
    Servers,
    /// Which server a person is on.
    Where(String),
    /// Who is in a channel.
    People(String),
    /// The topic of a channel.
    Topic(String),
    /// The last messages of a channel.
    Past(String),
    /// Which channels there are.
    Channels,
    /// Who is connected.
    Clients,
    /// Which services there are.
    Services,
    /// Set the user away with this text. The answer contains the old welcome.
    Away(String),
    /// Set the user's welcome.
    Welcome(String),
}

impl Question {
    /// Whether it is about a single channel. There may be many of those.
    pub fn may_wait(&self) -> bool {
        matches!(self, Question::Past(_) | Question::Topic(_))
    }
}

/// An answer.
#[derive(Debug)]
#[allow(missing_docs)] // each is named after its question
pub enum Answer {
    Ping(u64),
    Servers(Vec<String>),
    Where(String, Option<String>),
    People(String, Vec<Person>),
    Topic(String, TopicReply),
    Past(String, Vec<Message>),
    PastUnavailable(String),
    Channels(Vec<String>),
    Clients(Vec<String>),
    Services(Vec<String>),
    Away {
        words: String,
        before: String,
    },
    /// Done, or not answered.
    Nothing(Question),
}

/// Names for completion, and when they were asked for.
#[derive(Debug, Default)]
pub struct Known {
    /// Channels.
    pub channels: Vec<String>,
    /// Persons.
    pub people: Vec<String>,
    /// Services.
    pub services: Vec<String>,
    /// The line and cursor of a completion that still waits for names.
    pub(super) pending: Option<(String, usize)>,
    asked_at: [i64; 3],
    /// Which of the three lists are on their way.
    waiting: [bool; 3],
}

/// When the repeated questions were last asked.
#[derive(Debug, Default)]
pub struct Asked {
    ping: i64,
    pub(super) servers: i64,
}

impl App {
    pub(super) fn ask(&mut self, question: Question) {
        self.effect(super::Effect::Ask(question));
    }

    /// Asks for the topic and the last messages of a channel.
    pub(super) fn ask_about(&mut self, channel: &str) {
        self.ask(Question::Topic(channel.to_owned()));
        if self.config.history > 0 {
            self.ask(Question::Past(channel.to_owned()));
        }
    }

    /// Asks what is due. To be called a few times a second.
    pub fn tick(&mut self) {
        let now = self.now;
        self.flash.take_if(|(_, until)| *until < now);
        self.bound();
        if let Some(idle) = self.config.away_after {
            let idle = i64::try_from(idle.as_millis()).unwrap_or(i64::MAX);
            if self.away.is_none() && now - self.pressed_at >= idle && self.link.lost_at.is_none() {
                let since = (self.clock)(self.pressed_at).format("%H:%M");
                self.go_away(format!("away since {since}"));
            }
        }
        if self.link.lost_at.is_some() {
            return;
        }
        if now - self.asked.ping >= EVERY {
            self.asked.ping = now;
            self.link.waits_since = self.link.waits_since.or(Some(now));
            self.ask(Question::Ping);
        }
        if now - self.asked.servers >= EVERY {
            self.asked.servers = now;
            self.ask(Question::Servers);
        }
        let here = self.here();
        let every = if here.people.len() < CROWD { PEOPLE_EVERY } else { 10 * PEOPLE_EVERY };
        let due = now - here.people_at >= every && self.show_people && self.away.is_none();
        if let Some(channel) = here.channel().filter(|_| due) {
            self.here_mut().people_at = now;
            self.ask(Question::People(channel));
        }
        let due = now - self.here().topic_at >= TOPIC_EVERY && self.away.is_none();
        if let Some(channel) = self.here().channel().filter(|_| due) {
            self.here_mut().topic_at = now;
            self.ask(Question::Topic(channel));
        }
    }

    /// Forces all topics to be asked for again, after they may have changed.
    pub(super) fn topics_changed(&mut self) {
        self.conversations.iter_mut().for_each(|conversation| conversation.topic_at = 0);
    }

    /// Processes an answer.
    pub fn answered(&mut self, answer: Answer) {
        let list = match answer {
            Answer::Channels(_) | Answer::Nothing(Question::Channels) => Some(0),
            Answer::Clients(_) | Answer::Nothing(Question::Clients) => Some(1),
            Answer::Services(_) | Answer::Nothing(Question::Services) => Some(2),
            _ => None,
        };
        if let Some(list) = list {
            self.known.waiting[list] = false;
        }
        match answer {
            Answer::Ping(us) => {
                self.link.latency_us = Some(us);
                self.link.waits_since = None;
            }
            Answer::Servers(alive) => self.link.alive = alive,
            Answer::Where(name, server) => self.found(&name, server),
            Answer::People(channel, mut people) => {
                people.sort();
                // Somebody may have several connections.
                people.dedup();
                self.in_channel(&channel, |conversation| conversation.people = people);
            }
            Answer::Topic(channel, topic) => {
                self.in_channel(&channel, |conversation| conversation.topic = topic.topic);
            }
            Answer::Past(channel, messages) => self.past(&channel, messages),
            Answer::PastUnavailable(channel) => {
                let (now, words) = (self.now, "earlier messages are not shown: the database cannot be read");
                self.in_channel(&channel, |conversation| conversation.missed(now, words.to_owned()));
            }
            Answer::Channels(names) => self.known.channels = bounded(names),
            Answer::Clients(names) => self.known.people = bounded(names),
            Answer::Services(names) => self.known.services = bounded(names),
            Answer::Away { words, before } => {
                // The user may have come back in the meantime.
                match &mut self.away {
                    Some(away) => *away = Away { words, before: Some(before) },
                    None => self.ask(Question::Welcome(before)),
                }
            }
            Answer::Nothing(_) => {}
        }
        if list.is_some() {
            self.refresh_completion();
        }
    }

    /// Sets the server of a person, once it is known. Somebody with the same name elsewhere is a different
    /// person.
    fn found(&mut self, name: &str, server: Option<String>) {
        let Some(index) = self.person(name) else { return };
        let (now, conversation) = (self.now, &mut self.conversations[index]);
        match server {
            Some(server) if conversation.server.is_none() => conversation.server = Some(server),
            None if conversation.server.is_none() => {
                conversation.notice(now, format!("{name} is not connected"));
            }
            _ => {}
        }
    }

    fn in_channel(&mut self, channel: &str, change: impl FnOnce(&mut super::Conversation)) {
        let is = |c: &super::Conversation| c.name() == channel && matches!(c.kind, Kind::Channel(_));
        if let Some(index) = self.conversations.iter().position(is) {
            change(&mut self.conversations[index]);
        }
    }

    fn past(&mut self, channel: &str, messages: Vec<Message>) {
        let said = |message: Message| (millis(&message.at), What::Said(self.said(message)));
        let past: Vec<(i64, What)> = messages.into_iter().map(said).collect();
        self.in_channel(channel, |conversation| {
            conversation.scrollback.fetch(past);
        });
    }

    /// Asks for names to complete, unless they are fresh.
    pub(super) fn ask_for_completion(&mut self, wanted: Wanted) {
        let (slot, question) = match wanted {
            Wanted::Channel => (0, Question::Channels),
            Wanted::Person => (1, Question::Clients),
            Wanted::Service => (2, Question::Services),
            _ => return,
        };
        if self.now - self.known.asked_at[slot] >= FRESH && self.link.lost_at.is_none() {
            self.known.asked_at[slot] = self.now;
            self.known.waiting[slot] = true;
            self.ask(question);
        }
    }

    /// Whether names for completion are on their way.
    pub(super) fn is_asking(&self) -> bool {
        self.known.waiting.contains(&true)
    }

    /// The connection is lost: drops all questions.
    pub(super) fn ask_nothing(&mut self) {
        self.link.waits_since = None;
        self.known.waiting = [false; 3];
        self.effect(super::Effect::AskNothing);
    }

    /// Sets the user away. The hub tells people who look or write.
    pub(super) fn go_away(&mut self, words: String) {
        if self.away.is_none() {
            self.away = Some(Away { words: words.clone(), before: None });
            self.ask(Question::Away(words));
        }
    }

    /// The user is back.
    pub(super) fn be_back(&mut self) {
        // If the old welcome is not known yet, the answer restores it.
        if let Some(before) = self.away.take().and_then(|away| away.before) {
            self.ask(Question::Welcome(before));
        }
    }
}

fn bounded(mut names: Vec<String>) -> Vec<String> {
    names.truncate(MAX_KNOWN);
    names
}
