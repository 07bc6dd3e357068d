//! Throttles password guessing and caches verified passwords. The caller does the hashing and
//! supplies the time.
//!
//! Only failures count, and a success never resets a counter. Each failure is charged to several
//! scopes:
//!
//! | scope | defends against |
//! |---|---|
//! | address and name | guessing one account's password |
//! | address, and IPv6 /48 | spraying many names |
//! | name | guessing from many addresses; slows logins down but never rejects them |
//!
//! If the account has logged in from an address before, attempts from that address are limited only
//! by the first scope.
//!
//! Repeating the same wrong password does not count as a new guess. Only that password is
//! throttled, so a misconfigured device affects no other client.

use super::secrets::{constant_time_eq, hash_token};
use hubbub_broker::quota::{network, site};
use hubbub_shared::duration::DAY;
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::token_bucket::{Rate, TokenBucket};
use std::collections::HashSet;
use std::collections::hash_map::{HashMap, RandomState};
use std::hash::BuildHasher;
use std::net::IpAddr;
use std::time::{Duration, Instant};

/// Maximum backoff. The backoff starts at one second and doubles with each failure.
const MAX_BACKOFF: Duration = Duration::from_secs(60);
const MAX_DOUBLINGS: u32 = 6;
/// How long a verified password is accepted without hashing. HTTP clients send their password with
/// every request.
const CACHE_TTL: Duration = Duration::from_secs(600);
/// Maximum number of entries per table (a few megabytes).
const MAX_ENTRIES: usize = 50_000;
/// The number of different wrong passwords for one account, within a day, that count as guessing.
pub const SUSTAINED_GUESSES: usize = 10;

/// One attempt to log in with a password.
pub struct LoginAttempt {
    network: IpAddr,
    name: String,
    is_account: bool,
    /// A digest of the account's stored password hash. It changes when the password does.
    stored_hash_digest: String,
    /// A digest of the attempted password, salted with the stored hash.
    password_digest: String,
}

impl LoginAttempt {
    /// Describes an attempt. `hash` is the account's password hash, if it has one.
    pub fn new(addr: IpAddr, name: &str, password: &str, hash: Option<&str>) -> Self {
        let is_account = hash.is_some();
        let hash = hash.unwrap_or_default();
        Self {
            is_account,
            network: network(addr),
            name: name.to_ascii_lowercase(),
            stored_hash_digest: hash_token(hash),
            password_digest: hash_token(&format!("{hash}\n{password}")),
        }
    }
}

/// The group of attempts that a failure counter applies to.
#[derive(Clone, Copy, Hash)]
enum Scope {
    /// One particular password, tried from one address for one name.
    Password,
    AddressAndName,
    Address,
    /// An IPv6 /48, or a single IPv4 address.
    Site,
    Name,
}

impl Scope {
    /// Returns the number of failures at which the backoff starts.
    fn threshold(self) -> u32 {
        match self {
            Scope::Password | Scope::AddressAndName => 5,
            Scope::Address => 20,
            Scope::Site | Scope::Name => 50,
        }
    }

    /// Returns how many failures are counted at most, and how fast they are forgotten.
    fn rate(self) -> Rate {
        let seconds = match self {
            Scope::Password | Scope::AddressAndName => 600,
            Scope::Address | Scope::Site | Scope::Name => 30,
        };
        Rate {
            burst: self.threshold() + MAX_DOUBLINGS,
            interval: Duration::from_secs(seconds),
        }
    }
}

/// The failures in one scope, each of which takes a token.
struct Bucket {
    tokens: TokenBucket,
    blocked_until: Instant,
}

/// A password that was recently found to be correct.
struct Verified {
    stored_hash_digest: String,
    password_digest: String,
    at: Instant,
}

/// The different wrong passwords that were tried for one account.
struct Guesses {
    /// The start of the day in which they count.
    since: Instant,
    /// The hashes of up to [`SUSTAINED_GUESSES`] of them.
    passwords: HashSet<u64>,
}

/// The failure counters and the cache of verified passwords of one server.
#[derive(Default)]
pub struct Throttle {
    hasher: RandomState,
    failures: HashMap<u64, Bucket>,
    verified: HashMap<u64, Verified>,
    guesses: HashMap<u64, Guesses>,
    guessed: Vec<String>,
}

impl Throttle {
    /// Returns whether the password is correct, or `None` on a cache miss. After a miss, hash the
    /// password and call [`Throttle::finish`].
    ///
    /// A password that differs from the cached one is counted as a failure immediately. A correct
    /// password would get an instant reply, so an attacker could otherwise detect a wrong guess
    /// from the delay and disconnect before it is counted.
    ///
    /// Fails with `rate-limited` during a backoff.
    pub fn begin(
        &mut self,
        attempt: &LoginAttempt,
        now: Instant,
    ) -> Result<Option<bool>, ProtocolError> {
        self.check_backoff(attempt, now)?;
        let Some(cached) = self.verified.get(&self.key(Scope::AddressAndName, attempt)) else {
            return Ok(None);
        };
        if cached.stored_hash_digest != attempt.stored_hash_digest || now - cached.at >= CACHE_TTL {
            return Ok(None);
        }
        let is_correct = constant_time_eq(&cached.password_digest, &attempt.password_digest);
        if !is_correct {
            self.record_failure(attempt, now);
        }
        Ok(Some(is_correct))
    }

    /// Records the result of hashing.
    ///
    /// Fails with `rate-limited` if parallel attempts have started a backoff in the meantime. The
    /// caller must then not reveal whether the password was correct.
    pub fn finish(
        &mut self,
        attempt: &LoginAttempt,
        is_correct: bool,
        now: Instant,
    ) -> Result<(), ProtocolError> {
        self.check_backoff(attempt, now)?;
        if is_correct {
            prune(&mut self.verified, |verified| verified.at);
            self.verified.insert(
                self.key(Scope::AddressAndName, attempt),
                Verified {
                    stored_hash_digest: attempt.stored_hash_digest.clone(),
                    password_digest: attempt.password_digest.clone(),
                    at: now,
                },
            );
        } else {
            self.record_failure(attempt, now);
        }
        Ok(())
    }

    /// Returns `true` if the account is under a distributed attack (guessing from many addresses)
    /// and has not logged in from this address before.
    pub fn is_suspect(&self, attempt: &LoginAttempt, now: Instant) -> bool {
        !self.is_known_address(attempt)
            && self.failure_count(Scope::Name, attempt, now) >= Scope::Name.threshold()
    }

    /// Returns `true` if the account's current password has not been used from this address yet.
    pub fn is_first_use(&self, attempt: &LoginAttempt) -> bool {
        let verified = self.verified.get(&self.key(Scope::AddressAndName, attempt));
        verified.is_none_or(|it| it.stored_hash_digest != attempt.stored_hash_digest)
    }

    /// Returns the names of the accounts that have reached [`SUSTAINED_GUESSES`] since the last call.
    /// An account reaches it at most once a day.
    pub fn take_guessed(&mut self) -> Vec<String> {
        std::mem::take(&mut self.guessed)
    }

    fn count_guess(&mut self, attempt: &LoginAttempt, now: Instant) {
        prune(&mut self.guesses, |guesses| guesses.since);
        let key = self.key(Scope::Name, attempt);
        let guesses = self.guesses.entry(key).or_insert_with(|| Guesses {
            since: now,
            passwords: HashSet::new(),
        });
        if now - guesses.since >= DAY {
            guesses.since = now;
            guesses.passwords.clear();
        }
        if guesses.passwords.len() < SUSTAINED_GUESSES {
            let password = self.hasher.hash_one(&attempt.password_digest);
            guesses.passwords.insert(password);
            if guesses.passwords.len() == SUSTAINED_GUESSES {
                guesses.since = now;
                self.guessed.push(attempt.name.clone());
            }
        }
    }

    fn is_known_address(&self, attempt: &LoginAttempt) -> bool {
        self.verified
            .contains_key(&self.key(Scope::AddressAndName, attempt))
    }

    fn check_backoff(&self, attempt: &LoginAttempt, now: Instant) -> Result<(), ProtocolError> {
        let mut scopes = vec![Scope::Password, Scope::AddressAndName];
        if !self.is_known_address(attempt) {
            scopes.extend([Scope::Address, Scope::Site]);
        }
        let mut wait = Duration::ZERO;
        for scope in scopes {
            if let Some(bucket) = self.failures.get(&self.key(scope, attempt)) {
                wait = wait.max(bucket.blocked_until - now);
            }
        }
        if wait.is_zero() {
            return Ok(());
        }
        let message = format!(
            "too many failed logins from your address; wait {} s",
            wait.as_secs_f64().ceil()
        );
        Err(ProtocolError::new(Code::RateLimited, message).retry_after(wait))
    }

    fn record_failure(&mut self, attempt: &LoginAttempt, now: Instant) {
        prune(&mut self.failures, |bucket| bucket.tokens.full_at);
        if attempt.is_account {
            self.count_guess(attempt, now);
        }
        let is_repeated = self.failure_count(Scope::Password, attempt, now) > 0;
        self.add_to_bucket(Scope::Password, attempt, now);
        if is_repeated {
            return;
        }

        let is_suspect = self.is_suspect(attempt, now);
        let bucket = self.add_to_bucket(Scope::AddressAndName, attempt, now);
        if is_suspect {
            bucket.blocked_until = now + MAX_BACKOFF;
        }
        for scope in [Scope::Address, Scope::Site, Scope::Name] {
            self.add_to_bucket(scope, attempt, now);
        }
    }

    fn add_to_bucket(&mut self, scope: Scope, attempt: &LoginAttempt, now: Instant) -> &mut Bucket {
        let excess = (self.failure_count(scope, attempt, now) + 1).checked_sub(scope.threshold());
        let key = self.key(scope, attempt);
        let bucket = self.failures.entry(key).or_insert(Bucket {
            tokens: TokenBucket::new(now),
            blocked_until: now,
        });
        bucket.tokens.saturating_take(scope.rate(), now);
        if let Some(excess) = excess {
            bucket.blocked_until =
                now + MAX_BACKOFF.min(Duration::from_secs(1 << excess.min(MAX_DOUBLINGS)));
        }
        bucket
    }

    /// Returns the number of failures in a scope's bucket.
    fn failure_count(&self, scope: Scope, attempt: &LoginAttempt, now: Instant) -> u32 {
        let bucket = self.failures.get(&self.key(scope, attempt));
        bucket.map_or(0, |bucket| bucket.tokens.used(scope.rate(), now))
    }

    fn key(&self, scope: Scope, attempt: &LoginAttempt) -> u64 {
        let LoginAttempt { network, name, .. } = attempt;
        let password = &attempt.password_digest;
        match scope {
            Scope::Password => self.hasher.hash_one((scope, network, name, password)),
            Scope::AddressAndName => self.hasher.hash_one((scope, network, name)),
            Scope::Address => self.hasher.hash_one((scope, network)),
            Scope::Site => self.hasher.hash_one((scope, site(*network))),
            Scope::Name => self.hasher.hash_one((scope, name)),
        }
    }
}

/// If `table` is full, drops the half of its entries with the lowest `rank`.
///
/// Buckets with many failures rank highest, so a flood of single failures cannot evict them.
fn prune<T>(table: &mut HashMap<u64, T>, rank: impl Fn(&T) -> Instant) {
    if table.len() >= MAX_ENTRIES {
        let mut ranks: Vec<Instant> = table.values().map(&rank).collect();
        let median = *ranks.select_nth_unstable(MAX_ENTRIES / 2).1;
        table.retain(|_, entry| rank(entry) > median);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hubbub_shared::clock;

    fn attempt(ip: u32, name: &str, password: &str) -> LoginAttempt {
        LoginAttempt::new(ip.to_be_bytes().into(), name, password, Some("hash"))
    }

    /// Attempts a login, and returns whether it succeeded, or `None` if it was throttled.
    fn login(
        throttle: &mut Throttle,
        ip: u32,
        name: &str,
        password: &str,
        now: Instant,
    ) -> Option<bool> {
        let attempt = attempt(ip, name, password);
        let is_correct = password == "right";
        let cached = throttle.begin(&attempt, now).ok()?;
        cached.or_else(|| {
            throttle
                .finish(&attempt, is_correct, now)
                .ok()
                .map(|()| is_correct)
        })
    }

    #[test]
    fn backoff_doubles_despite_successful_logins() {
        let throttle = &mut Throttle::default();
        let mut now = clock::now();
        let waits = (0..13).map(|n| {
            let before = now;
            assert_eq!(login(throttle, 1, "eve", "right", now), Some(true));
            while login(throttle, 1, "ann", "right", now).is_none() {
                now += Duration::from_secs(1);
            }
            assert_eq!(login(throttle, 1, "ANN", &n.to_string(), now), Some(false));
            (now - before).as_secs()
        });
        assert_eq!(
            waits.collect::<Vec<_>>(),
            [0, 0, 0, 0, 0, 1, 2, 4, 8, 16, 32, 60, 60]
        );
    }

    #[test]
    fn abandoned_attempts_cannot_probe_cache() {
        let throttle = &mut Throttle::default();
        let now = clock::now();
        login(throttle, 1, "ann", "right", now);
        let changed = LoginAttempt::new([0, 0, 0, 1].into(), "ann", "right", Some("new hash"));
        assert_eq!(throttle.begin(&changed, now).ok(), Some(None));
        assert_eq!(
            (0..99)
                .filter(|n| throttle
                    .begin(&attempt(1, "ann", &n.to_string()), now)
                    .is_ok())
                .count(),
            5
        );
        assert_eq!(login(throttle, 1, "ann", "right", now), None);
    }

    #[test]
    fn parallel_attempts_do_not_bypass_throttle() {
        let throttle = &mut Throttle::default();
        let now = clock::now();
        let attempts: Vec<_> = (0..99).map(|n| attempt(1, "ann", &n.to_string())).collect();
        assert!(
            attempts
                .iter()
                .all(|attempt| throttle.begin(attempt, now).is_ok())
        );
        assert_eq!(
            attempts
                .iter()
                .filter(|attempt| throttle.finish(attempt, false, now).is_ok())
                .count(),
            5
        );
    }

    #[test]
    fn spraying_is_throttled_without_blocking_known_logins() {
        let throttle = &mut Throttle::default();
        let now = clock::now();
        login(throttle, 1, "ann", "right", now);
        assert_eq!(
            (0..99)
                .filter_map(|n| login(throttle, 1, &n.to_string(), "wrong", now))
                .count(),
            20
        );
        assert_eq!(login(throttle, 1, "ann", "right", now), Some(true));
    }

    #[test]
    fn distributed_attack_neither_evicts_buckets_nor_locks_account() {
        let throttle = &mut Throttle::default();
        let now = clock::now();
        let guesses = |throttle: &mut Throttle, host| {
            (0..9)
                .map_while(|n| login(throttle, host, "ann", &n.to_string(), now))
                .count()
        };
        assert_eq!(guesses(throttle, 1), 5);
        for host in 10..20_000 {
            login(throttle, host, "ann", "wrong", now);
        }
        assert!(throttle.failures.len() <= MAX_ENTRIES);
        assert_eq!((guesses(throttle, 1), guesses(throttle, 2)), (0, 1));
        assert!(throttle.is_suspect(&attempt(3, "ann", "right"), now));
        assert_eq!(login(throttle, 3, "ann", "right", now), Some(true));
        assert!(!throttle.is_suspect(&attempt(3, "ann", "right"), now));
    }
}
