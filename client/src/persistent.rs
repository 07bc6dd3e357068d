//! Many small requests over one connection: the client side of the persistent protocol, in its plain form or in
//! that of jsonpickle. It is for programs that already use this protocol, and for those that need only typed
//! requests.
//!
//! ```no_run
//! use hubbub_client::persistent::Options;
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
//! let connection = Options::new(addr).connect().await?;
//! let order = Order { id: 7, lines: vec!["two of these".into()] };
//! let same: Order = connection.call("echo", &order).await?;
//! assert_eq!(same, order);
//! connection.ping().await?;
//! connection.close().await?;
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! # }).unwrap();
//! ```
//!
//! Requests on one connection are answered one at a time, in order. Pings keep an idle connection open
//! ([`Options::keep_alive`]). It does not reconnect: after the connection is lost, requests fail with
//! [`crate::Error::Disconnected`].

mod wire;

use crate::addresses::{has_port, TLS};
use crate::{rt, Error as ClientError};
use futures::channel::oneshot;
use futures::future::{select, Either};
use futures::lock::Mutex;
use futures::pin_mut;
use hubbub_shared::names::quote;
use hubbub_shared::persistent::classes::{is_module_prefix, MODULES};
use hubbub_shared::persistent::{Dialect, CLOSE, OPEN, RESERVED_NAMES, PING, SHUTDOWN};
use hubbub_shared::DEFAULT_CLIENT_ADDR;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};
use wire::Framed;

/// The reason why a call failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The server replied with an error. The connection stays open, unless the error is about opening it or about a
    /// frame that was too long.
    #[error("{description} ({code})")]
    Rejected {
        /// An HTTP status code: 404 if nobody offers the service, 408 if the reply took too long, 503 if the
        /// service's providers are gone.
        code: u16,
        /// One sentence.
        description: String,
    },
    /// Any other error of this library.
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

/// How to connect.
///
/// ```no_run
/// use hubbub_client::persistent::Options;
/// use std::time::Duration;
///
/// # async_std::task::block_on(async {
/// # let addr = "127.0.0.1:7411";
/// let options = Options::new(addr).pickle().keep_alive(Some(Duration::from_secs(5)));
/// let connection = options.connect().await?;
/// assert_eq!(connection.request("echo", [3, 5, 5]).await?.get(), "[3, 5, 5]");
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// # }).unwrap();
/// ```
#[derive(Debug, Clone)]
pub struct Options {
    addr: String,
    dialect: Dialect,
    module_prefix: String,
    connect_timeout: Duration,
    request_timeout: Duration,
    keep_alive: Option<Duration>,
}

impl Options {
    /// The plain form, to `HOST:DEFAULT_PORT`. All other settings have their defaults.
    pub fn new(addr: impl Into<String>) -> Self {
        Options {
            addr: addr.into(),
            dialect: Dialect::Plain,
            module_prefix: MODULES.to_owned(),
            connect_timeout: Duration::from_secs(5),
            request_timeout: Duration::from_secs(10),
            keep_alive: Some(Duration::from_secs(20)),
        }
    }

    /// Uses the form of jsonpickle: classes instead of names.
    pub fn pickle(mut self) -> Self {
        self.dialect = Dialect::Pickle;
        self
    }

    /// What comes before `requests` in the classes of requests, for [`Self::pickle`]. Default `pc_protocol.m`;
    /// responses are then in `pc_protocol.mresponses`.
    pub fn module_prefix(mut self, module_prefix: impl Into<String>) -> Self {
        self.module_prefix = module_prefix.into();
        self
    }

    /// The timeout for connecting and opening together. Default 5 s.
    pub fn connect_timeout(mut self, timeout: Duration) -> Self {
        self.connect_timeout = timeout;
        self
    }

    /// The timeout of one request, including the wait for earlier ones. Default 10 s: the hub gives a service 5 s,
    /// and its error should arrive first.
    pub fn request_timeout(mut self, timeout: Duration) -> Self {
        self.request_timeout = timeout;
        self
    }

    /// How long without a request before a ping is sent. Default 20 s. By default, a hub closes a connection of
    /// this protocol after 60 s of silence. Short intervals cost packets, and those above the hub's limit lose the
    /// connection. `None` sends no pings.
    pub fn keep_alive(mut self, interval: Option<Duration>) -> Self {
        self.keep_alive = interval.filter(|interval| !interval.is_zero());
        self
    }

    /// Connects, and opens the connection.
    ///
    /// # Errors
    /// [`Error::Rejected`] if the server refuses this client; [`ClientError::Connect`] and [`ClientError::Timeout`]
    /// if nobody answers; [`ClientError::BadArgument`] for an address without a port, or invalid modules.
    pub async fn connect(self) -> Result<Connection, Error> {
        if !has_port(&self.addr) {
            let addr = quote(&self.addr);
            let message = format!("{addr} is not an address: write HOST:PORT, such as {DEFAULT_CLIENT_ADDR}");
            return Err(Error::bad_argument(message));
        }
        if self.addr.starts_with(TLS) {
            let message = "this protocol is spoken without encryption here: write HOST:PORT without tls://";
            return Err(Error::bad_argument(message));
        }
        if !is_module_prefix(&self.module_prefix) {
            let module_prefix = quote(&self.module_prefix);
            return Err(Error::bad_argument(format!(
                "{module_prefix} cannot stand before requests: write modules and a letter, such as {MODULES}"
            )));
        }
        let timeout = self.connect_timeout;
        let opening = async {
            let connected = rt::connect(&self.addr).await;
            let stream =
                connected.map_err(|source| ClientError::Connect { addr: self.addr.clone(), source })?;
            let mut framed = Framed::new(stream, self.dialect, self.module_prefix.clone());
            let opened: OpenResponse = framed.exchange(OPEN, &()).await?;
            if opened.status != "OK" {
                return Err(Error::bad_reply(format!("open: the status is {}", quote(&opened.status))));
            }
            Ok((framed, opened))
        };
        let opened = rt::timeout(timeout, opening).await;
        let timed_out = || ClientError::Timeout { operation: format!("connecting to {}", self.addr), after: timeout };
        let (framed, opened) = opened.unwrap_or_else(|| Err(timed_out().into()))?;
        let shared = Arc::new(Shared {
            last_used: parking_lot::Mutex::new(Instant::now()),
            framed: Mutex::new(framed),
            request_timeout: self.request_timeout,
        });
        let (stop_tx, stop_rx) = oneshot::channel();
        if let Some(interval) = self.keep_alive {
            // It ends with the connection.
            drop(rt::spawn(keep_alive(Arc::downgrade(&shared), interval, stop_rx)));
        }
        Ok(Connection { shared, process_id: opened.process_id, addr: self.addr, _stop_tx: stop_tx })
    }
}

/// The server's response to `open`.
#[derive(Debug, Deserialize)]
struct OpenResponse {
    status: String,
    process_id: u64,
}

/// An open connection. Dropping it closes it; [`Self::close`] also says so to the server.
pub struct Connection {
    shared: Arc<Shared>,
    process_id: u64,
    addr: String,
    /// Ends the keep-alive task when it is dropped.
    _stop_tx: oneshot::Sender<()>,
}

struct Shared {
    framed: Mutex<Framed>,
    /// When the last response arrived.
    last_used: parking_lot::Mutex<Instant>,
    request_timeout: Duration,
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connection").field("addr", &self.addr).field("process_id", &self.process_id).finish()
    }
}

impl Connection {
    /// Connects in the plain form with default settings. See [`Options`] for others.
    ///
    /// # Errors
    /// As for [`Options::connect`].
    pub async fn connect(addr: &str) -> Result<Connection, Error> {
        Options::new(addr).connect().await
    }

    /// The address, as it was given.
    pub fn addr(&self) -> &str {
        &self.addr
    }

    /// The server's process id.
    pub fn process_id(&self) -> u64 {
        self.process_id
    }

    /// Calls a service (`uuid`, `normalize`, or one that a client offers). Both directions are typed: `data` is
    /// written straight into the frame, and the response is parsed straight out of it. A request that is dropped or
    /// times out does not harm the connection: its response is skipped.
    ///
    /// # Errors
    /// [`Error::Rejected`] if the service or the server refuses; [`ClientError::BadReply`] if the response has
    /// another type; [`ClientError::BadArgument`] for `open`, `ping`, `close` and `shutdown`, which have their own
    /// methods, and for names without a class; [`ClientError::Timeout`] and [`ClientError::Disconnected`].
    pub async fn call<Q, A>(&self, service: &str, data: &Q) -> Result<A, Error>
    where
        Q: Serialize + ?Sized,
        A: DeserializeOwned,
    {
        if RESERVED_NAMES.contains(&service) {
            return Err(Error::bad_argument(format!(
                "{service} is not a service: use the method of the connection"
            )));
        }
        self.shared.exchange(service, data).await
    }

    /// Calls a service, and returns its response as JSON.
    ///
    /// # Errors
    /// As for [`Self::call`].
    pub async fn request(&self, service: &str, data: impl Serialize) -> Result<Box<RawValue>, Error> {
        self.call(service, &data).await
    }

    /// Sends a ping, and waits for the response.
    ///
    /// # Errors
    /// As for [`Self::call`].
    pub async fn ping(&self) -> Result<(), Error> {
        let _: IgnoredAny = self.shared.exchange(PING, &()).await?;
        Ok(())
    }

    /// Asks the server to stop. It then accepts no more connections, and closes all that it has.
    ///
    /// # Errors
    /// [`Error::Rejected`] with 403 if the server does not allow it; otherwise as for [`Self::call`].
    pub async fn shutdown(&self) -> Result<(), Error> {
        let _: IgnoredAny = self.shared.exchange(SHUTDOWN, &()).await?;
        Ok(())
    }

    /// The same for an operator with the server's token.
    ///
    /// # Errors
    /// [`Error::Rejected`] with 403 if the token is wrong; otherwise as for [`Self::call`].
    pub async fn shutdown_as_operator(&self, token: &str) -> Result<(), Error> {
        let _: IgnoredAny = self.shared.exchange(SHUTDOWN, &BTreeMap::from([("token", token)])).await?;
        Ok(())
    }

    /// Closes the connection, and waits for the server's response.
    ///
    /// # Errors
    /// As for [`Self::call`].
    pub async fn close(self) -> Result<(), Error> {
        let _: IgnoredAny = self.shared.exchange(CLOSE, &()).await?;
        Ok(())
    }
}

impl Shared {
    async fn exchange<Q, A>(&self, name: &str, data: &Q) -> Result<A, Error>
    where
        Q: Serialize + ?Sized,
        A: DeserializeOwned,
    {
        let exchange = async { self.framed.lock().await.exchange(name, data).await };
        let response = rt::timeout(self.request_timeout, exchange).await;
        *self.last_used.lock() = Instant::now();
        let timed_out = || ClientError::Timeout { operation: format!("the answer of {name}"), after: self.request_timeout };
        response.unwrap_or_else(|| Err(timed_out().into()))
    }
}

/// Sends a ping after each idle interval, until the connection is dropped or lost.
async fn keep_alive(shared: Weak<Shared>, interval: Duration, mut stop_rx: oneshot::Receiver<()>) {
    loop {
        let Some(due) = shared.upgrade().map(|shared| *shared.last_used.lock() + interval) else { return };
        let remaining = due.saturating_duration_since(Instant::now());
        if remaining.is_zero() {
            let Some(shared) = shared.upgrade() else { return };
            let ping = shared.exchange::<_, IgnoredAny>(PING, &());
            pin_mut!(ping);
            match select(&mut stop_rx, ping).await {
                Either::Right((Ok(_), _)) => {}
                // The connection is still usable after each of these.
                Either::Right((Err(Error::Rejected { .. }), _)) => {}
                Either::Right((
                    Err(Error::Client(ClientError::BadReply(_) | ClientError::Timeout { .. })),
                    _,
                )) => {}
                // The next request gets the error.
                Either::Right((Err(_), _)) | Either::Left(_) => return,
            }
        } else {
            let sleep = rt::sleep(remaining);
            pin_mut!(sleep);
            if let Either::Left(_) = select(&mut stop_rx, sleep).await {
                return;
            }
        }
    }
}
