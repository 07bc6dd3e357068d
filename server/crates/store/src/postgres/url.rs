//! PostgreSQL connection URLs: `postgres://USER@HOST:PORT/DATABASE`, with the same parameters as
//! `psql`.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;
use tokio_postgres::Config;
use tokio_postgres::config::{Host as ConfigHost, SslMode};

const DEFAULT_PORT: u16 = 5432;

/// A parsed connection URL, which names one database on one or more hosts.
#[derive(Debug, Clone)]
pub struct PostgresUrl {
    /// The connection parameters for `tokio_postgres`.
    pub config: Config,
    /// How the server's TLS certificate is verified.
    pub verification: TlsVerification,
    redacted: String,
}

/// How a server's certificate is verified, following the `sslmode` values of `psql`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TlsVerification {
    /// Accept any certificate (`sslmode=prefer` or `require`).
    Disabled,
    /// Verify the host name and the certificate chain (`verify-full`). The path names a file of
    /// root certificates. If it is `None`, the system's root certificates are used.
    Full(Option<PathBuf>),
}

/// The address of a PostgreSQL server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Host {
    /// A host name or IP address, and a port.
    Tcp(String, u16),
    /// The directory of a Unix socket, and the port number in the socket's name.
    Unix(PathBuf, u16),
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Host::Tcp(name, port) => write!(f, "{name}:{port}"),
            Host::Unix(dir, _) => write!(f, "{}", dir.display()),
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
        let port = |n: usize| {
            ports
                .get(n)
                .or(ports.first())
                .copied()
                .unwrap_or(DEFAULT_PORT)
        };
        let host = |(n, config_host): (usize, &ConfigHost)| match config_host {
            ConfigHost::Tcp(name) => Host::Tcp(name.clone(), port(n)),
            ConfigHost::Unix(dir) => Host::Unix(dir.clone(), port(n)),
        };
        let hosts: Vec<Host> = self
            .config
            .get_hosts()
            .iter()
            .enumerate()
            .map(host)
            .collect();
        if hosts.is_empty() {
            return vec![Host::Tcp("localhost".to_owned(), port(0))];
        }
        hosts
    }
}

impl FromStr for PostgresUrl {
    type Err = String;

    fn from_str(text: &str) -> Result<PostgresUrl, String> {
        if !PostgresUrl::has_scheme(text) {
            return Err("expected a URL such as postgres://USER@HOST/DATABASE".to_owned());
        }
        // Reject an unescaped `@` or `?` in the credentials, because part of the password would
        // then be displayed as the host.
        if text.matches('@').count() > 1
            || text
                .split_once('@')
                .is_some_and(|(credentials, _)| credentials.contains('?'))
        {
            return Err("encode @ as %40 and ? as %3F in user names and passwords".to_owned());
        }

        let (base, query) = text.split_once('?').unwrap_or((text, ""));
        let mut verification = TlsVerification::Disabled;
        let mut root_cert = None;
        let mut params = Vec::new();
        for pair in query.split('&').filter(|pair| !pair.is_empty()) {
            match pair {
                "sslmode=verify-full" | "sslmode=verify-ca" => {
                    verification = TlsVerification::Full(None);
                    params.push("sslmode=require");
                }
                pair => match pair.strip_prefix("sslrootcert=") {
                    Some(path) => root_cert = Some(PathBuf::from(path.replace("%2F", "/"))),
                    None => params.push(pair),
                },
            }
        }
        if let Some(root_cert) = root_cert {
            verification =
                TlsVerification::Full(Some(root_cert).filter(|file| file.as_os_str() != "system"));
        }

        let url = if params.is_empty() {
            base.to_owned()
        } else {
            format!("{base}?{}", params.join("&"))
        };
        let mut config: Config = url.parse().map_err(|error: tokio_postgres::Error| {
            std::error::Error::source(&error).map_or_else(|| error.to_string(), ToString::to_string)
        })?;

        if config.get_application_name().is_none() {
            config.application_name("hubbub");
        }
        if config.get_password().is_none()
            && let Ok(password) = std::env::var("PGPASSWORD")
        {
            config.password(password);
        }
        if config.get_ssl_mode() == SslMode::Disable {
            verification = TlsVerification::Disabled;
        }
        Ok(PostgresUrl {
            config,
            verification,
            redacted: redact_password(text),
        })
    }
}

/// Replaces the password in a URL with `***`.
fn redact_password(text: &str) -> String {
    let Some((scheme, rest)) = text.split_once("://") else {
        return text.to_owned();
    };
    let rest = match rest
        .split_once('@')
        .and_then(|(credentials, location)| Some((credentials.split_once(':')?.0, location)))
    {
        Some((user, location)) => format!("{user}:***@{location}"),
        None => rest.to_owned(),
    };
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
                "/run/postgresql",
                "postgres:///x?host=/run/postgresql",
            ),
            (
                "postgres://h/x?sslmode=verify-full",
                "h:5432",
                "postgres://h/x?sslmode=verify-full",
            ),
        ] {
            let url: PostgresUrl = text.parse().unwrap();
            let actual_hosts: Vec<String> = url.hosts().iter().map(ToString::to_string).collect();
            assert_eq!(
                (actual_hosts.join(" ").as_str(), url.to_string().as_str()),
                (hosts, displayed)
            );
        }
        let url: PostgresUrl = "postgres://h/x?sslmode=verify-full&sslrootcert=/ca.pem"
            .parse()
            .unwrap();
        assert_eq!(
            url.verification,
            TlsVerification::Full(Some("/ca.pem".into()))
        );
        assert!(
            "postgres://hub:s@3@db/x"
                .parse::<PostgresUrl>()
                .unwrap_err()
                .contains("%40")
        );
        assert!("mysql://h/x".parse::<PostgresUrl>().is_err());
        assert!(
            "postgres://h/x?colour=red"
                .parse::<PostgresUrl>()
                .unwrap_err()
                .contains("colour")
        );
    }
}
