//! Logging in: with a password, which [`super::passwords`] verifies, with a token, or with a certificate.

use super::context::{default_name, in_parts, Call, Caller, Outcome, Result, Server};
use super::passwords::Verification;
use crate::access::records::Account;
use crate::logging::audit;
use hubbub_hub::{new_name, Batch, Client, Credential, Login, Principal, Stream, UNNAMED};
use hubbub_shared::names::ClientName;
use hubbub_shared::refusal::{Code, Refusal};
use hubbub_shared::reply::{Done, HelloReply, Reply};
use std::sync::Arc;

/// A password that is being checked.
pub struct Check {
    verification: Verification,
    /// The login as of reading the password hash; `None` if there is no such account.
    login: Option<Login>,
}

impl Check {
    /// Whether it was right, when that is known. The client is logged in then.
    pub fn poll(&mut self, server: &Server, client: &Arc<Client>, batch: &mut Batch) -> Option<Result<()>> {
        let verified = self.verification.take()?;
        Some(verified.and_then(|()| {
            let login = self.login.take().expect("only the password of an account can be correct");
            server.accept_audited(client, login, "password", batch)
        }))
    }
}

impl Server {
    /// Logs a client in with a token, or begins to check its password.
    pub fn log_in(
        &self,
        client: &Arc<Client>,
        name: Option<&str>,
        secret: &str,
        batch: &mut Batch,
    ) -> Result<Option<Check>> {
        if let Some(name) = name {
            let (hash, principal) = self.access.password(name).unzip();
            let login = principal.map(|principal| self.access.login(principal));
            if let Some(verification) = self.passwords.verify(client, name, secret, hash)? {
                return Ok(Some(Check { verification, login }));
            }
            let login = login.expect("only the password of an account is cached");
            return self.accept_audited(client, login, "password", batch).map(|()| None);
        }
        // Nobody can guess a token, so wrong ones cost only the connection.
        if let Some(login) = self.access.token(secret) {
            return self.accept_audited(client, login, "token", batch).map(|()| None);
        }
        let message = "that token is unknown or was revoked; log in with NAME PASSWORD, or with the token in the server's operator.token";
        let refusal = Refusal::new(Code::NotAllowed, message);
        audit::login_failed(client, "token", None, &refusal);
        Err(refusal)
    }

    /// Accepts a login whose credential is verified, and logs it if it is refused nevertheless.
    fn accept_audited(
        &self,
        client: &Arc<Client>,
        login: Login,
        method: &'static str,
        batch: &mut Batch,
    ) -> Result<()> {
        let account = login.account().map(str::to_owned);
        self.accept(client, login, batch).inspect(|()| audit::login_succeeded(method)).inspect_err(
            |refusal| {
                // A full quota is no attack.
                if refusal.code != Code::TooMany {
                    audit::login_failed(client, method, account.as_deref(), refusal);
                }
            },
        )
    }

    /// Gives a client the name that it wants, and replies to its `hello`.
    pub fn introduce(
        &self,
        client: &Arc<Client>,
        name: Option<ClientName>,
        batch: &mut Batch,
    ) -> Result<Reply> {
        self.require_admitted(Some(client))?;
        let mut caller = Caller::new(client.clone());
        // A client without rights keeps its generated name, and can still log in.
        if let Some(name) = name.filter(|_| self.access.may_something(caller.login.as_deref(), None)) {
            // Only a subscriber's new name is sent to others.
            if client.subscription_count() > 0 {
                caller.spend(1, || name.as_str().len(), batch.now)?;
            }
            self.rename(&mut caller, name, batch)?;
        }
        Ok(Reply::Hello(Box::new(HelloReply {
            client_id: client.id.to_string(),
            name: client.name().to_string(),
            account: client.account().map(|account| account.to_string()),
            restricted: !self.access.is_plain() && *caller.principal() == Principal::Anonymous,
            server: self.hub.name.clone(),
            origin: self.hub.origin.clone(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            limits: self.hub.limits.clone(),
            servers: self.cluster.client_addrs(),
            fingerprints: self.cluster.fingerprints(),
        })))
    }

    /// Logs a client in whose TLS certificate names an account. Returns whether it did.
    pub fn recognise(&self, client: &Arc<Client>, batch: &mut Batch) -> bool {
        let Some((name, not_before_s)) = client.stream().and_then(Stream::peer_identity) else {
            return false;
        };
        let is_current =
            |account: &&Account| account.name_reused_ms.is_none_or(|ms| ms < 1000 * not_before_s as i64);
        let account = self.access.records().account(&name).filter(is_current).map(Account::id);
        let Some(account) = account else {
            let message =
                "the certificate names no account, or predates the deletion of an account of this name";
            let refusal = Refusal::new(Code::NotAllowed, message);
            audit::login_failed(client, "certificate", Some(&name), &refusal);
            return false;
        };
        let login = self.access.login(Principal::Account(account, Credential::External));
        self.accept_audited(client, login, "certificate", batch).is_ok()
    }

    /// Forgets who has logged in on a connection: the next request on it may be somebody else's.
    pub fn log_out(&self, client: &Arc<Client>, batch: &mut Batch) {
        client.set_login(Arc::new(Login { number: 0, principal: Principal::Anonymous }));
        self.reassign(client, batch.now.instant);
        self.clear_identity(client, new_name(), batch);
        self.reauthorize(client, batch);
    }

    /// Drops the state that belonged to a connection's previous principal, and gives the connection a new name.
    fn clear_identity(&self, client: &Arc<Client>, name: Option<ClientName>, batch: &mut Batch) {
        if client.welcome().is_some() {
            client.set_welcome("");
        }
        self.assign_name(client, name, batch);
    }

    fn accept(&self, client: &Arc<Client>, login: Login, batch: &mut Batch) -> Result<()> {
        self.access.standing(&login, None, batch.now.unix_ms)?;
        if let Some(id) = login.principal.token() {
            self.acl.note_use(id, batch.now.unix_ms);
        }
        let (previous, principal) = (client.principal(), login.principal.clone());
        self.assign(client, Some(&login), batch.now.instant)?;
        client.set_login(Arc::new(login));
        self.hub.client_is(client, batch);

        if previous != Principal::Anonymous && previous.account() != principal.account() {
            self.clear_identity(client, default_name(&principal), batch);
        } else if principal.account().is_some() && client.name().as_str().starts_with(UNNAMED) {
            self.assign_name(client, default_name(&principal), batch);
        }
        self.reauthorize(client, batch);
        self.inboxes.deliver_to(client);
        Ok(())
    }
}

pub(super) fn login(call: Call<'_>) -> Result<Outcome> {
    let [token, password, name] = ["token", "password", "name"].map(|arg| call.command.text(arg));
    let (token, password, name) = (token?, password?, name?);
    // In text, the first word is a name if there is a second one.
    let (name, secret) = match (name, token, password) {
        (Some(name), None, Some(password)) | (None, Some(name), Some(password)) => (Some(name), password),
        (None, Some(token), None) => (None, token),
        _ => return Err(Refusal::bad_argument("login needs a name and a password, or a token")),
    };
    let client = call.caller.client()?.clone();
    let check = call.server.log_in(&client, name.as_deref(), &secret, call.batch)?;
    call.caller.refresh();
    let reply = |client: &Client| {
        let said = client
            .account()
            .map_or_else(|| "you are an operator".to_owned(), |name| format!("you are {name}"));
        Reply::Done(Done { said })
    };
    let Some(mut check) = check else { return Ok(Outcome::Reply(reply(&client))) };
    in_parts(call, move |asker| {
        let result = check.poll(asker.server, &client, asker.batch)?;
        Some(result.map(|()| Outcome::Reply(reply(&client))))
    })
}
