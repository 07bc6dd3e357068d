//! How to connect: every setting with its default, its unit, and what extreme values cause.

use crate::addresses::{self, has_port, is_http, TLS};
use crate::backoff::Backoff;
use crate::client::Client;
use crate::connection::IDLE_CHECKS;
use crate::error::Error;
use crate::login::{Login, TokenSource};
use crate::tls::TlsSettings;
use hubbub_shared::limits::MAX_HEARTBEAT_S;
use hubbub_shared::names::quote;
use hubbub_shared::{Fingerprint, DEFAULT_CLIENT_ADDR};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// How to connect, and how to behave afterwards.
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
    pub(crate) login: Option<Login>,
    pub(crate) fallback_token: Option<TokenSource>,
    pub(crate) agent: Option<String>,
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
    /// Connects to one address, `HOST:DEFAULT_PORT`, or `tls://HOST:PORT` for an encrypted connection. `https://HOST:PORT` and
    /// `http://HOST:PORT` connect over a WebSocket, which passes HTTP proxies. All other settings have their defaults.
    pub fn new(addr: impl Into<String>) -> Self {
        Options {
            servers: vec![addr.into()],
            name: None,
            login: None,
            fallback_token: None,
            agent: None,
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

    /// Several addresses, separated by commas. They are tried in order, and the first that answers wins. If one is
    /// silent for a quarter of the [timeout](Self::connect_timeout), the next is tried in parallel.
    pub fn from_servers(list: &str) -> Self {
        let servers = list.split(',').map(str::trim).filter(|s| !s.is_empty());
        Options { servers: servers.map(str::to_owned).collect(), ..Options::new("") }
    }

    /// Trusts every hub whose certificate has this fingerprint, besides those that the system's authorities vouch for.
    /// The hub logs it when it starts. A program can also ask its user, after [`Error::UntrustedCertificate`].
    ///
    /// ```no_run
    /// # async_std::task::block_on(async {
    /// # let text = "SHA256:0000";
    /// use hubbub_client::Options;
    ///
    /// let fingerprint = text.parse().expect("a fingerprint");
    /// let client = Options::new("tls://hub.example.org:7411").fingerprint(fingerprint).connect().await?;
    /// # drop(client);
    /// # Ok::<(), hubbub_client::Error>(())
    /// # }).unwrap();
    /// ```
    pub fn fingerprint(mut self, fingerprint: Fingerprint) -> Self {
        self.tls.fingerprints.push(fingerprint);
        self
    }

    /// Has a function decide about each certificate that is unknown otherwise. It gets the hub's `HOST:DEFAULT_PORT` and the
    /// fingerprint, and must not block.
    pub fn fingerprint_verifier(mut self, verify: impl Fn(&str, Fingerprint) -> bool + Send + Sync + 'static) -> Self {
        self.tls.verifier = Some(Arc::new(verify));
        self
    }

    /// Shows the hub a certificate that proves who this client is. It and its private key are given as PEM.
    ///
    /// # Errors
    /// [`Error::BadArgument`] if they cannot be used.
    pub fn client_certificate(mut self, cert_chain: &[u8], key: &[u8]) -> Result<Self, Error> {
        self.tls.set_identity(cert_chain, key)?;
        Ok(self)
    }

    /// Adapts the addresses that a hub sent to the configured ones. If one of those uses TLS, all do. Behind an HTTP address
    /// they are dropped: they would bypass the proxy and its encryption.
    pub(crate) fn apply_transport(&self, advertised: &mut Vec<String>) {
        if self.servers.iter().any(|server| is_http(server)) {
            advertised.clear();
        } else if self.servers.iter().any(|server| server.starts_with(TLS)) {
            addresses::require_tls(advertised);
        }
    }

    /// The client's name. Without one, the hub assigns `anon-…`.
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.name = Some(name.into());
        self
    }

    /// Logs in with a token of an account, on every connection. Nothing shows the token, neither `Debug` nor the log.
    ///
    /// The operator token, which lies in the server's data folder, works too, until that server is restarted.
    pub fn token(mut self, token: impl Into<String>) -> Self {
        self.login = Some(Login::Token(token.into()));
        self
    }

    /// Logs in with the name and the password of an account, on every connection. The client has the account's name then,
    /// whatever [`Self::name`] says. For programs a [token](Self::token) is better: it can be taken back alone.
    pub fn login(mut self, name: impl Into<String>, password: impl Into<String>) -> Self {
        self.login = Some(Login::Password { name: name.into(), password: password.into() });
        self
    }

    /// Sets a function that supplies a token when the client has no login and the hub restricts anonymous clients.
    ///
    /// It is called for each new connection, with the local and the peer address. This suits the operator token, which
    /// differs between servers and changes at every start. If it returns `None`, or the hub rejects the token, the
    /// client stays anonymous.
    pub fn fallback_token(
        mut self,
        source: impl Fn(SocketAddr, SocketAddr) -> Option<String> + Send + Sync + 'static,
    ) -> Self {
        self.fallback_token = Some(TokenSource(Arc::new(source)));
        self
    }

    /// The name of this program, for `whois`. Default: this library and its version.
    pub fn agent(mut self, agent: impl Into<String>) -> Self {
        self.agent = Some(agent.into());
        self
    }

    /// Whether subscriptions receive this client's own messages. Default: yes. If not, no [`crate::Gap`] is
    /// reported, because its own messages look like gaps. Among missed messages, those of other connections with its name
    /// count as its own.
    pub fn echo(mut self, echo: bool) -> Self {
        self.echo = echo;
        self
    }

    /// Connects without a login, whatever was set before.
    pub fn no_login(mut self) -> Self {
        self.login = None;
        self.fallback_token = None;
        self
    }

    /// Whether this client takes direct messages. Default: yes. Say no if the program shows them to nobody: they then wait for
    /// another connection of that person.
    pub fn direct_messages(mut self, accept: bool) -> Self {
        self.direct_messages = accept;
        self
    }

    /// The timeout of one attempt to connect, including the hub's reply to `hello`. Default 5 s. If it is too
    /// short, distant hubs time out; if it is too long, the next address is tried late. With several addresses, a
    /// reconnecting client starts with 1 s per attempt, and doubles that in each round up to this value.
    pub fn connect_timeout(mut self, timeout: Duration) -> Self {
        self.connect_timeout = timeout;
        self
    }

    /// The timeout of one command, including the wait for a lost connection. Default 5 s.
    pub fn command_timeout(mut self, timeout: Duration) -> Self {
        self.command_timeout = timeout;
        self
    }

    /// The interval of the hub's heartbeats, in seconds. The hub closes a client that leaves three of them
    /// unanswered. Default 30, at most a day; `None` turns them off.
    pub fn heartbeat(mut self, seconds: Option<u64>) -> Self {
        self.heartbeat = seconds.filter(|s| *s > 0).map(|s| s.min(MAX_HEARTBEAT_S));
        self
    }

    /// How long the hub may be silent before the connection counts as dead. Any byte counts, and the client pings a
    /// silent hub several times before. Default: five [heartbeats](Self::heartbeat). Without heartbeats only TCP
    /// detects a dead host, after a quarter of an hour or never. If it is too short, the client gives up on a busy
    /// hub.
    pub fn idle_timeout(mut self, timeout: Duration) -> Self {
        self.idle_timeout = Some(timeout);
        self
    }

    /// Whether to reconnect if the connection is lost. Default: yes. If not, everything ends with the connection.
    pub fn reconnect(mut self, reconnect: bool) -> Self {
        self.reconnect = reconnect;
        self
    }

    /// Whether a hub may send this client to another server of its cluster when it connects. A hub does that if it
    /// has more clients than the others, is full, or is about to stop. The client then connects there before
    /// [`Self::connect`] returns, at most once, and returns if nobody answers there. Default: yes. If not, the
    /// client stays or is refused; use that if your program needs one particular server.
    pub fn follow_redirects(mut self, follow_redirects: bool) -> Self {
        self.follow_redirects = follow_redirects;
        self
    }

    /// The delays between rounds of reconnect attempts. Default: 100 ms, doubling up to 5 s. Within a round over
    /// all known addresses there is no delay.
    pub fn backoff(mut self, backoff: Backoff) -> Self {
        self.backoff = backoff;
        self
    }

    /// How many messages a [`crate::Subscription`] queues for a slow reader, up to 64 MiB. Default 100,000. Further
    /// messages are lost for this subscription, and reported as [`crate::Delivery::Gap`].
    pub fn queue_capacity(mut self, messages: usize) -> Self {
        self.queue_capacity = messages.max(1);
        self
    }

    /// The longest silence of the hub, if there is a limit.
    pub(crate) fn effective_idle_timeout(&self) -> Option<Duration> {
        self.idle_timeout.or(self.heartbeat.map(|seconds| Duration::from_secs(seconds) * IDLE_CHECKS))
    }

    /// Connects and sends `hello`.
    ///
    /// # Errors
    /// [`Error::Connect`] and [`Error::Timeout`] if no address answers, [`Error::Refused`] if the hub refuses this
    /// client (a taken name, a wrong password, a full server), [`Error::UntrustedCertificate`] if its certificate is unknown,
    /// [`Error::BadArgument`] for an address without a port.
    pub async fn connect(self) -> Result<Client, Error> {
        if self.servers.is_empty() {
            return Err(Error::BadArgument("name at least one server, as HOST:PORT".into()));
        }
        if let Some(addr) = self.servers.iter().find(|addr| !has_port(addr)) {
            let message =
                format!("{} is not an address: write HOST:PORT, such as {DEFAULT_CLIENT_ADDR}", quote(addr));
            return Err(Error::BadArgument(message));
        }
        Client::open(self).await
    }
}
