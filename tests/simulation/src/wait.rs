//! Polling under virtual time.

use crate::executor;
use hubbub_shared::clock;
use hubbub_tests::wait::DEFAULT_TIMEOUT;
use std::time::Duration;

/// Runs the servers until `poll` returns a value. Panics with `description` after
/// [`DEFAULT_TIMEOUT`] of virtual time.
#[track_caller]
pub fn until<T>(description: &str, mut poll: impl FnMut() -> Option<T>) -> T {
    let started = clock::now();
    loop {
        if let Some(value) = poll() {
            return value;
        }
        let waited = clock::since(started);
        assert!(
            waited < DEFAULT_TIMEOUT,
            "waited {waited:?} for {description}"
        );
        executor::run_until(Duration::from_millis(5) + waited / 10, || false);
    }
}
