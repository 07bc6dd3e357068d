//! PostgreSQL connection URLs: `postgres://USER@HOST:PORT/DATABASE`, with the same parameters as
//! `psql`.

use super::connection::error_message;
use super::timeline::TimelineFence;
use super::tls::TlsOptions;
use parking_lot::Mutex;
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use std::collections::HashMap;
use std::ffi::OsString;
use std::fmt;
use std::net::IpAddr;
use std::path::PathBuf;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Instant;
use tokio_postgres::Config;
use tokio_postgres::config::Host as ConfigHost;

const DEFAULT_PORT: u16 = 5432;

/// The parameters of libpq that `tokio_postgres` lacks, but which are accepted with these values.
/// Another value asks for a protection that is not implemented.
const RESTRICTED_PARAMETERS: [(&str, &[&str]); 10] = [
    ("gssencmode", &["disable", "prefer"]),
    ("require_auth", &[]),
    ("requirepeer", &[]),
    ("requiressl", &["0"]),
    ("service", &[]),
    ("sslcertmode", &["allow"]),
    ("sslcompression", &["0", "1"]),
    ("sslcrl", &[]),
    ("sslcrldir", &[]),
    ("sslpassword", &[]),
];

/// The parameters of libpq that are ignored, because the hub has its own settings.
const IGNORED_PARAMETERS: [&str; 3] = [
    "client_encoding",
    "fallback_application_name",
    "keepalives_count",
];

/// A parsed connection URL, which names one database on one or more hosts.
#[derive(Debug, Clone)]
pub struct PostgresUrl {
    /// The connection parameters for `tokio_postgres`.
    pub config: Config,
    pub(super) tls: TlsOptions,
    redacted: String,
    /// Shared by the clones of this URL, and so by all connections of a server.
    pub fence: Arc<TimelineFence>,
    /// The host in use, and when it was last compared with the others.
    pub(super) chosen_host: Arc<Mutex<Option<(Host, Instant)>>>,
}

/// The address of a PostgreSQL server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Host {
    /// A host name or IP address, a port, and the `hostaddr` that replaces a lookup of the name.
    Tcp(String, u16, Option<IpAddr>),
    /// The directory of a Unix socket, and the port number in the socket's name.
    Unix(PathBuf, u16),
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Host::Tcp(name, port, _) => write!(f, "{name}:{port}"),
            Host::Unix(dir, port) => write!(f, "{}:{port}", dir.display()),
        }
    }
}

impl PostgresUrl {
    /// Returns `true` if `text` starts with a PostgreSQL URL scheme.
    pub fn has_scheme(text: &str) -> bool {
        text.starts_with("postgres://") || text.starts_with("postgresql://")
    }

    /// Returns the hosts in the order in which they are tried.
    pub fn hosts(&self) -> Vec<Host> {
        let ports = self.config.get_ports();
        let port = |n: usize| *ports.get(n).or(ports.first()).unwrap_or(&DEFAULT_PORT);
        let mut hosts = Vec::new();
        for (n, host) in self.config.get_hosts().iter().enumerate() {
            let address = self.config.get_hostaddrs().get(n).copied();
            hosts.push(match host {
                ConfigHost::Tcp(name) => Host::Tcp(name.clone(), port(n), address),
                ConfigHost::Unix(dir) => Host::Unix(dir.clone(), port(n)),
            });
        }
        if hosts.is_empty() {
            return vec![Host::Tcp("localhost".to_owned(), port(0), None)];
        }
        hosts
    }

    /// Parses a URL. As in libpq, what it omits is taken from variables such as `PGHOST`.
    pub fn parse(text: &str, environment: &[(OsString, OsString)]) -> Result<PostgresUrl, String> {
        let variable = |name: &str| {
            let (_, value) = environment.iter().find(|(key, _)| key == name)?;
            Some(value.to_string_lossy().into_owned())
        };

        if !PostgresUrl::has_scheme(text) {
            return Err("expected a URL such as postgres://USER@HOST/DATABASE".to_owned());
        }
        // Reject an unescaped `@` or `?` in the credentials, because part of the password would
        // then be displayed as the host.
        let (credentials, location) = text.split_once('@').unwrap_or_default();
        if credentials.contains('?') || location.contains('@') {
            return Err("encode @ as %40 and ? as %3F in user names and passwords".to_owned());
        }

        let (base, query) = text.split_once('?').unwrap_or((text, ""));
        // The last value of a parameter counts.
        let mut given = HashMap::new();
        let mut remaining = Vec::new();
        for pair in query.split('&').filter(|pair| !pair.is_empty()) {
            let mode = given.get("sslmode").map(String::as_str);
            let (name, value) = match pair.split_once('=') {
                // JDBC's spelling, which libpq accepts. It must not turn off verification.
                Some(("ssl", "true")) if matches!(mode, Some("verify-ca" | "verify-full")) => {
                    continue;
                }
                Some(("ssl", "true")) => ("sslmode", "require"),
                Some(parts) => parts,
                None => return Err("expected parameters of the form NAME=VALUE".to_owned()),
            };
            given.insert(decode(name), decode(value));
            remaining.push((decode(name), pair));
        }
        let has_roots = given.contains_key("sslrootcert");
        // Takes a parameter from the URL, or else from its environment variable, such as PGSSLMODE.
        let mut take = |name: &str| {
            let inherited = variable(&format!("PG{}", name.replace('_', "").to_uppercase()));
            given.remove(name).or(inherited)
        };

        for (name, accepted) in RESTRICTED_PARAMETERS {
            let value = take(name).unwrap_or_default();
            if !value.is_empty() && !accepted.contains(&value.as_str()) {
                return Err(format!(
                    "{name} asks for something that is not supported; remove it from the URL or \
                     the environment"
                ));
            }
        }
        let tls = TlsOptions::parse(&mut take, has_roots)?;
        let mut params = Vec::new();
        if let Some(value) = take("channel_binding") {
            let value = utf8_percent_encode(&value, NON_ALPHANUMERIC);
            params.push(format!("channel_binding={value}"));
        }
        let hosts = given.remove("host");
        let ports = given.remove("port");
        let base = move_hosts(base, hosts, ports, variable, &mut params);
        for (name, pair) in remaining {
            if given.contains_key(&name) && !IGNORED_PARAMETERS.contains(&name.as_str()) {
                params.push(pair.to_owned());
            }
        }

        let url = format!("{base}?{}", params.join("&"));
        let mut config: Config = url.parse().map_err(|error| error_message(&error))?;

        config.ssl_negotiation(tls.negotiation);
        if config.get_application_name().is_none() {
            config.application_name("hubbub");
        }
        if config.get_password().is_none()
            && let Some(password) = variable("PGPASSWORD")
        {
            config.password(password);
        }
        if config.get_user().is_none()
            && let Some(user) = variable("PGUSER")
        {
            config.user(user);
        }
        if config.get_dbname().is_none()
            && let Some(database) = variable("PGDATABASE")
        {
            config.dbname(database);
        }
        if config.get_hosts().is_empty() {
            for address in config.get_hostaddrs().to_vec() {
                config.host(address.to_string());
            }
        }
        Ok(PostgresUrl {
            config,
            tls,
            redacted: redact_password(text),
            fence: Arc::default(),
            chosen_host: Arc::default(),
        })
    }
}

/// Parses a URL with the environment of this process.
impl FromStr for PostgresUrl {
    type Err = String;

    fn from_str(text: &str) -> Result<PostgresUrl, String> {
        PostgresUrl::parse(text, &Vec::from_iter(std::env::vars_os()))
    }
}

/// Moves the hosts and ports of the URL `base` into `params`, and returns the rest. As in libpq, the
/// parameters `hosts` and `ports` replace them, whereas `tokio_postgres` would append those.
fn move_hosts(
    base: &str,
    hosts: Option<String>,
    ports: Option<String>,
    variable: impl Fn(&str) -> Option<String>,
    params: &mut Vec<String>,
) -> String {
    let after_scheme = base.find("://").map_or(0, |at| at + "://".len());
    let (prefix, rest) = base.split_at(base.find('@').map_or(after_scheme, |at| at + 1));
    let (addresses, database) = rest.split_once('/').unwrap_or((rest, ""));
    let (base_hosts, base_ports): (Vec<_>, Vec<_>) = addresses
        .split(',')
        .map(|address| match address.rsplit_once(':') {
            Some((host, port)) if !port.ends_with(']') => (host, port),
            _ => (address, ""),
        })
        .unzip();

    let encode = |text: &str| utf8_percent_encode(text, NON_ALPHANUMERIC).to_string();
    let or_variable = |value: String, name| {
        if value.is_empty() {
            return variable(name).unwrap_or_default();
        }
        value
    };
    let hosts = or_variable(hosts.unwrap_or(decode(&base_hosts.join(","))), "PGHOST");
    let ports = or_variable(ports.unwrap_or(base_ports.join(",")), "PGPORT");
    for host in hosts.split_terminator(',') {
        params.push(format!("host={}", encode(host.trim_matches(['[', ']']))));
    }
    params.push(format!("port={}", encode(&ports)));
    format!("{prefix}/{database}")
}

fn decode(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}

/// Replaces the password in a URL with `***`.
fn redact_password(text: &str) -> String {
    let Some((scheme, rest)) = text.split_once("://") else {
        return text.to_owned();
    };
    let mut rest = rest.to_owned();
    if let Some(at) = rest.find('@')
        && let Some(colon) = rest[..at].find(':')
    {
        rest.replace_range(colon + 1..at, "***");
    }
    let Some((base, query)) = rest.split_once('?') else {
        return format!("{scheme}://{rest}");
    };
    let pairs = query.split('&').map(|pair| {
        if pair.starts_with("password=") {
            "password=***"
        } else {
            pair
        }
    });
    format!("{scheme}://{base}?{}", pairs.collect::<Vec<_>>().join("&"))
}

/// Formats the URL with its password redacted.
impl fmt::Display for PostgresUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.redacted)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn parameters_replace_hosts_and_ports() {
        for (text, expected) in [
            ("postgres://db/x?port=5433", "db:5433"),
            (
                "postgres://u:p@localhost:1/x?host=/cloudsql/a",
                "/cloudsql/a:1",
            ),
            ("postgres://db:1?host=a,b", "a:1 b:1"),
            (
                "postgres://[::1],[::2]:2,%2Ftmp/x",
                "::1:5432 ::2:2 /tmp:5432",
            ),
            ("postgres://", "localhost:5432"),
        ] {
            let url = PostgresUrl::parse(text, &[]).unwrap();
            let hosts = Vec::from_iter(url.hosts().iter().map(ToString::to_string));
            assert_eq!(hosts.join(" "), expected);
        }
    }

    #[test]
    fn variables_supply_what_the_url_omits() {
        let environment = [("PGHOST", "other"), ("PGPORT", "1")];
        let environment = environment.map(|(name, value)| (name.into(), value.into()));
        for (text, expected) in [("postgres://", "other:1"), ("postgres://db", "db:1")] {
            let url = PostgresUrl::parse(text, &environment).unwrap();
            assert_eq!(url.hosts()[0].to_string(), expected);
        }
    }

    #[test]
    fn parses_psql_urls_and_redacts_passwords() {
        for (text, hosts, displayed) in [
            (
                "postgres://hub@db/hubbub",
                "db:5432",
                "postgres://hub@db/hubbub",
            ),
            (
                "postgresql://hub:s:3@a:1,b:2/x",
                "a:1 b:2",
                "postgresql://hub:***@a:1,b:2/x",
            ),
            (
                "postgres://hub:s/3@db/x",
                "db:5432",
                "postgres://hub:***@db/x",
            ),
            (
                "postgres://db/x?user=hub&password=s3",
                "db:5432",
                "postgres://db/x?user=hub&password=***",
            ),
            (
                "postgres:///x?host=/run/postgresql",
                "/run/postgresql:5432",
                "postgres:///x?host=/run/postgresql",
            ),
            (
                "postgres://h/x?sslmode=verify-full",
                "h:5432",
                "postgres://h/x?sslmode=verify-full",
            ),
        ] {
            let url = PostgresUrl::parse(text, &[]).unwrap();
            let actual_hosts: Vec<String> = url.hosts().iter().map(ToString::to_string).collect();
            assert_eq!(
                (actual_hosts.join(" ").as_str(), url.to_string().as_str()),
                (hosts, displayed)
            );
        }
        assert!(
            PostgresUrl::parse("postgres://hub:s@3@db/x", &[])
                .unwrap_err()
                .contains("%40")
        );
        assert!(PostgresUrl::parse("mysql://h/x", &[]).is_err());
        assert!(
            PostgresUrl::parse("postgres://h/x?colour=red", &[])
                .unwrap_err()
                .contains("colour")
        );
    }
}
