//! Fixed-window quotas on how much an account may store per period. Used where the database does
//! not record the owner of the data, so that a total cannot be computed.

use parking_lot::Mutex;
use std::collections::HashMap;
use std::time::{Duration, Instant};

/// Limits the amount that each account may consume per window. The counters are not persistent.
pub struct WindowQuota {
    limit: u64,
    window: Duration,
    /// The start of each account's window, and the amount consumed since.
    used: Mutex<HashMap<String, (Instant, u64)>>,
}

impl WindowQuota {
    /// Creates a quota of `limit` units per `window`.
    pub fn new(limit: u64, window: Duration) -> WindowQuota {
        WindowQuota {
            limit,
            window,
            used: Mutex::default(),
        }
    }

    /// Consumes `amount` units for `account`. Returns false, and consumes nothing, if that would
    /// exceed the limit.
    pub fn consume(&self, account: &str, amount: u64, now: Instant) -> bool {
        let mut accounts = self.used.lock();
        let (start, used) = accounts.entry(account.to_owned()).or_insert((now, 0));
        if now - *start >= self.window {
            (*start, *used) = (now, 0);
        }

        let fits = *used + amount <= self.limit;
        if fits {
            *used += amount;
        }
        fits
    }

    /// Refunds units that were consumed but turned out not to be needed.
    pub fn refund(&self, account: &str, amount: u64) {
        if let Some((_, used)) = self.used.lock().get_mut(account) {
            *used = used.saturating_sub(amount);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hubbub_shared::clock;

    #[test]
    fn limit_applies_per_account_and_window() {
        let window = Duration::from_secs(60);
        let start = clock::now();
        let quota = WindowQuota::new(10, window);
        assert_eq!(
            [6, 6, 4, 1].map(|amount| quota.consume("eve", amount, start)),
            [true, false, true, false]
        );
        quota.refund("eve", 1);
        assert_eq!(
            [1, 1].map(|amount| quota.consume("eve", amount, start)),
            [true, false]
        );
        assert!(quota.consume("bob", 10, start));
        assert!(quota.consume("eve", 10, start + window));
    }
}
