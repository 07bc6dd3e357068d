//! The global command-line options, and the methods that use them to connect and log in to a hub.

use crate::credentials::SavedLogin;
use crate::exit::Failure;
use crate::local_servers::{self, LiveServer};
use crate::operator::ServerId;
use crate::output::{OutputFormat, print_notice};
use crate::units::parse_timeout;
use crate::{credentials, known_servers, link};
use clap::Args;
use clap::builder::{StringValueParser, TypedValueParser};
use hubbub_client::{Client, DenialReason, Error, Fingerprint, Options};
use hubbub_shared::config_file;
use hubbub_shared::encoding::escape::escape_text;
use hubbub_shared::{DEFAULT_CLIENT_ADDR, DEFAULT_CLIENT_PORT, host};
use serde_json::json;
use serde_json::value::RawValue;
use std::io::ErrorKind;
use std::net::{SocketAddr, TcpStream, ToSocketAddrs, UdpSocket};
use std::path::{Path, PathBuf};
use std::time::Duration;
use url::Url;

/// How long a port may take to accept a connection before it counts as blocked by a firewall. This
/// allows for one lost SYN, which Linux repeats after a second.
const PROBE_TIMEOUT: Duration = Duration::from_millis(1500);
const OPERATOR_TOKEN_SOURCE: &str = "a data directory; check --data-dir and HUBBUB_DATA_DIR";

/// Options shared by all subcommands.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Global options")]
pub struct Globals {
    /// Hub address, or a comma-separated list of addresses
    ///
    /// A host name, HOST:PORT, or the address of the web client. Use tls://HOST to insist on TLS.
    /// Of several addresses, the first reachable one is used. After hubbub login SERVER, that
    /// server is the default
    #[arg(
        long,
        short = 's',
        env = "HUBBUB_SERVER",
        default_value = "127.0.0.1:7411",
        value_name = "ADDR"
    )]
    #[arg(global = true, hide_env_values = true)]
    pub server: String,
    /// Whether the user has chosen `server` for this command, so that no other may be used.
    #[arg(skip)]
    pub is_server_explicit: bool,
    /// Client name to connect with
    #[arg(long, short = 'n', global = true, value_name = "NAME")]
    pub name: Option<String>,
    /// Parse payloads as JSON and print JSON output
    #[arg(long, global = true)]
    pub json: bool,
    /// Timeout [default: 5s; 30s for pub, msg, request]
    ///
    /// A duration such as 500ms or 2m. Most commands apply it separately to connecting and to each
    /// reply
    #[arg(long, short = 't', global = true, value_name = "DURATION", value_parser = parse_timeout)]
    pub timeout: Option<Duration>,
    /// Server data directory, which contains the operator token [default: detected automatically if
    /// you run the server on this machine]
    #[arg(
        long,
        env = "HUBBUB_DATA_DIR",
        global = true,
        value_name = "PATH",
        hide_short_help = true
    )]
    #[arg(hide_env_values = true)]
    pub data_dir: Option<PathBuf>,
    /// Runtime directory in which local servers register [default: $XDG_RUNTIME_DIR/hubbub, or
    /// hubbub-run-UID in the temporary directory]
    #[arg(
        long,
        env = "HUBBUB_RUN_DIR",
        global = true,
        value_name = "PATH",
        hide_short_help = true
    )]
    #[arg(hide_env_values = true)]
    pub run_dir: Option<PathBuf>,
    /// Authenticate with this token instead of the credentials saved by hubbub login
    #[arg(
        long,
        env = "HUBBUB_TOKEN",
        global = true,
        value_name = "TOKEN",
        value_parser = StringValueParser::new().map(trim_token),
        hide_short_help = true
    )]
    #[arg(hide_env_values = true)]
    pub token: Option<String>,
    /// Trust the server certificate with this fingerprint, and save it for later connections
    #[arg(
        long,
        env = "HUBBUB_FINGERPRINT",
        global = true,
        value_name = "SHA256:HEX",
        hide_short_help = true
    )]
    #[arg(hide_env_values = true)]
    pub fingerprint: Option<Fingerprint>,
    /// Client certificate (PEM) to authenticate with over tls://
    #[arg(
        long,
        env = "HUBBUB_CERT",
        global = true,
        value_name = "FILE",
        hide_short_help = true
    )]
    #[arg(hide_env_values = true)]
    pub cert: Option<PathBuf>,
    /// Private key (PEM) for --cert [default: the --cert file]
    #[arg(
        long,
        env = "HUBBUB_CERT_KEY",
        global = true,
        value_name = "FILE",
        hide_short_help = true
    )]
    #[arg(hide_env_values = true)]
    pub cert_key: Option<PathBuf>,
}

/// The action to take when the connection is lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OnDisconnect {
    /// Fail the command.
    Exit,
    /// Reconnect automatically.
    Reconnect,
}

impl Globals {
    /// Connects to the hub.
    pub async fn connect(&self, on_disconnect: OnDisconnect) -> Result<Client, Failure> {
        self.connect_with(on_disconnect, |options| options).await
    }

    /// Connects to the hub after applying `configure` to the client options.
    pub async fn connect_with(
        &self,
        on_disconnect: OnDisconnect,
        configure: impl FnOnce(Options) -> Options,
    ) -> Result<Client, Failure> {
        let options = configure(self.options(on_disconnect)?);
        loop {
            match options.clone().connect().await {
                Ok(client) => {
                    self.remember_cluster(&client);
                    return Ok(client);
                }
                Err(error) if known_servers::prompt_for_trust(&error, &self.server)? => {}
                Err(error) => return Err(self.connect_failure(error)),
            }
        }
    }

    /// Builds the client options from the command line and the saved credentials.
    pub fn options(&self, on_disconnect: OnDisconnect) -> Result<Options, Failure> {
        let expected_fingerprint = self.fingerprint;
        let mut options = Options::from_servers(&self.addresses_with_fallbacks().join(","))
            .agent(concat!("hubbub ", env!("CARGO_PKG_VERSION")))
            .reconnect(on_disconnect == OnDisconnect::Reconnect)
            // Most commands do not display direct messages.
            .direct_messages(false)
            // Commands that reconnect also follow redirects to other servers. One-shot commands
            // such as `drain` and `stats` do not, because they must reach the specified server.
            .follow_redirects(on_disconnect == OnDisconnect::Reconnect)
            .fingerprint_verifier(move |addr, fingerprint| {
                known_servers::is_trusted(addr, fingerprint, expected_fingerprint)
            });

        if let Some(fingerprint) = self.fingerprint {
            options = options.fingerprint(fingerprint);
        }
        if let Some(name) = &self.name {
            options = options.name(name);
        }
        if let Some(timeout) = self.timeout {
            options = options.connect_timeout(timeout).command_timeout(timeout);
        }
        if let Some(certificate) = &self.cert {
            let read = |path: &Path| match config_file::read(path) {
                Ok(pem) => Ok(pem.into_bytes()),
                Err(error) => Err(Failure::usage(error.to_string())),
            };
            let key = read(self.cert_key.as_ref().unwrap_or(certificate))?;
            if self.cert_key.is_none() && !has_private_key(&key) {
                return Err(Failure::usage(
                    "the file of --cert has no private key; pass that with --cert-key or \
                     HUBBUB_CERT_KEY",
                ));
            }
            options = options.client_certificate(&read(certificate)?, &key)?;
        }
        if let Some(token) = self.login_token()? {
            options = options.token(token);
        }

        // If the client has no credentials and the hub restricts anonymous clients, use the
        // operator token, provided that the current user runs the server.
        let globals = self.clone();
        Ok(options.fallback_token(move |local, peer, origin| {
            let given = globals.data_dir_token(Some((local, peer)), ServerId::Origin(origin));
            let discovered = || globals.discovered_token((local, peer)).ok().flatten();
            given.ok().flatten().or_else(discovered)
        }))
    }

    /// Returns `true` if `addr` is one of the server's addresses, perhaps in another spelling.
    pub fn has_address(&self, addr: &str) -> bool {
        let normalize = |addr: &str| link::base_url(addr).replace("//localhost:", "//127.0.0.1:");
        let addresses = self.addresses(None);
        addresses
            .iter()
            .any(|own| normalize(own) == normalize(addr))
    }

    /// Returns the addresses to try. Unless the user has chosen a server, the default address is
    /// followed by those of the other servers of its hub: those that the saved login knows, and those
    /// on this machine.
    fn addresses_with_fallbacks(&self) -> Vec<String> {
        let mut addresses = self.addresses(None);
        if self.is_server_explicit {
            return addresses;
        }

        let login = self.saved_login().ok().flatten();
        let mut fallbacks = login.map(|login| login.cluster).unwrap_or_default();
        if self.has_address(DEFAULT_CLIENT_ADDR) {
            let local = local_servers::default_hub_addresses(&self.runtime_dir());
            fallbacks.extend(local.iter().map(ToString::to_string));
        }
        for addr in fallbacks {
            if !self.has_address(&addr) && !addresses.contains(&addr) {
                addresses.push(addr);
            }
        }
        addresses
    }

    /// Saves the addresses of the hub's servers with the login, so that later commands can fail over.
    pub fn remember_cluster(&self, client: &Client) {
        let cluster = cluster_addresses(client);
        // After a failover, the one server that is left lists only itself.
        if !cluster.is_empty()
            && let Ok(Some(login)) = self.saved_login()
            && login.cluster != cluster
        {
            credentials::set_cluster(&login.token, &cluster);
        }
    }

    fn saved_login(&self) -> Result<Option<SavedLogin>, Failure> {
        credentials::find(&with_default_ports(&self.server))
    }

    /// Returns the `--token` value, or else the token saved for this server.
    fn login_token(&self) -> Result<Option<String>, Failure> {
        if self.token.is_some() {
            return Ok(self.token.clone());
        }
        Ok(self.saved_login()?.map(|login| login.token))
    }

    /// If `failure` is a permission error, appends advice such as how to log in. Returns other
    /// failures unchanged.
    pub fn add_permission_hint(&self, mut failure: Failure) -> Failure {
        let Some(reason) = failure.denial else {
            return failure;
        };

        let default = credentials::default_server();
        let server = if self.server == default.as_deref().unwrap_or(DEFAULT_CLIENT_ADDR) {
            String::new()
        } else {
            format!(" {}", self.server)
        };

        let has_login = self.login_token().is_ok_and(|saved| saved.is_some());
        let hint = match reason {
            DenialReason::InvalidToken | DenialReason::AdminRequired if self.token.is_some() => {
                "the token was set by --token or HUBBUB_TOKEN".to_owned()
            }
            DenialReason::InvalidToken if !has_login => {
                return failure.with_token_source(OPERATOR_TOKEN_SOURCE);
            }
            DenialReason::InvalidToken => {
                format!(
                    "your saved login is no longer valid; run hubbub login{server} to renew it or \
                     hubbub logout{server} to remove it"
                )
            }
            DenialReason::AdminRequired if has_login => {
                format!(
                    "you are not logged in as an admin; log in as one with hubbub login{server}, \
                     or, on the server's machine, pass its --data-dir or run hubbub logout{server}"
                )
            }
            DenialReason::LoginRequired | DenialReason::AdminRequired => {
                format!("to log in, run: hubbub login{server}")
            }
            DenialReason::AccessDenied => "run hubbub access to see your permissions".to_owned(),
            _ => return failure,
        };

        failure.message += &format!("\n{}", escape_text(&hint));
        failure
    }

    /// Converts a connection error to a failure. If the connection was refused, the message lists
    /// the servers running on this machine.
    pub fn connect_failure(&self, error: Error) -> Failure {
        let refused = matches!(
            &error,
            Error::Connect { source, .. } if source.kind() == ErrorKind::ConnectionRefused
        );
        let mut failure = Failure::from(error);
        if refused && let Some(host) = host_without_port(&self.server) {
            failure.message +=
                &format!("; is the hub running? If it has a domain, use https://{host}");
        } else if refused {
            let files = local_servers::run_files(&self.runtime_dir());
            let servers: Vec<_> = files
                .iter()
                .filter(|run_file| LiveServer::from_run_file(run_file).is_some())
                .map(|run_file| &run_file.ready)
                .map(|info| format!("{} at {}", escape_text(&info.name), info.client_addr))
                .collect();
            failure.message += &match servers.as_slice() {
                [] => "; start a server with hubbubd".to_owned(),
                servers => format!(
                    "; local servers: {} (select one with --server)",
                    servers.join(", ")
                ),
            };
        }
        failure
    }

    /// Splits the comma-separated `servers` into addresses and adds default ports. If `servers` is
    /// `None`, uses the value of `--server`.
    pub fn addresses(&self, servers: Option<&str>) -> Vec<String> {
        with_default_ports(servers.unwrap_or(&self.server))
            .split(',')
            .filter(|addr| !addr.is_empty())
            .map(str::to_owned)
            .collect()
    }

    /// Returns the runtime directory in which local servers register.
    pub fn runtime_dir(&self) -> PathBuf {
        self.run_dir
            .clone()
            .unwrap_or_else(local_servers::runtime_dir)
    }

    /// Returns the output format selected by `--json` and `--raw`.
    pub fn output_format(&self, raw: bool) -> OutputFormat {
        match (self.json, raw) {
            (true, _) => OutputFormat::Json,
            (false, true) => OutputFormat::Raw,
            (false, false) => OutputFormat::Human,
        }
    }

    /// Logs in with the operator token, if one is available.
    ///
    /// Fails if no operator token is available and the client is anonymous. If the client is
    /// already logged in, the hub decides whether that login is sufficient.
    pub async fn login_as_operator(&self, client: &Client) -> Result<(), Failure> {
        let token = match (self.operator_token(client), client.account()) {
            (Err(failure), Some(account)) => {
                let account = escape_text(&account);
                print_notice(&format!("{}; continuing as {account}", failure.message));
                None
            }
            (Err(mut failure), None) => {
                failure.message += "; alternatively, log in as an admin with hubbub login";
                return Err(failure);
            }
            (Ok(token), _) => token,
        };
        if let Some(token) = token {
            log_in_with_operator_token(client, &token).await?;
        } else if self.token.is_none() && client.account().is_none() {
            let message = format!(
                "this command requires admin privileges, and you do not run the server at {} on \
                 this machine; log in with hubbub login or pass --token; if you do run it, pass \
                 its --data-dir or --run-dir",
                client.addr()
            );
            return Err(Failure::usage(message));
        }
        Ok(())
    }

    /// Logs in with the operator token if that is possible, and otherwise leaves the client as it is.
    pub async fn prefer_operator(&self, client: &Client) {
        if let Ok(Some(token)) = self.operator_token(client) {
            let _ = log_in_with_operator_token(client, &token).await;
        }
    }

    /// Returns the operator token from `--data-dir`. Without that option, returns the token of the
    /// connected server if the current user runs it on this machine.
    ///
    /// Returns `None` if `--token` is set, because the client is then already logged in.
    pub fn operator_token(&self, client: &Client) -> Result<Option<String>, Failure> {
        if self.token.is_some() {
            return Ok(None);
        }
        let origin = client.server_info().origin;
        match self.data_dir_token(client.socket_addrs(), ServerId::Origin(&origin))? {
            None => self.local_operator_token(client),
            token => Ok(token),
        }
    }

    /// Returns the operator token of the connected server, if the client is anonymous and this user
    /// runs the server on this machine.
    pub fn local_operator_token(&self, client: &Client) -> Result<Option<String>, Failure> {
        if self.token.is_some() || client.account().is_some() {
            return Ok(None);
        }
        let addrs = client.socket_addrs();
        addrs.map_or(Ok(None), |addrs| self.discovered_token(addrs))
    }
}

/// Returns the sorted addresses of the hub's servers, or none if it has only one.
pub fn cluster_addresses(client: &Client) -> Vec<String> {
    let Some((_, peer)) = client.socket_addrs() else {
        return Vec::new();
    };
    reachable_addresses(client.server_info().servers, &client.addr(), peer)
}

/// Keeps those of a hub's `addresses` that lead to it from this machine, which has reached `peer` by
/// dialing `dialed`. The others could lead to another program, which must not get the token.
fn reachable_addresses(mut addresses: Vec<String>, dialed: &str, peer: SocketAddr) -> Vec<String> {
    let is_local_peer = peer.ip().to_canonical().is_loopback();
    // A server on this machine may advertise another of its interfaces.
    let is_peer = |addr: SocketAddr| {
        let is_own_ip = || UdpSocket::bind((addr.ip(), 0)).is_ok();
        addr == peer || is_local_peer && addr.port() == peer.port() && is_own_ip()
    };
    let is_direct = |addr: &String| addr == dialed || addr.parse().is_ok_and(is_peer);
    // Through a tunnel or NAT, only a certificate can tell where an address leads.
    if !addresses.iter().any(is_direct) {
        addresses.retain(|addr| addr.starts_with("tls://"));
    }
    if !is_local_peer {
        addresses.retain(|addr| !link::is_loopback(&link::base_url(addr)));
    }
    if addresses.len() < 2 {
        return Vec::new();
    }
    addresses.sort_unstable();
    addresses
}

async fn log_in_with_operator_token(
    client: &Client,
    token: &str,
) -> Result<Box<RawValue>, Failure> {
    let reply = client.command("login", json!({ "token": token })).await;
    reply.map_err(|error| Failure::from(error).with_token_source(OPERATOR_TOKEN_SOURCE))
}

/// Removes what `$(cat FILE)` keeps of a file from Windows: a byte order mark and a carriage return.
fn trim_token(text: String) -> String {
    text.trim_start_matches('\u{feff}').trim().to_owned()
}

/// Returns the host of `server` if that is one address of another machine, written as `HOST` or
/// `tls://HOST`.
pub fn host_without_port(server: &str) -> Option<&str> {
    let host = server.strip_prefix("tls://").unwrap_or(server);
    let addr = with_default_port(host, DEFAULT_CLIENT_PORT);
    let is_local = link::is_loopback(&link::base_url(&addr));
    (!host.contains([',', '/']) && addr != host && !is_local).then_some(host)
}

/// Returns the address at which the hub of a [host without a port](host_without_port) is found,
/// and any other `server` unchanged. Blocks while it probes the ports.
///
/// An address with a saved login takes precedence. Otherwise, `tls://HOST` becomes `https://HOST`
/// if only the HTTPS port is open, as on a hub with `--domain` or behind a proxy. A bare `HOST` is
/// not probed: an attacker who opened port 7411 could then downgrade a script from HTTPS to
/// plaintext, and read its token.
pub fn locate(server: &str) -> String {
    let Some(host) = host_without_port(server) else {
        return server.to_owned();
    };
    let candidates = [
        format!("tls://{host}"),
        format!("https://{host}"),
        server.to_owned(),
    ];
    let has_login =
        |addr: &&String| matches!(credentials::find(&with_default_ports(addr)), Ok(Some(_)));
    if let Some(addr) = candidates.iter().find(has_login) {
        return addr.clone();
    }

    if host != server && !is_open(host, DEFAULT_CLIENT_PORT) && is_open(host, 443) {
        return format!("https://{host}");
    }
    server.to_owned()
}

fn is_open(host: &str, port: u16) -> bool {
    let mut addrs = with_default_port(host, port)
        .to_socket_addrs()
        .unwrap_or_default();
    addrs.any(|addr| TcpStream::connect_timeout(&addr, PROBE_TIMEOUT).is_ok())
}

/// Adds the default port to each address that lacks one. `servers` is a comma-separated list.
fn with_default_ports(servers: &str) -> String {
    let normalize = |addr: &str| {
        if addr.is_empty() {
            return String::new();
        }
        // A URL from a browser's address bar may have a channel as its path.
        match Url::parse(addr) {
            Ok(url) if url.has_host() && matches!(url.scheme(), "tls" | "https" | "http") => {
                let host = url.host_str().unwrap_or_default();
                let port = url.port_or_known_default().unwrap_or(DEFAULT_CLIENT_PORT);
                format!("{}://{host}:{port}", url.scheme())
            }
            _ => with_default_port(addr, DEFAULT_CLIENT_PORT),
        }
    };
    servers
        .split(',')
        .map(|addr| normalize(addr.trim()))
        .collect::<Vec<_>>()
        .join(",")
}

/// Adds the `default` port to `addr` if it has none. A bare port number refers to localhost.
pub fn with_default_port(addr: &str, default: u16) -> String {
    match addr.rsplit_once(':') {
        None if !addr.is_empty() && addr.bytes().all(|byte| byte.is_ascii_digit()) => {
            format!("127.0.0.1:{addr}")
        }
        // In an IPv6 address, the port follows the closing bracket.
        Some((host, _)) if !host.contains(':') || host.ends_with(']') => addr.to_owned(),
        Some(_) if !addr.starts_with('[') => format!("[{addr}]:{default}"),
        _ => format!("{addr}:{default}"),
    }
}

/// Returns the server's default data directory according to the XDG Base Directory Specification.
/// Relative paths in the environment are ignored, as the specification requires.
pub fn default_data_dir() -> Option<PathBuf> {
    Some(host::data_home()?.join("hubbub"))
}

/// Returns `true` if `pem` has a private key of any type (RFC 7468).
pub fn has_private_key(pem: &[u8]) -> bool {
    String::from_utf8_lossy(pem).contains("PRIVATE KEY-----")
}

/// Returns the directory for state that persists between invocations.
pub fn state_dir() -> Option<PathBuf> {
    Some(host::xdg_dir("XDG_STATE_HOME", ".local/state")?.join("hubbub"))
}

/// Returns the user's `hubbub` configuration directory.
pub fn config_dir() -> Option<PathBuf> {
    Some(host::xdg_dir("XDG_CONFIG_HOME", ".config")?.join("hubbub"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn login_keeps_only_the_addresses_that_lead_to_its_hub() {
        for (peer, advertised, expected) in [
            (
                "203.0.113.1:7411",
                "203.0.113.1:7411 203.0.113.2:7411 127.0.0.1:7411",
                "203.0.113.1:7411 203.0.113.2:7411",
            ),
            // A tunnel.
            ("127.0.0.1:7411", "203.0.113.1:7411 203.0.113.2:7411", ""),
            ("127.0.0.1:9000", "127.0.0.1:7411 127.0.0.1:7421", ""),
            (
                "127.0.0.1:9000",
                "tls://a:1 tls://b:1",
                "tls://a:1 tls://b:1",
            ),
            // Another address of this machine.
            (
                "127.0.0.2:7411",
                "127.0.0.1:7411 203.0.113.2:7411",
                "127.0.0.1:7411 203.0.113.2:7411",
            ),
        ] {
            let addresses = advertised.split(' ').map(String::from).collect();
            let socket_addr = peer.parse().expect("the address is valid");
            let kept = reachable_addresses(addresses, peer, socket_addr);
            assert_eq!(kept.join(" "), expected, "{peer}: {advertised}");
        }
    }

    #[test]
    fn default_port_is_added_when_missing() {
        assert_eq!(
            with_default_ports("alpha, beta:1,[::1]:2"),
            "alpha:7411,beta:1,[::1]:2"
        );
        assert_eq!(with_default_ports(""), "");
        assert_eq!(
            with_default_ports("https://a/ops,http://a,https://a:1/"),
            "https://a:443,http://a:80,https://a:1"
        );
        assert_eq!(
            with_default_ports("tls://alpha,tls://[::1]/,tls://b:1"),
            "tls://alpha:7411,tls://[::1]:7411,tls://b:1"
        );
        for (input, expected) in [
            ("alpha", "alpha:9500"),
            ("alpha:1", "alpha:1"),
            ("21050", "127.0.0.1:21050"),
            ("70000", "127.0.0.1:70000"),
            ("127.0.0.1", "127.0.0.1:9500"),
            ("::1", "[::1]:9500"),
            ("[::1]", "[::1]:9500"),
            ("[::1]:7", "[::1]:7"),
        ] {
            assert_eq!(with_default_port(input, 9500), expected);
        }
    }

    #[test]
    fn only_a_remote_host_without_a_port_is_located() {
        for server in ["hub.example", "tls://hub.example"] {
            assert_eq!(host_without_port(server), Some("hub.example"));
        }
        for server in [
            "a:1",
            "tls://a:1",
            "https://a",
            "a,b",
            "7411",
            "localhost",
            "::1",
        ] {
            assert_eq!(host_without_port(server), None, "{server}");
        }
    }
}
