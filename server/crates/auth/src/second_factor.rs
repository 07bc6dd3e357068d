//! An account's second factor: time-based one-time passwords (TOTP, RFC 6238) and recovery codes.
//!
//! The caller stores the state and supplies the time. Wrong codes are throttled by the delay scheme
//! of RFC 4226, section 7.3.

use super::secrets::{constant_time_eq, hash_token, random_secret};
use hubbub_shared::Timestamp;
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::zone::ClientZone;
use std::time::Duration;
use totp_rs::{Builder, Secret, Totp};

/// The size of a new key, as RFC 4226 recommends.
const SECRET_BYTES: usize = 20;
const RECOVERY_CODES: usize = 10;
/// The number of consecutive wrong codes after which the delays begin.
pub const FREE_ATTEMPTS: u32 = 5;
/// The first delay. It doubles with each further wrong code.
const MIN_DELAY: Duration = Duration::from_secs(30);
/// The longest delay. It allows 24 guesses a day, each with a chance of 3 in a million.
const MAX_DELAY: Duration = Duration::from_secs(3600);

/// The stored state of a second factor.
#[derive(Debug, Clone, Default)]
pub struct SecondFactor {
    /// The TOTP key, in base 32.
    pub secret: String,
    /// The SHA-256 hashes of the unused recovery codes.
    pub recovery_hashes: Vec<String>,
    /// The time step of the latest accepted code. No code up to that step works any more.
    pub last_step: u64,
    /// The number of wrong codes since the latest accepted one.
    pub failures: u32,
    /// When the latest wrong code was entered.
    pub failed_at: Timestamp,
}

/// The result of [`SecondFactor::check`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CodeCheck {
    /// The code is the current one of the authenticator app.
    Accepted,
    /// The code was an unused recovery code.
    Recovered,
    /// The code is right, but it or a later one has been used.
    Replayed,
    /// The code is wrong, and has been counted.
    Wrong,
    /// Only a recovery code can be tried for this long.
    Throttled(Duration),
}

impl SecondFactor {
    /// Generates a key for `account`. Returns it in base 32, and as the `otpauth:` URI that
    /// authenticator apps scan. They show `issuer` beside the account. Fails with `internal`.
    pub fn propose(issuer: &str, account: &str) -> Result<(String, String), ProtocolError> {
        let mut key = [0; SECRET_BYTES];
        getrandom::fill(&mut key).map_err(internal)?;
        // In the URI's label, a colon separates these two.
        let totp = Builder::new()
            .with_secret(Secret::new_stack(key))
            .with_issuer(Some(issuer.replace(':', " ")))
            .with_account_name(account.replace(':', " "))
            .build()
            .map_err(internal)?;
        Ok((totp.secret().to_base32(), totp.to_url().map_err(internal)?))
    }

    /// Creates a second factor from a `secret` in base 32, and returns it with its recovery codes.
    ///
    /// # Errors
    /// `bad-argument` if the secret is invalid, or `code` is not its code at `now`, which the error
    /// shows in `zone`.
    pub fn enroll(
        secret: &str,
        code: &str,
        now: Timestamp,
        zone: &ClientZone,
    ) -> Result<(SecondFactor, Vec<String>), ProtocolError> {
        if parse_secret(secret).is_none() {
            return Err(ProtocolError::bad_argument(
                "the secret must be the one from totp setup: 128 to 512 bits in base 32",
            ));
        }
        let mut factor = SecondFactor {
            secret: secret.to_owned(),
            ..SecondFactor::default()
        };
        if factor.check(code, now) != CodeCheck::Accepted {
            return Err(ProtocolError::bad_argument(format!(
                "wrong code; enter the six digits that the authenticator app shows now; {}",
                clock_advice(now, zone)
            )));
        }

        let mut codes = Vec::new();
        for _ in 0..RECOVERY_CODES {
            let random = random_secret()?;
            let code = [0, 4, 8, 12].map(|at| &random[at..at + 4]).join("-");
            factor.recovery_hashes.push(hash_token(&normalize(&code)));
            codes.push(code);
        }
        Ok((factor, codes))
    }

    /// Checks a code, and records its use or its failure. Codes may be one time step off.
    pub fn check(&mut self, code: &str, now: Timestamp) -> CodeCheck {
        // A recovery code has 80 bits, so it needs no delay, and no guesser can lock its owner out.
        let code = normalize(code);
        let hash = hash_token(&code);
        let mut hashes = self.recovery_hashes.iter();
        if let Some(index) = hashes.position(|it| constant_time_eq(it, &hash)) {
            self.recovery_hashes.remove(index);
            self.failures = 0;
            return CodeCheck::Recovered;
        }

        let wait = self.delay().saturating_sub(now.since(self.failed_at));
        if !wait.is_zero() {
            return CodeCheck::Throttled(wait);
        }
        let now_s = now.unix_ms().unsigned_abs() / 1000;
        match parse_secret(&self.secret).and_then(|totp| totp.check(&code, now_s)) {
            Some(step) if step <= self.last_step => CodeCheck::Replayed,
            Some(step) => {
                self.last_step = step;
                self.failures = 0;
                CodeCheck::Accepted
            }
            None => {
                self.failures += 1;
                self.failed_at = now;
                CodeCheck::Wrong
            }
        }
    }

    /// Returns how long after the latest wrong code the next one may be tried.
    fn delay(&self) -> Duration {
        match self.failures.checked_sub(FREE_ATTEMPTS) {
            Some(excess) => MAX_DELAY.min(MIN_DELAY * 2_u32.saturating_pow(excess)),
            None => Duration::ZERO,
        }
    }
}

/// Returns the advice that follows every wrong code, given the hub's time. It does not say whether
/// the code is right at another time, because that would give a guesser a code for later.
pub fn clock_advice(now: Timestamp, zone: &ClientZone) -> String {
    let now = zone.readable(now);
    format!("the app's clock must agree with the hub's, which reads {now}")
}

/// Returns a generator of six digits every 30 seconds with HMAC-SHA-1, which every app supports.
fn parse_secret(base32: &str) -> Option<Totp> {
    let secret = Secret::try_from_base32(base32).ok()?;
    if secret.as_bytes().len() > 64 {
        return None;
    }
    Builder::new().with_secret(secret).build().ok()
}

fn normalize(code: &str) -> String {
    code.trim().replace([' ', '-'], "").to_ascii_lowercase()
}

fn internal(error: impl ToString) -> ProtocolError {
    ProtocolError::new(Code::Internal, error.to_string())
}
