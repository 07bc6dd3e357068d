//! Decides whether a resource that the soak test has sampled levels off.
//!
//! The first third of a run is for warming up, so only the other two are compared.

use serde::Serialize;

/// The unit of a series.
#[derive(Clone, Copy, Serialize)]
pub enum Unit {
    /// Bytes that are stored.
    Bytes,
    /// Bytes that are allocated.
    HeapBytes,
    /// Bytes of resident memory.
    ResidentBytes,
    /// Bytes of PostgreSQL's write-ahead log.
    WalBytes,
    /// Bytes of SQLite's write-ahead log, which is truncated after each edit or deletion.
    WalFileBytes,
    /// Descriptors, threads or database connections.
    Handles,
    Rows,
    /// Rows that await the search indexer or a merge, whose peaks depend on how long that was deferred.
    QueuedRows,
}

impl Unit {
    /// Returns the level of `samples` in each third of the run.
    pub fn levels(self, samples: &[u64]) -> [u64; 3] {
        let count = samples.len();
        [0, 1, 2].map(|n| self.level(&samples[n * count / 3..(n + 1) * count / 3]))
    }

    /// Returns `true` if the level of the last third exceeds that of the middle one by more than noise.
    pub fn grows(self, samples: &[u64]) -> bool {
        let [_, middle, last] = self.levels(samples);
        last > middle + self.slack(middle)
    }

    /// Returns the level of `samples`, or 0 if there are none.
    fn level(self, samples: &[u64]) -> u64 {
        let mut sorted = samples.to_vec();
        sorted.sort_unstable();
        let index = match self {
            // A queue's minimum stays low for as long as it drains.
            Unit::QueuedRows => 0,
            // A leak raises the floor. The peaks depend on whether a sample has met a password hash,
            // and on how long a restarted server has had to fill its caches.
            Unit::HeapBytes | Unit::ResidentBytes => sorted.len() / 10,
            // The 90th percentile ignores spikes and the phase of a sawtooth.
            _ => sorted.len() * 9 / 10,
        };
        sorted.get(index).copied().unwrap_or(0)
    }

    /// Returns the increase from `level` that counts as noise.
    fn slack(self, level: u64) -> u64 {
        let constant = match self {
            Unit::Bytes | Unit::HeapBytes => 256 << 10,
            Unit::ResidentBytes => 1 << 20,
            // One segment.
            Unit::WalBytes => 16 << 20,
            Unit::WalFileBytes => 2 << 20,
            // Less than one for each restart in a third of an hour.
            Unit::Handles => return 5,
            Unit::Rows | Unit::QueuedRows => 50,
        };
        constant + level / 20
    }

    /// Formats a value for the report.
    pub fn format(self, value: u64) -> String {
        match self {
            Unit::Handles | Unit::Rows | Unit::QueuedRows => value.to_string(),
            _ => format!("{:.2} MiB", value as f64 / f64::from(1 << 20)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// Returns an hour of a server's heap, sampled every 10 s. After each start, caches add 1 MiB
    /// every 150 s, up to 5 MiB. Every 17th sample meets a password hash.
    fn heap(lifetimes_s: &[u64], leak_bytes_per_s: u64) -> Vec<u64> {
        let ages = lifetimes_s.iter().flat_map(|end| (0..*end).step_by(10));
        let sample = |(index, age_s): (usize, u64)| {
            let caches = (age_s / 150).min(5) * MIB;
            let hash = if index % 17 == 0 { 19 * MIB } else { 0 };
            12 * MIB + caches + hash + age_s * leak_bytes_per_s
        };
        ages.enumerate().map(sample).collect()
    }

    #[test]
    fn longer_lifetimes_are_no_leak() {
        let lifetimes_s = [300, 300, 300, 300, 300, 300, 300, 300, 400, 400, 400];
        let samples = heap(&lifetimes_s, 0);
        assert!(Unit::Bytes.grows(&samples), "the peaks rise");
        assert!(!Unit::HeapBytes.grows(&samples));
    }

    #[test]
    fn leak_is_detected() {
        assert!(!Unit::HeapBytes.grows(&heap(&[3_600], 0)));
        assert!(Unit::HeapBytes.grows(&heap(&[3_600], 1_500)));
    }
}
