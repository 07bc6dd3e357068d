//! Operations for protocols of other brokers, whose clients send no commands of the hub and expect none of its replies.
//! What takes time counts as a pending command of the client, and the protocol answers when there are none.

use super::context::{when_known, Asker, Caller, Result, Server};
use super::logins::Check;
use super::publish::{Grant, Messages};
use crate::translate::Naming;
use hubbub_hub::buffers::Received;
use hubbub_hub::{Batch, Client, CommitReceipt, Item, Published};
use hubbub_shared::access::{Kind, Right};
use hubbub_shared::encoding::PayloadBuf;
use hubbub_shared::message::Message;
use hubbub_shared::names::ClientName;
use hubbub_shared::reply::{Done, Reply};
use hubbub_store::repository::sessions::{Change, Fence};
use std::borrow::Cow;
use std::sync::Arc;

/// Consecutive publishes to one channel. They are counted, encoded and queued together.
pub struct Run<'b> {
    /// The channel, as the client names it.
    pub name: Cow<'b, str>,
    /// The messages. The protocol clears them when it has answered them.
    pub drafts: Vec<Message<'b>>,
    /// [`Messages::session`] for the next [`Run::publish`].
    pub session: Option<(Fence, Vec<Change>)>,
    grant: Option<Grant>,
    most: usize,
    received: Option<&'b Received>,
}

impl<'b> Run<'b> {
    /// No messages. Their payloads will be in this buffer.
    pub fn new(received: Option<&'b Received>) -> Self {
        Run { name: Cow::Borrowed(""), drafts: Vec::new(), session: None, grant: None, most: 0, received }
    }

    /// Whether a message to this name may be added. If not, publish the run and begin another.
    #[inline]
    pub fn takes(&self, name: &str) -> bool {
        self.drafts.len() < self.most && self.name == name
    }

    /// Begins a run, if the caller may publish there.
    #[inline]
    pub fn begin(
        &mut self,
        name: Cow<'b, str>,
        naming: &Naming,
        caller: &Caller,
        server: &Server,
        batch: &Batch,
    ) -> Result<()> {
        let grant = server.authorize(caller, &naming.channel(&name), batch.now)?;
        (self.name, self.most, self.grant) = (name, server.max_run(&grant), Some(grant));
        Ok(())
    }

    /// The channel.
    pub fn channel(&self) -> &str {
        self.grant.as_ref().map_or("", Grant::name)
    }

    /// Returns whether the channel is durable.
    pub fn is_durable(&self) -> bool {
        self.grant.as_ref().is_some_and(Grant::is_durable)
    }

    /// Publishes the messages. There is no result yet if the channel is durable: a later failure goes to `receipt`.
    #[inline]
    pub fn publish(
        &mut self,
        echo: bool,
        receipt: Option<&CommitReceipt>,
        caller: &Caller,
        server: &Server,
        batch: &mut Batch,
    ) -> Result<Option<Published>> {
        let grant = self.grant.as_ref().expect("a run with messages has begun");
        self.most = 0;
        let items: &[Item<'_>] = match &self.drafts[..] {
            [only] => &[only.item()],
            all => &all.iter().map(Message::item).collect::<Vec<_>>(),
        };
        let is_inside = |draft: &Message<'_>| {
            matches!(draft.payload, PayloadBuf::Text(Cow::Borrowed(_)) | PayloadBuf::Bytes(Cow::Borrowed(_)))
        };
        let received = self.received.filter(|_| self.drafts.iter().all(is_inside));
        let session = self.session.take();
        let messages =
            Messages { echo, received, receipt, session: session.as_ref(), ..Messages::new(items) };
        server.publish(caller, grant, messages, Vec::new, batch)
    }
}

impl Server {
    /// Logs a client in with what it has: a certificate, a token in either field, or a name and a password. A hub without
    /// accounts asks for no proof. [`Server::let_in`] follows.
    pub fn identify(
        &self,
        client: &Arc<Client>,
        user: &str,
        secret: &str,
        batch: &mut Batch,
    ) -> Result<Option<Check>> {
        let is_token = |text: &&str| !text.is_empty() && self.access.token(text).is_some();
        if let Some(token) = [secret, user].into_iter().find(is_token) {
            return self.log_in(client, None, token, batch);
        }
        if secret.is_empty() && (self.recognise(client, batch) || user.is_empty())
            || !self.access.has_accounts()
        {
            return Ok(None);
        }
        self.log_in(client, Some(user).filter(|user| !user.is_empty()), secret, batch)
    }

    /// Refuses a stranger who may do nothing. One who stays gets this name, if it is valid and free.
    pub fn let_in(&self, caller: &mut Caller, name: &str, batch: &mut Batch) -> Result<()> {
        caller.refresh();
        if caller.login.as_ref().is_some_and(|login| login.is_somebody()) {
            return Ok(());
        }
        self.access.check_any_right(None)?;
        self.require_admitted(caller.client.as_ref())?;
        if let Some(Ok(name)) = (!name.is_empty()).then(|| ClientName::parse(name)) {
            let _ = self.rename(caller, name, batch);
        }
        Ok(())
    }

    /// The caller waits until the linked servers know its subscriptions.
    pub fn await_servers(&self, caller: &Caller, batch: &mut Batch) {
        if self.cluster.peers.any() {
            let asker = Asker { server: self, caller, id: None, batch };
            let _ = when_known(asker, Reply::Done(Done { said: String::new() }));
        }
    }

    /// Offers a service. Its requests name it by `alias`.
    pub fn serve(&self, caller: &Caller, service: &str, about: &str, alias: &str) -> Result<()> {
        caller.may(Right::Read, Kind::Service, service, &self.access)?;
        self.services.offer(caller.client()?, service, about, Some(alias))
    }

    /// Returns whether a request to a channel goes to the service of that name.
    ///
    /// A subscriber to the exact name takes precedence, as on nats-server. Once there are ACLs, it does so only over
    /// built-in services and over those described as `endpoint`, which are subscriptions themselves. Otherwise read
    /// access to a channel would be enough to intercept a service's requests.
    pub fn is_for_service(&self, name: &str, endpoint: &str) -> bool {
        let is_protected = || {
            !self.access.is_plain() && self.services.offered_as(name).is_some_and(|about| about != endpoint)
        };
        self.services.has(name) && (!self.hub.channels.is_subscribed(name) || is_protected())
    }
}
