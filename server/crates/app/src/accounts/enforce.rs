//! Re-authorizes connected clients after an ACL change or a login, and revokes the subscriptions,
//! jobs and services that are no longer permitted.

use crate::context::{Caller, Server, default_name};
use hubbub_auth::AUTHORIZATION_COST;
use hubbub_broker::groups::GroupKey;
use hubbub_broker::{ANONYMOUS_PREFIX, Client, CloseReason, FactorProof, TurnContext};
use hubbub_shared::encoding::{Outgoing, Revocation};
use hubbub_shared::names::{ClientName, Pattern};
use hubbub_shared::protocol::access::{Permission, SubjectKind};
use std::sync::Arc;

impl Server {
    /// Removes a subscription and notifies its client.
    pub(crate) fn revoke_subscription(
        &self,
        client: &Arc<Client>,
        pattern: &Pattern,
        turn: &mut TurnContext,
    ) {
        self.broker.channels.unsubscribe(client, pattern);
        let event = Outgoing::Revoked(Revocation::Subscription(pattern.as_str()));
        self.broker.send(client, &event, 0, turn);
    }

    /// Applies an ACL change to a client. Closes it if it is banned or its login is no longer
    /// valid, and re-authorizes it otherwise.
    pub fn enforce_acl(&self, client: &Arc<Client>, turn: &mut TurnContext) {
        let Server { broker, access, .. } = self;
        let login = client.login();
        let now = turn.now.wall;
        turn.consume_budget(AUTHORIZATION_COST);
        let validity = match &login {
            Some(login) => access.validate_login(login, Some(client.ip()), now),
            None => access.check_address(client.ip(), now),
        };
        if let Err(error) = validity {
            return broker.close(client, CloseReason::Error(error), turn);
        }
        // A code for a second factor that has been removed proves nothing about the next one.
        if let Some(login) = login
            && matches!(login.proof, Some(FactorProof::Code))
            && !access.has_second_factor(login.account().unwrap_or_default())
        {
            client.set_login(Arc::new(access.login(login.principal.clone())));
        }

        self.reassign_tenant(client, turn.now.instant);
        self.reauthorize(client, turn);
    }

    /// Revokes the subscriptions, jobs, services and display name that a client's current principal
    /// is not entitled to.
    pub fn reauthorize(&self, client: &Arc<Client>, turn: &mut TurnContext) {
        let Server { broker, access, .. } = self;
        let login = client.login();
        let login = login.as_deref();
        let has_access = client.account().is_some() || access.has_any_permission(login, None);
        client.set_direct_allowed(has_access && !access.is_restricted(login));

        for subscription in client.subscriptions() {
            turn.consume_budget(AUTHORIZATION_COST);
            match self.authorize_subscribe(client, std::slice::from_ref(&subscription)) {
                Ok(()) => self.update_queue_group(client, &subscription, turn),
                Err(_) => self.revoke_subscription(client, &subscription.pattern, turn),
            }
        }
        let is_denied = |key: &GroupKey| {
            !access.may(login, Permission::Read, key.0.as_str())
                || self.authorize_join(login, key).is_err()
        };
        broker.groups.deliveries.requeue(client, is_denied, turn);

        for name in self.services.offered_by(client) {
            let may_offer = access.allows(login, Permission::Read, SubjectKind::Service, &name);
            if !may_offer && self.services.withdraw(client, &name).is_ok() {
                let notice = Outgoing::Revoked(Revocation::Service(&name));
                broker.send(client, &notice, 0, turn);
            }
        }

        let name = client.name();
        if access.check_name(&name, login).is_err()
            || !has_access && !name.as_str().starts_with(ANONYMOUS_PREFIX)
        {
            self.assign_name(client, default_name(&client.principal()), turn);
        }
    }

    /// Renames a client to `name`, or to a generated name if `name` is `None` or unavailable.
    pub(crate) fn assign_name(
        &self,
        client: &Arc<Client>,
        name: Option<ClientName>,
        turn: &mut TurnContext,
    ) {
        let mut caller = Caller::new(client.clone());
        // A generated name may already be in use, so keep generating names until one is free.
        let fallbacks = std::iter::from_fn(hubbub_broker::random_name);
        for name in name.into_iter().chain(fallbacks) {
            if self.rename(&mut caller, name, turn).is_ok() {
                break;
            }
        }
    }
}
