//! Logging in, and the session's subscriptions to its account's channels.

use super::{
    ChatChange, ChatOutcome, ChatSession, PendingOutcome, catch_errors, ok_line, rejected,
};
use crate::account;
use crate::parser::{HubCommand, InputMode};
use futures::FutureExt;
use hubbub_client::{Message, ProtocolError};
use hubbub_console::output::OutputFormat;
use hubbub_shared::encoding::escape::escape_text;
use hubbub_shared::encoding::json;
use hubbub_shared::names::Pattern;
use hubbub_shared::protocol::command::Op;

/// Maximum number of sent direct messages whose echo from the hub is awaited.
const MAX_PENDING_ECHOES: usize = 16;

impl ChatSession {
    /// Logs in, then retries the subscriptions that were denied.
    pub(super) fn log_in(&mut self, command: &HubCommand) -> PendingOutcome {
        // If a password is given, the `token` argument holds the account name.
        let token = command.text("token").to_owned();
        let password = command.text("password").to_owned();
        if token.is_empty() {
            return rejected(ProtocolError::bad_argument(
                "usage: /login NAME (you will be prompted for the password)",
            ));
        }
        let client = self.client.clone();
        let format = self.format;
        let denied = self.denied.clone();
        let resubscribe = if denied.is_empty() {
            None
        } else {
            Some(self.subscribe(denied, None))
        };
        let open_account = self.open_account();
        catch_errors(async move {
            match password.as_str() {
                "" => client.login_with_token(&token).await?,
                password => client.login(&token, password).await?,
            }
            let account = client.account();
            let summary = format!("logged in as {}", account.as_deref().unwrap_or("operator"));
            let mut outcome = match resubscribe {
                Some(resubscribe) => resubscribe.await,
                None => ChatOutcome::default(),
            };
            outcome.lines.splice(..0, ok_line(format, summary));

            // Unsubscribe from the previous account's channels, even if the new ones are
            // unavailable.
            let opened = open_account.await;
            outcome.changes.push(ChatChange::Feeds(Vec::new()));
            outcome.changes.extend(opened.changes);
            outcome.lines.extend(opened.lines);
            Ok(outcome)
        })
    }

    /// Starts subscribing to the account's channels, which `patterns` names.
    pub(crate) fn subscribe_feeds(&self, patterns: Vec<Pattern>) -> PendingOutcome {
        let client = self.client.clone();
        catch_errors(async move {
            let feeds = account::subscribe_feeds(&client, patterns).await?;
            Ok(ChatOutcome {
                changes: vec![ChatChange::Feeds(feeds)],
                ..ChatOutcome::default()
            })
        })
    }

    /// Subscribes to the account's channels, and outputs its unread counts. Has no effect without
    /// an account, or if the hub cannot list its conversations. The full-screen interface does this
    /// itself, and scripts do not need it.
    pub(crate) fn open_account(&self) -> PendingOutcome {
        let client = self.client.clone();
        let style = self.style;
        let is_line_mode = self.mode == InputMode::Interactive
            && self.format == OutputFormat::Human
            && !self.full_screen;
        async move {
            if !is_line_mode || client.account().is_none() {
                return None;
            }
            let list = client.conversations(None).await.ok()?;
            list.changes.as_ref()?;
            let feeds = account::subscribe_feeds(&client, account::feed_patterns(&list)).await;
            let summary = format!("* {}", escape_text(&account::unread_summary(&list)));
            Some(ChatOutcome {
                lines: format!("{}\n", style.dim(&summary)).into_bytes(),
                changes: feeds.into_iter().map(ChatChange::Feeds).collect(),
                ..ChatOutcome::default()
            })
        }
        .map(Option::unwrap_or_default)
        .boxed_local()
    }

    /// Remembers the text of `command` if it is a direct message that the hub may echo.
    pub(super) fn expect_echo(&mut self, command: &HubCommand) {
        if command.op != Op::Msg || self.full_screen || !self.stream.has_feeds() {
            return;
        }
        if self.pending_echoes.len() == MAX_PENDING_ECHOES {
            self.pending_echoes.pop_front();
        }
        self.pending_echoes
            .push_back(command.text("data").to_owned());
    }

    /// Returns `true`, once, if `message` is a direct message that was typed in this session.
    pub(super) fn take_echo(&mut self, message: &Message) -> bool {
        let names = [Some(self.client.name()), self.client.account()];
        if !names.iter().flatten().any(|name| *name == message.from) {
            return false;
        }
        let text = json::parse_string(message.data.get());
        let is_echo = |sent: &String| text.as_deref() == Some(sent.as_str());
        let index = self.pending_echoes.iter().position(is_echo);
        if let Some(index) = index {
            self.pending_echoes.remove(index);
        }
        index.is_some()
    }
}
