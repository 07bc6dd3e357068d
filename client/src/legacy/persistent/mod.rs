//! A client for the legacy *persistent* protocol, which sends many small requests over one
//! connection.
//!
//! The protocol has two dialects, and both are supported: plain JSON, and the format of Python's
//! jsonpickle library. Use this module in programs that already use the protocol or that need only
//! typed requests.
//!
//! ```no_run
//! use hubbub_client::legacy::persistent::PersistentOptions;
//! use serde::{Deserialize, Serialize};
//!
//! #[derive(Serialize, Deserialize, PartialEq, Debug)]
//! struct Order {
//!     id: u64,
//!     lines: Vec<String>,
//! }
//!
//! # async_std::task::block_on(async {
//! # let addr = "127.0.0.1:7411";
//! let connection = PersistentOptions::new(addr).connect().await?;
//! let order = Order { id: 7, lines: vec!["two of these".into()] };
//! let echoed: Order = connection.call("echo", &order).await?;
//! assert_eq!(echoed, order);
//! connection.ping().await?;
//! connection.close().await?;
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! # }).unwrap();
//! ```
//!
//! Requests on one connection are processed one at a time, in order. Pings keep an idle connection
//! open ([`PersistentOptions::keep_alive`]). There is no automatic reconnection: once the
//! connection is lost, requests fail with [`crate::Error::Disconnected`].

mod framed;

use crate::transport::addresses::{TLS, has_port};
use crate::{Error as ClientError, rt};
use framed::Framed;
use futures::channel::oneshot;
use futures::future::{FutureExt, select};
use futures::lock::Mutex;
use hubbub_shared::legacy::persistent::classes::{DEFAULT_MODULE_PREFIX, is_module_prefix};
use hubbub_shared::legacy::persistent::{CLOSE, Dialect, OPEN, PING, RESERVED_NAMES, SHUTDOWN};
use hubbub_shared::names::quote;
use hubbub_shared::{DEFAULT_CLIENT_ADDR, clock};
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

/// An error returned by a persistent-protocol operation.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The server responded with an error. The connection stays open, unless opening it failed or a
    /// frame was too large.
    #[error("{description} ({code})")]
    Rejected {
        /// An HTTP status code, such as 404 if the service has no provider, 408 if the response
        /// timed out, or 503 if its providers have disconnected.
        code: u16,
        /// A human-readable description of the error.
        description: String,
    },
    /// A connection failure, a timeout, an invalid argument or an invalid response.
    #[error(transparent)]
    Client(#[from] ClientError),
}

impl Error {
    fn disconnected(reason: impl Into<String>) -> Self {
        Error::Client(ClientError::disconnected(reason))
    }

    fn bad_reply(message: impl fmt::Display) -> Self {
        Error::Client(ClientError::BadReply(message.to_string()))
    }

    fn bad_argument(message: impl fmt::Display) -> Self {
        Error::Client(ClientError::BadArgument(message.to_string()))
    }
}

/// A builder for configuring and opening a [`PersistentClient`].
///
/// ```no_run
/// use hubbub_client::legacy::persistent::PersistentOptions;
/// use std::time::Duration;
///
/// # async_std::task::block_on(async {
/// # let addr = "127.0.0.1:7411";
/// let options = PersistentOptions::new(addr)
///     .pickle()
///     .keep_alive(Some(Duration::from_secs(5)));
/// let connection = options.connect().await?;
/// assert_eq!(connection.request("echo", [3, 5, 5]).await?.get(), "[3, 5, 5]");
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// # }).unwrap();
/// ```
#[derive(Debug, Clone)]
pub struct PersistentOptions {
    addr: String,
    dialect: Dialect,
    module_prefix: String,
    connect_timeout: Duration,
    request_timeout: Duration,
    keep_alive: Option<Duration>,
}

impl PersistentOptions {
    /// Creates the default options for connecting to `HOST:PORT` with the plain dialect.
    pub fn new(addr: impl Into<String>) -> Self {
        Self {
            addr: addr.into(),
            dialect: Dialect::Plain,
            module_prefix: DEFAULT_MODULE_PREFIX.to_owned(),
            connect_timeout: Duration::from_secs(5),
            request_timeout: Duration::from_secs(10),
            keep_alive: Some(Duration::from_secs(20)),
        }
    }

    /// Selects the jsonpickle dialect, which identifies messages by Python class instead of by
    /// name.
    pub fn pickle(mut self) -> Self {
        self.dialect = Dialect::Pickle;
        self
    }

    /// Sets the module prefix of class names in the [jsonpickle dialect](Self::pickle). Defaults to
    /// `pc_protocol.m`.
    ///
    /// With the default, request classes are in `pc_protocol.mrequests` and response classes in
    /// `pc_protocol.mresponses`.
    pub fn module_prefix(mut self, module_prefix: impl Into<String>) -> Self {
        self.module_prefix = module_prefix.into();
        self
    }

    /// Sets the timeout for connecting, including the `open` handshake. Defaults to 5 seconds.
    pub fn connect_timeout(mut self, timeout: Duration) -> Self {
        self.connect_timeout = timeout;
        self
    }

    /// Sets the timeout for one request, including the wait for earlier requests. Defaults to 10
    /// seconds.
    ///
    /// The default exceeds the hub's 5-second service timeout, so that the hub's error arrives
    /// first.
    pub fn request_timeout(mut self, timeout: Duration) -> Self {
        self.request_timeout = timeout;
        self
    }

    /// Sets how long the connection may be idle before a ping is sent. Defaults to 20 seconds;
    /// `None` disables pings.
    ///
    /// The interval must be shorter than the hub's idle timeout for this protocol, which defaults
    /// to 60 seconds.
    pub fn keep_alive(mut self, interval: Option<Duration>) -> Self {
        self.keep_alive = interval.filter(|interval| !interval.is_zero());
        self
    }

    /// Connects to the server and performs the `open` handshake.
    ///
    /// # Errors
    /// - [`Error::Rejected`] if the server rejects the client.
    /// - [`ClientError::Connect`] or [`ClientError::Timeout`] if the server is unreachable.
    /// - [`ClientError::BadArgument`] if the address has no port or uses `tls://`, or the module
    ///   prefix is invalid.
    pub async fn connect(self) -> Result<PersistentClient, Error> {
        if !has_port(&self.addr) {
            let addr = quote(&self.addr);
            let message = format!(
                "invalid address {addr}: expected HOST:PORT, such as {DEFAULT_CLIENT_ADDR}"
            );
            return Err(Error::bad_argument(message));
        }
        if self.addr.starts_with(TLS) {
            let message = "this client does not support TLS for the persistent protocol: use \
                           HOST:PORT without tls://";
            return Err(Error::bad_argument(message));
        }
        if !is_module_prefix(&self.module_prefix) {
            let module_prefix = quote(&self.module_prefix);
            return Err(Error::bad_argument(format!(
                "invalid module prefix {module_prefix}: expected a module path and a letter, such \
                 as {DEFAULT_MODULE_PREFIX}"
            )));
        }

        let timeout = self.connect_timeout;
        let opening = async {
            let connected = rt::connect(&self.addr).await;
            let stream = connected.map_err(|source| ClientError::connect(&self.addr, source))?;
            let socket_addrs = stream.local_addr().ok().zip(stream.peer_addr().ok());
            let mut framed = Framed::new(stream, self.dialect, self.module_prefix.clone());
            let opened: OpenResponse = framed.exchange(OPEN, &()).await?;
            if opened.status != "OK" {
                return Err(Error::bad_reply(format!(
                    "open: unexpected status {}",
                    quote(&opened.status)
                )));
            }
            Ok((framed, opened, socket_addrs))
        };
        let opened = rt::timeout(timeout, opening).await;
        let timed_out = || ClientError::timeout(format!("connecting to {}", self.addr), timeout);
        let (framed, opened, socket_addrs) = opened.unwrap_or_else(|| Err(timed_out().into()))?;

        let shared = Arc::new(SharedConnection {
            last_used: parking_lot::Mutex::new(clock::now()),
            framed: Mutex::new(framed),
            request_timeout: self.request_timeout,
        });
        let (stop_tx, stop_rx) = oneshot::channel();
        if let Some(interval) = self.keep_alive {
            // The task is detached, and stops when the connection is dropped.
            let pinging = Box::pin(keep_alive(Arc::downgrade(&shared), interval));
            drop(rt::spawn(select(stop_rx, pinging).map(drop)));
        }
        Ok(PersistentClient {
            shared,
            process_id: opened.process_id,
            addr: self.addr,
            socket_addrs,
            _stop_tx: stop_tx,
        })
    }
}

/// The server's response to `open`.
#[derive(Debug, Deserialize)]
struct OpenResponse {
    status: String,
    process_id: u64,
}

/// An open persistent-protocol connection.
///
/// Dropping it closes the socket. Use [`Self::close`] to notify the server first.
pub struct PersistentClient {
    shared: Arc<SharedConnection>,
    process_id: u64,
    addr: String,
    socket_addrs: Option<(SocketAddr, SocketAddr)>,
    /// Stops the keep-alive task when dropped.
    _stop_tx: oneshot::Sender<()>,
}

struct SharedConnection {
    framed: Mutex<Framed>,
    /// When the last response arrived.
    last_used: parking_lot::Mutex<Instant>,
    request_timeout: Duration,
}

impl fmt::Debug for PersistentClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connection")
            .field("addr", &self.addr)
            .field("process_id", &self.process_id)
            .finish()
    }
}

impl PersistentClient {
    /// Connects to `HOST:PORT` with the default [`PersistentOptions`].
    ///
    /// # Errors
    /// See [`PersistentOptions::connect`].
    pub async fn connect(addr: &str) -> Result<PersistentClient, Error> {
        PersistentOptions::new(addr).connect().await
    }

    /// Returns the address that was used to connect.
    pub fn addr(&self) -> &str {
        &self.addr
    }

    /// Returns the local and peer socket addresses of the connection.
    pub fn socket_addrs(&self) -> Option<(SocketAddr, SocketAddr)> {
        self.socket_addrs
    }

    /// Returns the server's process ID.
    pub fn process_id(&self) -> u64 {
        self.process_id
    }

    /// Calls a service with a typed request and response.
    ///
    /// `service` is a built-in service such as `uuid` or `normalize`, or one provided by a client.
    /// `data` is serialized directly into the frame, and the response is deserialized directly from
    /// its frame.
    ///
    /// This method is cancel-safe: if it is dropped or times out, the connection stays usable and
    /// the late response is discarded.
    ///
    /// # Errors
    /// - [`Error::Rejected`] if the server or the service responds with an error.
    /// - [`ClientError::BadReply`] if the response cannot be deserialized.
    /// - [`ClientError::BadArgument`] for the reserved names `open`, `ping`, `close` and
    ///   `shutdown`, and for names that have no jsonpickle class.
    /// - [`ClientError::Timeout`] or [`ClientError::Disconnected`] if no response arrives.
    pub async fn call<Q, A>(&self, service: &str, data: &Q) -> Result<A, Error>
    where
        Q: Serialize + ?Sized,
        A: DeserializeOwned,
    {
        if RESERVED_NAMES.contains(&service) {
            return Err(Error::bad_argument(format!(
                "{service} is not a service: use the corresponding method of Connection"
            )));
        }
        self.shared.exchange(service, data).await
    }

    /// Calls a service and returns its response as raw JSON.
    ///
    /// # Errors
    /// See [`Self::call`].
    pub async fn request(
        &self,
        service: &str,
        data: impl Serialize,
    ) -> Result<Box<RawValue>, Error> {
        self.call(service, &data).await
    }

    /// Sends a ping and waits for the response.
    ///
    /// # Errors
    /// See [`Self::call`].
    pub async fn ping(&self) -> Result<(), Error> {
        let _: IgnoredAny = self.shared.exchange(PING, &()).await?;
        Ok(())
    }

    /// Shuts down the server, which stops accepting connections and closes the existing ones.
    ///
    /// # Errors
    /// Returns [`Error::Rejected`] with code 403 if the server does not allow remote shutdown. See
    /// also [`Self::call`].
    pub async fn shutdown(&self) -> Result<(), Error> {
        let _: IgnoredAny = self.shared.exchange(SHUTDOWN, &()).await?;
        Ok(())
    }

    /// Shuts down the server, authenticating with the operator token from its data directory.
    ///
    /// # Errors
    /// Returns [`Error::Rejected`] with code 403 if the token is invalid. See also [`Self::call`].
    pub async fn shutdown_as_operator(&self, token: &str) -> Result<(), Error> {
        let _: IgnoredAny = self
            .shared
            .exchange(SHUTDOWN, &BTreeMap::from([("token", token)]))
            .await?;
        Ok(())
    }

    /// Closes the connection and waits for the server to confirm.
    ///
    /// # Errors
    /// See [`Self::call`].
    pub async fn close(self) -> Result<(), Error> {
        let _: IgnoredAny = self.shared.exchange(CLOSE, &()).await?;
        Ok(())
    }
}

impl SharedConnection {
    async fn exchange<Q, A>(&self, name: &str, data: &Q) -> Result<A, Error>
    where
        Q: Serialize + ?Sized,
        A: DeserializeOwned,
    {
        let exchange = async { self.framed.lock().await.exchange(name, data).await };
        let response = rt::timeout(self.request_timeout, exchange).await;
        *self.last_used.lock() = clock::now();
        let timed_out = || ClientError::timeout(format!("request to {name}"), self.request_timeout);
        response.unwrap_or_else(|| Err(timed_out().into()))
    }
}

/// Pings whenever the connection has been idle for `interval`, until it fails or is dropped.
async fn keep_alive(connection: Weak<SharedConnection>, interval: Duration) {
    while let Some(shared) = connection.upgrade() {
        let remaining = interval.saturating_sub(clock::since(*shared.last_used.lock()));
        if !remaining.is_zero() {
            drop(shared);
            rt::sleep(remaining).await;
            continue;
        }
        match shared.exchange::<_, IgnoredAny>(PING, &()).await {
            // These errors leave the connection usable.
            Ok(_) | Err(Error::Rejected { .. }) => {}
            Err(Error::Client(ClientError::BadReply(_) | ClientError::Timeout { .. })) => {}
            // The next request reports the error.
            Err(_) => return,
        }
    }
}
