//! Makes a channel permanent, and usually durable, when it gets its first alert or a monitor.

use crate::context::usage::{self, StoredResource};
use hubbub_broker::Broker;
use hubbub_broker::quota::{Tenant, exceeded};
use hubbub_shared::Retention;
use hubbub_shared::protocol::limits::{
    Limits, MAX_CHANNELS_PER_TENANT, MAX_PERMANENT_CHANNELS, TEAM_HISTORY_BYTES,
};
use hubbub_store::messages::channels::{self, StoredChannel, TEAM_DISK_SHARE};
use hubbub_store::{Error, Transaction};

/// Makes a channel durable, as alerts and ping monitors require. It retains at least as much history
/// as before. Returns the channel's new settings, or `None` if nothing has changed.
///
/// Without `needs_durable`, the channel only becomes permanent, unless a rule or `is_team` applies.
/// That suits a device's readings, which can wait to be saved.
///
/// If `is_team`, the channel is a public default channel. It is then charged to nobody, and gets the
/// retention that a person's message would have given it.
///
/// The transaction must have locked the channel.
///
/// # Errors
/// `too-many`, without a write, if another permanent channel would exceed the quota of `tenant`.
pub(crate) fn make_persistent(
    sql: &mut dyn Transaction,
    broker: &Broker,
    channel: &str,
    tenant: Tenant,
    is_team: bool,
    needs_durable: bool,
) -> Result<Option<StoredChannel>, Error> {
    if sql.channel_state(channel)?.is_durable {
        return Ok(None);
    }
    sql.flush_channel(channel)?;
    let mut metadata = channels::get(sql, channel)?.metadata;

    let rule = broker.channels.rule_retention(channel);
    let becomes_durable = needs_durable || is_team || rule.is_some();
    if metadata.is_permanent && !becomes_durable {
        return Ok(None);
    }

    let team_share = is_team.then(|| TEAM_DISK_SHARE.to_owned());
    // A permanent channel was configured by hand, so it does not get the team's retention.
    let is_team = is_team && !metadata.is_permanent;
    let tenant = if is_team { Tenant::default() } else { tenant };
    if rule.is_none() && !metadata.is_permanent {
        let total = broker.channels.metadata.permanent_count();
        let charged = tenant.is_limited().then_some(tenant);
        let own = match charged {
            Some(tenant) => usage::get(sql, StoredResource::Channels(tenant))?.own,
            None => 0,
        };
        if !tenant.may_add(own, MAX_CHANNELS_PER_TENANT, total, MAX_PERMANENT_CHANNELS) {
            return Err(exceeded("channels with alerts or monitors").into());
        }
        (metadata.is_permanent, metadata.tenant) = (true, charged);
    }

    let limits = &broker.limits;
    if rule.is_some() {
        metadata.retention = rule;
    } else if is_team {
        metadata.disk_share = team_share;
        metadata.retention = Some(Retention {
            seconds: None,
            bytes: Some(TEAM_HISTORY_BYTES.max(limits.history_bytes)),
        });
    } else if becomes_durable {
        // The channel counts toward the disk share of its creator, not of the alert's sender.
        metadata.disk_share = metadata.tenant.and_then(Tenant::disk_share).or(team_share);
        metadata.retention = Some(paging_retention(limits));
    }
    channels::put(sql, channel, &metadata)?;
    channels::get(sql, channel).map(Some)
}

/// Returns the retention of a channel that is durable only for the sake of alerts or a monitor.
pub(super) fn paging_retention(limits: &Limits) -> Retention {
    let defaults = Limits::default();
    Retention {
        seconds: Some(limits.history_age_s.max(defaults.history_age_s)),
        bytes: Some(limits.history_bytes.max(defaults.history_bytes)),
    }
}
