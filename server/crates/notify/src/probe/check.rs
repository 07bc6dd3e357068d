//! One check: its deadline, its connections and its outcome.

use super::error::CheckError;
use super::socket::{self, DeadlineStream};
use super::{BodyNeed, CheckPlan, LocalError, Probe};
use crate::address::is_public;
use crate::tls::server_name;
use crate::transport::{TransportOptions, tls_config};
use crate::{Network, Sender};
use hubbub_shared::{Timestamp, clock};
use hubbub_tls::{ServerVerifier, Verification};
use rustls::client::Resumption;
use rustls::client::danger::ServerCertVerifier;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::crypto::aws_lc_rs::kx_group::{SECP256R1, SECP384R1, X25519, X25519MLKEM768};
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::{ClientConfig, ClientConnection, StreamOwned};
use std::io::{self, Write};
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};
use url::Url;

/// The time limit of [`Sender::check`], including all redirects.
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
    /// The validity period of the server's certificate, whether it is trusted or not. After
    /// redirects, that of the certificate that expires first.
    pub certificate: Option<Range<Timestamp>>,
    /// Up to 1 MiB of the response's body, if the caller wants it. It is never decompressed.
    pub body: String,
    /// Whether a limit ended the reading of the body before the plan's need was met.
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
    /// Checks `probe` once, on new connections and without a proxy. In a drill, this fails without
    /// any I/O.
    ///
    /// Blocks for up to [`CHECK_TIMEOUT`]. Only the system's resolver, which cannot be interrupted,
    /// may take longer.
    pub fn check(&self, probe: &Probe, plan: &CheckPlan) -> Result<CheckOutcome, LocalError> {
        Ok(self.check_within(probe, plan.body != BodyNeed::Nothing, probe.timeout()))
    }

    pub(crate) fn check_within(
        &self,
        probe: &Probe,
        wants_body: bool,
        timeout: Duration,
    ) -> CheckOutcome {
        let start = clock::now();
        let mut check = RunningCheck {
            sender: self,
            probe,
            wants_body,
            timeout,
            deadline: start + timeout,
            redirected_to: None,
            network: Network::Any,
            outcome: CheckOutcome::default(),
        };
        let error = check.run().err().map(|error| match &check.redirected_to {
            Some(origin) => format!("{error}, after a redirect to {origin}"),
            None => error.to_string(),
        });
        CheckOutcome {
            error,
            duration: clock::since(start),
            ..check.outcome
        }
    }
}

/// The state of a check.
pub(super) struct RunningCheck<'a> {
    pub(super) sender: &'a Sender,
    pub(super) probe: &'a Probe,
    pub(super) wants_body: bool,
    pub(super) timeout: Duration,
    deadline: Instant,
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
                let mut stream = self.connect_tls(&url, url.host_str().unwrap_or_default())?;
                // Keeps the check out of the server's error log.
                stream.conn.send_close_notify();
                let _ = stream.flush();
                Ok(())
            }
            "ping" if socket::is_ping_forbidden() => Err(CheckError::PingForbidden),
            "ping" => socket::ping(&resolve(&url)?, self.deadline).map_err(|it| self.classify(it)),
            _ => Err(CheckError::InvalidAddress),
        }
    }

    pub(super) fn connect(&mut self, url: &Url) -> Result<DeadlineStream, CheckError> {
        let addresses = allowed_addresses(resolve(url)?, self.network)?;
        let stream = DeadlineStream::connect(&addresses, self.deadline);
        let stream = stream.map_err(|it| self.classify(it))?;
        // A public site must not redirect the hub into the hub's own network.
        if !stream.is_private() {
            self.network = Network::Public;
        }
        Ok(stream)
    }

    /// Connects to the host of `url`, and requires a certificate for the host `name`.
    pub(super) fn connect_tls(
        &mut self,
        url: &Url,
        name: &str,
    ) -> Result<StreamOwned<ClientConnection, DeadlineStream>, CheckError> {
        let sender = self.sender;
        let tls = sender
            .probe_tls
            .get_or_init(|| ProbeTls::load(&sender.options));
        let name = server_name(name).map_err(|_| CheckError::InvalidAddress)?;
        let mut stream = self.connect(url)?;
        let mut connection = ClientConnection::new(tls.config.clone(), name.clone())?;
        while connection.is_handshaking() {
            connection
                .complete_io(&mut stream)
                .map_err(|it| self.classify(it))?;
        }

        let Some([leaf, intermediates @ ..]) = connection.peer_certificates() else {
            return Err(rustls::Error::NoCertificatesPresented.into());
        };
        self.record_validity(leaf);
        if !self.probe.insecure {
            let now = UnixTime::since_unix_epoch(clock::timestamp().since(Timestamp::EPOCH));
            tls.verifier
                .verify_server_cert(leaf, intermediates, &name, &[], now)?;
        }
        Ok(StreamOwned::new(connection, stream))
    }

    fn record_validity(&mut self, certificate: &CertificateDer<'_>) {
        let validity = hubbub_tls::validity(certificate)
            .map(|period| Timestamp::EPOCH + period.start..Timestamp::EPOCH + period.end);
        let seen = self.outcome.certificate.take().into_iter().chain(validity);
        self.outcome.certificate = seen.min_by_key(|period| period.end);
    }

    fn classify(&self, error: io::Error) -> CheckError {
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
fn resolve(url: &Url) -> Result<Vec<SocketAddr>, CheckError> {
    // Of the schemes whose port the URL parser does not know, `tcp` has one and `ping` needs none.
    url.socket_addrs(|| Some(DEFAULT_TLS_PORT))
        .map_err(|_| CheckError::Unresolved(url.host_str().unwrap_or_default().to_owned()))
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
