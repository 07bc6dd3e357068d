//! A blocking connection to the PostgreSQL primary, driven by the calling thread.
//!
//! Every operation has a timeout, so an unresponsive server is treated like an unreachable one. A
//! connection that is lost or times out is never reused.

use super::dialect;
use super::socket::PgSocket;
use super::timeline::{Timeline, TimelineFence};
use super::tls::Connector;
use super::url::{Host, PostgresUrl};
use crate::sql::SqlDialect;
use crate::{Error, ErrorKind, Execution, Param, Row, Sql};
use futures::future::{join, poll_fn};
use futures::stream::FuturesOrdered;
use futures::{StreamExt, TryStreamExt};
use hubbub_shared::clock;
use std::collections::HashMap;
use std::error::Error as _;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio_postgres::config::SslMode;
use tokio_postgres::error::{DbError, Severity, SqlState};
use tokio_postgres::types::ToSql;
use tokio_postgres::{AsyncMessage, Client, Error as PgError, SimpleQueryMessage, Statement};

/// The default connect timeout per host. Allows for several round trips on a slow network.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// How long new connections reuse the chosen host before all hosts are probed again. An unreachable
/// host then delays a start or a failover only once.
const CHOICE_LIFETIME: Duration = Duration::from_secs(10);
/// The timeout per statement. Allows for a lagging replica, or a large page from a slow disk.
const STATEMENT_TIMEOUT: Duration = Duration::from_secs(10);
/// The most statements that wait for the next request, whose timeout they share.
const MAX_QUEUED: usize = 256;

/// Session settings that override the operator's defaults:
///
/// - If a Hubbub server hangs or becomes unreachable, PostgreSQL releases its channel locks before
///   other servers time out waiting for them.
/// - PostgreSQL never cancels a statement because of a timeout. If a commit is canceled for another
///   reason, the resulting warning reaches this connection.
/// - Index scans are preferred, because a cached plan made for an empty table must also suit a full
///   one.
const SETTINGS: &str = "SET idle_in_transaction_session_timeout = '5s'; SET lock_timeout = '8s';
    SET tcp_keepalives_idle = 5; SET tcp_keepalives_interval = 2; SET tcp_keepalives_count = 3;
    SET tcp_user_timeout = 11000; SET statement_timeout = 0; SET client_min_messages = warning;
    SET default_transaction_isolation = 'read committed';
    SET enable_seqscan = off; SET enable_bitmapscan = off; SET jit = off; SET search_path = hubbub";

/// Polls the connection's I/O. Yields `None` once the connection is closed.
type PollMessage =
    Box<dyn FnMut(&mut Context<'_>) -> Poll<Option<Result<AsyncMessage, PgError>>> + Send>;
/// The owned parameters of a statement.
pub(super) type Values = Vec<Box<dyn ToSql + Sync + Send>>;

pub(super) struct PgConnection {
    socket: PgSocket,
    client: Client,
    driver: PgDriver,
    statements: HashMap<&'static str, Statement>,
    /// See [`PgConnection::queue`].
    queued: Vec<(Statement, Values)>,
    /// `None` if the server does not reveal it.
    timeline: Option<Timeline>,
    fence: Arc<TimelineFence>,
    is_closed: bool,
    /// A cache of the `origin` table, which assigns an id to each [`crate::Record::origin`].
    pub origins: HashMap<Box<str>, i32>,
}

/// Drives a connection's I/O, and records the asynchronous messages that arrive.
struct PgDriver {
    poll_message: PollMessage,
    /// The first warning received since the last call to [`PgConnection::take_warning`].
    warning: Option<String>,
    /// Whether a `NOTIFY` has been received and not yet consumed.
    has_notification: bool,
}

impl PgDriver {
    /// Receives the next asynchronous message. Fails once the connection is closed.
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Error>> {
        let Some(message) = ready!((self.poll_message)(context)) else {
            return Poll::Ready(Err(Error::unavailable("PostgreSQL closed the connection")));
        };
        match message {
            Ok(AsyncMessage::Notice(notice))
                if notice.parsed_severity() == Some(Severity::Warning) =>
            {
                self.warning
                    .get_or_insert_with(|| notice.message().to_owned());
            }
            Ok(AsyncMessage::Notification(_)) => self.has_notification = true,
            Ok(_) => {}
            Err(error) => return Poll::Ready(Err(convert_error(&error))),
        }
        Poll::Ready(Ok(()))
    }
}

impl PgConnection {
    /// Connects to the first host that accepts writes and is not an old primary, and
    /// applies [`SETTINGS`].
    pub(super) fn open(url: &PostgresUrl) -> Result<PgConnection, Error> {
        let mut connection = Self::connect(url)?;
        connection.execute_batch(SETTINGS)?;
        Ok(connection)
    }

    /// Fails if the URL points to a pooler in transaction mode, which does not forward
    /// notifications.
    pub(super) fn check_listen_support(url: &PostgresUrl) -> Result<(), Error> {
        let mut listener = Self::connect(url)?;
        listener.execute_batch("LISTEN hubbub_probe")?;
        Self::connect(url)?.execute_batch("NOTIFY hubbub_probe")?;
        let has_notification = listener.wait_for_notification(STATEMENT_TIMEOUT / 2)?;
        listener.execute_batch("UNLISTEN hubbub_probe")?;
        if !has_notification {
            let message = "LISTEN does not work on this connection, as with PgBouncer in \
                           transaction mode; connect to PostgreSQL directly or use session pooling";
            return Err(Error::other(message));
        }
        Ok(())
    }

    /// Like [`PgConnection::open`], but leaves the session settings unchanged.
    fn connect(url: &PostgresUrl) -> Result<PgConnection, Error> {
        let mut hosts = url.hosts();
        let chosen = url.chosen_host.lock().clone();
        let recent = chosen.filter(|(_, at)| clock::since(*at) < CHOICE_LIFETIME);
        let current = recent.map(|(host, _)| host);
        hosts.sort_by_key(|host| Some(host) != current.as_ref());

        let mut errors = Vec::new();
        let mut kind = ErrorKind::Unavailable;
        let mut primaries = Vec::new();
        for host in hosts {
            let connected = Self::connect_host(url, &host);
            url.fence.save();
            match connected {
                Ok(connection) if Some(&host) == current.as_ref() => return Ok(connection),
                // Probe the other hosts too: one of them may be a primary on a newer timeline.
                Ok(connection) => primaries.push((host, connection)),
                Err(error) => {
                    errors.push(format!("{host}: {error}"));
                    if error.kind != ErrorKind::Unavailable {
                        kind = error.kind;
                    }
                }
            }
        }

        if primaries.len() > 1 {
            log::warn!("several PostgreSQL hosts accept writes; stop all but the current primary");
        }
        primaries.retain_mut(|(_, connection)| connection.is_open());
        if let Some((host, connection)) = primaries.into_iter().next() {
            let previous = url.chosen_host.lock().replace((host.clone(), clock::now()));
            if previous.is_none_or(|(previous, _)| previous != host) {
                let timeline = connection.timeline.map(|timeline| timeline.number);
                let skipped = (!errors.is_empty()).then(|| errors.join("; "));
                log::info!(timeline, skipped = skipped.as_deref(); "using PostgreSQL at {host}");
            }
            return Ok(connection);
        }
        let message = format!("cannot connect to PostgreSQL ({})", errors.join("; "));
        Err(Error::new(kind, message))
    }

    fn connect_host(url: &PostgresUrl, host: &Host) -> Result<PgConnection, Error> {
        let timeout = *url.config.get_connect_timeout().unwrap_or(&CONNECT_TIMEOUT);
        // A deadline must not overflow.
        let timeout = timeout.min(Duration::from_secs(u32::MAX.into()));
        // Returns the inner error if the host was reached, but the handshake failed.
        let attempt = |mode| {
            let (mode, tls) = match host {
                Host::Tcp(name, ..) if mode != SslMode::Disable => (mode, url.tls.connector(name)),
                _ => (SslMode::Disable, Ok(Connector::default())),
            };
            let tls = tls.map_err(Error::other)?;
            let socket = PgSocket::connect(host, timeout)
                .map_err(|error| Error::unavailable(error.to_string()))?;

            let mut config = url.config.clone();
            let handshake = config.ssl_mode(mode).connect_raw(socket.clone(), tls);
            match socket.block_on(timeout, handshake) {
                Some(result) => Ok(result.map(|session| (socket, session))),
                None => Err(Error::unavailable("connection timed out")),
            }
        };

        let describe = |error| Error::new(convert_error(&error).kind, error_message(&error));
        // Unlike psql, give up encryption only if the server rejects it, not after any failure.
        let may_retry = |error: &PgError| match error.code() {
            Some(&SqlState::INVALID_AUTHORIZATION_SPECIFICATION) => true,
            code => code.is_some() && url.tls.mode == SslMode::Disable,
        };
        let (socket, (client, mut connection)) = match (attempt(url.tls.mode)?, url.tls.fallback) {
            (Err(first), Some(mode)) if may_retry(&first) => attempt(mode)?.map_err(|second| {
                let first = describe(first);
                Error::new(first.kind, format!("{first}; then: {}", describe(second)))
            })?,
            (result, _) => result.map_err(describe)?,
        };
        let driver = PgDriver {
            poll_message: Box::new(move |context| connection.poll_message(context)),
            warning: None,
            has_notification: false,
        };

        let mut connection = Self {
            socket,
            client,
            driver,
            statements: HashMap::new(),
            queued: Vec::new(),
            timeline: None,
            fence: url.fence.clone(),
            is_closed: false,
            origins: HashMap::new(),
        };

        let select =
            "SELECT current_setting('transaction_read_only'), current_setting('server_encoding')";
        let (read_only, encoding) = connection.fetch_pair(timeout, select)?;
        if read_only != "off" {
            return Err(Error::unavailable("the server is a replica or read-only"));
        }
        if encoding != "UTF8" {
            let message =
                format!("the database has the encoding {encoding}; create it with ENCODING 'UTF8'");
            return Err(Error::other(message));
        }
        connection.timeline = connection.read_timeline(timeout)?;
        if let Some(timeline) = connection.timeline {
            url.fence.admit(timeline)?;
        }
        Ok(connection)
    }

    fn read_timeline(&mut self, timeout: Duration) -> Result<Option<Timeline>, Error> {
        // Unlike the latest checkpoint, the name of the WAL file changes at once on a promotion.
        let select = "SELECT system_identifier, left(pg_walfile_name(pg_current_wal_lsn()), 8)
            FROM pg_control_system()";
        let (system, number) = match self.fetch_pair(timeout, select) {
            // Some managed services do not offer these functions.
            Err(error) if error.kind == ErrorKind::Other => return Ok(None),
            result => result?,
        };
        let parsed = Option::zip(system.parse().ok(), u32::from_str_radix(&number, 16).ok());
        Ok(parsed.map(|(system, number)| Timeline { system, number }))
    }

    /// Returns the text of a query's two columns. Prepares no statement, which a pooler might reject.
    fn fetch_pair(&mut self, timeout: Duration, sql: &str) -> Result<(String, String), Error> {
        let response = self.run(timeout, |client| client.simple_query(sql))?;
        let pair = response.iter().find_map(|message| match message {
            SimpleQueryMessage::Row(row) => Some((row.get(0)?.to_owned(), row.get(1)?.to_owned())),
            _ => None,
        });
        Ok(pair.unwrap_or_default())
    }

    /// Returns `true` if the connection is usable. Detects whether the server closed it while it
    /// was idle, or has turned out to be an old primary.
    pub(super) fn is_open(&mut self) -> bool {
        let closed = poll_fn(|context| {
            while ready!(self.driver.poll(context)).is_ok() {}
            Poll::Ready(())
        });
        self.is_closed = self.is_closed || self.socket.block_on(Duration::ZERO, closed).is_some();
        self.is_closed |= self.timeline.is_some_and(|it| self.fence.is_outdated(it));
        !self.is_closed
    }

    /// Drives the connection until the future returned by `work` completes or `timeout` elapses.
    fn run<'c, T, W: Future<Output = Result<T, PgError>>>(
        &'c mut self,
        timeout: Duration,
        work: impl FnOnce(&'c Client) -> W,
    ) -> Result<T, Error> {
        if self.is_closed {
            return Err(Error::unavailable("the connection to PostgreSQL was lost"));
        }

        let queued = std::mem::take(&mut self.queued);
        let client = &self.client;
        let mut work = pin!(async {
            if queued.is_empty() {
                return work(client).await;
            }
            // Each request is sent when it is first polled, and `join` polls in order.
            let requests = queued.iter().map(|(statement, values)| {
                client.execute_raw(statement, values.iter().map(|value| &**value as &dyn ToSql))
            });
            let (queued_result, result) = join(send_all(requests), work(client)).await;
            queued_result.and(result)
        });
        let response = poll_fn(|context| -> Poll<Result<T, Error>> {
            // Poll the response first, because it may have arrived before the connection
            // closed.
            loop {
                if let Poll::Ready(result) = work.as_mut().poll(context) {
                    return Poll::Ready(result.map_err(|error| convert_error(&error)));
                }
                ready!(self.driver.poll(context))?;
            }
        });

        let error = match self.socket.block_on(timeout, response) {
            Some(Ok(result)) => return Ok(result),
            Some(Err(error)) => error,
            None => {
                let seconds = timeout.as_secs();
                let message = format!("PostgreSQL did not respond within {seconds} seconds");
                Error::unavailable(message)
            }
        };
        self.is_closed |= error.kind == ErrorKind::Unavailable;
        Err(error)
    }

    /// Returns a prepared statement, from the cache if possible.
    fn prepare(&mut self, sql: &'static str) -> Result<Statement, Error> {
        if let Some(statement) = self.statements.get(sql) {
            return Ok(statement.clone());
        }
        let statement = self.run(STATEMENT_TIMEOUT, |client| client.prepare(sql))?;
        self.statements.insert(sql, statement.clone());
        Ok(statement)
    }

    /// Runs one or more statements without parameters.
    pub(super) fn execute_batch(&mut self, sql: &str) -> Result<(), Error> {
        self.execute_within(STATEMENT_TIMEOUT, sql)
    }

    /// Like [`PgConnection::execute_batch`], with another timeout.
    pub(super) fn execute_within(&mut self, timeout: Duration, sql: &str) -> Result<(), Error> {
        self.run(timeout, |client| client.batch_execute(sql))
    }

    /// Queues a statement of a transaction. It is sent ahead of the next request, in the same round
    /// trip, and its failure is reported as that request's.
    pub(super) fn queue(&mut self, sql: &'static str, values: Values) -> Result<(), Error> {
        if self.queued.len() >= MAX_QUEUED {
            self.pipeline(&[])?;
        }
        let statement = self.prepare(sql)?;
        self.queued.push((statement, values));
        Ok(())
    }

    /// Like [`PgConnection::queue`], with borrowed parameters.
    pub(super) fn queue_params(
        &mut self,
        sql: &'static str,
        params: &[Param<'_>],
    ) -> Result<(), Error> {
        let values = dialect::encode(params, self.prepare(sql)?.params())?;
        self.queue(sql, values)
    }

    /// Ends a transaction without effect, and discards its queued statements.
    pub(super) fn roll_back(&mut self) -> Result<(), Error> {
        self.queued.clear();
        self.execute_batch("ROLLBACK")
    }

    /// Pipelines several statements in one round trip and returns the rows of each, or the first
    /// error.
    pub(super) fn pipeline(
        &mut self,
        statements: &[(&'static str, Values)],
    ) -> Result<Vec<Vec<Row>>, Error> {
        let mut prepared = Vec::with_capacity(statements.len());
        for (sql, values) in statements {
            let values: Vec<&(dyn ToSql + Sync)> =
                values.iter().map(|value| &**value as _).collect();
            prepared.push((self.prepare(sql)?, values));
        }
        let prepared = &prepared;
        let results = self.run(STATEMENT_TIMEOUT, |client| async move {
            let requests = prepared
                .iter()
                .map(|(statement, values)| client.query(statement, values));
            send_all(requests).await
        })?;
        results.iter().map(|rows| dialect::decode(rows)).collect()
    }

    /// Returns and clears the first warning received since the last call.
    pub(super) fn take_warning(&mut self) -> Option<String> {
        self.driver.warning.take()
    }

    /// Waits for a `NOTIFY`. Returns `false` if `timeout` elapses first.
    pub(super) fn wait_for_notification(&mut self, timeout: Duration) -> Result<bool, Error> {
        if std::mem::take(&mut self.driver.has_notification) {
            return Ok(true);
        }
        let notified = poll_fn(|context| -> Poll<Result<bool, Error>> {
            while self.driver.poll(context)?.is_ready() {}
            if std::mem::take(&mut self.driver.has_notification) {
                return Poll::Ready(Ok(true));
            }
            Poll::Pending
        });
        let result = self.socket.block_on(timeout, notified);
        self.is_closed |= matches!(result, Some(Err(_)));
        result.unwrap_or(Ok(false))
    }
}

impl Sql for PgConnection {
    fn dialect(&self) -> SqlDialect {
        SqlDialect::Postgres
    }

    fn execute_many(
        &mut self,
        sql: &'static str,
        rows: &[Vec<Param<'_>>],
    ) -> Result<Vec<Execution>, Error> {
        let statement = &self.prepare(sql)?;
        let results = self.run(STATEMENT_TIMEOUT, |client| async move {
            let execute = |params| async move {
                let mut stream = pin!(client.query_raw(statement, params).await?);
                let rows: Vec<_> = stream.as_mut().try_collect().await?;
                Ok::<_, PgError>((rows, stream.rows_affected().unwrap_or(0)))
            };
            send_all(rows.iter().map(execute)).await
        })?;
        let decode = |(rows, affected): (Vec<_>, u64)| {
            dialect::decode(&rows).map(|rows| Execution { rows, affected })
        };
        results.into_iter().map(decode).collect()
    }
}

/// Sends the requests in one round trip and waits for all responses. Returns the first error,
/// because later statements fail as a consequence of it.
async fn send_all<T, F: Future<Output = Result<T, PgError>>>(
    requests: impl Iterator<Item = F>,
) -> Result<Vec<T>, PgError> {
    // Each request is sent when it is first polled, and `FuturesOrdered` polls in order.
    let requests: FuturesOrdered<F> = requests.collect();
    requests.collect::<Vec<_>>().await.into_iter().collect()
}

/// Returns an error's message without the "db error" prefix.
pub(super) fn error_message(error: &PgError) -> String {
    if let Some(db_error) = error.as_db_error() {
        return db_error.message().to_owned();
    }
    error.source().unwrap_or(error).to_string()
}

/// Classifies a PostgreSQL error by its SQLSTATE.
fn convert_error(error: &PgError) -> Error {
    use ErrorKind::{Full, InUse, Other, Unavailable};

    let severity = error.as_db_error().and_then(DbError::parsed_severity);
    let is_io_error = error.source().is_some_and(|it| it.is::<io::Error>());
    let is_in_class = |code: &SqlState, classes: &[&str]| {
        classes.iter().any(|class| code.code().starts_with(class))
    };
    let (kind, summary) = match error.code() {
        // Authentication failures, unknown databases and invalid statements are not transient.
        Some(code) if is_in_class(code, &["28", "3D", "42"]) => {
            (Other, "PostgreSQL rejected the request")
        }
        _ if matches!(severity, Some(Severity::Fatal | Severity::Panic)) => {
            (Unavailable, "PostgreSQL terminated the connection")
        }
        Some(&SqlState::LOCK_NOT_AVAILABLE) => {
            (Unavailable, "timed out waiting for a lock in PostgreSQL")
        }
        Some(&SqlState::DISK_FULL) => (Full, "the PostgreSQL disk is full"),
        Some(&SqlState::T_R_DEADLOCK_DETECTED | &SqlState::T_R_SERIALIZATION_FAILURE) => {
            (InUse, "the transaction conflicted with another server")
        }
        Some(&SqlState::READ_ONLY_SQL_TRANSACTION) => {
            (Unavailable, "PostgreSQL has become read-only")
        }
        // 57P is operator intervention such as a shutdown, 08 a connection exception, and 53
        // insufficient resources.
        Some(code) if is_in_class(code, &["57P", "08", "53"]) => {
            (Unavailable, "PostgreSQL is unavailable")
        }
        Some(_) => (Other, "PostgreSQL rejected the request"),
        None if error.is_closed() || is_io_error => {
            (Unavailable, "the connection to PostgreSQL was lost")
        }
        None => (Other, "PostgreSQL client error"),
    };
    Error::new(kind, format!("{summary}: {}", error_message(error)))
}
