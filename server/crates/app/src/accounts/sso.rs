//! Single sign-on: exchanges a login at the identity provider for an account and a token.
//!
//! The provider is asked only at a login. Its accounts therefore have no password, and those of their
//! tokens that can read always expire.

use super::oidc::{self, AuthorizationRequest, AuthorizationResponse, Identity, RelyingParty};
use super::{add_token, new_account, parse_account_name, with_token_quota};
use crate::chat::people::display_name;
use crate::context::task::BlockingTask;
use crate::context::{Call, Outcome, OwnedCall, Result, Server};
use hubbub_auth::records::{Account, AclChanges, Role, Token};
use hubbub_auth::{AclCache, new_token, token_id_and_hash};
use hubbub_broker::Client;
use hubbub_net::logging::audit::{self, Actor};
use hubbub_shared::names::{ClientName, fold_case, quote};
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::feedback::{Feedback, Warning};
use hubbub_shared::protocol::limits::MAX_SSO_TOKEN_TTL;
use hubbub_shared::protocol::reply::{Reply, TokenReply};
use hubbub_shared::{Timestamp, clock};
use std::sync::Arc;
use std::time::Duration;
use unicode_normalization::UnicodeNormalization;

/// The lifetime of a login.
const LOGIN_TTL: Duration = Duration::from_secs(86_400);
/// Maximum length of a name from the provider. It leaves room for a number of six digits.
const MAX_NAME_CHARS: usize = 26;
/// The claims from which an account gets its name, best first.
const NAME_CLAIMS: &str =
    "preferred_username email upn unique_name username cognito:username nickname name given_name";

impl Server {
    /// Returns the issuer of the identity provider, if single sign-on is configured.
    pub fn sso_issuer(&self) -> Option<&str> {
        Some(&self.accounts.relying_party.as_ref()?.config.issuer)
    }

    /// Starts a login that returns to `redirect_uri`. Stores nothing. Fails with `no-responders` if
    /// the provider is unusable.
    pub async fn start_sso(
        &self,
        client: &Arc<Client>,
        redirect_uri: String,
    ) -> Result<AuthorizationRequest> {
        self.ask_provider(client, move |party| party.authorize(&redirect_uri))
            .await
            .inspect_err(|error| audit::login_failed(client, "sso", None, error))
    }

    fn relying_party(&self) -> Result<&Arc<RelyingParty>> {
        self.accounts.relying_party.as_ref().ok_or_else(|| {
            ProtocolError::bad_argument("single sign-on is not set up; it needs --oidc-issuer")
        })
    }

    /// Runs `work` on the pool for requests to the provider, which serves tenants round-robin.
    async fn ask_provider<T: Send + 'static>(
        &self,
        client: &Arc<Client>,
        work: impl FnOnce(&RelyingParty) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        self.require_shared_database()?;
        let party = self.relying_party()?.clone();
        let task = BlockingTask::start(&self.accounts.sso_pool, client, move || work(&party))?;
        let canceled = || ProtocolError::new(Code::Internal, "the login was canceled");
        task.join().await.ok_or_else(canceled)?
    }
}

/// Finishes a login that [`Server::start_sso`] has started on any server, and replies with a token.
/// Fails with `not-allowed` if the person may not log in.
pub fn finish_sso(
    call: Call<'_>,
    response: AuthorizationResponse,
    redirect_uri: String,
) -> Result<Outcome> {
    let client = call.caller.client()?.clone();
    call.spawn(|call| async move {
        log_in(call, response, redirect_uri)
            .await
            .inspect(|_| audit::login_succeeded("sso"))
            .inspect_err(|error| audit::login_failed(&client, "sso", None, error))
    })
}

async fn log_in(
    call: Arc<OwnedCall>,
    response: AuthorizationResponse,
    redirect_uri: String,
) -> Result<Reply> {
    let OwnedCall { server, client, .. } = &*call;
    let lifetime = if response.stay_logged_in {
        MAX_SSO_TOKEN_TTL
    } else {
        LOGIN_TTL
    };
    let identify = server.ask_provider(client, move |party| {
        party.identify(&response, &redirect_uri)
    });
    let identity = server
        .accounts
        .passwords
        .throttle_sso(client, identify)
        .await?;
    let person = Person::new(server, identity)?;
    let actor = Actor {
        id: "$sso".to_owned(),
        credential: "sso".into(),
        ..call.caller.actor()
    };
    if let Some(refusal) = person.refusal.clone() {
        // If the groups are unknown, the person may still be a member. Do not log them out, which
        // would delete their devices.
        if person.groups_error.is_some() {
            return Err(refusal);
        }
        let commit = call.change_acl_as(actor, move |call, _, changes| {
            person.plan_departure(&call.server, changes)
        });
        log_warnings(commit.await?);
        return Err(refusal);
    }

    let now = clock::timestamp();
    let expires_at = now + lifetime;
    let secret = new_token()?;
    let (id, hash) = token_id_and_hash(&secret);
    let limited_namespace = person
        .account(&server.access.cache())
        .filter(|account| account.role != Role::Admin)
        .map(|account| account.password_principal().namespace());
    let token_id = id.clone();
    let commit = call.change_acl_as(actor, move |call, cache, changes| {
        let account = person.plan(&call.server, now, changes)?;
        let token = Token {
            account: account.name.clone(),
            hash: hash.clone(),
            label: "single sign-on".to_owned(),
            expires_at: Some(expires_at),
            restrictions: None,
            serial: account.serial,
            // This makes it a session, like the token that a password is exchanged for.
            issued_by: account.password_principal(),
            logged_out: false,
            created_at: now,
        };
        add_token(cache, &token_id, token, changes)
    });
    log_warnings(with_token_quota(server, limited_namespace, commit).await?);

    let token = server.access.cache().token(&id).cloned();
    let revoked = || ProtocolError::new(Code::NotAllowed, "your token was revoked");
    let token = token.ok_or_else(revoked)?;
    Ok(Reply::Token(TokenReply {
        token: secret,
        id,
        account: token.account,
        label: token.label,
        restrictions: None,
        expires_at: Some(expires_at),
        feedback: Feedback::default(),
    }))
}

/// Logs the warnings of a commit, because the reply does not go to an admin.
fn log_warnings(warnings: Vec<Warning>) {
    for warning in warnings {
        log::warn!("single sign-on has changed an account: {warning}");
    }
}

/// A person whom the provider has authenticated.
struct Person {
    /// See [`Account::oidc_id`].
    oidc_id: String,
    /// Whether the person is in the admin group, or `None` if there is no such group.
    is_admin: Option<bool>,
    /// The error if the person is in no group that may log in.
    refusal: Option<ProtocolError>,
    /// Why the person's groups are unknown.
    groups_error: Option<ProtocolError>,
    /// The candidate names for a new account, best first. An error if the claims have no name and
    /// the user info could not be fetched.
    names: Result<Vec<ClientName>>,
    display_name: Option<String>,
}

impl Person {
    fn new(server: &Server, identity: Identity) -> Result<Person> {
        let config = &server.relying_party()?.config;
        let groups = identity.groups(&config.groups_claim);
        let groups_error = groups.clone().err();
        let groups = groups.unwrap_or_default();
        // Keycloak sends paths such as `/staff`.
        let is_in =
            |name: &str| groups.contains(&name.to_owned()) || groups.contains(&format!("/{name}"));
        let is_admin = config.admin_group.as_deref().map(is_in);
        let member_group = config.member_group.as_deref();
        let is_member = member_group.is_some_and(|group| group == "*" || is_in(group));
        let refusal = (!is_member && is_admin != Some(true)).then(|| {
            let group = member_group.or(config.admin_group.as_deref());
            let group = quote(group.unwrap_or_default());
            let not_named =
                oidc::refused(format!("your groups are {:.2000}", format!("{groups:?}")));
            let cause = groups_error.as_ref().unwrap_or(&not_named);
            let message = format!("only the group {group} may log in, but {}", cause.message);
            ProtocolError::new(cause.code, message)
        });

        let is_allowed = |name: &str| server.check_not_system_name(name).is_ok();
        let names = candidate_names(&identity).map(|names| {
            let names = names.filter(|name| is_allowed(name));
            Vec::from_iter(names.filter_map(|name| parse_account_name(&name).ok()))
        });
        let display_name = display_name::parse(identity.text("name").unwrap_or_default());
        Ok(Person {
            oidc_id: identity.id,
            is_admin,
            refusal,
            groups_error,
            names,
            display_name: display_name.ok().flatten().filter(|name| is_allowed(name)),
        })
    }

    fn account<'a>(&self, cache: &'a AclCache) -> Option<&'a Account> {
        cache
            .accounts()
            .find(|account| account.oidc_id.as_ref() == Some(&self.oidc_id))
    }

    /// Returns the role that the groups give `account`. Fails with `not-allowed` rather than demote
    /// the only admin, or any admin whose groups are unknown.
    fn role(&self, server: &Server, account: &Account) -> Result<Role> {
        match (self.is_admin, account.role) {
            (Some(true), _) => return Ok(Role::Admin),
            (Some(false), Role::Admin) => {}
            // A login does not widen an account that an admin has limited to its rules.
            (_, role) => return Ok(role),
        }
        let name = &account.name;
        let message = match &self.groups_error {
            Some(error) => format!("{name} cannot log in as an admin: {}", error.message),
            None if server.access.has_other_admin(name) => return Ok(Role::Member),
            None => format!(
                "{name} is the only admin, but is not in the admin group; rejoin it, or have \
                 another account made an admin"
            ),
        };
        Err(ProtocolError::new(Code::NotAllowed, message))
    }

    /// Records the logout and the demotion of a person who may no longer log in. Fails with the
    /// refusal if there is nothing to record.
    fn plan_departure(&self, server: &Server, changes: &mut AclChanges) -> Result<()> {
        let cache = server.access.cache();
        if let Some(account) = self.account(&cache) {
            for (id, token) in cache.tokens_of(&account.name) {
                if !token.is_write_only() && !token.logged_out {
                    let token = Token {
                        logged_out: true,
                        ..token.clone()
                    };
                    changes.tokens.insert(id.to_owned(), Some(token));
                }
            }
            if let Ok(role) = self.role(server, account)
                && role != account.role
            {
                changes.put_account(Account {
                    role,
                    ..account.clone()
                });
            }
        }
        match &self.refusal {
            Some(refusal) if changes.tokens.is_empty() && changes.accounts.is_empty() => {
                Err(refusal.clone())
            }
            _ => Ok(()),
        }
    }

    /// Returns the person's account, and records its creation or its new role.
    fn plan(&self, server: &Server, now: Timestamp, changes: &mut AclChanges) -> Result<Account> {
        let cache = server.access.cache();
        let existing = self.account(&cache);
        let mut account = match existing {
            Some(account) => account.clone(),
            None => self.plan_new(server, now, changes)?,
        };
        cache.check_not_banned(&account.name, now)?;

        account.role = self.role(server, &account)?;
        if account.role != Role::Admin && cache.accounts().next().is_none() {
            let message = "the first account must be an admin; create it with the set-up link, \
                           which hubbubd status shows";
            return Err(ProtocolError::new(Code::NotAllowed, message));
        }
        if existing != Some(&account) {
            changes.put_account(account.clone());
        }
        Ok(account)
    }

    /// Returns a member whose name neither is nor resembles that of a present or former account, and
    /// records its name and its first conversations.
    fn plan_new(
        &self,
        server: &Server,
        now: Timestamp,
        changes: &mut AclChanges,
    ) -> Result<Account> {
        let cache = server.access.cache();
        let is_distinct = |name: &str| cache.check_not_confusable(name, None).is_ok();
        let names = self.names.clone()?;
        let account = names
            .iter()
            .filter(|name| server.access.check_name(name, None).is_ok())
            .filter(|name| is_distinct(name.as_str()))
            .find_map(|name| new_account(&cache, name.as_str(), now).ok())
            .ok_or_else(|| ProtocolError::new(Code::NameTaken, "found no free name; try again"))?;

        let namesake = names.first().and_then(|it| cache.account(it.as_str()));
        if let Some(namesake) = namesake
            && let Some((issuer, _)) = namesake.oidc_id.as_ref().and_then(|id| id.split_once('#'))
            && Some(issuer) != server.sso_issuer()
        {
            log::warn!(
                "single sign-on creates {}, because {} belongs to the former issuer {issuer}; \
                 set a password to make that account usable again",
                account.name,
                namesake.name
            );
        }

        let key = String::from(fold_case(&account.name));
        for channel in &server.accounts.invitation_defaults.channels {
            if cache.private_channel(channel).is_none() {
                changes.followed.insert((key.clone(), channel.clone()));
            }
        }
        changes.names.insert(key, None);
        Ok(Account {
            role: Role::Member,
            oidc_id: Some(self.oidc_id.clone()),
            display_name: self.display_name.clone().filter(|name| is_distinct(name)),
            ..account
        })
    }
}

/// Returns names such as `ann.lee`, `annlee` and `annlee2`. The later ones have no punctuation,
/// because the account `ann` reserves `ann.lee`. Fails if only the missing user info could have
/// had a name.
fn candidate_names(identity: &Identity) -> Result<impl Iterator<Item = String>> {
    let is_allowed = |c: &char| c.is_ascii_alphanumeric() || "._-".contains(*c);
    let to_name = |text: &str| {
        // Windows writes `DOMAIN\ann`.
        let text = text.rsplit('\\').next().unwrap_or(text);
        let local_part = text.nfkd().take_while(|c| *c != '@');
        let name: String = local_part.filter(is_allowed).take(MAX_NAME_CHARS).collect();
        name.trim_matches(['.', '_', '-']).to_ascii_lowercase()
    };
    let mut texts = NAME_CLAIMS.split(' ').filter_map(|it| identity.text(it));
    let preferred = texts.clone().map(to_name).find(|name| !name.is_empty());
    let preferred = match (preferred, &identity.user_info_error) {
        (None, Some(error)) if texts.all(str::is_empty) => return Err(error.clone()),
        (name, _) => name.unwrap_or_else(|| "user".to_owned()),
    };

    let plain = preferred.replace(['.', '_', '-'], "");
    let random = std::iter::repeat_with(|| fastrand::u32(10..1_000_000));
    let numbers = (2..10).chain(random.take(4));
    let names = [preferred, plain.clone()].into_iter();
    Ok(names.chain(numbers.map(move |number| format!("{plain}{number}"))))
}
