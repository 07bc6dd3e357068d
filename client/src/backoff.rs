//! When to retry after a connection is lost. It does no I/O: randomness and time are arguments.

use std::time::Duration;

/// The longest wait that a hub can ask for. A guess: a hub that is gone for longer is not worth waiting for, and a
/// malicious one gains nothing.
const MAX_REQUESTED_DELAY: Duration = Duration::from_secs(600);

/// Delays between rounds of reconnect attempts. Each is twice the one before, up to a maximum. It is then reduced
/// at random to between half and all of that, so that a thousand clients of a restarted hub do not reconnect at the
/// same instant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Backoff {
    /// The first delay. Default 100 ms.
    pub initial: Duration,
    /// The longest delay. Default 5 s.
    pub max: Duration,
}

impl Default for Backoff {
    fn default() -> Self {
        Backoff { initial: Duration::from_millis(100), max: Duration::from_secs(5) }
    }
}

impl Backoff {
    /// The delay before a round, counted from 0. `chance` is 0 to 1.
    pub(crate) fn delay(&self, round: u32, jitter: f64) -> Duration {
        let full = self.initial.saturating_mul(1u32.checked_shl(round).unwrap_or(u32::MAX)).min(self.max);
        full.mul_f64(0.5 + jitter.clamp(0.0, 1.0) / 2.0)
    }
}

/// An attempt runs alone for its timeout divided by this; then the next address is tried in parallel. So there are
/// at most this many attempts at once.
const MAX_CONCURRENT_ATTEMPTS: u32 = 4;
/// The timeout of an attempt in the first round if there are several addresses. A guess: ten times what a hub on
/// the same continent needs, and short enough to get past several unresponsive hosts within two seconds. Each round
/// doubles it, for distant hubs.
const INITIAL_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);

/// One attempt at each address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Round {
    /// The wait before it.
    pub(crate) delay: Duration,
    /// The timeout of each attempt.
    pub(crate) timeout: Duration,
}

impl Round {
    /// The round for the first connection. It may take as long as the user allows.
    pub(crate) fn first(connect_timeout: Duration) -> Self {
        Round { delay: Duration::ZERO, timeout: connect_timeout }
    }

    /// How long to wait for an answer before the next address is tried as well.
    pub(crate) fn stagger(&self) -> Duration {
        self.timeout / MAX_CONCURRENT_ATTEMPTS
    }
}

/// The rounds after one lost connection. There is no delay between the addresses of a round: if one does not
/// answer, that says nothing about the next.
#[derive(Debug)]
pub(crate) struct ReconnectSchedule {
    backoff: Backoff,
    connect_timeout: Duration,
    has_multiple_addresses: bool,
    rounds: u32,
    previous_rounds: u32,
    /// The delay that the hub asked for. The first round uses it up.
    requested_delay: Duration,
    /// Whether the hub said where to go. Its delay is then used as it is, because it spreads clients better than
    /// chance.
    redirected: bool,
}

impl ReconnectSchedule {
    /// `addresses` is the number of addresses, `redirected` whether the hub named one. With `previous_rounds`, the delays
    /// keep growing if connections do not last.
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
        ReconnectSchedule { backoff, connect_timeout, has_multiple_addresses, rounds: 0, previous_rounds, requested_delay, redirected }
    }

    /// The number of rounds so far, for `previous_rounds` of the next [`ReconnectSchedule`].
    pub(crate) fn rounds(&self) -> u32 {
        self.previous_rounds.saturating_add(self.rounds)
    }

    /// The next round.
    pub(crate) fn next(&mut self, jitter: f64) -> Round {
        let own = match self.redirected && self.rounds() == 0 {
            true => Duration::ZERO,
            false => self.backoff.delay(self.rounds(), jitter),
        };
        let delay = std::mem::take(&mut self.requested_delay) + own;
        let short = INITIAL_ATTEMPT_TIMEOUT.saturating_mul(1u32.checked_shl(self.rounds).unwrap_or(u32::MAX));
        let timeout = match self.has_multiple_addresses {
            true => short.min(self.connect_timeout),
            false => self.connect_timeout,
        };
        self.rounds = self.rounds.saturating_add(1);
        Round { delay, timeout }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);
    const TIMEOUT: Duration = Duration::from_secs(5);

    fn schedule(address_count: usize, redirected: bool, retry_ms: u64, previous_rounds: u32) -> ReconnectSchedule {
        ReconnectSchedule::new(Backoff::default(), TIMEOUT, address_count, redirected, retry_ms, previous_rounds)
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
        let rounds: Vec<_> = (0..4).map(|_| several.next(1.0)).map(|r| (r.delay, r.timeout)).collect();
        let expected = [(100, 1000), (200, 2000), (400, 4000), (800, 5000)].map(|(a, b)| (a * MS, b * MS));
        assert_eq!(rounds, expected);
        assert_eq!(schedule(1, false, 0, 0).next(1.0).timeout, TIMEOUT, "nobody else waits for its turn");
        assert_eq!(schedule(2, false, 0, 0).next(1.0).stagger(), 250 * MS);
        let mut continued = schedule(3, false, 0, several.rounds());
        assert_eq!(continued.next(1.0), Round { delay: 1600 * MS, timeout: 1000 * MS }, "it did not last");
    }

    #[test]
    fn requested_delay_is_honored_and_exact_after_redirect() {
        assert_eq!(schedule(2, false, 2000, 0).next(0.0).delay, 2050 * MS);
        let mut redirected = schedule(2, true, 2000, 0);
        assert_eq!(redirected.next(0.0).delay, 2000 * MS);
        assert_eq!(redirected.next(0.0).delay, 100 * MS);
        assert_eq!(schedule(2, true, 0, 3).next(0.0).delay, 400 * MS, "sent to and fro");
        assert!(schedule(1, true, u64::MAX, 99).next(1.0).delay <= MAX_REQUESTED_DELAY + Backoff::default().max);
    }
}
