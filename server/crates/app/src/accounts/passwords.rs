//! Password verification on dedicated threads, subject to the login throttle.

use crate::context::task::BlockingTask;
use hubbub_auth::throttle::{LoginAttempt, Throttle};
use hubbub_auth::verify_password;
use hubbub_broker::Client;
use hubbub_broker::quota::WindowQuota;
use hubbub_net::logging::audit;
use hubbub_services::pool::{ThreadPriority, WorkerPool};
use hubbub_shared::clock;
use hubbub_shared::duration::DAY;
use hubbub_shared::protocol::error::{Code, ProtocolError};
use parking_lot::Mutex;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Maximum number of passwords that are hashed concurrently. Each hash needs 19 MiB of memory.
const MAX_THREADS: usize = 4;
/// The delay before each attempt on an account that is under a distributed attack. It limits the
/// attack to two guesses per second.
const TARPIT_DELAY: Duration = Duration::from_millis(500);
/// Names and passwords are truncated to this many bytes. Valid names and passwords are shorter, so
/// a truncated input never matches.
const MAX_INPUT_BYTES: usize = 2048;

/// A verification in progress.
pub(crate) type Verification = BlockingTask<Result<(), ProtocolError>>;

/// Failed logins that an account's owner should hear of.
#[derive(Clone, Copy)]
pub(crate) enum Suspicion {
    /// Many wrong passwords.
    Guessing,
    /// The right password without its second factor, from a thief or from a device that needs a token.
    MissingCode {
        protocol: &'static str,
        addr: IpAddr,
    },
}

/// Verifies passwords off the executor thread.
pub struct PasswordVerifier {
    throttle: Arc<Mutex<Throttle>>,
    /// Counts wrong secrets in URLs separately, so that outdated URLs cannot block logins.
    url_throttle: Mutex<Throttle>,
    /// Counts failures of single sign-on separately, so that they cannot block passwords.
    sso_throttle: Mutex<Throttle>,
    pool: WorkerPool,
    /// A single, deliberately slow thread for attempts on accounts that are under a distributed
    /// attack.
    tarpit: WorkerPool,
    missing_codes: Mutex<Vec<(String, Suspicion)>>,
    missing_code_quota: WindowQuota,
}

impl PasswordVerifier {
    /// Creates a verifier that hashes on `workers` threads, up to [`MAX_THREADS`].
    pub(crate) fn new(workers: usize) -> Self {
        // Use normal priority, because at low priority logins would time out on a busy machine. The
        // CPU time is already limited by `--workers` and the throttle.
        let pool = WorkerPool::new(ThreadPriority::Normal, workers.min(MAX_THREADS));
        PasswordVerifier {
            throttle: Arc::default(),
            url_throttle: Mutex::default(),
            sso_throttle: Mutex::default(),
            pool,
            tarpit: WorkerPool::new(ThreadPriority::Low, 1),
            missing_codes: Mutex::default(),
            missing_code_quota: WindowQuota::new(1, DAY),
        }
    }

    /// Throttles the use of invitations like password logins, and logs any failure. `checked` is the
    /// result of looking up `secret`, and is returned unless the client's address is in a backoff.
    pub(crate) fn throttle_invitation<T>(
        &self,
        client: &Client,
        secret: &str,
        checked: Result<T, ProtocolError>,
    ) -> Result<T, ProtocolError> {
        // No account can have this name.
        let attempt = LoginAttempt::new(client.ip(), "$invitation", secret, None);
        let mut throttle = self.throttle.lock();
        let now = clock::now();
        let admitted = match checked {
            Ok(_) => throttle.begin(&attempt, now).map(drop),
            Err(_) => throttle.finish(&attempt, false, now),
        };
        drop(throttle);
        admitted
            .and(checked)
            .inspect_err(|error| audit::login_failed(client, "invitation", None, error))
    }

    /// Counts and logs a request whose `path` contains a wrong secret. Fails with `rate-limited` if
    /// the client's address is in a backoff.
    pub fn throttle_wrong_url(&self, client: &Client, path: &str) -> Result<(), ProtocolError> {
        let attempt = LoginAttempt::new(client.ip(), path, path, None);
        let now = clock::now();
        let result = self.url_throttle.lock().finish(&attempt, false, now);
        let wrong = ProtocolError::new(Code::NotAllowed, "wrong secret in the URL");
        audit::login_failed(client, "url", None, result.as_ref().err().unwrap_or(&wrong));
        result
    }

    /// Awaits a login at the identity provider, and counts its failure. During a backoff, fails with
    /// `rate-limited` instead, so that nobody can flood the provider through the hub.
    pub(crate) async fn throttle_sso<T>(
        &self,
        client: &Client,
        login: impl Future<Output = Result<T, ProtocolError>>,
    ) -> Result<T, ProtocolError> {
        // The account is unknown, and a unique name leaves only the limits per address.
        let attempt = LoginAttempt::new(client.ip(), &fastrand::u64(..).to_string(), "", None);
        self.sso_throttle.lock().begin(&attempt, clock::now())?;
        let result = login.await;
        // An outage of the provider is not the client's failure.
        if let Err(error) = &result
            && error.code != Code::NoResponders
        {
            self.sso_throttle
                .lock()
                .finish(&attempt, false, clock::now())?;
        }
        result
    }

    /// Records that a client has entered the password of the account with this case-folded name, but
    /// no code. Only the first time in a day counts.
    pub(crate) fn record_missing_code(
        &self,
        account: &str,
        protocol: &'static str,
        addr: IpAddr,
        now: Instant,
    ) {
        if self.missing_code_quota.consume(account, 1, now) {
            let suspicion = Suspicion::MissingCode { protocol, addr };
            self.missing_codes
                .lock()
                .push((account.to_owned(), suspicion));
        }
    }

    /// Returns what has happened since the last call, each with its account's case-folded name.
    pub(crate) fn take_suspicions(&self) -> Vec<(String, Suspicion)> {
        let mut all = std::mem::take(&mut *self.missing_codes.lock());
        let guessed = self.throttle.lock().take_guessed();
        all.extend(guessed.into_iter().map(|name| (name, Suspicion::Guessing)));
        all
    }

    /// Starts verifying `password` against `hash`, and logs any failure. Returns `None` if the same
    /// password was verified recently, so that no hashing is needed.
    ///
    /// Fails with `rate-limited` during a backoff, and with `too-many` if the queue is full.
    pub(crate) fn verify(
        &self,
        client: &Arc<Client>,
        name: &str,
        password: &str,
        hash: Option<String>,
    ) -> Result<Option<Verification>, ProtocolError> {
        let [name, password] = [name, password]
            .map(|text| text[..text.floor_char_boundary(MAX_INPUT_BYTES)].to_owned());
        let attempt = LoginAttempt::new(client.ip(), &name, &password, hash.as_deref());
        let throttle = self.throttle.clone();
        let log_client = client.clone();
        // Log only the names of real accounts. Any other name could be a password or token entered
        // in the wrong field.
        let account = hash.is_some().then(|| name.clone());
        let log_failure = move |error: &ProtocolError| {
            audit::login_failed(&log_client, "password", account.as_deref(), error)
        };
        let wrong_password = || ProtocolError::new(Code::NotAllowed, "wrong name or password");

        let cached_is_correct = throttle.lock().begin(&attempt, clock::now());
        match cached_is_correct.inspect_err(&log_failure)? {
            Some(true) => return Ok(None),
            Some(false) => {
                log_failure(&wrong_password());
                // Hash anyway, because a fast rejection would reveal that the account exists.
                let work = move || {
                    std::hint::black_box(verify_password(&password, None));
                    Err(wrong_password())
                };
                return BlockingTask::start(&self.pool, client, work).map(Some);
            }
            None => {}
        }

        let is_suspect = throttle.lock().is_suspect(&attempt, clock::now());
        let user = client.clone();
        let verify = move || {
            // Attempts ahead in the queue may have filled the cache or started a backoff.
            if let Some(is_correct) = throttle.lock().begin(&attempt, clock::now())? {
                return is_correct.then_some(()).ok_or_else(wrong_password);
            }
            if is_suspect {
                std::thread::sleep(TARPIT_DELAY);
            } else if throttle.lock().is_suspect(&attempt, clock::now()) {
                // The attack began after this attempt was queued on the normal pool. Make the
                // client retry, so that its next attempt goes to the tarpit thread.
                let message = "too many failed logins to this account; try again in a second";
                return Err(ProtocolError::new(Code::RateLimited, message)
                    .retry_after(Duration::from_secs(1)));
            }
            let is_correct = verify_password(&password, hash.as_deref());
            let is_first_use = is_correct && throttle.lock().is_first_use(&attempt);
            throttle.lock().finish(&attempt, is_correct, clock::now())?;
            if is_first_use {
                audit::first_password_use(&user, &name);
            }
            is_correct.then_some(()).ok_or_else(wrong_password)
        };
        let pool = if is_suspect { &self.tarpit } else { &self.pool };
        BlockingTask::start(pool, client, move || verify().inspect_err(log_failure)).map(Some)
    }
}
