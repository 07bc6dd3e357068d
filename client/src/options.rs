//! Connection settings.

use crate::client::Client;
use crate::connection::IDLE_CHECKS;
use crate::connection::backoff::Backoff;
use crate::connection::login::{LoginSecret, TokenSource};
use crate::error::Error;
use crate::rt;
use crate::transport::addresses::{self, TLS, has_port, is_http};
use crate::transport::http;
use crate::transport::tls::TlsSettings;
use hubbub_shared::names::quote;
use hubbub_shared::protocol::limits::MAX_HEARTBEAT_S;
use hubbub_shared::zone::ClientZone;
use hubbub_shared::{DEFAULT_CLIENT_ADDR, Fingerprint};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// A builder for configuring and connecting a [`Client`].
///
/// ```no_run
/// use hubbub_client::Options;
/// use std::time::Duration;
///
/// # async_std::task::block_on(async {
/// # let addr = "127.0.0.1:7411";
/// let options = Options::from_servers(&format!("{addr},127.0.0.1:7411"))
///     .name("deploy-bot")
///     .connect_timeout(Duration::from_secs(2))
///     .command_timeout(Duration::from_secs(10));
/// let client = options.connect().await?;
/// assert_eq!(client.name(), "deploy-bot");
/// let info = client.server_info();
/// println!("{} allows {} subscriptions", info.server, info.limits.max_subscriptions);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// # }).unwrap();
/// ```
#[derive(Debug, Clone)]
pub struct Options {
    pub(crate) servers: Vec<String>,
    pub(crate) name: Option<String>,
    pub(crate) login: Option<LoginSecret>,
    pub(crate) fallback_token: Option<TokenSource>,
    pub(crate) prefer_fallback_token: bool,
    pub(crate) agent: Option<String>,
    pub(crate) zone: Option<ClientZone>,
    pub(crate) echo: bool,
    pub(crate) direct_messages: bool,
    pub(crate) connect_timeout: Duration,
    pub(crate) command_timeout: Duration,
    pub(crate) heartbeat: Option<u64>,
    pub(crate) idle_timeout: Option<Duration>,
    pub(crate) reconnect: bool,
    pub(crate) follow_redirects: bool,
    pub(crate) backoff: Backoff,
    pub(crate) queue_capacity: usize,
    pub(crate) queue_bytes: usize,
    pub(crate) tls: TlsSettings,
}

impl Options {
    /// Creates the default options for connecting to `addr`.
    ///
    /// `tls://HOST:PORT` requires TLS. `HOST:PORT` uses it if the hub is on another machine and has
    /// TLS. `http://HOST:PORT` and `https://HOST:PORT` connect over a WebSocket, which works through
    /// HTTP proxies.
    pub fn new(addr: impl Into<String>) -> Self {
        Options {
            servers: vec![addr.into()],
            name: None,
            login: None,
            fallback_token: None,
            prefer_fallback_token: false,
            agent: None,
            zone: None,
            echo: true,
            direct_messages: true,
            connect_timeout: Duration::from_secs(5),
            command_timeout: Duration::from_secs(5),
            heartbeat: Some(30),
            idle_timeout: None,
            reconnect: true,
            follow_redirects: true,
            backoff: Backoff::default(),
            queue_capacity: 100_000,
            queue_bytes: 64 << 20,
            tls: TlsSettings::default(),
        }
    }

    /// Creates the default options for a comma-separated list of addresses.
    ///
    /// The addresses are tried in order and the first successful connection is used. If an attempt
    /// is still pending after a quarter of the [connect timeout](Self::connect_timeout), the next
    /// one starts in parallel.
    pub fn from_servers(list: &str) -> Self {
        let servers = list.split(',').map(str::trim).filter(|s| !s.is_empty());
        Options {
            servers: servers.map(str::to_owned).collect(),
            ..Options::new("")
        }
    }

    /// Pins a certificate by its fingerprint, in addition to trusting the system's certificate
    /// authorities.
    ///
    /// A server logs its fingerprint at startup. For trust on first use, prompt the user with the
    /// fingerprint from [`Error::UntrustedCertificate`].
    ///
    /// ```no_run
    /// # async_std::task::block_on(async {
    /// # let text = "SHA256:0000";
    /// use hubbub_client::Options;
    ///
    /// let fingerprint = text.parse().expect("a fingerprint");
    /// let options = Options::new("tls://hub.example.org:7411").fingerprint(fingerprint);
    /// let client = options.connect().await?;
    /// # drop(client);
    /// # Ok::<(), hubbub_client::Error>(())
    /// # }).unwrap();
    /// ```
    pub fn fingerprint(mut self, fingerprint: Fingerprint) -> Self {
        self.tls.fingerprints.push(fingerprint);
        self
    }

    /// Sets a callback that decides whether to accept a certificate that is not otherwise trusted.
    ///
    /// The callback receives the server's `HOST:PORT` and the certificate's fingerprint. It must
    /// not block.
    pub fn fingerprint_verifier(
        mut self,
        verify: impl Fn(&str, Fingerprint) -> bool + Send + Sync + 'static,
    ) -> Self {
        self.tls.verifier = Some(Arc::new(verify));
        self
    }

    /// Sets the PEM-encoded certificate chain and private key for TLS client authentication.
    ///
    /// # Errors
    /// Returns [`Error::BadArgument`] if either cannot be parsed, or if the key does not match the
    /// certificate.
    pub fn client_certificate(mut self, cert_chain: &[u8], key: &[u8]) -> Result<Self, Error> {
        self.tls.set_identity(cert_chain, key)?;
        Ok(self)
    }

    /// Adapts the addresses that the hub advertises to the transport that the user configured.
    ///
    /// If any configured address uses TLS, the advertised addresses are changed to use TLS too. If
    /// any configured address uses HTTP, the advertised addresses are discarded, because connecting
    /// to them would bypass the proxy and its encryption.
    pub(crate) fn apply_transport(&self, advertised: &mut Vec<String>) {
        if self.servers.iter().any(|server| is_http(server)) {
            advertised.clear();
        } else if self.servers.iter().any(|server| server.starts_with(TLS)) {
            addresses::require_tls(advertised);
        }
    }

    /// Sets the client's name. By default, the hub assigns a name that starts with `anon-`.
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.name = Some(name.into());
        self
    }

    /// Logs in with an access token on every connection. The token is never logged or included in
    /// `Debug` output.
    ///
    /// The [operator token](hubbub_shared::run_file::TOKEN_FILE) also works,
    /// until that server restarts.
    pub fn token(mut self, token: impl Into<String>) -> Self {
        self.login = Some(LoginSecret::Token(token.into()));
        self
    }

    /// Logs in with an account name and password on every connection.
    ///
    /// The account name overrides [`Self::name`]. Programs should prefer a [token](Self::token),
    /// which can be revoked individually.
    pub fn login(mut self, name: impl Into<String>, password: impl Into<String>) -> Self {
        self.login = Some(LoginSecret::Password {
            name: name.into(),
            password: password.into(),
            code: None,
        });
        self
    }

    /// Like [`Self::login`], with the code of the account's second factor.
    ///
    /// A code works only once, so a reconnect fails. Use the connection to create a token.
    pub fn login_with_code(
        mut self,
        name: impl Into<String>,
        password: impl Into<String>,
        code: impl Into<String>,
    ) -> Self {
        self.login = Some(LoginSecret::Password {
            name: name.into(),
            password: password.into(),
            code: Some(code.into()),
        });
        self
    }

    /// Sets a callback that supplies a token when the client has no credentials and the hub
    /// restricts anonymous clients.
    ///
    /// The callback runs for each new connection and receives the socket's local and remote
    /// addresses, and the `origin` in the server's reply to `hello`. This suits the operator token,
    /// which differs between servers and changes at every start. If the callback returns `None` or
    /// the hub rejects the token, the client stays anonymous.
    pub fn fallback_token(
        mut self,
        source: impl Fn(SocketAddr, SocketAddr, &str) -> Option<String> + Send + Sync + 'static,
    ) -> Self {
        self.fallback_token = Some(TokenSource(Arc::new(source)));
        self
    }

    /// Sets whether a client without credentials uses its [fallback token](Self::fallback_token)
    /// even if the hub does not restrict anonymous clients. Defaults to `false`.
    pub fn prefer_fallback_token(mut self, prefer: bool) -> Self {
        self.prefer_fallback_token = prefer;
        self
    }

    /// Sets the user agent shown by `whois`. Defaults to this library's name and version.
    pub fn agent(mut self, agent: impl Into<String>) -> Self {
        self.agent = Some(agent.into());
        self
    }

    /// Sets the time zone, such as `Europe/Berlin`, in which the hub reads this client's times and
    /// new hours, and words its replies. `None` leaves it to the hub. Defaults to this machine's.
    pub fn time_zone(mut self, name: Option<&str>) -> Self {
        self.zone = Some(ClientZone::new(name));
        self
    }

    /// Sets whether subscriptions receive the client's own messages. Defaults to `true`.
    ///
    /// Disabling echo also disables gap detection, because the omitted messages would appear as
    /// gaps. During a replay, messages from other connections with the same name are omitted too.
    pub fn echo(mut self, echo: bool) -> Self {
        self.echo = echo;
        self
    }

    /// Clears any previously set credentials, including the fallback token.
    pub fn no_login(mut self) -> Self {
        self.login = None;
        self.fallback_token = None;
        self
    }

    /// Sets whether the client accepts direct messages. Defaults to `true`.
    ///
    /// Disable this if the program does not display them, so that they remain queued for another
    /// connection of the same user.
    pub fn direct_messages(mut self, accept: bool) -> Self {
        self.direct_messages = accept;
        self
    }

    /// Sets the timeout for one connection attempt, including the `hello` handshake. Defaults to 5
    /// seconds.
    ///
    /// When the client reconnects and has several addresses to try, the timeout starts at 1 second.
    /// It doubles after each pass over the addresses, up to this value.
    pub fn connect_timeout(mut self, timeout: Duration) -> Self {
        self.connect_timeout = timeout;
        self
    }

    /// Sets the timeout for one command, including any wait for a reconnect. Defaults to 5 seconds.
    pub fn command_timeout(mut self, timeout: Duration) -> Self {
        self.command_timeout = timeout;
        self
    }

    /// Sets the interval between the hub's heartbeats, in seconds. Defaults to 30.
    ///
    /// The hub disconnects a client that misses three heartbeats. The interval is capped at one
    /// day. `None` or zero disables heartbeats.
    pub fn heartbeat(mut self, seconds: Option<u64>) -> Self {
        self.heartbeat = seconds.filter(|s| *s > 0).map(|s| s.min(MAX_HEARTBEAT_S));
        self
    }

    /// Sets how long the client waits without receiving any data before it considers the connection
    /// dead. Defaults to five [heartbeat intervals](Self::heartbeat).
    ///
    /// The client pings the hub several times within this period. If the timeout is too short, the
    /// client may drop its connection to a hub that is merely busy.
    ///
    /// Without heartbeats or an idle timeout, the client relies on TCP to detect a dead host. That
    /// takes about 15 minutes, and may never happen on an idle connection.
    pub fn idle_timeout(mut self, timeout: Duration) -> Self {
        self.idle_timeout = Some(timeout);
        self
    }

    /// Sets whether to reconnect after losing the connection. Defaults to `true`.
    ///
    /// If disabled, losing the connection closes the client and ends all of its streams.
    pub fn reconnect(mut self, reconnect: bool) -> Self {
        self.reconnect = reconnect;
        self
    }

    /// Sets whether a server may redirect the client to another server of its cluster. Defaults to
    /// `true`.
    ///
    /// A server redirects new clients when it has more clients than its peers, is full, or is
    /// draining. [`Self::connect`] follows at most one redirect, and falls back to the original
    /// server if the target is unreachable. Disable this to connect to one specific server, which
    /// then either accepts or rejects the client.
    pub fn follow_redirects(mut self, follow_redirects: bool) -> Self {
        self.follow_redirects = follow_redirects;
        self
    }

    /// Sets the delays between reconnection rounds. Defaults to 100 ms, doubling up to 5 seconds.
    ///
    /// Each round tries all known addresses, with no backoff between them.
    pub fn backoff(mut self, backoff: Backoff) -> Self {
        self.backoff = backoff;
        self
    }

    /// Sets how many messages each [`Subscription`](crate::Subscription) buffers. Defaults to
    /// 100,000.
    ///
    /// The buffer is also limited to 64 MiB. Messages that do not fit are dropped and reported as a
    /// [`Delivery::Gap`](crate::Delivery::Gap).
    pub fn queue_capacity(mut self, messages: usize) -> Self {
        self.queue_capacity = messages.max(1);
        self
    }

    /// Returns the fallback token, if any, for the server `origin` at these local and peer addresses.
    pub(crate) fn fallback_token_for(
        &self,
        addrs: Option<(SocketAddr, SocketAddr)>,
        origin: &str,
    ) -> Option<String> {
        let (local, peer) = addrs?;
        self.fallback_token.as_ref()?.0(local, peer, origin)
    }

    /// Returns the configured idle timeout, or the default derived from the heartbeat interval.
    pub(crate) fn effective_idle_timeout(&self) -> Option<Duration> {
        self.idle_timeout.or(self
            .heartbeat
            .map(|seconds| Duration::from_secs(seconds) * IDLE_CHECKS))
    }

    /// Connects to the hub and performs the `hello` handshake.
    ///
    /// # Errors
    /// - [`Error::Connect`] or [`Error::Timeout`] if no address is reachable.
    /// - [`Error::Rejected`] if the hub rejects the client, for example because the name is taken,
    ///   the credentials are invalid or the server is full.
    /// - [`Error::UntrustedCertificate`] if the server's certificate cannot be verified.
    /// - [`Error::BadArgument`] if there is no address, or an address has no port.
    pub async fn connect(self) -> Result<Client, Error> {
        if let Some(addr) = self.servers.iter().find(|addr| !has_port(addr)) {
            let message = format!(
                "invalid address {}: expected HOST:PORT, such as {DEFAULT_CLIENT_ADDR}",
                quote(addr)
            );
            return Err(Error::BadArgument(message));
        }
        Client::open(self).await
    }

    /// Posts `text` to a monitor's ping URL on the first server, without a login. `target` is the
    /// URL's path and query.
    ///
    /// # Errors
    /// - [`Error::Rejected`] if the hub rejects the ping, for example because its key is wrong.
    /// - [`Error::BadArgument`] if there is no address, or `target` is not percent-encoded.
    /// - Those of [`Self::connect`] if the hub is unreachable.
    pub async fn ping_monitor(&self, target: &str, text: &str) -> Result<(), Error> {
        let is_encoded = target.bytes().all(|byte| byte.is_ascii_graphic());
        let Some(addr) = self.servers.first().filter(|_| is_encoded) else {
            return Err(Error::BadArgument("invalid ping URL".to_owned()));
        };
        let timeout = self.connect_timeout + self.command_timeout;
        let result = rt::timeout(timeout, http::ping(addr, self, target, text)).await;
        result.unwrap_or_else(|| Err(Error::timeout("ping", timeout)))
    }
}
