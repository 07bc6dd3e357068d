//! The configuration and the connections that all attempts share.
//!
//! A restore drill sends nothing. The server runs no dispatcher then, and `Sender::check_may_send`
//! refuses all other connections.

use crate::endpoint::PostUrl;
use crate::http::{FORM_HEADER, HttpClient, HttpOverride, PostRequest, PostResponse, encode_form};
use crate::jwt_cache::JwtCache;
use crate::probe::{Budget, ProbeTls};
use crate::quota::ConnectionLimit;
use crate::smtp::Relay;
use crate::transport::TransportOptions;
use crate::{
    Invalid, Link, Network, OutboundMessage, OutboundProxy, Providers, SendOutcome, VapidKey,
};
use parking_lot::Mutex;
use std::cell::Cell;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

/// The longest that [`Sender::send`] blocks.
pub const SEND_TIMEOUT: Duration = Duration::from_secs(15);

/// Returns `true` if an attempt that took `latency` has run into [`SEND_TIMEOUT`].
pub fn is_timeout(latency: Duration) -> bool {
    // The timeout of a socket may end a little early.
    latency + Duration::from_secs(1) >= SEND_TIMEOUT
}

/// Pushover may refuse an address that has more requests open.
const MAX_PUSHOVER_CONNECTIONS: usize = 2;

/// The credentials and permissions of one delivery.
#[derive(Clone, Copy)]
pub struct Context<'a> {
    pub network: Network,
    /// The route's webhook secret, from [`new_signing_secret`](crate::new_signing_secret).
    pub signing_secret: Option<&'a str>,
    /// The hub's identity for Web Push.
    pub vapid: Option<&'a VapidKey>,
    pub providers: &'a Providers,
}

/// The configuration of a [`Sender`].
#[derive(Clone, Default)]
pub struct SenderConfig {
    /// The hub's public URL, without a trailing slash, if the operator has configured one.
    pub base_url: Option<String>,
    /// The URL of this server's listener. Links use it if there is no `base_url`.
    pub local_url: String,
    pub proxy: Option<OutboundProxy>,
    pub http_override: Option<HttpOverride>,
    /// Whether the hub runs a restore drill, in which every attempt fails without any I/O.
    pub is_drill: bool,
}

/// Sends notifications, and holds the connections that they share.
pub struct Sender {
    pub settings: SenderConfig,
    pub(crate) http: HttpClient,
    pub(crate) options: TransportOptions,
    /// The client for the mail relay that was used last.
    relay: Mutex<Option<Arc<Relay>>>,
    pub(crate) pushover_connections: ConnectionLimit,
    pub(crate) jwt_cache: JwtCache,
    pub(crate) probe_tls: OnceLock<ProbeTls>,
    pub(crate) probe_budget: Budget,
}

/// Everything that a target needs to make one attempt.
pub(crate) struct SendAttempt<'a> {
    pub(crate) sender: &'a Sender,
    pub(crate) notification: &'a OutboundMessage,
    pub(crate) context: Context<'a>,
    pub(crate) deadline: Instant,
    /// See [`Target::is_private`](crate::Target::is_private).
    pub(crate) is_private: bool,
    /// Set if the service has answered 413.
    pub(crate) is_too_large: Cell<bool>,
}

/// How a chat service is sent text and links.
pub(crate) struct ChatSyntax {
    /// Keeps the service from interpreting markup and mentions.
    pub(crate) escape: fn(&str) -> String,
    pub(crate) link: fn(&Link) -> String,
}

impl Sender {
    /// Creates a sender. This performs no I/O: the system's root certificates are loaded on first
    /// use.
    pub fn new(settings: SenderConfig) -> Sender {
        let options = TransportOptions {
            timeout: SEND_TIMEOUT,
            extra_roots: Vec::new(),
            proxy: settings.proxy.clone(),
        };
        Sender::with_options(settings, options)
    }

    pub(crate) fn with_options(settings: SenderConfig, options: TransportOptions) -> Sender {
        Sender {
            http: HttpClient::new(options.clone(), settings.http_override),
            settings,
            options,
            relay: Mutex::default(),
            pushover_connections: ConnectionLimit::new(MAX_PUSHOVER_CONNECTIONS),
            jwt_cache: JwtCache::default(),
            probe_tls: OnceLock::new(),
            probe_budget: Budget::of_process(),
        }
    }

    /// Fails during a restore drill. Every outgoing connection must call this first.
    pub(crate) fn check_may_send(&self) -> Result<(), Invalid> {
        if self.settings.is_drill {
            return Err(Invalid::new("not sent, because this is a drill"));
        }
        Ok(())
    }

    /// Returns the client for the mail relay of `providers`, or fails if there is none.
    pub(crate) fn relay(&self, providers: &Providers) -> Result<Arc<Relay>, Invalid> {
        self.check_may_send()?;
        let (url, from) = providers.mail()?;
        let mut cached = self.relay.lock();
        let relay = match cached.take() {
            Some(relay) if relay.url == *url && relay.from == *from => relay,
            _ => Relay::new(url.clone(), from.clone(), self.options.clone()).into(),
        };
        Ok(cached.insert(relay).clone())
    }

    /// Returns `true` if the mail relay accepts the hub's login and its address as a sender. This
    /// sends no mail, and blocks for up to [`SEND_TIMEOUT`].
    pub fn probe_mail(&self, providers: &Providers) -> bool {
        let relay = self.relay(providers);
        relay.is_ok_and(|relay| relay.probe().verdict == crate::Verdict::Accepted)
    }

    /// Posts a form to a provider, or sends a GET request if there is none. Fails unless the provider
    /// accepts it.
    pub(crate) fn request(
        &self,
        endpoint: &PostUrl,
        form: Option<&str>,
        deadline: Instant,
    ) -> Result<PostResponse, SendOutcome> {
        self.check_may_send()?;
        let response = self.http.post(&PostRequest {
            endpoint,
            headers: &[FORM_HEADER],
            body: form.map(str::as_bytes),
            network: Network::Any,
            hops: 1,
            deadline,
        })?;
        if response.status.is_success() {
            Ok(response)
        } else {
            Err(response.outcome())
        }
    }

    /// Returns the URL under which links to the hub are built.
    pub fn hub_url(&self) -> &str {
        self.settings
            .base_url
            .as_deref()
            .unwrap_or(&self.settings.local_url)
    }
}

impl SendAttempt<'_> {
    /// Sends a POST request. Returns the attempt's outcome as the error if there was no response.
    pub(crate) fn post(
        &self,
        endpoint: &PostUrl,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> Result<PostResponse, SendOutcome> {
        let response = self.sender.http.post(&PostRequest {
            endpoint,
            headers,
            body: Some(body),
            network: self.context.network,
            hops: self.notification.hops,
            deadline: self.deadline,
        })?;
        self.is_too_large.set(response.status == 413);
        Ok(response)
    }

    /// Like [`SendAttempt::post`], with a JSON body.
    pub(crate) fn post_json(
        &self,
        endpoint: &PostUrl,
        body: &serde_json::Value,
    ) -> Result<PostResponse, SendOutcome> {
        self.post(
            endpoint,
            &[("content-type", "application/json")],
            body.to_string().as_bytes(),
        )
    }

    /// Like [`SendAttempt::post_json`], with the members of `pictures` in place of those of `body`. If
    /// the service rejects that, as it may for a URL that it dislikes, sends `body` alone.
    pub(crate) fn post_with_pictures(
        &self,
        endpoint: &PostUrl,
        body: &serde_json::Value,
        pictures: Vec<(&str, serde_json::Value)>,
    ) -> Result<PostResponse, SendOutcome> {
        if !pictures.is_empty() {
            let mut illustrated = body.clone();
            for (name, value) in pictures {
                illustrated[name] = value;
            }
            let response = self.post_json(endpoint, &illustrated)?;
            if response.status != 400 {
                return Ok(response);
            }
        }
        self.post_json(endpoint, body)
    }

    /// Like [`SendAttempt::post`], with a form.
    pub(crate) fn post_form(
        &self,
        endpoint: &PostUrl,
        fields: &[(&str, &str)],
    ) -> Result<PostResponse, SendOutcome> {
        self.post(endpoint, &[FORM_HEADER], encode_form(fields).as_bytes())
    }

    /// Renders the notification for a chat service: the title, the body, the publisher's links and
    /// the hub's. The body is shortened until the result fits into `max_bytes`.
    pub(crate) fn chat_text(&self, max_bytes: usize, syntax: &ChatSyntax) -> String {
        let notification = self.notification;
        let hub_url = self.sender.hub_url();
        let hub_link = match notification.ack_link(hub_url) {
            Some(link) if self.is_private => format!("{}: {link}", notification.ack_label()),
            _ => notification.link(hub_url),
        };
        let links = notification.link_lines(max_bytes / 2, syntax.link);
        let links = format!("{links}\n{}", (syntax.escape)(&hub_link));

        let max_bytes = max_bytes.saturating_sub(links.len());
        let mut budget = max_bytes;
        loop {
            let text = notification.chat_text(budget);
            let escaped = (syntax.escape)(&text);
            // The title is never shortened, so it alone can exceed the budget.
            if escaped.len() <= max_bytes || text.len() > budget {
                return escaped + &links;
            }
            budget = text.len() * max_bytes / escaped.len();
        }
    }
}
