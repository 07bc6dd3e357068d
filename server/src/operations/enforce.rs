//! Makes decisions of admins felt at once: ends what somebody may no longer do. [`crate::app`] calls it for every client
//! whenever rights have changed.

use super::context::{default_name, Caller, Server};
use crate::access::AUTHORIZATION;
use hubbub_hub::{Batch, Client, Farewell, UNNAMED};
use hubbub_shared::access::{Kind, Right};
use hubbub_shared::encoding::Out;
use hubbub_shared::names::{ClientName, Pattern};
use std::sync::Arc;

impl Server {
    /// Re-authorizes a client's subscriptions, and ends those that are denied now.
    pub fn enforce_subscriptions(&self, client: &Arc<Client>, batch: &mut Batch) {
        for subscription in client.subscriptions() {
            batch.worked(AUTHORIZATION);
            if self.may_subscribe(client, std::slice::from_ref(&subscription)).is_ok() {
                self.regroup(client, &subscription, batch);
            } else {
                self.revoke_subscription(client, &subscription.pattern, batch);
            }
        }
    }

    /// Ends a subscription, and notifies its client.
    pub(super) fn revoke_subscription(&self, client: &Arc<Client>, pattern: &Pattern, batch: &mut Batch) {
        self.hub.channels.unsubscribe(client, pattern);
        self.hub.tell(client, &Out::Closed(pattern.as_str()), 0, batch);
    }

    /// Closes a client that may not stay, and ends its subscriptions and services that are closed to it now.
    pub fn enforce(&self, client: &Arc<Client>, batch: &mut Batch) {
        let Server { hub, access, .. } = self;
        let login = client.login();
        let now_ms = batch.now.unix_ms;
        batch.worked(AUTHORIZATION);
        let standing = match &login {
            Some(login) => access.standing(login, Some(client.ip()), now_ms),
            None => access.may_connect(client.ip(), now_ms),
        };
        if let Err(refusal) = standing {
            return hub.close(client, Farewell::Sent(refusal), batch);
        }
        self.reassign(client, batch.now.instant);
        self.reauthorize(client, batch);
    }

    /// Takes from a client the subscriptions, jobs, services and name that its current principal may not have.
    pub fn reauthorize(&self, client: &Arc<Client>, batch: &mut Batch) {
        let Server { hub, services, access, .. } = self;
        let login = client.login();
        let is_admitted = client.account().is_some() || access.may_something(login.as_deref(), None);
        client.allow_direct(is_admitted && !access.is_narrow(login.as_deref()));

        self.enforce_subscriptions(client, batch);
        let is_denied = |key: &hubbub_hub::groups::Key| {
            !access.may_see(login.as_deref(), Kind::Channel, key.0.as_str())
                || self.may_join(login.as_deref(), key).is_err()
        };
        hub.groups.deliveries.requeue(client, is_denied, batch);

        for name in services.offered_by(client) {
            let may = access.may(login.as_deref(), Some(client), Right::Read, Kind::Service, &name);
            if may.is_err() && services.withdraw(client, &name).is_ok() {
                hub.tell(client, &Out::ServiceRevoked(&name), 0, batch);
            }
        }

        let name = client.name();
        if access.check_name(&name, login.as_deref()).is_err()
            || !is_admitted && !name.as_str().starts_with(UNNAMED)
        {
            self.assign_name(client, default_name(&client.principal()), batch);
        }
    }

    /// Gives a client its account's name or a generated one.
    pub(super) fn assign_name(&self, client: &Arc<Client>, name: Option<ClientName>, batch: &mut Batch) {
        let mut caller = Caller::new(client.clone());
        // A generated name may be in use.
        let fallbacks = std::iter::from_fn(hubbub_hub::new_name);
        name.into_iter().chain(fallbacks).any(|name| self.rename(&mut caller, name, batch).is_ok());
    }
}
