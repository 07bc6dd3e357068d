//! Authenticates and publishes the pings of heartbeat monitors.
//!
//! A ping is an ordinary message. The monitor changes when that message is committed.

use super::heartbeats::check_reuse;
use crate::context::{Caller, Outcome, RequestContext, Result, Server, reply_done, spawn_then};
use hubbub_hub::{Login, Principal};
use hubbub_shared::message::ItemBuf;
use hubbub_shared::names::ClientName;
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_store::repository::monitors::{self, Monitor};
use sha2::{Digest, Sha256};

/// The sender of the pings of a monitor whose owner has no account.
const DEFAULT_SENDER: &str = "ping";

impl Server {
    /// Returns `true` if `channel` has a monitor. The query counts against the quota of `tenant`.
    ///
    /// # Errors
    /// `storage` if the database cannot be read. `not-allowed` if `creator`, who would otherwise
    /// create the monitor, is an admin and its owner is not.
    pub async fn has_monitor(
        &self,
        channel: &str,
        creator: Option<&Login>,
        tenant: u64,
    ) -> Result<bool> {
        match self.load_monitor(channel, tenant).await? {
            Some(monitor) => check_reuse(&self.access, creator, &monitor).map(|()| true),
            None => Ok(false),
        }
    }

    /// Returns the owner of a channel's monitor, or `None` if there is no monitor or `key` is not
    /// its ping key. Fails with `storage` if the database cannot be read.
    pub async fn monitor_owner(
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
            .map(|monitor| serde_json::from_str(&monitor.owner))
            .transpose()
            .map_err(|_| ProtocolError::new(Code::Internal, "the monitor's owner is corrupt"))
    }

    async fn load_monitor(&self, channel: &str, tenant: u64) -> Result<Option<Monitor>> {
        let channel = channel.to_owned();
        self.require_shared_database()?;
        self.store
            .query(tenant, move |sql| monitors::get(sql, &channel))
            .await
    }
}

/// Publishes a ping on behalf of the monitor's `owner`, or of the caller if `owner` is `None`.
/// Replies once the ping is committed.
///
/// # Errors
/// `not-allowed` if the sender was revoked or may not write to the channel, `rate-limited` if the
/// sender's rate limit is exceeded, and `storage` if the commit fails.
pub fn publish_ping(
    ctx: RequestContext<'_>,
    channel: &str,
    owner: Option<Principal>,
    message: &ItemBuf<'_>,
) -> Result<Outcome> {
    let owner = owner.map(|owner| act_as(&ctx, owner)).transpose()?;
    let sender = owner.as_ref().unwrap_or(ctx.caller);
    sender.charge_rate_limit(1, || message.byte_len(), ctx.turn.now)?;

    let published = ctx
        .server
        .publish_message(sender, channel, message, None, ctx.turn)?;
    spawn_then(ctx, published, |_, result| {
        result.and_then(|_| reply_done(""))
    })
}

/// Creates a caller with the permissions and the rate limit of `owner`.
fn act_as(ctx: &RequestContext<'_>, owner: Principal) -> Result<Caller> {
    let server = ctx.server;
    let now = ctx.turn.now;
    let name = ClientName::parse(owner.account().map_or(DEFAULT_SENDER, |id| &id.name))?;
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
