//! The messages with which the hub itself opens, reopens and resolves alerts.
//!
//! A timer that causes such a message stays leased until the message's transaction, which checks
//! the state again and sets the timer anew.

use crate::context::{Result, Server, SqlResult};
use crate::publish::effects::AlertAuthor;
use crate::publish::single::SingleMessage;
use crate::publish::submission::PublishFuture;
use hubbub_broker::TurnContext;
use hubbub_shared::message::alert::{self as header, AlertState};
use hubbub_shared::message::{Headers, ItemBuf};
use hubbub_shared::names::ClientName;
use hubbub_store::HubLock;
use std::sync::Arc;

/// A message that the hub composes in order to change an alert.
pub(crate) struct HubMessage {
    channel: String,
    item: ItemBuf<'static>,
    pub from: ClientName,
    pub author: AlertAuthor,
}

impl HubMessage {
    /// Creates a message from the hub, which is charged to nobody. It is published only if
    /// `precondition` returns `true` in its transaction.
    pub(crate) fn new(
        channel: &str,
        item: ItemBuf<'static>,
        precondition: impl Fn(&mut dyn HubLock) -> SqlResult<bool> + Send + Sync + 'static,
    ) -> HubMessage {
        HubMessage {
            channel: channel.to_owned(),
            item,
            from: ClientName::hub(),
            author: AlertAuthor {
                tenant: None,
                actor: None,
                question: None,
                precondition: Some(Arc::new(precondition)),
            },
        }
    }
}

/// Returns a text message that requests `state` for an alert.
pub(crate) fn alert_item(state: AlertState, text: String) -> ItemBuf<'static> {
    let mut headers = Headers::default();
    headers.set(header::STATE, state.as_str());
    ItemBuf::text(text, headers)
}

impl Server {
    /// Publishes a message like [`Server::publish_message`]. Also fails with `too-many` if the server
    /// has no room for its channel.
    pub(crate) fn publish_hub_message(
        &self,
        message: HubMessage,
        turn: &mut TurnContext,
    ) -> Result<PublishFuture> {
        let channel = self.broker.channels.open(&message.channel, turn.now)?;
        let mut single = SingleMessage::new(channel, &message.from, message.item.item());
        single.author = message.author;
        self.publish_message(single, turn)
    }
}
