//! Staggered parallel attempts, in the style of Happy Eyeballs (RFC 8305).

use crate::rt;
use futures::future::{BoxFuture, pending};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt, pin_mut, select_biased};
use std::time::Duration;

/// Attempts each candidate in order and returns the first success, canceling the other attempts.
///
/// The next attempt starts as soon as one fails. It also starts, in parallel, if there is no result
/// after `stagger`. An error for which `is_fatal` returns `true` ends the race.
///
/// # Errors
/// Returns all errors in order of occurrence, so a fatal error is last.
pub(crate) async fn race<'a, A, T, E>(
    candidates: impl IntoIterator<Item = A>,
    stagger: Duration,
    // Boxed, so that the compiler can prove that the future is `Send`.
    mut attempt: impl FnMut(A) -> BoxFuture<'a, Result<T, E>>,
    is_fatal: impl Fn(&E) -> bool,
) -> Result<T, Vec<E>> {
    let mut candidates = candidates.into_iter().peekable();
    let mut running = FuturesUnordered::new();
    let mut failures = Vec::new();
    loop {
        if let Some(candidate) = candidates.next() {
            running.push(attempt(candidate));
        } else if running.is_empty() {
            return Err(failures);
        }
        let is_last = candidates.peek().is_none();
        let next_start = async {
            if is_last {
                pending().await
            } else {
                rt::sleep(stagger).await
            }
        }
        .fuse();
        pin_mut!(next_start);
        select_biased! {
            result = running.select_next_some() => match result {
                Ok(value) => return Ok(value),
                Err(error) => {
                    let should_stop = is_fatal(&error);
                    failures.push(error);
                    if should_stop {
                        return Err(failures);
                    }
                }
            },
            () = next_start => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::executor::block_on;
    use std::cell::RefCell;

    const LONG: Duration = Duration::from_secs(3600);

    /// Races the space-separated `candidates`. A candidate that starts with `!` fails, one that
    /// starts with `?` never completes, and any other succeeds. Returns the result and the number
    /// of attempts started.
    fn run_race(candidates: &str, stagger: Duration) -> (Result<String, Vec<String>>, usize) {
        let started = RefCell::new(0);
        let attempt = |word: &str| {
            *started.borrow_mut() += 1;
            let word = word.to_owned();
            async move {
                match word.as_bytes()[0] {
                    b'!' => Err(word),
                    b'?' => pending().await,
                    _ => Ok(word),
                }
            }
            .boxed()
        };
        let result = block_on(race(
            candidates.split_whitespace(),
            stagger,
            attempt,
            |error: &String| error == "!fatal",
        ));
        (result, started.into_inner())
    }

    #[test]
    fn failure_starts_next_attempt_immediately() {
        assert_eq!(run_race("!a !b c d", LONG), (Ok("c".into()), 3));
        assert_eq!(
            run_race("!a !b", LONG),
            (Err(vec!["!a".into(), "!b".into()]), 2)
        );
        assert_eq!(run_race("", LONG), (Err(vec![]), 0));
    }

    #[test]
    fn stalled_attempt_does_not_block_next() {
        assert_eq!(
            run_race("?a ?b !c d", Duration::from_millis(1)),
            (Ok("d".into()), 4)
        );
    }

    #[test]
    fn fatal_error_ends_race() {
        assert_eq!(
            run_race("!a !fatal c", LONG),
            (Err(vec!["!a".into(), "!fatal".into()]), 2)
        );
    }
}
