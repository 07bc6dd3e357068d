//! Conversations, scrollback, people, and editing and deleting stored messages.

use crate::client::Client;
use crate::client::since::Since;
use crate::connection::line::CommandLine;
use crate::error::Error;
use hubbub_shared::message::id::MessageId;
use hubbub_shared::names::{HUB_SENDER, quote};
use hubbub_shared::protocol::conversation::ConversationsReply;
use hubbub_shared::protocol::people::PeopleReply;
use hubbub_shared::protocol::reply::HistoryReply;
use hubbub_shared::{Code, DenialReason, ProtocolError};
use serde::Serialize;
use serde_json::json;

impl Client {
    /// Lists the account's conversations with their read markers and unread counts. With `channel`,
    /// lists only that one.
    ///
    /// The list is empty if the client has no account or uses a restricted token.
    ///
    /// # Errors
    /// Returns [`Error::Rejected`] if `channel` is invalid or the database is unavailable.
    pub async fn conversations(&self, channel: Option<&str>) -> Result<ConversationsReply, Error> {
        self.command("conversations", json!({ "channel": channel }))
            .await
    }

    /// Advances a conversation's read marker to the message `up_to`, or to the newest message, on
    /// all of the account's devices. Has no effect on a channel that is not among its
    /// conversations.
    ///
    /// # Errors
    /// Returns [`Error::Rejected`] if the client may not read the channel.
    pub async fn mark_read(&self, channel: &str, up_to: Option<MessageId>) -> Result<(), Error> {
        let args = json!({ "channel": channel, "message_id": up_to });
        self.call_raw("read", CommandLine::with_args("read", args)?)
            .await?;
        Ok(())
    }

    /// Returns up to `limit` of a channel's last messages before a message or a time, oldest first.
    /// Without `before`, returns the newest messages.
    ///
    /// To get the next older page, pass [`HistoryReply::older`] as `before`.
    ///
    /// # Errors
    /// Returns [`Error::Rejected`] if the channel does not exist, the client may not read it, or
    /// `limit` is 0.
    pub async fn history_before(
        &self,
        channel: &str,
        before: Option<Since>,
        limit: usize,
    ) -> Result<HistoryReply, Error> {
        let before = before.map_or_else(|| "now".to_owned(), Since::to_boundary);
        let args = json!({ "channel": channel, "before": before, "limit": limit });
        self.command("history", args).await
    }

    /// Returns up to `limit` of a channel's first messages after a message or a time, oldest first.
    ///
    /// To get the next newer page, pass [`HistoryReply::until`] as `after`.
    ///
    /// # Errors
    /// See [`Self::history_before`].
    pub async fn history_after(
        &self,
        channel: &str,
        after: impl Into<Since>,
        limit: usize,
    ) -> Result<HistoryReply, Error> {
        let after = after.into().to_boundary();
        let args = json!({ "channel": channel, "after": after, "limit": limit });
        self.command("history", args).await
    }

    /// Replaces the payload of a stored message. Subscribers receive
    /// [`Event::Amended`](crate::Event::Amended).
    ///
    /// # Errors
    /// Returns [`Error::Rejected`] if there is no such message, it is an alert, or somebody else
    /// sent it.
    pub async fn edit(
        &self,
        channel: &str,
        id: MessageId,
        data: impl Serialize,
    ) -> Result<(), Error> {
        let line = CommandLine::new("edit")
            .text("channel", channel)
            .value("message_id", id)?
            .value("data", data)?;
        self.call_raw("edit", line).await?;
        Ok(())
    }

    /// Replaces a stored message with a tombstone, and deletes its attachment. Subscribers receive
    /// [`Event::Amended`](crate::Event::Amended).
    ///
    /// # Errors
    /// Returns [`Error::Rejected`] if there is no such message, or somebody else sent it and the
    /// client is not an admin.
    pub async fn redact(&self, channel: &str, id: MessageId) -> Result<(), Error> {
        let line = CommandLine::new("redact")
            .text("channel", channel)
            .value("message_id", id)?;
        self.call_raw("redact", line).await?;
        Ok(())
    }

    /// Lists the accounts that the client may look up or message, including those that are offline.
    /// With `name`, lists only that one.
    ///
    /// # Errors
    /// Returns [`Error::Rejected`] if the hub rejects the command.
    pub async fn people(&self, name: Option<&str>) -> Result<PeopleReply, Error> {
        self.command("people", json!({ "name": name })).await
    }

    /// Returns the channel that stores the direct conversation with the account `name`. Use it to
    /// subscribe, search, edit or read the history, but send with [`Self::send_direct`].
    ///
    /// # Errors
    /// Returns [`Error::Rejected`] if there is no such account, or the client is not logged in to
    /// an account or uses a restricted token.
    pub async fn direct_channel(&self, name: &str) -> Result<String, Error> {
        if self.account().is_none() {
            let message = "only direct messages between accounts are stored";
            return Err(Error::Rejected(ProtocolError {
                reason: Some(DenialReason::LoginRequired),
                ..ProtocolError::new(Code::NotAllowed, message)
            }));
        }

        if name == HUB_SENDER {
            let mut all = self.conversations(None).await?.conversations.into_iter();
            let notices = all.find(|it| it.with.as_deref() == Some(HUB_SENDER));
            let none = || ProtocolError::new(Code::NoSuchChannel, "you have no security notices");
            return Ok(notices.ok_or_else(none)?.channel);
        }
        let Some(person) = self.people(Some(name)).await?.people.pop() else {
            let message = format!("there is no account named {}", quote(name));
            return Err(ProtocolError::new(Code::NoSuchClient, message).into());
        };
        person.channel.ok_or_else(|| {
            let message = format!("this login cannot read direct messages with {name}");
            ProtocolError::new(Code::NotAllowed, message).into()
        })
    }
}
