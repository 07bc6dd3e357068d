//! The connection supervisor: a background task that drives the connection, reconnects when it is
//! lost, and restores the session.

use crate::client::ClientShared;
use crate::connection::backoff::{ConnectRound, ReconnectSchedule};
use crate::connection::login::LoginIdentity;
use crate::connection::race::race;
use crate::connection::{Connection, Dialer, Disconnect, is_server_specific};
use crate::error::Error;
use crate::events::Event;
use crate::options::Options;
use crate::rt;
use futures::{FutureExt, TryFutureExt, pin_mut, select_biased};
use hubbub_shared::{Code, ProtocolError, clock};
use std::sync::Arc;
use std::time::Duration;

/// Opens the initial connection, trying each configured address once, in order.
pub(crate) async fn connect(options: &Options) -> Result<Connection, Error> {
    let round = ConnectRound::initial_connection(options.connect_timeout);
    let identity = LoginIdentity {
        name: options.name.as_deref(),
        login: options.login.as_ref(),
    };
    let dialer = Dialer {
        options,
        identity,
        round,
    };
    // Do not try the next address after an error such as a bad login. Either the other servers
    // would reject the login too, or it was intended for this particular server.
    let is_fatal = |error: &Error| match error {
        Error::Rejected(rejection) => !is_server_specific(rejection),
        _ => false,
    };
    let result = dialer.connect_any(&options.servers, is_fatal).await;
    result.map_err(select_error)
}

impl Dialer<'_> {
    /// Races connection attempts to `addrs`, until one succeeds or fails with an error for which
    /// `is_fatal` returns `true`.
    async fn connect_any(
        self,
        addrs: &[String],
        is_fatal: fn(&Error) -> bool,
    ) -> Result<Connection, Vec<Error>> {
        let attempt = |addr| self.connect_with_redirect(addr).boxed();
        let candidates = addrs.iter().map(String::as_str);
        race(candidates, self.round.stagger(), attempt, is_fatal).await
    }

    /// Connects to `addr`, following at most one redirect. Falls back to `addr` if no redirect
    /// target accepts the connection.
    async fn connect_with_redirect(self, addr: &str) -> Result<Connection, Error> {
        let follow_redirects = self.options.follow_redirects;
        let redirect = match self.establish(addr, follow_redirects).await {
            Ok(connection) => return Ok(connection),
            Err(failure) if follow_redirects && !failure.alternate_servers.is_empty() => failure,
            Err(failure) => return Err(failure.error),
        };
        let alternates = &redirect.alternate_servers;
        log::debug!(
            "{addr} redirected the client to {}: {}",
            alternates.join(", "),
            redirect.error
        );
        rt::sleep(Duration::from_millis(redirect.retry_ms).min(self.round.timeout)).await;
        let mut targets: Vec<&str> = alternates.iter().map(String::as_str).collect();
        targets.retain(|other| *other != addr);
        targets.push(addr);
        let attempt = |addr| {
            let connecting = self.establish(addr, /* follow_redirects */ false);
            connecting.map_err(|failure| failure.error).boxed()
        };
        let result = race(targets, self.round.stagger(), attempt, |_| false).await;
        result.map_err(select_error)
    }
}

/// Selects the error to report after all attempts have failed.
fn select_error(mut failures: Vec<Error>) -> Error {
    // Prefer a certificate error, which the user can act on.
    if let Some(index) = failures
        .iter()
        .position(|error| matches!(error, Error::UntrustedCertificate { .. }))
    {
        return failures.swap_remove(index);
    }
    let no_servers =
        || Error::BadArgument("at least one server address is required, as HOST:PORT".into());
    failures.pop().unwrap_or_else(no_servers)
}

/// Makes `connection` the current connection and queues the commands that restore the session.
pub(crate) fn attach(shared: &ClientShared, connection: &Connection, is_first: bool) {
    let mut is_restored = false;
    shared
        .send_buffer
        .attach(connection.hello.limits.max_frame, |lines, unconfirmed| {
            let mut session = shared.session.lock();
            session.socket_addrs = connection.socket_addrs;
            is_restored = session.restore(connection.hello.clone(), &connection.addr, lines);
            session.resend_outstanding(unconfirmed, lines);
            if is_restored && !is_first {
                session.on_reconnected();
            }
        });
    if is_restored {
        shared.send_buffer.open();
    }
}

/// Keeps the client connected until it is closed or can no longer reconnect.
pub(crate) async fn run(shared: Arc<ClientShared>, mut connection: Connection) {
    let mut rounds = 0;
    loop {
        let addr = connection.addr.clone();
        let start = clock::now();
        let disconnect = connection.run(&shared).await;
        // Reset the backoff if the connection lasted longer than the maximum backoff delay.
        if clock::since(start) > shared.options.backoff.max {
            rounds = 0;
        }

        log::debug!("connection to {addr} ended: {}", disconnect.reason);
        shared.send_buffer.detach(&disconnect.reason);
        let is_closing = {
            let mut session = shared.session.lock();
            session.on_disconnected(&disconnect.reason);
            session.is_closing
        };

        let next = if is_closing || !shared.options.reconnect || shared.send_buffer.is_closed() {
            shared.send_buffer.close(&disconnect.reason);
            Err(disconnect.revocation)
        } else {
            reconnect(&shared, &addr, disconnect, &mut rounds).await
        };
        match next {
            Ok(next) => connection = next,
            Err(error) => return shared.session.lock().end(error.as_ref()),
        }
        attach(&shared, &connection, /* is_first */ false);
    }
}

/// Reconnects with backoff. Returns `Err(None)` if the client is closed in the meantime, and
/// `Err(Some(error))` if the hub rejects the login.
///
/// `rounds` carries over between calls, so that the backoff keeps growing while connections are
/// short-lived.
async fn reconnect(
    shared: &ClientShared,
    previous_addr: &str,
    disconnect: Disconnect,
    rounds: &mut u32,
) -> Result<Connection, Option<ProtocolError>> {
    let options = &shared.options;
    let (mut name, login, addresses) = {
        let session = shared.session.lock();
        let order = session.cluster_addrs.reconnect_order(
            &disconnect.alternate_servers,
            previous_addr,
            &options.servers,
            fastrand::f64(),
        );
        let name = session.requested_name().map(str::to_owned);
        (name, session.login.clone(), order)
    };
    let redirected = addresses
        .first()
        .is_some_and(|first| disconnect.alternate_servers.contains(first));
    let mut schedule = ReconnectSchedule::new(
        options.backoff,
        options.connect_timeout,
        addresses.len(),
        redirected,
        disconnect.retry_ms,
        *rounds,
    );

    let connecting = async {
        loop {
            let round = schedule.next(fastrand::f64());
            rt::sleep(round.delay).await;
            let identity = LoginIdentity {
                name: name.as_deref(),
                login: login.as_ref(),
            };
            let dialer = Dialer {
                options,
                identity,
                round,
            };
            let failures = match dialer.connect_any(&addresses, |_| false).await {
                Ok(connection) => {
                    *rounds = schedule.total_rounds();
                    return Ok(connection);
                }
                Err(failures) => failures,
            };
            if let Some(error) = failures.iter().find_map(login_rejection) {
                return Err(error.clone());
            }
            // Stop requesting a name that is taken. It belongs to another client, not to this
            // client's previous connection.
            if failures.iter().any(is_name_error) {
                name = None;
            }
            if let Some(error) = failures.last() {
                log::debug!("reconnect failed: {error}");
            }
        }
    }
    .fuse();

    let closed = shared.send_buffer.closed().fuse();
    pin_mut!(connecting, closed);
    select_biased! {
        connection = connecting => {
            connection.inspect_err(|error| close_after_rejected_login(shared, error)).map_err(Some)
        },
        () = closed => Err(None),
    }
}

fn close_after_rejected_login(shared: &ClientShared, error: &ProtocolError) {
    shared.send_buffer.close(&error.to_string());
    shared.session.lock().emit(Event::Rejected(error.clone()));
}

/// Returns the rejection if `error` is a failed login.
///
/// All servers share the same accounts. If no server accepted the client and one of them rejected
/// its login, retrying is therefore pointless.
fn login_rejection(error: &Error) -> Option<&ProtocolError> {
    match error {
        Error::Rejected(rejection) if rejection.code == Code::NotAllowed => Some(rejection),
        _ => None,
    }
}

fn is_name_error(error: &Error) -> bool {
    matches!(error.code(), Some(Code::NameTaken | Code::BadName))
}
