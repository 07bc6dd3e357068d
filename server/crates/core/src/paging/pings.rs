//! Authenticates and publishes the pings of monitors, and tells the messages of programs
//! from those of people.
//!
//! A ping is an ordinary message. The monitor changes when that message is committed.

use super::monitors::check_reuse;
use crate::channels::team::CHAT_AGENTS;
use crate::context::{Caller, Outcome, RequestContext, Result, Server, reply_done, spawn_then};
use hubbub_auth::records::Role;
use hubbub_hub::{AccountId, Login, Principal};
use hubbub_paging::alerts::monitor::Source;
use hubbub_shared::message::ItemBuf;
use hubbub_shared::names::ClientName;
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_store::repository::monitors::{self, Monitor};
use sha2::{Digest, Sha256};

impl Server {
    /// Returns the owner of a channel's monitor, if it has one. The query counts against the quota
    /// of `tenant`.
    ///
    /// # Errors
    /// `storage` if the database cannot be read. `not-allowed` if `creator`, who would otherwise
    /// create the monitor, is an admin and its owner is not.
    pub async fn monitor_owner(
        &self,
        channel: &str,
        creator: Option<&Login>,
        tenant: u64,
    ) -> Result<Option<Principal>> {
        let Some(monitor) = self.load_monitor(channel, tenant).await? else {
            return Ok(None);
        };
        check_reuse(&self.access, creator, &monitor)?;
        parse_owner(&monitor).map(Some)
    }

    /// Returns the owner of a channel's monitor, or `None` if there is no monitor or `key` is not
    /// its ping key. Fails with `storage` if the database cannot be read.
    pub async fn ping_key_owner(
        &self,
        channel: &str,
        key: &str,
        tenant: u64,
    ) -> Result<Option<Principal>> {
        // The time that a comparison of digests takes reveals nothing about the key.
        let digest = Sha256::digest(key);
        let monitor = self.load_monitor(channel, tenant).await?;
        monitor
            .filter(|monitor| Sha256::digest(&monitor.ping_key) == digest)
            .map(|monitor| parse_owner(&monitor))
            .transpose()
    }

    /// Returns whether a caller's messages are those of a program or of a person.
    ///
    /// A person uses a chat client, or has the role of a member or an admin. People also lend their
    /// accounts to devices and scripts, which use a broker's protocol or a restricted token.
    pub(crate) fn source_of(&self, caller: &Caller) -> Source {
        let Some(client) = &caller.client else {
            return Source::Other;
        };
        if matches!(client.format().name, "mqtt" | "nats") {
            return Source::Program;
        }

        let role = |id: &AccountId| self.access.cache().account(&id.name).map(|own| own.role);
        let role = caller.principal().account().and_then(role);
        let is_person = matches!(role, Some(Role::Member | Role::Admin))
            && !self.access.is_restricted(caller.login.as_deref());
        if is_person || client.has_agent(&CHAT_AGENTS) {
            Source::Other
        } else {
            Source::Program
        }
    }

    async fn load_monitor(&self, channel: &str, tenant: u64) -> Result<Option<Monitor>> {
        let channel = channel.to_owned();
        self.require_shared_database()?;
        self.store
            .query(tenant, move |sql| monitors::get(sql, &channel))
            .await
    }
}

/// Publishes a ping on behalf of the monitor's `owner` if the request `has_key`, and otherwise of the
/// caller. Replies once the ping is committed.
///
/// A job's output is not what its owner says, so the owner's pings come from [`ClientName::relay`].
///
/// # Errors
/// `not-allowed` if the sender was revoked or may not write to the channel, `rate-limited` if the
/// sender's rate limit is exceeded, and `storage` if the commit fails.
pub fn publish_ping(
    ctx: RequestContext<'_>,
    channel: &str,
    owner: Principal,
    has_key: bool,
    message: &ItemBuf<'_>,
) -> Result<Outcome> {
    let from = if has_key || ctx.caller.principal().without_credential() == owner {
        ClientName::relay()
    } else {
        ctx.caller.name.clone()
    };
    let owner = has_key.then(|| act_as(&ctx, owner)).transpose()?;
    let sender = owner.as_ref().unwrap_or(ctx.caller);
    sender.charge_rate_limit(1, || message.byte_len(), ctx.turn.now)?;

    let published = ctx
        .server
        .commit_ping(sender, channel, &from, message.item(), ctx.turn)?;
    spawn_then(ctx, published, |_, result| {
        result.and_then(|_| reply_done(""))
    })
}

fn parse_owner(monitor: &Monitor) -> Result<Principal> {
    serde_json::from_str(&monitor.owner)
        .map_err(|_| ProtocolError::new(Code::Internal, "the monitor's owner is corrupt"))
}

/// Creates a caller with the permissions and the rate limit of `owner`.
fn act_as(ctx: &RequestContext<'_>, owner: Principal) -> Result<Caller> {
    let server = ctx.server;
    let now = ctx.turn.now;
    let name = ClientName::parse(owner.account().map_or("ping", |id| &id.name))?;
    let login = server.access.login(owner);
    let mut caller = Caller::deferred(name, login.into(), &server.access, now.unix_ms)?;

    // Anonymous clients are limited by address, so use the address of the ping.
    caller.rate = if *caller.principal() == Principal::Anonymous {
        ctx.caller.rate.clone()
    } else {
        let tenant = server.tenant_of(&caller);
        server.quotas.for_tenant(tenant, now.instant).rate
    };
    Ok(caller)
}
