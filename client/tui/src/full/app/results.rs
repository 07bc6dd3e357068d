//! Searches the messages on the hub, and jumps to a result.

use super::reading::Jump;
use super::{App, HubQuery, Mode};
use crate::full::model::entry::{ChatMessage, parse_timestamp};
use crate::full::text::mention::find_ignore_case;
use crate::parser::{InputMode, ParseContext, ParsedLine, parse_line};
use hubbub_client::direct::{is_direct_channel, other_participant};
use hubbub_client::reply::SearchReply;
use hubbub_client::{Message, MessageId};
use hubbub_console::render::channel_label;
use hubbub_shared::names::display_name;
use serde_json::{Map, Value};

/// Maximum number of results of one search.
const MAX_HITS: usize = 1_000;
/// The next page is requested once fewer results than this follow the selected one.
const PREFETCH_HITS: usize = 20;
/// Maximum size of a result's text, in bytes: more than a row can show.
const MAX_SNIPPET_BYTES: usize = 400;
/// The number of bytes shown before the first word that matches.
const SNIPPET_LEAD_BYTES: usize = 24;

/// The results of a search on the hub, newest first.
#[derive(Debug)]
pub(crate) struct SearchResults {
    /// The arguments of the `search` command for the page that was requested last.
    args: Map<String, Value>,
    /// The serial number of that request.
    serial: u64,
    /// Whether a message was amended after that request, whose reply may have the original.
    outdated: bool,
    pub hits: Vec<Hit>,
    pub selected: usize,
    /// The id before which the search continues.
    pub next: Option<MessageId>,
    /// Whether the hub could not search its newest messages.
    pub incomplete: bool,
    pub loading: bool,
    pub error: Option<String>,
}

/// A message that matches a search.
#[derive(Debug)]
pub(crate) struct Hit {
    channel: String,
    id: MessageId,
    /// The time in Unix milliseconds.
    pub timestamp: i64,
    /// The name of the conversation.
    pub place: String,
    /// The sender, and the part of the text that matches.
    pub snippet: String,
}

impl SearchResults {
    /// Returns the words that were searched for.
    pub(crate) fn words(&self) -> &str {
        self.args.get("text").and_then(Value::as_str).unwrap_or("")
    }
}

impl App {
    /// Runs the `/search` command `line`, or the previous one if `args` is empty.
    pub(super) fn search_hub(&mut self, line: &str, args: &str) {
        let line = match &self.last_search {
            Some(last) if args.is_empty() => last.clone(),
            _ => line.to_owned(),
        };
        let context = ParseContext {
            target: None,
            mode: InputMode::Interactive,
            joined: &[],
        };
        let Ok(ParsedLine::Forward(command)) = parse_line(&line, context) else {
            // The session reports what is wrong with the line.
            return self.execute(line);
        };

        self.last_search = Some(line);
        self.mode = Mode::Results(SearchResults {
            args: command.args,
            serial: 0,
            outdated: false,
            hits: Vec::new(),
            selected: 0,
            next: None,
            incomplete: false,
            loading: true,
            error: None,
        });
        self.request_results();
    }

    /// Requests the page that [`SearchResults::args`] describes.
    fn request_results(&mut self) {
        let Mode::Results(results) = &mut self.mode else {
            return;
        };
        self.page_serial += 1;
        (results.serial, results.outdated) = (self.page_serial, false);
        (results.loading, results.error) = (true, None);
        let query = HubQuery::Search(results.serial, results.args.clone());
        self.send_query(query);
    }

    /// Runs the search again if its results are shown, because amendments may have been lost.
    pub(super) fn refresh_results(&mut self) {
        if matches!(self.mode, Mode::Results(_)) {
            self.search_hub("", "");
        }
    }

    /// Adds the page that was requested with `serial` to the results.
    pub(super) fn handle_results(&mut self, serial: u64, page: Result<SearchReply, String>) {
        let Mode::Results(results) = &mut self.mode else {
            return;
        };
        if results.serial != serial || !std::mem::take(&mut results.loading) {
            return;
        }
        match page {
            Ok(_) if results.outdated => self.request_results(),
            Ok(page) => {
                let words = results.words().to_owned();
                let account = self.identity.account.as_deref();
                let hits = page.messages.into_iter();
                results
                    .hits
                    .extend(hits.filter_map(|message| to_hit(message, &words, account)));
                results.next = page.next;
                results.incomplete |= page.incomplete;
                self.load_more_results();
            }
            Err(error) => results.error = Some(error),
        }
    }

    fn load_more_results(&mut self) {
        let Mode::Results(results) = &mut self.mode else {
            return;
        };
        let count = results.hits.len();
        let is_wanted = count < MAX_HITS.min(results.selected + PREFETCH_HITS) && !results.loading;
        if let Some(next) = results.next
            && is_wanted
        {
            results
                .args
                .insert("before".to_owned(), next.to_string().into());
            self.request_results();
        }
    }

    /// Moves the selection down by `rows`, or up if it is negative.
    pub(super) fn step_results(&mut self, rows: isize) {
        if let Mode::Results(results) = &mut self.mode {
            let last = results.hits.len().saturating_sub(1);
            results.selected = results.selected.saturating_add_signed(rows).min(last);
        }
        self.load_more_results();
    }

    /// Shows the selected result in its conversation, joining its channel if necessary.
    pub(super) fn open_result(&mut self) {
        let Mode::Results(results) = &self.mode else {
            return;
        };
        let Some(Hit { channel, id, .. }) = results.hits.get(results.selected) else {
            return;
        };
        let channel = channel.clone();
        let id = *id;
        self.mode = Mode::Typing;

        let index = if is_direct_channel(&channel) {
            self.open_stored_direct(&channel, None)
        } else {
            self.find_channel(&channel)
        };
        self.jump = Some(Jump {
            channel: channel.clone(),
            id,
        });
        match index {
            Some(index) if index == self.active_index => self.opening = true,
            Some(index) => self.activate(index),
            None => self.join_channel(&channel),
        }
    }

    /// Updates or removes the result for a message that was edited or deleted.
    pub(super) fn amend_results(&mut self, message: &Message) {
        let Mode::Results(results) = &mut self.mode else {
            return;
        };
        results.outdated = true;
        let mut hits = results.hits.iter();
        let Some(index) = hits.position(|hit| Some(hit.id) == message.id) else {
            return;
        };
        let account = self.identity.account.as_deref();
        match to_hit(message.clone(), results.words(), account) {
            Some(hit) => results.hits[index] = hit,
            None => drop(results.hits.remove(index)),
        }
        self.step_results(0);
    }
}

/// Summarizes a `message` that was found by searching for `words`. Returns `None` for a tombstone.
fn to_hit(message: Message, words: &str, account: Option<&str>) -> Option<Hit> {
    let channel = message.channel.clone();
    let timestamp = parse_timestamp(&message.at);
    let message = ChatMessage::from_message(message);
    if message.deleted {
        return None;
    }
    let id = message.id?;

    let text = format!("{}{}{}", message.prefix, message.text(), message.suffix);
    let matches = words
        .split_whitespace()
        .map(|word| word.trim_matches(|c: char| !c.is_alphanumeric()))
        .filter_map(|word| find_ignore_case(&text, word, 0));
    let first = matches.min().unwrap_or(0);
    let start = text.floor_char_boundary(first.saturating_sub(SNIPPET_LEAD_BYTES));
    let end = text.floor_char_boundary(start + MAX_SNIPPET_BYTES);
    let ellipsis = if start > 0 { "…" } else { "" };

    let place = match account.and_then(|account| other_participant(&channel, account)) {
        Some(name) => format!("@{name}"),
        None => channel_label(&channel).into_owned(),
    };
    let from = display_name(&message.from);
    Some(Hit {
        snippet: format!("{from}: {ellipsis}{}", &text[start..end]),
        channel,
        id,
        timestamp,
        place,
    })
}
