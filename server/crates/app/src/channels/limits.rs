//! Finds out whether a retention would delete a channel's messages, so that no command does so unasked.

use crate::context::SqlResult;
use hubbub_broker::retention::default_limits;
use hubbub_shared::protocol::limits::Limits;
use hubbub_shared::{Retention, Timestamp};
use hubbub_store::Sql;
use hubbub_store::messages::retention::typed;

/// The limits on one channel's history. `u64::MAX` stands for none.
#[derive(Clone, Copy)]
pub(super) struct ChannelLimits {
    seconds: u64,
    bytes: u64,
    messages: u64,
    /// Whether nobody has chosen them, so that they do not apply to typed messages.
    pub is_automatic: bool,
}

impl ChannelLimits {
    /// Returns the limits of a channel with this retention, which is `None` if it is not durable.
    pub(super) fn new(retention: Option<Retention>, limits: &Limits) -> ChannelLimits {
        let Retention { seconds, bytes } = retention.unwrap_or(default_limits(limits));
        ChannelLimits {
            seconds: seconds.unwrap_or(u64::MAX),
            bytes: bytes.unwrap_or(u64::MAX),
            messages: retention.map_or(limits.history_messages as u64, |_| u64::MAX),
            is_automatic: retention.is_none_or(typed::is_automatic),
        }
    }

    /// Returns `true` if any limit is below that of `other`.
    pub(super) fn is_shorter_than(self, other: ChannelLimits) -> bool {
        self.seconds < other.seconds
            || self.bytes < other.bytes
            || self.messages < other.messages
            || other.is_automatic && !self.is_automatic && self.seconds != u64::MAX
    }

    /// Returns the time before which messages have expired at `now`.
    pub(super) fn cutoff(self, now: Timestamp) -> Timestamp {
        now.sub_ms(i64::try_from(self.seconds.saturating_mul(1_000)).unwrap_or(i64::MAX))
    }

    /// Returns `true` if a flushed channel has more messages or bytes than these limits allow.
    pub(super) fn is_too_small(self, sql: &mut dyn Sql, channel: &str) -> SqlResult<bool> {
        let usage = typed::usage(sql, channel, self.is_automatic)?;
        Ok(usage.messages.max(0) as u64 > self.messages || usage.bytes.max(0) as u64 > self.bytes)
    }

    /// Returns `true` if these limits would delete messages of a flushed channel at `now`, which the
    /// `old` ones keep. The cleanup lags, so the channel may exceed those.
    pub(super) fn would_delete(
        self,
        old: ChannelLimits,
        sql: &mut dyn Sql,
        channel: &str,
        now: Timestamp,
    ) -> SqlResult<bool> {
        let cutoff = self.cutoff(now);
        let typed_since = if old.is_automatic {
            Timestamp::EPOCH
        } else {
            old.cutoff(now)
        };
        let is_smaller = self.bytes < old.bytes
            || self.messages < old.messages
            || old.is_automatic && !self.is_automatic;
        Ok(
            typed::has_between(sql, channel, old.cutoff(now)..cutoff, false)?
                || !self.is_automatic
                    && typed::has_between(sql, channel, typed_since..cutoff, true)?
                || is_smaller && self.is_too_small(sql, channel)?,
        )
    }
}
