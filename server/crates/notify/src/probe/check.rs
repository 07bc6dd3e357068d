//! One check: its deadline, its connections and its outcome.

use super::error::{CheckError, is_exhaustion};
use super::socket::{self, DeadlineStream, Dialer};
use super::{CheckPlan, LocalError, Probe};
use crate::address::is_public;
use crate::tls::server_name;
use crate::transport::{TransportOptions, tls_config};
use crate::{Network, Sender};
use hubbub_shared::{Timestamp, clock};
use hubbub_tls::{ServerVerifier, Verification};
use rustls::client::Resumption;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::crypto::aws_lc_rs::kx_group::{SECP256R1, SECP384R1, X25519, X25519MLKEM768};
use rustls::pki_types::UnixTime;
use rustls::{ClientConfig, ClientConnection, StreamOwned};
use std::io::{self, Write};
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use url::Url;

/// The default time limit of [`Sender::check`], including all redirects.
pub const CHECK_TIMEOUT: Duration = Duration::from_secs(10);

const DEFAULT_TLS_PORT: u16 = 443;

/// The result of one check.
#[derive(Debug, Clone, Default)]
pub struct CheckOutcome {
    /// The cause of a failure, as a sentence without a period. It contains no secret, and is the same
    /// for each check that fails in this way. An HTTP status is never an error.
    pub error: Option<String>,
    /// The status of the response after redirects. It is also set if the body then fails.
    pub status: Option<u16>,
    /// How long the check took, including name resolution.
    pub duration: Duration,
    /// The validity period of the certificate that expires first in the verified chains of all
    /// redirects. Of a chain that is not verified, only the server's own certificate counts.
    pub certificate: Option<Range<Timestamp>>,
    /// The response's body, decompressed and decoded, at least as far as the plan needs it.
    pub body: String,
    /// Whether the body exceeded [`MAX_BODY_BYTES`](super::MAX_BODY_BYTES) before the plan's need was met.
    pub is_body_cut: bool,
    /// The answers of a name server in their text form, sorted. Names have no trailing dot.
    pub answers: Option<Vec<String>>,
}

/// The TLS settings that all checks share.
pub(crate) struct ProbeTls {
    /// Accepts any certificate whose key has signed the handshake, so that a check also learns the
    /// dates of a bad one.
    config: Arc<ClientConfig>,
    /// Judges the certificate after the handshake, before anything is sent.
    verifier: ServerVerifier,
}

impl ProbeTls {
    /// Blocks while it loads the system's certificates.
    fn load(options: &TransportOptions) -> ProbeTls {
        // rustls would also send a key share for P-384, which costs several times as much as X25519.
        let mut provider = default_provider();
        provider.kx_groups = vec![X25519MLKEM768, X25519, SECP256R1, SECP384R1];
        let mut config = tls_config(provider, ServerVerifier::new(Verification::None, &[]));
        // A resumed session would report the certificate of an earlier check.
        config.resumption = Resumption::disabled();
        ProbeTls {
            config: Arc::new(config),
            verifier: options.load_verifier(),
        }
    }
}

impl Sender {
    /// Checks `probe` once, on new connections and without a proxy. In a drill, the check fails
    /// without any I/O. The caller should hold a [permit](Sender::admit_check).
    ///
    /// Blocks for up to [`Probe::timeout`]. Only the system's resolver, which cannot be interrupted,
    /// may take longer.
    ///
    /// # Errors
    ///
    /// Fails if this system cannot make the check. A failure of the target is an outcome.
    pub fn check(&self, probe: &Probe, plan: &CheckPlan) -> Result<CheckOutcome, LocalError> {
        self.check_within(probe, plan, probe.timeout())
    }

    pub(crate) fn check_within(
        &self,
        probe: &Probe,
        plan: &CheckPlan,
        timeout: Duration,
    ) -> Result<CheckOutcome, LocalError> {
        let start = clock::now();
        let mut check = RunningCheck {
            sender: self,
            probe,
            plan,
            timeout,
            dialer: Dialer {
                deadline: start + timeout,
                spare_sockets: &self.probe_budget.spare_sockets,
            },
            redirected_to: None,
            network: Network::Any,
            outcome: CheckOutcome::default(),
        };
        let error = match (check.run(), &check.redirected_to) {
            (Ok(()), _) => None,
            (Err(CheckError::Local(error)), _) => return Err(error),
            (Err(error), Some(origin)) => Some(format!("{error}, after a redirect to {origin}")),
            (Err(error), None) => Some(error.to_string()),
        };
        Ok(CheckOutcome {
            error,
            duration: clock::since(start),
            ..check.outcome
        })
    }
}

/// The state of a check.
pub(super) struct RunningCheck<'a> {
    pub(super) sender: &'a Sender,
    pub(super) probe: &'a Probe,
    pub(super) plan: &'a CheckPlan,
    pub(super) timeout: Duration,
    pub(super) dialer: Dialer<'a>,
    /// The addresses that the next connection may use.
    network: Network,
    /// The origin of the current request, unless it is that of the probe.
    pub(super) redirected_to: Option<String>,
    pub(super) outcome: CheckOutcome,
}

impl RunningCheck<'_> {
    fn run(&mut self) -> Result<(), CheckError> {
        self.sender
            .check_may_send()
            .map_err(|_| CheckError::Drill)?;
        let url = self.probe.url().map_err(|_| CheckError::InvalidAddress)?;
        match url.scheme() {
            "http" | "https" => self.get(&url),
            "tcp" => match self.connect(&url) {
                // The server has accepted the connection. Whether its reset is seen is a race.
                Ok(_) | Err(CheckError::Reset) => Ok(()),
                Err(error) => Err(error),
            },
            "tls" => {
                // The protocol is unknown, and a server may refuse a client that names another.
                let name = url.host_str().unwrap_or_default();
                let mut stream = self.connect_tls(&url, name, Vec::new())?;
                // Keeps the check out of the server's error log.
                stream.conn.send_close_notify();
                let _ = stream.flush();
                Ok(())
            }
            "ping" if socket::is_ping_forbidden() => Err(LocalError::PingForbidden.into()),
            "ping" => {
                let result = self.dialer.ping(&resolve(&url, 0)?);
                result.map_err(|error| self.classify(error))
            }
            "dns" => self.query(&url),
            _ => Err(CheckError::InvalidAddress),
        }
    }

    pub(super) fn connect(&mut self, url: &Url) -> Result<DeadlineStream, CheckError> {
        let addresses = allowed_addresses(resolve(url, DEFAULT_TLS_PORT)?, self.network)?;
        let stream = self.dialer.connect(&addresses);
        let stream = stream.map_err(|error| self.classify(error))?;
        // A public site must not redirect the hub into the hub's own network.
        if !stream.is_private() {
            self.network = Network::Public;
        }
        Ok(stream)
    }

    /// Connects to the host of `url`, and requires a certificate for the host `name`. Offers
    /// the `protocols` by ALPN.
    pub(super) fn connect_tls(
        &mut self,
        url: &Url,
        name: &str,
        protocols: Vec<Vec<u8>>,
    ) -> Result<StreamOwned<ClientConnection, DeadlineStream>, CheckError> {
        let sender = self.sender;
        if sender.probe_tls.get().is_none() {
            // Roots that fail to load would stay missing.
            socket::require_descriptor().map_err(LocalError::from)?;
        }
        let tls = sender
            .probe_tls
            .get_or_init(|| ProbeTls::load(&sender.options));
        let name = server_name(name).map_err(|_| CheckError::InvalidAddress)?;
        let mut stream = self.connect(url)?;
        let mut connection =
            ClientConnection::new_with_alpn(tls.config.clone(), name.clone(), protocols)?;
        while connection.is_handshaking() {
            connection
                .complete_io(&mut stream)
                .map_err(|error| self.classify(error))?;
        }

        let Some([leaf, intermediates @ ..]) = connection.peer_certificates() else {
            return Err(rustls::Error::NoCertificatesPresented.into());
        };
        let now = UnixTime::since_unix_epoch(clock::timestamp().since(Timestamp::EPOCH));
        let verify = || (tls.verifier).verified_validity(leaf, intermediates, &name, now);
        let verified = (!self.probe.insecure).then(verify).transpose();
        let of_chain = verified.clone().ok().flatten();
        self.record_validity(of_chain.or_else(|| hubbub_tls::validity(leaf)));
        verified?;
        Ok(StreamOwned::new(connection, stream))
    }

    fn record_validity(&mut self, validity: Option<Range<Duration>>) {
        let validity =
            validity.map(|period| Timestamp::EPOCH + period.start..Timestamp::EPOCH + period.end);
        let seen = self.outcome.certificate.take().into_iter().chain(validity);
        self.outcome.certificate = seen.min_by_key(|period| period.end);
    }

    pub(super) fn is_overdue(&self) -> bool {
        clock::now() >= self.dialer.deadline
    }

    pub(super) fn classify(&self, error: io::Error) -> CheckError {
        CheckError::from_io(error, self.timeout)
    }
}

/// Returns the `addresses` that are in `network`, or fails if there are none.
fn allowed_addresses(
    mut addresses: Vec<SocketAddr>,
    network: Network,
) -> Result<Vec<SocketAddr>, CheckError> {
    addresses.retain(|address| network == Network::Any || is_public(address.ip()));
    if addresses.is_empty() {
        return Err(CheckError::PrivateRedirect);
    }
    Ok(addresses)
}

/// Resolves the host on this thread. A second thread could be abandoned at the deadline, but would
/// double the threads of all checks, and pile up while the name server is down.
///
/// `default_port` is for the schemes that the URL parser does not know.
pub(super) fn resolve(url: &Url, default_port: u16) -> Result<Vec<SocketAddr>, CheckError> {
    url.socket_addrs(|| Some(default_port)).or_else(|error| {
        if is_exhaustion(&error) {
            return Err(LocalError::from(error).into());
        }
        socket::require_descriptor().map_err(LocalError::from)?;
        let host = url.host_str().unwrap_or_default();
        Err(CheckError::Unresolved(host.to_owned()))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_public_addresses_follow_a_public_one() {
        let [private, public] = [[10, 0, 0, 1], [8, 8, 8, 8]].map(|ip| SocketAddr::from((ip, 80)));
        for (network, resolved, expected) in [
            (
                Network::Any,
                vec![private, public],
                Some(vec![private, public]),
            ),
            (Network::Public, vec![private, public], Some(vec![public])),
            (Network::Public, vec![private], None),
        ] {
            assert_eq!(allowed_addresses(resolved, network).ok(), expected);
        }
    }
}
