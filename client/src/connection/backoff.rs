//! Reconnection timing. The client reconnects in *rounds*, each of which tries every known address
//! once.
//!
//! This module performs no I/O: the caller supplies the randomness and does the waiting.

use std::time::Duration;

/// Caps the reconnect delay that a hub can request.
const MAX_REQUESTED_DELAY: Duration = Duration::from_secs(600);

/// Exponential backoff between reconnection rounds.
///
/// The delay doubles each round up to `max`. It is then jittered to between 50% and 100% of its
/// value, so that the clients of a restarted hub do not all reconnect at once.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Backoff {
    /// The delay before the first round. Defaults to 100 ms.
    pub initial: Duration,
    /// The maximum delay. Defaults to 5 seconds.
    pub max: Duration,
}

impl Default for Backoff {
    fn default() -> Self {
        Backoff {
            initial: Duration::from_millis(100),
            max: Duration::from_secs(5),
        }
    }
}

impl Backoff {
    /// Returns the delay before the zero-based `round`. `jitter` is a random value from 0 to 1.
    pub(crate) fn delay(&self, round: u32, jitter: f64) -> Duration {
        let full = self
            .initial
            .saturating_mul(1u32.checked_shl(round).unwrap_or(u32::MAX))
            .min(self.max);
        full.mul_f64(0.5 + jitter.clamp(0.0, 1.0) / 2.0)
    }
}

/// The maximum number of concurrent connection attempts. It is enforced by starting the attempts
/// `timeout / MAX_CONCURRENT_ATTEMPTS` apart.
const MAX_CONCURRENT_ATTEMPTS: u32 = 4;
/// The timeout per attempt in the first round when there are several addresses. It is short enough
/// to skip several unresponsive hosts within two seconds, and doubles each round to accommodate
/// distant hubs.
const INITIAL_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);

/// The timing of one pass over all addresses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ConnectRound {
    /// The delay before the round starts.
    pub(crate) delay: Duration,
    /// The timeout of each attempt.
    pub(crate) timeout: Duration,
}

impl ConnectRound {
    /// Returns the round for the initial connection, which has no delay and uses the full connect
    /// timeout.
    pub(crate) fn initial_connection(connect_timeout: Duration) -> Self {
        Self {
            delay: Duration::ZERO,
            timeout: connect_timeout,
        }
    }

    /// Returns how long an attempt runs alone before the next one starts in parallel.
    pub(crate) fn stagger(&self) -> Duration {
        self.timeout / MAX_CONCURRENT_ATTEMPTS
    }
}

/// The sequence of rounds after one disconnect. There is no backoff within a round, because the
/// next address may be reachable even if the previous one was not.
#[derive(Debug)]
pub(crate) struct ReconnectSchedule {
    backoff: Backoff,
    connect_timeout: Duration,
    has_multiple_addresses: bool,
    rounds: u32,
    previous_rounds: u32,
    /// The delay requested by the hub. Applies only to the first round.
    requested_delay: Duration,
    /// Whether the hub redirected the client. If so, the first round waits only for the requested
    /// delay. No backoff is added, because the hub already staggers the delays of its clients.
    redirected: bool,
}

impl ReconnectSchedule {
    /// Creates a schedule. If the previous connection was short-lived, pass the number of rounds
    /// that it took to establish as `previous_rounds`, so that the backoff continues to grow.
    pub(crate) fn new(
        backoff: Backoff,
        connect_timeout: Duration,
        address_count: usize,
        redirected: bool,
        retry_ms: u64,
        previous_rounds: u32,
    ) -> Self {
        let requested_delay = Duration::from_millis(retry_ms).min(MAX_REQUESTED_DELAY);
        let has_multiple_addresses = address_count > 1;
        ReconnectSchedule {
            backoff,
            connect_timeout,
            has_multiple_addresses,
            rounds: 0,
            previous_rounds,
            requested_delay,
            redirected,
        }
    }

    /// Returns the total number of rounds so far, to pass to the next schedule as
    /// `previous_rounds`.
    pub(crate) fn total_rounds(&self) -> u32 {
        self.previous_rounds.saturating_add(self.rounds)
    }

    /// Returns the next round. `jitter` is a random value from 0 to 1.
    pub(crate) fn next(&mut self, jitter: f64) -> ConnectRound {
        let backoff_delay = if self.redirected && self.total_rounds() == 0 {
            Duration::ZERO
        } else {
            self.backoff.delay(self.total_rounds(), jitter)
        };
        let delay = std::mem::take(&mut self.requested_delay) + backoff_delay;

        let scaled = INITIAL_ATTEMPT_TIMEOUT
            .saturating_mul(1u32.checked_shl(self.rounds).unwrap_or(u32::MAX));
        let timeout = if self.has_multiple_addresses {
            scaled.min(self.connect_timeout)
        } else {
            self.connect_timeout
        };

        self.rounds = self.rounds.saturating_add(1);
        ConnectRound { delay, timeout }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);
    const TIMEOUT: Duration = Duration::from_secs(5);

    fn schedule(
        address_count: usize,
        redirected: bool,
        retry_ms: u64,
        previous_rounds: u32,
    ) -> ReconnectSchedule {
        ReconnectSchedule::new(
            Backoff::default(),
            TIMEOUT,
            address_count,
            redirected,
            retry_ms,
            previous_rounds,
        )
    }

    #[test]
    fn delay_doubles_up_to_maximum_with_jitter() {
        let backoff = Backoff::default();
        let full: Vec<_> = (0..8).map(|n| backoff.delay(n, 1.0).as_millis()).collect();
        assert_eq!(full, [100, 200, 400, 800, 1600, 3200, 5000, 5000]);
        assert_eq!(backoff.delay(3, 0.0), 400 * MS);
        assert_eq!(backoff.delay(u32::MAX, 1.0), backoff.max);
    }

    #[test]
    fn delay_and_timeout_grow_each_round() {
        let mut several = schedule(3, false, 0, 0);
        let rounds: Vec<_> = (0..4)
            .map(|_| several.next(1.0))
            .map(|r| (r.delay, r.timeout))
            .collect();
        let expected =
            [(100, 1000), (200, 2000), (400, 4000), (800, 5000)].map(|(a, b)| (a * MS, b * MS));
        assert_eq!(rounds, expected);
        assert_eq!(
            schedule(1, false, 0, 0).next(1.0).timeout,
            TIMEOUT,
            "a single address gets the full timeout"
        );
        assert_eq!(schedule(2, false, 0, 0).next(1.0).stagger(), 250 * MS);
        let mut continued = schedule(3, false, 0, several.total_rounds());
        assert_eq!(
            continued.next(1.0),
            ConnectRound {
                delay: 1600 * MS,
                timeout: 1000 * MS
            },
            "backoff continues after a short-lived connection"
        );
    }

    #[test]
    fn backoff_is_added_to_requested_delay_unless_redirected() {
        assert_eq!(schedule(2, false, 2000, 0).next(0.0).delay, 2050 * MS);
        let mut redirected = schedule(2, true, 2000, 0);
        assert_eq!(redirected.next(0.0).delay, 2000 * MS);
        assert_eq!(redirected.next(0.0).delay, 100 * MS);
        assert_eq!(
            schedule(2, true, 0, 3).next(0.0).delay,
            400 * MS,
            "repeated redirects back off"
        );
        assert!(
            schedule(1, true, u64::MAX, 99).next(1.0).delay
                <= MAX_REQUESTED_DELAY + Backoff::default().max
        );
    }
}
