//! The mail relay's configuration, and the SMTP client.
//!
//! The timeout of lettre's blocking client applies to each read, so a relay that drips its replies
//! could hold a connection forever. A session is therefore a future, which the calling thread drops
//! at its deadline. That closes the socket.
//!
//! The limits are those of Microsoft 365:
//! <https://learn.microsoft.com/exchange/troubleshoot/send-emails/smtp-submission-improvements>.

use crate::endpoint::percent_decode;
use crate::outcome::redact;
use crate::quota::ConnectionLimit;
use crate::tls::SmtpStream;
use crate::transport::TransportOptions;
use crate::{SendOutcome, ServiceQuota, Verdict};
use async_std::future::timeout;
use async_std::net::TcpStream;
use base64::prelude::{BASE64_STANDARD, Engine};
use futures::executor::block_on;
use hubbub_shared::clock;
use hubbub_shared::protocol::error::{FaultySetting, ProtocolError};
use lettre::Address;
use lettre::message::Mailbox;
use lettre::transport::smtp::Error as SmtpError;
use lettre::transport::smtp::authentication::{Credentials, Mechanism};
use lettre::transport::smtp::client::AsyncSmtpConnection;
use lettre::transport::smtp::commands::{Data, Mail, Rcpt, Starttls};
use lettre::transport::smtp::extension::{ClientId, Extension};
use rustls::ClientConfig;
use std::error::Error;
use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use url::Url;

/// The maximum number of simultaneous connections to the relay. Microsoft 365 refuses a fourth.
pub(crate) const MAX_CONNECTIONS: usize = 3;

/// How long to wait for the reply to `QUIT`, which does not affect the outcome.
const QUIT_TIMEOUT: Duration = Duration::from_secs(1);

/// The permanent reply codes that demand a login or TLS (RFC 4954, section 6). They concern the
/// hub's configuration rather than one message.
const AUTHENTICATION_CODES: [u16; 4] = [530, 534, 535, 538];

/// Occurs in the permanent errors by which Microsoft 365 says that the sender's quota is used up. That
/// passes, and is no fault of the recipient.
const SENDER_QUOTA_ERROR: &str = "QuotaExceededException";

const NO_TLS: &str = "it does not offer STARTTLS, which its settings require";

/// The address and credentials of a mail relay. `Display` and `Debug` omit the credentials.
///
/// The form is `smtp[s]://[USER:PASSWORD@]HOST[:PORT][?tls=required|opportunistic|none]`. `smtp`
/// requires STARTTLS by default, except on loopback. The default port is 465 for `smtps`, 587 if
/// STARTTLS is required, and 25 otherwise.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct SmtpUrl {
    /// A name or an address, without brackets.
    host: String,
    port: u16,
    tls: TlsMode,
    /// The user name and the password.
    login: Option<(String, String)>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum TlsMode {
    /// TLS from the first byte (RFC 8314).
    Implicit,
    /// STARTTLS (RFC 3207).
    Required,
    /// STARTTLS if the relay offers it. The certificate must then be valid.
    Opportunistic,
    None,
}

impl SmtpUrl {
    pub(crate) fn user(&self) -> Option<&str> {
        self.login.as_ref().map(|(user, _)| user.as_str())
    }

    /// Returns the relay's quotas, if they are known. Microsoft 365 takes 10,000 mails a day, and
    /// silently delays those beyond 30 a minute.
    pub(crate) fn quotas(&self) -> Vec<ServiceQuota> {
        if self.host != "smtp.office365.com" {
            return Vec::new();
        }
        let quota = |period: &str, share, window| ServiceQuota {
            name: format!("mail {period}"),
            share,
            window,
        };
        vec![
            quota("day", 9_000, Duration::from_hours(24)),
            quota("minute", 20, Duration::from_mins(1)),
        ]
    }
}

impl FromStr for SmtpUrl {
    type Err = ProtocolError;

    fn from_str(text: &str) -> Result<SmtpUrl, ProtocolError> {
        let invalid = |problem: &str| {
            ProtocolError::bad_argument(format!(
                "{problem}; expected a URL such as smtp://USER:PASSWORD@mail.example.org:587"
            ))
        };
        let malformed = || invalid("the URL is invalid, or its password is not percent-encoded");

        let url = Url::parse(text).map_err(|_| malformed())?;
        if !matches!(url.scheme(), "smtp" | "smtps") {
            return Err(invalid("the URL must start with smtp:// or smtps://"));
        }
        let host = url
            .host_str()
            .unwrap_or_default()
            .trim_matches(['[', ']'])
            .to_ascii_lowercase();
        if host.is_empty() || !matches!(url.path(), "" | "/") || url.fragment().is_some() {
            return Err(malformed());
        }

        let tls = match (url.scheme(), url.query()) {
            ("smtps", None | Some("tls=required")) => TlsMode::Implicit,
            ("smtps", _) => return Err(invalid("smtps:// always uses TLS, and takes no options")),
            (_, None) if is_loopback(&host) => TlsMode::None,
            (_, None | Some("tls=required")) => TlsMode::Required,
            (_, Some("tls=opportunistic")) => TlsMode::Opportunistic,
            (_, Some("tls=none")) => TlsMode::None,
            _ => {
                return Err(invalid(
                    "the only option is tls=required, tls=opportunistic or tls=none",
                ));
            }
        };
        let login = match (url.username(), url.password()) {
            ("", None) => None,
            ("", _) | (_, None) => {
                return Err(invalid("a login needs both a user name and a password"));
            }
            (user, Some(password)) => Some((percent_decode(user), percent_decode(password))),
        };
        if login.is_some() && tls == TlsMode::None && !is_loopback(&host) {
            let error = invalid("without TLS or STARTTLS, the password would be sent unencrypted");
            return Err(error.about(FaultySetting::Security));
        }

        let port = url.port().unwrap_or(match tls {
            TlsMode::Implicit => 465,
            TlsMode::Required => 587,
            TlsMode::Opportunistic | TlsMode::None => 25,
        });
        Ok(SmtpUrl {
            host,
            port,
            tls,
            login,
        })
    }
}

impl fmt::Display for SmtpUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let SmtpUrl { host, port, .. } = self;
        let (scheme, query) = match self.tls {
            TlsMode::Implicit => ("smtps", ""),
            TlsMode::Required => ("smtp", "?tls=required"),
            TlsMode::Opportunistic => ("smtp", "?tls=opportunistic"),
            TlsMode::None => ("smtp", "?tls=none"),
        };
        if host.contains(':') {
            write!(f, "{scheme}://[{host}]:{port}{query}")
        } else {
            write!(f, "{scheme}://{host}:{port}{query}")
        }
    }
}

impl fmt::Debug for SmtpUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SmtpUrl({self})")
    }
}

/// Parses a sender's address, such as `Hubbub <hub@example.org>`.
pub(crate) fn parse_sender(text: &str) -> Result<Mailbox, ProtocolError> {
    match text.parse::<Mailbox>() {
        Ok(mailbox) if mailbox.email.to_string().is_ascii() => Ok(mailbox),
        _ => Err(ProtocolError::bad_argument(
            "the sender must be an ASCII address such as hub@example.org or \
             'Hubbub <hub@example.org>'",
        )
        .about(FaultySetting::From)),
    }
}

/// The SMTP client for the hub's relay.
pub(crate) struct Relay {
    pub(crate) url: SmtpUrl,
    pub(crate) from: Mailbox,
    options: TransportOptions,
    tls: OnceLock<Arc<ClientConfig>>,
    connections: ConnectionLimit,
}

impl Relay {
    pub(crate) fn new(url: SmtpUrl, from: Mailbox, options: TransportOptions) -> Relay {
        Relay {
            url,
            from,
            options,
            tls: OnceLock::new(),
            connections: ConnectionLimit::new(MAX_CONNECTIONS),
        }
    }

    /// Submits a formatted message over a new connection. Returns within the timeout.
    pub(crate) fn send(&self, to: Address, message: &[u8]) -> SendOutcome {
        self.session(Some((to, message)))
    }

    /// Checks that the relay would take a mail from the hub, without sending one.
    pub(crate) fn probe(&self) -> SendOutcome {
        self.session(None)
    }

    fn session(&self, mail: Option<(Address, &[u8])>) -> SendOutcome {
        let deadline = clock::now() + self.options.timeout;
        let time_left = || deadline.saturating_duration_since(clock::now());
        let Some(_permit) = self.connections.acquire(deadline) else {
            return SendOutcome::retry("all connections to the mail relay are busy");
        };

        let mut connection = match block_on(timeout(time_left(), self.connect())) {
            Ok(Ok(Some(connection))) => connection,
            Ok(Ok(None)) => {
                return self.failure("connecting", NO_TLS, Some(FaultySetting::Security));
            }
            Ok(Err(error)) => {
                return self.failure("connecting", error, Some(FaultySetting::Server));
            }
            Err(_) => return self.timed_out(),
        };
        let submission = self.submit(&mut connection, mail);
        let Ok(result) = block_on(timeout(time_left(), submission)) else {
            return self.timed_out();
        };
        let _ = block_on(timeout(time_left().min(QUIT_TIMEOUT), connection.abort()));
        result.unwrap_or_else(|outcome| outcome)
    }

    /// Opens a connection, with as much encryption as the URL asks for. Returns `None` if that
    /// takes STARTTLS, and the relay does not offer it.
    async fn connect(&self) -> Result<Option<AsyncSmtpConnection>, Box<dyn Error>> {
        let url = &self.url;
        let name = ClientId::Domain(self.from.email.domain().to_owned());
        let greet = |stream| AsyncSmtpConnection::connect_with_transport(Box::new(stream), &name);
        let encrypt = |tcp| {
            let config = self.tls.get_or_init(|| self.options.load_tls_config());
            SmtpStream::encrypted(tcp, &url.host, config.clone())
        };

        let tcp = TcpStream::connect((url.host.as_str(), url.port)).await?;
        if url.tls == TlsMode::Implicit {
            return Ok(Some(greet(encrypt(tcp).await?).await?));
        }

        let mut plain = greet(SmtpStream::plain(tcp.clone())).await?;
        if url.tls != TlsMode::None && plain.server_info().supports_feature(Extension::StartTls) {
            plain.command(Starttls).await?;
            // The session starts over, which discards anything that was injected before the
            // handshake. lettre expects a greeting, but the relay does not repeat it.
            let mut stream = encrypt(tcp).await?;
            stream.prefix = b"220 ready\r\n";
            return Ok(Some(greet(stream).await?));
        }
        if url.tls == TlsMode::Required || (url.login.is_some() && !is_loopback(&url.host)) {
            return Ok(None);
        }
        Ok(Some(plain))
    }

    /// Logs in and runs one mail transaction. Without a `mail`, it stops after naming the sender.
    async fn submit(
        &self,
        connection: &mut AsyncSmtpConnection,
        mail: Option<(Address, &[u8])>,
    ) -> Result<SendOutcome, SendOutcome> {
        if let Some((user, password)) = self.url.login.clone() {
            connection
                .auth(
                    &[Mechanism::Plain, Mechanism::Login],
                    &Credentials::new(user, password),
                )
                .await
                .map_err(|error| self.failure("logging in", error, Some(FaultySetting::Secret)))?;
        }
        connection
            .command(Mail::new(Some(self.from.email.clone()), Vec::new()))
            .await
            .map_err(|error| self.failure("MAIL FROM", error, Some(FaultySetting::From)))?;
        let Some((to, message)) = mail else {
            return Ok(SendOutcome::new(Verdict::Accepted, ""));
        };

        let refusal = |step: &str, error: SmtpError, setting| {
            let is_about_login = error
                .status()
                .is_some_and(|code| AUTHENTICATION_CODES.contains(&code.into()));
            let is_over_quota = error.to_string().contains(SENDER_QUOTA_ERROR);
            let verdict = if error.is_permanent() && !is_about_login && !is_over_quota {
                Verdict::Rejected
            } else {
                Verdict::Retry(None)
            };
            SendOutcome {
                verdict,
                is_outage: false,
                ..self.failure(step, error, setting)
            }
        };
        connection
            .command(Rcpt::new(to, Vec::new()))
            .await
            .map_err(|error| refusal("RCPT TO", error, Some(FaultySetting::To)))?;
        connection
            .command(Data)
            .await
            .map_err(|error| refusal("DATA", error, None))?;
        let reply = connection
            .message(message)
            .await
            .map_err(|error| refusal("DATA", error, None))?;

        let text = self.redact(reply.first_line().unwrap_or_default());
        Ok(SendOutcome::new(
            Verdict::Accepted,
            &format!("{} {text}", reply.code()),
        ))
    }

    fn failure(
        &self,
        step: &str,
        error: impl ToString,
        setting: Option<FaultySetting>,
    ) -> SendOutcome {
        let response = format!("mail relay, {step}: {}", self.redact(&error.to_string()));
        SendOutcome {
            setting,
            ..SendOutcome::retry(&response)
        }
    }

    fn timed_out(&self) -> SendOutcome {
        let response = format!("the mail relay timed out after {:?}", self.options.timeout);
        SendOutcome {
            setting: Some(FaultySetting::Server),
            ..SendOutcome::retry(&response)
        }
    }

    /// Removes the password, also as the LOGIN and PLAIN mechanisms encode it.
    fn redact(&self, text: &str) -> String {
        let Some((user, password)) = &self.url.login else {
            return text.to_owned();
        };
        let plain = BASE64_STANDARD.encode(format!("\0{user}\0{password}"));
        redact(
            text,
            &[password.clone(), BASE64_STANDARD.encode(password), plain],
        )
    }
}

fn is_loopback(host: &str) -> bool {
    host == "localhost"
        || host
            .parse::<IpAddr>()
            .is_ok_and(|address| address.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_have_safe_defaults_and_hide_the_password() -> Result<(), ProtocolError> {
        for (text, shown) in [
            (
                "smtp://ann:hunter2@example.org",
                "smtp://example.org:587?tls=required",
            ),
            ("smtps://ann:hunter2@example.org", "smtps://example.org:465"),
            (
                "smtp://ann:hunter2@127.0.0.1:2525",
                "smtp://127.0.0.1:2525?tls=none",
            ),
            (
                "smtp://[::1]?tls=opportunistic",
                "smtp://[::1]:25?tls=opportunistic",
            ),
        ] {
            let url: SmtpUrl = text.parse()?;
            assert_eq!(url.to_string(), shown);
            assert!(!format!("{url:?}").contains("hunter2"));
        }
        Ok(())
    }

    #[test]
    fn unsafe_and_malformed_urls_are_rejected() {
        for text in [
            "example.org:25",
            "smtp://",
            "smtp://ann:hunter2@example.org?tls=none",
            "smtp://ann:1/hunter2@example.org",
            "smtp://hunter2@example.org",
            "smtp://example.org?tls=hunter2",
            "smtps://example.org?tls=none",
        ] {
            let error = text.parse::<SmtpUrl>().expect_err(text).message;
            assert!(
                error.contains("such as") && !error.contains("hunter2"),
                "{error}"
            );
        }
    }
}
