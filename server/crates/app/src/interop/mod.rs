//! Operations for the protocols of other brokers, such as MQTT and NATS.
//!
//! Their clients neither send the hub's commands nor expect its replies. Instead, each asynchronous
//! operation increments the client's count of pending commands, and the protocol sends its own
//! response once that count is zero.

pub(crate) mod encoded_words;
pub mod translate;

use crate::accounts::login::PendingLogin;
use crate::channels::sync_peers;
use crate::context::{Caller, Result, Server};
use crate::mqtt::db::sessions::{Fence, Mutation};
use crate::publish::{Messages, PublishGrant};
use crate::{Acknowledgment, Published};
use hubbub_broker::outbox::buffers::ReceiveBuffer;
use hubbub_broker::{Client, CommitStatus, Item, PublishOutcome, TurnContext};
use hubbub_shared::encoding::PayloadBuf;
use hubbub_shared::message::ItemBuf;
use hubbub_shared::names::ClientName;
use hubbub_shared::protocol::access::{Permission, SubjectKind};
use std::borrow::Cow;
use std::sync::Arc;
use translate::NameSyntax;

/// Accumulates consecutive publishes to one channel, so that they are counted, encoded and queued
/// together.
pub struct PublishBatch<'b> {
    /// The channel's name in the client's protocol.
    pub name: Cow<'b, str>,
    /// The accumulated messages. The protocol clears them after it has acknowledged them.
    pub messages: Vec<ItemBuf<'b>>,
    /// Changes to the publisher's MQTT session, which the next [`PublishBatch::publish`] commits
    /// together with the messages.
    pub session: Option<(Fence, Vec<Mutation>)>,
    grant: Option<PublishGrant>,
    max_len: usize,
    receive_buffer: Option<&'b ReceiveBuffer>,
}

impl<'b> PublishBatch<'b> {
    /// Creates an empty batch whose payloads will borrow from `receive_buffer`.
    pub fn new(receive_buffer: Option<&'b ReceiveBuffer>) -> Self {
        PublishBatch {
            name: Cow::Borrowed(""),
            messages: Vec::new(),
            session: None,
            grant: None,
            max_len: 0,
            receive_buffer,
        }
    }

    /// Returns `true` if `message` can be added for `name`. Otherwise, publish this batch and begin
    /// another.
    #[inline]
    pub fn accepts(&self, name: &str, message: &ItemBuf<'_>) -> bool {
        let is_alone = |message: &ItemBuf<'_>| crate::needs_own_batch(message.headers.as_json());
        self.messages.len() < self.max_len
            && self.name == name
            && !is_alone(message)
            && !matches!(&self.messages[..], [only] if is_alone(only))
    }

    /// Authorizes the caller to publish to `name`, and begins a batch for it.
    #[inline]
    pub fn begin(
        &mut self,
        name: Cow<'b, str>,
        syntax: &NameSyntax,
        caller: &Caller,
        server: &Server,
        turn: &TurnContext,
    ) -> Result<()> {
        let grant = server.authorize_publish(caller, &syntax.channel(&name), turn.now)?;
        self.max_len = server.max_batch_len(&grant);
        self.name = name;
        self.grant = Some(grant);
        Ok(())
    }

    /// Returns the hub's name for the channel, or an empty string before the first batch.
    pub fn channel(&self) -> &str {
        self.grant.as_ref().map_or("", PublishGrant::name)
    }

    /// Returns whether the channel is durable.
    pub fn is_durable(&self) -> bool {
        self.grant.as_ref().is_some_and(PublishGrant::is_durable)
    }

    /// Publishes the batch. It has a `commit_status` if it will be acknowledged, and any failure of a
    /// commit is recorded there. Returns `None` if the outcome depends on a commit.
    #[inline]
    pub fn publish(
        &mut self,
        echo: bool,
        commit_status: Option<&CommitStatus>,
        caller: &Caller,
        server: &Server,
        turn: &mut TurnContext,
    ) -> Result<Option<PublishOutcome>> {
        let grant = self.grant.as_ref().expect("begin is called before publish");
        self.max_len = 0;

        let items: &[Item<'_>] = match &self.messages[..] {
            [only] => &[only.item()],
            all => &all.iter().map(ItemBuf::item).collect::<Vec<_>>(),
        };
        let is_borrowed = |message: &ItemBuf<'_>| {
            matches!(
                message.payload,
                PayloadBuf::Text(Cow::Borrowed(_)) | PayloadBuf::Bytes(Cow::Borrowed(_))
            )
        };
        let receive_buffer = match self.receive_buffer {
            Some(buffer) if self.messages.iter().all(is_borrowed) => Some(buffer),
            _ => None,
        };

        let session = self.session.take();
        let acknowledgment = match commit_status {
            Some(_) => Acknowledgment::Written,
            None => Acknowledgment::None,
        };
        let messages = Messages {
            acknowledgment,
            echo,
            receive_buffer,
            commit_status,
            session: session.as_ref(),
            ..Messages::new(items)
        };
        match server.publish(caller, grant, messages, turn)? {
            Published::Journaling(outcome) => Ok(Some(outcome)),
            published => published.into_outcome(),
        }
    }
}

impl Server {
    /// Authenticates a client by its certificate, by a token in `user` or `secret`, or by a name
    /// and password. A hub without accounts requires no credentials.
    ///
    /// Call [`Server::finish_connect`] afterwards.
    pub fn authenticate(
        &self,
        client: &Arc<Client>,
        user: &str,
        secret: &str,
        turn: &mut TurnContext,
    ) -> Result<Option<PendingLogin>> {
        let is_token =
            |text: &&str| !text.is_empty() && self.access.authenticate_token(text).is_some();
        if let Some(token) = [secret, user].into_iter().find(is_token) {
            return self.log_in(client, None, token, turn);
        }
        if secret.is_empty() && (self.log_in_with_certificate(client, turn) || user.is_empty())
            || !self.access.has_accounts()
        {
            return Ok(None);
        }
        let name = Some(user).filter(|user| !user.is_empty());
        self.log_in(client, name, secret, turn)
    }

    /// Completes a handshake. Does nothing for an authenticated client.
    ///
    /// An anonymous client is rejected if it has no permissions. Otherwise it is renamed to `name`,
    /// if that name is valid and available.
    pub fn finish_connect(
        &self,
        caller: &mut Caller,
        name: &str,
        turn: &mut TurnContext,
    ) -> Result<()> {
        caller.refresh();
        if caller.is_authenticated() {
            return Ok(());
        }
        self.access.require_any_permission(None)?;
        self.require_admitted(caller.client.as_ref())?;
        if let Ok(name) = ClientName::parse(name) {
            let _ = self.rename(caller, name, turn);
        }
        Ok(())
    }

    /// Starts sending a client's subscriptions to all connected peers. The client has a pending
    /// command until the peers confirm.
    pub fn sync_subscriptions(&self, client: &Arc<Client>) {
        if self.cluster.peers.has_links() {
            self.spawn_pending(client, sync_peers(self, client));
        }
    }

    /// Registers the caller as a provider of a service. The requests that it receives refer to the
    /// service as `alias`.
    pub fn serve(
        &self,
        caller: &Caller,
        service: &str,
        description: &str,
        alias: &str,
    ) -> Result<()> {
        let kind = SubjectKind::Service;
        caller.authorize(Permission::Read, kind, service, &self.access)?;
        self.services
            .offer(caller.client()?, service, description, Some(alias))
    }

    /// Returns `true` if a request to the channel `name` should be routed to the service of that
    /// name.
    ///
    /// If a client is subscribed to exactly that channel, the request normally goes to the
    /// subscriber instead, as on nats-server. That would let any reader of the channel intercept
    /// requests, so once ACLs are configured, a service that a client provides takes precedence.
    /// Services with the description `endpoint_description` are exempt, because they are themselves
    /// subscriptions.
    pub fn is_for_service(&self, name: &str, endpoint_description: &str) -> bool {
        let is_protected = || {
            !self.access.is_open()
                && self
                    .services
                    .description(name)
                    .is_some_and(|description| description != endpoint_description)
        };
        self.services.contains(name)
            && (!self.broker.channels.is_subscribed(name) || is_protected())
    }
}
