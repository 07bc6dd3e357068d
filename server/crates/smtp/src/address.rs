//! Addresses of the form `CHANNEL[+SECRET][+SIGNAL]@DOMAIN`, and their authorization.

use crate::Smtp;
use hubbub_app::{Caller, PingSignal, Result};
use hubbub_broker::{Client, Now, Principal};
use hubbub_shared::names::{is_system_channel, validate_channel_name};
use hubbub_shared::protocol::access::{
    PING_KEY_PREFIX, Permission, SECRET_ALPHABET, SECRET_BYTES, SubjectKind, TOKEN_PREFIX,
};
use hubbub_shared::protocol::error::{Code, ProtocolError};
use std::net::IpAddr;
use std::ops::Range;
use std::sync::Arc;

/// Top-level domains that have no mailboxes on the internet.
const PRIVATE_DOMAINS: [&str; 9] = [
    "arpa",
    "example",
    "home",
    "internal",
    "lan",
    "local",
    "localdomain",
    "localhost",
    "test",
];

/// A parsed address. It has no `Debug`, because it can contain a secret.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Address {
    pub channel: String,
    /// A token, or a monitor's ping key.
    pub secret: Option<String>,
    signal: Option<PingSignal>,
    /// Whether the mail opens an alert.
    pub is_alert: bool,
    /// In lower case. Empty if the address has none, as with cron's `MAILTO=ops`.
    domain: String,
}

/// An address to which the sender may publish.
pub(crate) struct Recipient {
    pub address: Address,
    /// The holder of the address's token, or else the connection.
    pub caller: Caller,
    /// For a ping, the signal and the monitor's owner.
    pub ping: Option<(PingSignal, Principal)>,
}

impl Address {
    /// Parses an address. Fails with `bad-argument` or `bad-channel`. An unknown suffix is an
    /// error, because it could be a mistyped `+fail`.
    pub(crate) fn parse(text: &str) -> Result<Address> {
        let (local_part, domain) = text.rsplit_once('@').unwrap_or((text, ""));
        let (channel, suffix) = local_part.split_once('+').unwrap_or((local_part, ""));
        // Some mail programs change the case of an address.
        let suffix = suffix.to_ascii_lowercase();
        let mut words = suffix.split_terminator('+').peekable();
        let secret = words.next_if(|word| is_secret(word));
        let is_alert = words.next_if_eq(&"alert").is_some();
        let signal = match words.next() {
            Some("ping") => Some(PingSignal::Success),
            Some(word) => Some(PingSignal::parse(word).ok_or_else(malformed)?),
            None => None,
        };

        // `user@host@hub`, `user%host@hub` and `host!user@hub` are requests to relay.
        let is_malformed = words.next().is_some()
            || is_alert && signal.is_some()
            || local_part.ends_with('+')
            || channel.contains(['@', '%', '!'])
            || is_secret(&channel.to_ascii_lowercase())
            || find_secret(channel.as_bytes()).is_some();
        if is_malformed {
            return Err(malformed());
        }
        let channel = validate_channel_name(channel)?;
        if is_system_channel(channel) {
            return Err(malformed());
        }
        Ok(Address {
            channel: channel.to_owned(),
            secret: secret.map(str::to_owned),
            signal,
            is_alert,
            domain: normalize(domain),
        })
    }

    /// Returns the address that a login selects, if `user` is one at `localhost` and there is a
    /// secret. Other names are often the device's own address.
    pub(crate) fn from_login(user: &str, password: &str) -> Option<Address> {
        let mut address = Address::parse(user).ok()?;
        if is_secret(password) {
            address.secret = Some(password.to_owned());
        }
        (address.domain == "localhost" && address.secret.is_some()).then_some(address)
    }

    pub(crate) fn has_ping_key(&self) -> bool {
        let secret = self.secret.as_deref();
        secret.is_some_and(|secret| secret.starts_with(PING_KEY_PREFIX))
    }
}

impl Smtp {
    /// Returns the address that a login has `selected`, with the `+alert` or the signal of
    /// `recipient` if that names the same channel. If the login has `+alert`, the recipient's
    /// suffix is ignored.
    ///
    /// # Errors
    /// `bad-argument`, if the recipient has a `+` suffix that may be meant for the hub but cannot
    /// be applied. Otherwise, a mistyped `+fail` would count as a success.
    pub(crate) fn apply_suffix(&self, selected: &Address, recipient: &str) -> Result<Address> {
        let mut address = selected.clone();
        let (local_part, domain) = recipient.rsplit_once('@').unwrap_or((recipient, ""));
        let channel = match local_part.split_once('+') {
            Some((channel, _)) if !selected.is_alert => channel,
            _ => return Ok(address),
        };
        // Some mail programs change the case of an address.
        let is_selected = |name: &str| name.to_lowercase() == selected.channel.to_lowercase();
        let is_ping = selected.has_ping_key() || selected.signal.is_some();
        match Address::parse(recipient) {
            Ok(other) if is_selected(&other.channel) => {
                if other.is_alert || other.signal.is_some() {
                    address.is_alert = other.is_alert;
                    address.signal = other.signal;
                }
                Ok(address)
            }
            _ if self.is_own_domain(&normalize(domain)) || is_ping && is_selected(channel) => {
                Err(ProtocolError::bad_argument(format!(
                    "the login selects {0}; expected {0}, optionally with +ping, +start, +fail, \
                     +log or +STATUS, or with a token, +alert",
                    selected.channel
                )))
            }
            _ => Ok(address),
        }
    }

    /// Checks that `client` may send mail to `address`.
    ///
    /// # Errors
    /// `not-allowed`, with the same text whatever the channel, the monitor or the secret.
    /// `rate-limited` after many wrong secrets, `too-many` if the client is over quota, and
    /// `storage` if a monitor cannot be read.
    pub(crate) async fn authorize(
        &self,
        client: &Arc<Client>,
        address: Address,
    ) -> Result<Recipient> {
        let server = &self.server;
        let now = Now::read();
        let tenant = client.tenant().id;
        let channel = &address.channel;
        let secret = address.secret.as_deref().unwrap_or_default();
        // Only failures are throttled, so that nobody can block the mail of a shared relay.
        let wrong_secret = || {
            let throttled = server.accounts.passwords.throttle_wrong_url(client, secret);
            throttled.err().unwrap_or_else(unknown_recipient)
        };

        let mut caller = Caller::new(client.clone());
        let mut ping = None;
        if address.has_ping_key() {
            if address.is_alert {
                return Err(malformed());
            }
            let owner = server.ping_key_owner(channel, secret, tenant).await?;
            let signal = address.signal.unwrap_or(PingSignal::Success);
            ping = Some((signal, owner.ok_or_else(wrong_secret)?));
        } else {
            let token = address.secret.as_deref();
            match token.and_then(|token| server.token_caller(client, token, now)) {
                Some(holder) => caller = holder,
                // As in HTTP, a hub without accounts ignores invalid credentials.
                None if token.is_some() && server.access.has_accounts() => {
                    return Err(wrong_secret());
                }
                None if self.is_own_domain(&address.domain) => {}
                // A foreign domain is refused even after a login, because the hub cannot relay to
                // it.
                None => {
                    let message = "this hub does not relay; send to CHANNEL+TOKEN@HOST, or to \
                                   CHANNEL@localhost or CHANNEL@hub.lan";
                    return Err(ProtocolError::new(Code::NotAllowed, message));
                }
            }
            caller
                .authorize(
                    Permission::Write,
                    SubjectKind::Channel,
                    channel,
                    &server.access,
                )
                .map_err(|denial| {
                    // The sender must not learn the cause, but the operator needs it.
                    server.broker.log_failure(client, &denial.message);
                    unknown_recipient()
                })?;
            if let Some(signal) = address.signal {
                let owner = server.monitor_owner(channel, None, tenant).await?;
                ping = Some((signal, owner.ok_or_else(unknown_recipient)?));
            }
        }

        server.admit_public(client, now.instant)?;
        Ok(Recipient {
            address,
            caller,
            ping,
        })
    }

    /// Returns `true` if `domain` names this hub, or cannot be that of a mailbox on the internet.
    fn is_own_domain(&self, domain: &str) -> bool {
        let literal = domain.trim_matches(['[', ']']).trim_start_matches("ipv6:");
        let is_private = match literal.parse() {
            Ok(IpAddr::V4(ip)) => ip.is_private() || ip.is_loopback() || ip.is_link_local(),
            Ok(IpAddr::V6(ip)) => {
                ip.is_unique_local() || ip.is_loopback() || ip.is_unicast_link_local()
            }
            Err(_) => domain
                .rsplit_once('.')
                .is_none_or(|(_, last)| PRIVATE_DOMAINS.contains(&last)),
        };
        let public_host = self.public_host.as_deref().unwrap_or_default();
        is_private
            || literal == public_host.trim_matches(['[', ']'])
            || self.other_hosts.iter().any(|it| it == domain)
            || domain.eq_ignore_ascii_case(&self.server.broker.name)
    }
}

fn normalize(domain: &str) -> String {
    domain.trim_end_matches('.').to_ascii_lowercase()
}

fn is_secret(text: &str) -> bool {
    text.starts_with(TOKEN_PREFIX) || text.starts_with(PING_KEY_PREFIX)
}

/// Returns the range of the first token or ping key in `bytes`, ignoring case.
pub(crate) fn find_secret(bytes: &[u8]) -> Option<Range<usize>> {
    memchr::memchr_iter(b'_', bytes).find_map(|underscore| {
        let start = (underscore + 1).checked_sub(TOKEN_PREFIX.len())?;
        let range = start..start + SECRET_BYTES;
        let (prefix, random) = bytes.get(range.clone())?.split_at(TOKEN_PREFIX.len());
        let is_prefix = |known: &str| prefix.eq_ignore_ascii_case(known.as_bytes());
        let has_prefix = is_prefix(TOKEN_PREFIX) || is_prefix(PING_KEY_PREFIX);
        // Secrets have no look-alike characters, unlike a name such as `gtk_` followed by a hash.
        let is_random = |byte: &u8| SECRET_ALPHABET.contains(&byte.to_ascii_lowercase());
        (has_prefix && random.iter().all(is_random)).then_some(range)
    })
}

fn malformed() -> ProtocolError {
    ProtocolError::bad_argument(
        "expected CHANNEL@HOST or CHANNEL+TOKEN@HOST, optionally with +alert before the @; for a \
         monitor, CHANNEL+KEY@HOST, optionally with +ping, +start, +fail, +log or +STATUS",
    )
}

pub(crate) fn unknown_recipient() -> ProtocolError {
    ProtocolError::new(
        Code::NotAllowed,
        "no such recipient, or no permission; use a login or CHANNEL+TOKEN@HOST that may publish \
         to the channel, whose name is case-sensitive. A ping needs a monitor",
    )
}
