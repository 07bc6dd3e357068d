//! Makes decisions of admins felt at once: ends what somebody may no longer do. [`crate::app`] calls it for every client
//! whenever rights have changed.

use super::context::{Caller, Server};
use hubbub_hub::{new_name, Batch, Client, Farewell};
use hubbub_shared::access::{Kind, Right};
use hubbub_shared::encoding::Out;
use std::sync::Arc;

impl Server {
    /// Closes a client that has just connected, if its address is banned or has too many connections.
    pub fn admit(&self, client: &Arc<Client>, batch: &mut Batch) {
        let addr = client.addr.ip();
        let admitted = self.access.may_connect(addr, batch.now.unix_ms);
        match admitted.and_then(|()| self.access.stranger(addr, batch.now.instant)) {
            Ok(login) => login.into_iter().for_each(|login| client.set_login(Arc::new(login))),
            Err(refusal) => self.hub.close(client, Farewell::Sent(refusal), batch),
        }
    }

    /// Ends the subscriptions that are closed to a client now.
    pub fn enforce_subscriptions(&self, client: &Arc<Client>, batch: &mut Batch) {
        for subscription in client.subscriptions() {
            if self.may_subscribe(client, std::slice::from_ref(&subscription)).is_err() {
                self.hub.channels.unsubscribe(client, &subscription.pattern);
                self.hub.tell(client, &Out::Closed(subscription.pattern.as_str()), 0, batch);
            }
        }
    }

    /// Closes a client that may not stay, and ends its subscriptions and services that are closed to it now.
    pub fn enforce(&self, client: &Arc<Client>, batch: &mut Batch) {
        let Server { hub, services, access, .. } = self;
        let login = client.login();
        let now_ms = batch.now.unix_ms;
        let standing = match &login {
            Some(login) => access.standing(login, Some(client.ip()), now_ms),
            None => access.may_connect(client.ip(), now_ms),
        };
        if let Err(refusal) = standing {
            return hub.close(client, Farewell::Sent(refusal), batch);
        }
        self.enforce_subscriptions(client, batch);
        for name in services.offered_by(client) {
            let may = access.may(login.as_deref(), Some(client), Right::Read, Kind::Service, &name);
            if may.is_err() && services.withdraw(client, &name).is_ok() {
                let notice = format!("you may no longer offer {name}");
                hub.tell(client, &Out::Notice("access", &notice), 0, batch);
            }
        }
        // The name may belong to an account now.
        if access.is_reserved(&client.name(), login.as_deref()) {
            if let Some(new) = new_name() {
                let _ = self.rename(&mut Caller::new(client.clone()), new, batch);
            }
        }
    }
}
