//! The options that every command takes, and what they lead to: a connection, and an operator's rights on it.

use crate::exit::Failure;
use crate::known;
use crate::logins;
use crate::output::{OutputFormat, Output};
use crate::running::{self, LiveServer};
use crate::units::parse_timeout;
use clap::Args;
use hubbub_client::{Client, Error, Fingerprint, Options};
use hubbub_shared::encoding::escape::escape_text;
use hubbub_shared::run::TOKEN_FILE;
use hubbub_shared::DEFAULT_CLIENT_ADDR;
use serde::de::DeserializeOwned;
use serde::Serialize;
use serde_json::json;
use serde_json::value::RawValue;
use std::ffi::OsString;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The hub's default port.
const DEFAULT_PORT: u16 = 7411;

/// Options that every command takes.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Options of every command")]
pub struct Globals {
    /// The hub's address, or several, separated by commas
    ///
    /// Of several, the first that answers counts. tls://HOST is connected to over TLS, and https://HOST over a WebSocket. After
    /// hubbub login SERVER, that server is the default
    #[arg(long, short = 's', env = "HUBBUB_SERVER", default_value = "127.0.0.1:7411", value_name = "ADDR")]
    #[arg(global = true, hide_env_values = true)]
    pub server: String,
    /// Your name on the hub
    #[arg(long, short = 'n', global = true, value_name = "NAME")]
    pub name: Option<String>,
    /// Read payloads as JSON, and print replies as JSON
    #[arg(long, global = true)]
    pub json: bool,
    /// Time limit [default: 5s; 30s for pub, msg, request]
    ///
    /// Such as 500ms or 2m. Most commands apply it to each step: connecting, and each answer
    #[arg(long, short = 't', global = true, value_name = "DURATION", value_parser = parse_timeout)]
    pub timeout: Option<Duration>,
    /// The server's data folder, which has the operator token [default: that of the connected server, if you
    /// run it on this machine]
    #[arg(long, env = "HUBBUB_DATA_DIR", global = true, value_name = "PATH", hide_short_help = true)]
    #[arg(hide_env_values = true)]
    pub data_dir: Option<PathBuf>,
    /// The folder in which the running servers of this machine are listed [default:
    /// $XDG_RUNTIME_DIR/hubbub, or hubbub-run-UID in the temporary directory]
    #[arg(long, env = "HUBBUB_RUN_DIR", global = true, value_name = "PATH", hide_short_help = true)]
    #[arg(hide_env_values = true)]
    pub run_dir: Option<PathBuf>,
    /// A token to log in with, instead of the login that hubbub login has saved
    #[arg(long, env = "HUBBUB_TOKEN", global = true, value_name = "TOKEN", hide_short_help = true)]
    #[arg(hide_env_values = true)]
    pub token: Option<String>,
    /// The fingerprint of the hub's certificate, for TLS if no authority vouches for it. It is remembered
    #[arg(
        long,
        env = "HUBBUB_FINGERPRINT",
        global = true,
        value_name = "SHA256:HEX",
        hide_short_help = true
    )]
    #[arg(hide_env_values = true)]
    pub fingerprint: Option<Fingerprint>,
    /// A PEM file with a certificate that proves who you are, for tls://
    #[arg(long, env = "HUBBUB_CERT", global = true, value_name = "FILE", hide_short_help = true)]
    #[arg(hide_env_values = true)]
    pub cert: Option<PathBuf>,
    /// A PEM file with the private key of --cert [default: the file of --cert]
    #[arg(long, env = "HUBBUB_KEY", global = true, value_name = "FILE", hide_short_help = true)]
    #[arg(hide_env_values = true)]
    pub key: Option<PathBuf>,
}

/// What becomes of a lost connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OnDisconnect {
    /// The command ends. Its caller can repeat it.
    Exit,
    /// The connection is made again: the command is there to listen or to serve.
    Reconnect,
}

impl Globals {
    /// Connects by these options.
    pub async fn connect(&self, on_disconnect: OnDisconnect) -> Result<Client, Failure> {
        self.connect_with(on_disconnect, |options| options).await
    }

    /// Connects by these options and some more.
    pub async fn connect_with(
        &self,
        on_disconnect: OnDisconnect,
        configure: impl FnOnce(Options) -> Options,
    ) -> Result<Client, Failure> {
        let options = configure(self.options(on_disconnect)?);
        loop {
            match options.clone().connect().await {
                Ok(client) => return Ok(client),
                Err(error) if known::prompt_for_trust(&error, &self.server)? => {}
                Err(error) => return Err(self.connect_failure(error)),
            }
        }
    }

    /// The library's options by these.
    pub fn options(&self, on_disconnect: OnDisconnect) -> Result<Options, Failure> {
        let pinned = self.fingerprint;
        let mut options = Options::from_servers(&with_default_ports(&self.server))
            .agent(concat!("hubbub ", env!("CARGO_PKG_VERSION")))
            .reconnect(on_disconnect == OnDisconnect::Reconnect)
            // Most commands show them to nobody.
            .direct_messages(false)
            // Who stays for a while goes where there is room. Who asks one thing means the server that it
            // named: `drain` and `stats` must not end up at another.
            .follow_redirects(on_disconnect == OnDisconnect::Reconnect)
            .fingerprint_verifier(move |addr, fingerprint| known::is_trusted(addr, fingerprint, pinned));
        if let Some(name) = &self.name {
            options = options.name(name);
        }
        if let Some(timeout) = self.timeout {
            options = options.connect_timeout(timeout).command_timeout(timeout);
        }
        if let Some(certificate) = &self.cert {
            let read = |path: &Path| {
                std::fs::read(path)
                    .map_err(|e| Failure::usage(format!("cannot read {}: {e}", path.display())))
            };
            let key = self.key.as_ref().unwrap_or(certificate);
            options = options.client_certificate(&read(certificate)?, &read(key)?)?;
        }
        if let Some(token) = self.login_token()? {
            options = options.token(token);
        }
        let globals = self.clone();
        Ok(options.fallback_token(move |local, peer| {
            // `--data-dir` says nothing about servers on other machines.
            let explicit_dir =
                globals.data_dir.clone().filter(|_| peer.ip().is_loopback() || peer.ip() == local.ip());
            read_token(&globals.local_data_dir((local, peer)).or(explicit_dir)?.join(TOKEN_FILE)).ok()
        }))
    }

    /// Returns the data directory of the server at the other end of a connection, if this user runs it.
    fn local_data_dir(&self, addrs: (SocketAddr, SocketAddr)) -> Option<PathBuf> {
        running::data_dir_of_peer(&self.runtime_dir(), default_data_dir(|key| std::env::var_os(key)), addrs)
    }

    /// The token that was given, or that of the saved login.
    fn login_token(&self) -> Result<Option<String>, Failure> {
        if self.token.is_some() {
            return Ok(self.token.clone());
        }
        Ok(logins::find(&with_default_ports(&self.server))?.map(|login| login.token))
    }

    /// Says what to do next where rights are missing.
    pub fn add_permission_hint(&self, mut failure: Failure) -> Failure {
        let Some(message) = failure.message.strip_prefix("not-allowed: ") else { return failure };
        let default = logins::default_server();
        let server = if self.server == default.as_deref().unwrap_or(DEFAULT_CLIENT_ADDR) {
            String::new()
        } else {
            format!(" {}", self.server)
        };
        let hint = match &self.token {
            Some(_) if message.contains("that token") => "it came from --token or HUBBUB_TOKEN".to_owned(),
            None if message.contains("that token") => {
                format!("your saved login has ended: hubbub login{server} makes a new one, hubbub logout{server} forgets it")
            }
            None if message.contains("is for admins")
                && self.login_token().is_ok_and(|saved| saved.is_some()) =>
            {
                format!("your saved login is not an admin's; if you run the server, add --data-dir with its data folder, or run hubbub logout{server}")
            }
            _ if message.contains("log in") => format!("to log in: hubbub login{server}"),
            _ if message.starts_with("you may not") => "hubbub access shows what you may do".to_owned(),
            _ => return failure,
        };
        failure.message += &format!("\n{}", escape_text(&hint));
        failure
    }

    /// Adds to a refused connection which servers run on this machine.
    pub fn connect_failure(&self, error: Error) -> Failure {
        let refused =
            matches!(&error, Error::Connect { source, .. } if source.kind() == ErrorKind::ConnectionRefused);
        let mut failure = Failure::from(error);
        if refused {
            let files = running::run_files(&self.runtime_dir());
            let ready = files.iter().filter(|run| LiveServer::from_run_file(run).is_some()).map(|run| &run.ready);
            let servers: Vec<_> =
                ready.map(|info| format!("{} at {}", escape_text(&info.name), info.client_addr)).collect();
            failure.message += &match servers.as_slice() {
                [] => "; start a server with hubbubd".to_owned(),
                servers => format!("; running here: {} (choose one with --server)", servers.join(", ")),
            };
        }
        failure
    }

    /// The addresses for a legacy protocol on the client port: those given, or the server's.
    pub fn addresses(&self, servers: Option<&str>) -> Vec<String> {
        let all = with_default_ports(servers.unwrap_or(&self.server));
        all.split(',').filter(|addr| !addr.is_empty()).map(str::to_owned).collect()
    }

    /// The folder where the servers of this machine tell of themselves.
    pub fn runtime_dir(&self) -> PathBuf {
        self.run_dir.clone().unwrap_or_else(running::runtime_dir)
    }

    /// How payloads and replies are written.
    pub fn output_format(&self, raw: bool) -> OutputFormat {
        match (self.json, raw) {
            (true, _) => OutputFormat::Json,
            (false, true) => OutputFormat::Raw,
            (false, false) => OutputFormat::Human,
        }
    }

    /// Connects, gives one command, and prints its reply: as it is with `--json`, else as `show` puts
    /// it.
    pub async fn run_command<T: DeserializeOwned>(
        &self,
        op: &str,
        args: impl Serialize,
        print: impl FnOnce(&T, &mut Output) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let client = self.connect(OnDisconnect::Exit).await?;
        self.run_command_on(client, op, args, print).await
    }

    /// The same on a connection that is there already; it is closed afterwards.
    pub async fn run_command_on<T: DeserializeOwned>(
        &self,
        client: Client,
        op: &str,
        args: impl Serialize,
        print: impl FnOnce(&T, &mut Output) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let reply: Box<RawValue> = match client.command(op, &args).await {
            Err(Error::Rejected(error)) if error.requires_login() => match self.local_operator_token(&client)? {
                Some(token) => {
                    client.login_with_token(&token).await?;
                    client.command(op, &args).await?
                }
                None => return Err(error.into()),
            },
            reply => reply?,
        };
        let mut out = Output::new();
        if self.json {
            out.json(&reply)?;
        } else {
            print(&parse_reply(&reply)?, &mut out)?;
        }
        out.flush()?;
        // The answer is printed: how the goodbye fares is of no interest any more.
        let _ = client.close().await;
        Ok(())
    }

    /// Makes the connection an operator's if this user runs the server. Elsewhere somebody must have logged in, and the
    /// hub says whether that is enough.
    pub async fn login_as_operator(&self, client: &Client) -> Result<(), Failure> {
        if let Some(token) = self.operator_token(client)? {
            let _: Box<RawValue> = client.command("login", json!({ "token": token })).await?;
        } else if self.token.is_none() && client.account().is_none() {
            let message = format!(
                "this is for admins, and you do not run the server at {} on this machine; log in with hubbub login, or \
                 give a token with --token; if you do run it, name one of its folders with --data-dir or --run-dir",
                client.addr()
            );
            return Err(Failure::usage(message));
        }
        Ok(())
    }

    /// The operator token that was given, or that lies in the data folder that was.
    pub fn explicit_token(&self) -> Result<Option<String>, Failure> {
        if let Some(token) = &self.token {
            return Ok(Some(token.clone()));
        }
        self.data_dir.as_ref().map(|dir| read_token(&dir.join(TOKEN_FILE))).transpose()
    }

    /// The operator token in the data folder that was given, or in that of the server that this client is connected to, if
    /// this user runs it on this machine. No other program is sent a token that was not given. With a given token, the
    /// client has logged in already.
    pub fn operator_token(&self, client: &Client) -> Result<Option<String>, Failure> {
        if self.token.is_some() {
            return Ok(None);
        }
        if let Some(token) = self.explicit_token()? {
            return Ok(Some(token));
        }
        self.local_operator_token(client)
    }

    /// The operator token of the server that this client is connected to, if this user runs it on this machine.
    fn local_operator_token(&self, client: &Client) -> Result<Option<String>, Failure> {
        if self.token.is_some() || client.account().is_some() {
            return Ok(None);
        }
        let data_dir = client.socket_addrs().and_then(|addrs| self.local_data_dir(addrs));
        data_dir.map(|dir| read_token(&dir.join(TOKEN_FILE))).transpose()
    }
}

/// A list of addresses, each with a port: the hub's default port where none is given.
fn with_default_ports(servers: &str) -> String {
    let normalize = |addr: &str| {
        if addr.is_empty() {
            return String::new();
        }
        for (scheme, port) in [("tls://", DEFAULT_PORT), ("https://", 443), ("http://", 80)] {
            // A URL from a browser's address bar may have a channel as its path.
            if let Some(authority) =
                addr.strip_prefix(scheme).and_then(|rest| rest.split(['/', '?', '#']).next())
            {
                return format!("{scheme}{}", with_default_port(authority, port));
            }
        }
        with_default_port(addr, DEFAULT_PORT)
    };
    servers.split(',').map(|addr| normalize(addr.trim())).collect::<Vec<_>>().join(",")
}

/// An address with a port. A port alone is one of this machine.
pub fn with_default_port(addr: &str, default: u16) -> String {
    match addr.rsplit_once(':') {
        None if !addr.is_empty() && addr.bytes().all(|byte| byte.is_ascii_digit()) => format!("127.0.0.1:{addr}"),
        // An IPv6 address has its port after a bracket.
        Some((host, _)) if !host.contains(':') || host.ends_with(']') => addr.to_owned(),
        Some(_) if !addr.starts_with('[') => format!("[{addr}]:{default}"),
        _ => format!("{addr}:{default}"),
    }
}

fn read_token(path: &Path) -> Result<String, Failure> {
    match std::fs::read_to_string(path) {
        Ok(token) if !token.trim().is_empty() => Ok(token.trim().to_owned()),
        Ok(_) => Err(Failure::usage(format!("the operator token {} is empty", path.display()))),
        Err(e) => Err(Failure::usage(format!(
            "this needs the operator token, and {} cannot be read ({e}); name the server's data folder \
             with --data-dir or HUBBUB_DATA_DIR, or log in as an admin with hubbub login",
            path.display()
        ))),
    }
}

/// The data folder of a server that was not told another, by the rules of the XDG base directories:
/// a relative path in the variable does not count.
pub fn default_data_dir(env: impl Fn(&str) -> Option<OsString>) -> Option<PathBuf> {
    xdg_dir(env, "XDG_DATA_HOME", ".local/share")
}

/// Where `hubbub` keeps what it remembers between runs.
pub fn state_dir() -> Option<PathBuf> {
    xdg_dir(|key| std::env::var_os(key), "XDG_STATE_HOME", ".local/state")
}

/// Where `hubbub` looks for its configuration.
pub fn config_dir() -> Option<PathBuf> {
    xdg_dir(|key| std::env::var_os(key), "XDG_CONFIG_HOME", ".config")
}

fn xdg_dir(env: impl Fn(&str) -> Option<OsString>, variable: &str, fallback: &str) -> Option<PathBuf> {
    let absolute = |key| env(key).map(PathBuf::from).filter(|path| path.is_absolute());
    let base = absolute(variable).or_else(|| Some(absolute("HOME")?.join(fallback)))?;
    Some(base.join("hubbub"))
}

/// Reads a reply of the hub as one of the known shapes.
pub fn parse_reply<T: DeserializeOwned>(reply: &RawValue) -> Result<T, Failure> {
    serde_json::from_str(reply.get()).map_err(|e| Error::BadReply(e.to_string()).into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::exit::Exit;

    #[test]
    fn default_port_is_added_when_missing() {
        assert_eq!(with_default_ports("alpha, beta:1,[::1]:2"), "alpha:7411,beta:1,[::1]:2");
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
    fn default_data_dir_follows_xdg() {
        let with_env = |pairs: &'static [(&str, &str)]| {
            default_data_dir(|key| pairs.iter().find(|(k, _)| *k == key).map(|(_, v)| OsString::from(v)))
        };
        assert_eq!(with_env(&[("XDG_DATA_HOME", "/d"), ("HOME", "/h")]), Some("/d/hubbub".into()));
        assert_eq!(with_env(&[("XDG_DATA_HOME", "d"), ("HOME", "/h")]), Some("/h/.local/share/hubbub".into()));
        assert_eq!(with_env(&[]), None);
    }

    #[test]
    fn unreadable_token_error_includes_hint() {
        let failure = read_token(Path::new("/nonexistent/operator.token")).expect_err("no such file");
        assert_eq!(failure.exit, Exit::Usage);
        assert!(failure.message.contains("--data-dir") && failure.message.contains("/nonexistent/"));
    }
}
