//! Computes when each benchmark message is sent, and how many messages each client sends.

use async_io::Timer;
use hubbub_shared::clock;
use std::time::{Duration, Instant};

/// A pacing schedule that spaces send times evenly. Without a rate, messages are not paced.
#[derive(Debug, Clone, Copy)]
pub(super) struct SendSchedule {
    start: Instant,
    /// Messages per second.
    rate: Option<u64>,
}

impl SendSchedule {
    pub(super) fn new(start: Instant, rate: Option<u64>) -> Self {
        Self { start, rate }
    }

    /// Returns the send time of message `number`, counting from 0, or `None` if there is no rate.
    pub(super) fn send_time(&self, number: u64) -> Option<Instant> {
        let rate = u128::from(self.rate?.max(1));
        let nanos = u128::from(number) * 1_000_000_000 / rate;
        Some(self.start + Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX / 4)))
    }

    /// Waits until message `number` is due, and returns its scheduled send time. Without a rate,
    /// returns the current time at once.
    pub(super) async fn wait(&self, number: u64) -> Instant {
        let Some(due) = self.send_time(number) else {
            return clock::now();
        };
        if due > clock::now() {
            Timer::at(due).await;
        }
        due
    }
}

/// Returns how many of `total` items go to client `index` when they are distributed round-robin
/// among `clients`.
pub(super) fn client_share(total: u64, clients: u64, index: u64) -> u64 {
    total / clients + u64::from(index < total % clients)
}

#[cfg(test)]
mod tests {
    use super::*;
    use hubbub_shared::clock;

    #[test]
    fn send_times_are_evenly_spaced_without_drift() {
        let start = clock::now();
        let schedule = SendSchedule::new(start, Some(3));
        let offset_nanos = |n| schedule.send_time(n).map(|due| (due - start).as_nanos());
        assert_eq!(offset_nanos(0), Some(0));
        assert_eq!(offset_nanos(1), Some(333_333_333));
        assert_eq!(offset_nanos(3), Some(1_000_000_000));
        assert_eq!(offset_nanos(3_000_000_000), Some(1_000_000_000_000_000_000));
        assert_eq!(SendSchedule::new(start, None).send_time(7), None);
    }

    #[test]
    fn client_shares_add_up_to_total() {
        let shares = |total, clients| {
            (0..clients)
                .map(|i| client_share(total, clients, i))
                .collect::<Vec<_>>()
        };
        assert_eq!(shares(10, 4), [3, 3, 2, 2]);
        assert_eq!(shares(2, 3), [1, 1, 0]);
    }
}
