//! Login by password, token or TLS client certificate.

use super::db::acl::SecretName;
use super::passwords::Verification;
use super::second_factor;
use crate::context::{Call, Caller, Outcome, Result, Server, default_name, text_reply};
use hubbub_broker::{
    ANONYMOUS_PREFIX, Client, Credential, FactorProof, Login, Now, Principal, Stream, TurnContext,
    random_name,
};
use hubbub_net::logging::audit;
use hubbub_shared::Timestamp;
use hubbub_shared::names::{ClientName, fold_case};
use hubbub_shared::protocol::access::may_be_secret;
use hubbub_shared::protocol::error::{Code, DenialReason, ProtocolError};
use hubbub_shared::protocol::reply::{HelloReply, Reply};
use hubbub_shared::zone::ClientZone;
use std::sync::Arc;

/// The user agents that exchange a password for a session at once, and can ask for a code.
const SESSION_AGENTS: [&str; 2] = ["hubbub web", "hubbub login"];

/// A login whose password is still being verified.
pub struct PendingLogin {
    /// `None` if the password is known to be correct, and only `code` remains.
    verification: Option<Verification>,
    /// The code of the account's second factor, which only [`PendingLogin::finish`] checks.
    code: Option<String>,
    /// The login that a correct password grants, or `None` if the account does not exist. It is
    /// created when the password hash is read, so that a later password change invalidates it.
    login: Option<Login>,
}

impl PendingLogin {
    /// Returns the result once verification has finished. On success, the client is logged in.
    pub fn poll(
        &mut self,
        server: &Server,
        client: &Arc<Client>,
        turn: &mut TurnContext,
    ) -> Option<Result<()>> {
        let verified = self.verification.as_mut()?.take()?;
        Some(verified.and_then(|()| accept_password(self.login.take(), server, client, turn)))
    }

    /// Waits for the verification. On success, the client is logged in. An error has its times
    /// in `zone`.
    pub async fn finish(
        mut self,
        server: &Server,
        client: &Arc<Client>,
        zone: &ClientZone,
    ) -> Result<()> {
        let canceled = || ProtocolError::new(Code::Internal, "the login was canceled");
        if let Some(verification) = self.verification {
            verification.join().await.ok_or_else(canceled)??;
        }
        if let (Some(login), Some(code)) = (&mut self.login, self.code) {
            second_factor::verify(server, &login.principal, code, client.ip(), zone)
                .await
                .inspect_err(|error| audit::login_failed(client, "code", login.account(), error))?;
            login.proof = Some(FactorProof::Code);
        }
        server.writer.input_gate.wait().await;
        accept_password(self.login, server, client, &mut server.writer.turn())
    }
}

fn accept_password(
    login: Option<Login>,
    server: &Server,
    client: &Arc<Client>,
    turn: &mut TurnContext,
) -> Result<()> {
    let mut login = login.expect("a correct password implies an account");
    let name = fold_case(login.account().unwrap_or_default());
    let earlier_proof = server.earlier_proof(client, &login.principal);
    // Whether this is a program, for which a second factor means that it needs a token.
    let needs_token = earlier_proof.is_none() && !client.has_agent(&SESSION_AGENTS);
    login.proof = login.proof.or(earlier_proof);
    let result = server.accept_and_audit(client, login, "password", turn);

    let addr = client.ip().to_canonical();
    let protocol = client.format().name;
    match &result {
        Ok(()) if needs_token => {
            let acl = &server.accounts.acl;
            acl.record_password_use(&name, protocol, turn.now.wall, addr);
        }
        Err(error) if needs_token && error.reason == Some(DenialReason::CodeRequired) => {
            let verifier = &server.accounts.passwords;
            verifier.record_missing_code(&name, protocol, addr, turn.now.instant);
        }
        _ => {}
    }
    result
}

impl Server {
    /// Logs a client in with a password if `name` is given, and with a token otherwise. A token
    /// of the named account is accepted in place of its password.
    ///
    /// Returns a [`PendingLogin`] if the password has to be hashed first.
    pub fn log_in(
        &self,
        client: &Arc<Client>,
        name: Option<&str>,
        secret: &str,
        turn: &mut TurnContext,
    ) -> Result<Option<PendingLogin>> {
        self.log_in_with_code(client, name, secret, None, turn)
    }

    /// Like [`Server::log_in`], with a `code` that is checked if the account has a second factor.
    pub fn log_in_with_code(
        &self,
        client: &Arc<Client>,
        name: Option<&str>,
        secret: &str,
        code: Option<&str>,
        turn: &mut TurnContext,
    ) -> Result<Option<PendingLogin>> {
        // Tokens cannot be guessed, so failed attempts are not throttled.
        let may_be_token = name.is_none() || may_be_secret(secret);
        if may_be_token && let Some(login) = self.authenticate_token(client, secret, turn.now) {
            if let (Some(name), Some(account)) = (name, login.account())
                && !name.eq_ignore_ascii_case(account)
            {
                let message = format!("this token belongs to {account}; use that name, or none");
                let error = ProtocolError::denied(DenialReason::InvalidToken, message);
                audit::login_failed(client, "token", Some(account), &error);
                return Err(error);
            }
            self.accept_and_audit(client, login, "token", turn)?;
            return Ok(None);
        }

        if let Some(name) = name {
            let (hash, principal) = self.access.password_hash(name).unzip();
            let login = principal.map(|principal| self.access.login(principal));
            let verification = self.accounts.passwords.verify(client, name, secret, hash)?;
            let code = if self.access.has_second_factor(name) {
                code.map(str::to_owned)
            } else {
                None
            };
            if verification.is_some() || code.is_some() {
                return Ok(Some(PendingLogin {
                    verification,
                    code,
                    login,
                }));
            }
            return accept_password(login, self, client, turn).map(|()| None);
        }

        let message = "the token is unknown or was revoked; log in again with your name and password, with a new token, \
                 or with the server's operator.token";
        let error = ProtocolError::denied(DenialReason::InvalidToken, message);
        audit::login_failed(client, "token", None, &error);
        Err(error)
    }

    /// Returns a caller with the permissions and the rate limit of a token, without logging its
    /// connection in. Returns `None` if the token is unknown, revoked or expired.
    pub fn token_caller(&self, client: &Arc<Client>, token: &str, now: Now) -> Option<Caller> {
        let login = self.authenticate_token(client, token, now)?;
        self.access.validate_login(&login, None, now.wall).ok()?;
        audit::login_succeeded("token");

        let tenant = self.tenant(Some(&login), client.ip());
        let mut caller = Caller::new(client.clone());
        caller.name = default_name(&login.principal)?;
        caller.rate = self
            .quotas
            .for_sender(tenant, Some(&login.principal), now.instant)
            .rate;
        caller.login = Some(login.into());
        Some(caller)
    }

    /// Returns the session or the code with which a client has already logged in to the account of
    /// `principal`. Its password then only confirms that login, and needs no code.
    fn earlier_proof(&self, client: &Client, principal: &Principal) -> Option<FactorProof> {
        let current = client.login()?;
        if current.principal.account() != principal.account() {
            return None;
        }
        match current.principal.token() {
            Some(id) if self.access.cache().token(id)?.is_session() => {
                Some(FactorProof::Session(id.into()))
            }
            _ => current.proof.clone(),
        }
    }

    /// Looks up the login of a token, which may have expired or be banned, and records the token's use
    /// or its rejection.
    fn authenticate_token(&self, client: &Client, secret: &str, now: Now) -> Option<Login> {
        let login = self.access.authenticate_token(secret);
        match &login {
            Some(login) if self.access.validate_login(login, None, now.wall).is_ok() => {
                if let Some(id) = login.principal.token() {
                    let addr = Some(client.ip().to_canonical());
                    self.accounts
                        .acl
                        .record_use(id, now.wall, addr, || self.secret_name(id));
                }
            }
            _ => self.accounts.acl.record_rejection(secret),
        }
        login
    }

    /// Returns the description that the admins receive if the token is later rejected, or `None` if
    /// it is a person's login.
    fn secret_name(&self, id: &str) -> Option<SecretName> {
        let cache = self.access.cache();
        let token = cache.token(id)?;
        // With single sign-on, an unrestricted token is the login of the command line.
        let is_login = token.is_session()
            || token.restrictions.is_none() && cache.account(&token.account)?.oidc_id.is_some();
        (!is_login).then(|| SecretName {
            owner: token.account.clone(),
            text: format!("{} of {}", token.describe(id), token.account),
        })
    }

    /// Accepts a login whose credential has been verified, and records the outcome in the audit
    /// log.
    fn accept_and_audit(
        &self,
        client: &Arc<Client>,
        login: Login,
        method: &'static str,
        turn: &mut TurnContext,
    ) -> Result<()> {
        let account = login.account().map(str::to_owned);
        let result = self.accept_login(client, login, turn);
        match &result {
            Ok(()) => audit::login_succeeded(method),
            // An exceeded quota does not indicate an attack.
            Err(error) if error.code == Code::TooMany => {}
            // These try without a code first, and then ask for one.
            Err(error)
                if error.reason == Some(DenialReason::CodeRequired)
                    && client.has_agent(&SESSION_AGENTS) => {}
            Err(error) => audit::login_failed(client, method, account.as_deref(), error),
        }
        result
    }

    /// Handles `hello`: applies the requested name and builds the reply.
    pub fn hello(
        &self,
        client: &Arc<Client>,
        name: Option<ClientName>,
        turn: &mut TurnContext,
    ) -> Result<Reply> {
        self.require_admitted(Some(client))?;
        let mut caller = Caller::new(client.clone());
        // A client without permissions keeps its generated name, but can still log in.
        if let Some(name) = name
            && self
                .access
                .has_any_permission(caller.login.as_deref(), None)
        {
            // Charge the rate limit only if the rename will notify other clients, which requires a
            // subscription.
            if client.subscription_count() > 0 {
                caller.charge_rate_limit(1, || name.as_str().len(), turn.now)?;
            }
            self.rename(&mut caller, name, turn)?;
        }

        Ok(Reply::Hello(Box::new(HelloReply {
            client_id: client.id.to_string(),
            name: client.name().to_string(),
            account: client.account().map(|account| account.to_string()),
            restricted: !self.access.is_open() && *caller.principal() == Principal::Anonymous,
            // With single sign-on, the first admin may need the login page instead.
            needs_setup: self.needs_setup() && self.sso_issuer().is_none(),
            server: self.broker.name.clone(),
            origin: self.broker.origin.clone(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            limits: self.broker.limits.clone(),
            servers: if client.is_proxied() {
                Vec::new()
            } else {
                self.cluster.client_addrs()
            },
            fingerprints: self.cluster.peer_fingerprints(),
        })))
    }

    /// Logs an anonymous client in if its TLS certificate names an account. Returns `true` on
    /// success.
    pub fn log_in_with_certificate(&self, client: &Arc<Client>, turn: &mut TurnContext) -> bool {
        // Any web page can open a WebSocket with a token of its own, and the browser then presents
        // its visitor's certificate.
        if client.login().is_some_and(|login| login.is_authenticated()) {
            return false;
        }

        let Some((name, not_before_s)) = client.stream().and_then(Stream::peer_identity) else {
            return false;
        };
        // If the account's name was reused, reject certificates that were issued to the earlier
        // account.
        let issued_at = Timestamp::from_unix_ms(1000 * not_before_s as i64);
        let account = self.access.cache().account(&name).cloned();
        let account =
            account.filter(|account| account.name_reused_at.is_none_or(|at| at < issued_at));
        let Some(account) = account else {
            let message = "the certificate names no account, or predates the deletion of an \
                           account of this name";
            let error = ProtocolError::new(Code::NotAllowed, message);
            audit::login_failed(client, "certificate", Some(&name), &error);
            return false;
        };

        let principal = Principal::Account(account.id(), Credential::External);
        self.accept_and_audit(client, self.access.login(principal), "certificate", turn)
            .is_ok()
    }

    /// Makes a connection anonymous again, because its next request may come from a different user.
    pub fn log_out(&self, client: &Arc<Client>, turn: &mut TurnContext) {
        client.set_login(Arc::new(Login {
            number: 0,
            principal: Principal::Anonymous,
            proof: None,
        }));
        self.reassign_tenant(client, turn.now.instant);
        self.clear_identity(client, random_name(), turn);
        self.reauthorize(client, turn);
    }

    /// Drops the state that belonged to a connection's previous principal, and gives the connection
    /// a new name.
    fn clear_identity(
        &self,
        client: &Arc<Client>,
        name: Option<ClientName>,
        turn: &mut TurnContext,
    ) {
        if client.welcome().is_some() {
            client.set_welcome("");
        }
        self.assign_name(client, name, turn);
    }

    fn accept_login(
        &self,
        client: &Arc<Client>,
        login: Login,
        turn: &mut TurnContext,
    ) -> Result<()> {
        self.access.validate_login(&login, None, turn.now.wall)?;
        let previous = client.principal();
        let principal = login.principal.clone();
        self.assign_tenant(client, Some(&login), turn.now.instant)?;
        client.set_login(Arc::new(login));
        self.broker.notify_client_updated(client, turn);

        if previous != Principal::Anonymous && previous.account() != principal.account() {
            self.clear_identity(client, default_name(&principal), turn);
        } else if client.name().as_str().starts_with(ANONYMOUS_PREFIX) {
            self.assign_name(client, default_name(&principal), turn);
        }
        self.reauthorize(client, turn);
        self.chat.mailboxes.deliver_to(client);
        Ok(())
    }
}

pub(crate) fn login(call: Call<'_>) -> Result<Outcome> {
    let token = call.command.text("token")?;
    let password = call.command.text("password")?;
    let name = call.command.text("name")?;
    // The text protocol's arguments are positional. With two of them, the one parsed as `token` is
    // really the account name.
    let (name, secret) = match (name, token, password) {
        (Some(name), None, Some(password)) | (None, Some(name), Some(password)) => {
            (Some(name), password)
        }
        (None, Some(token), None) => (None, token),
        _ => {
            return Err(ProtocolError::bad_argument(
                "login requires a name and a password, or a token",
            ));
        }
    };

    let client = call.caller.client()?.clone();
    let pending = call
        .server
        .log_in(&client, name.as_deref(), &secret, call.turn)?;
    call.caller.refresh();

    let Some(pending) = pending else {
        return Ok(Outcome::Reply(login_reply(&client)));
    };
    call.spawn(|call| async move {
        pending
            .finish(&call.server, &client, &call.caller.zone)
            .await?;
        Ok(login_reply(&client))
    })
}

fn login_reply(client: &Client) -> Reply {
    match client.account() {
        Some(name) => text_reply(format!("you are {name}")),
        None => text_reply("you are an operator"),
    }
}
