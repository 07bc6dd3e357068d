//! Parsing of the options in a NATS `CONNECT`.

use super::decode::{parse_json_object, violation};
use hubbub_shared::protocol::error::{Code, ProtocolError};
use serde::de::DeserializeOwned;
use serde_json::Value;

/// The `CONNECT` options that apply for the lifetime of the connection.
pub(super) struct NatsOptions {
    /// Whether each operation is acknowledged with `+OK`.
    pub verbose: bool,
    /// Whether an invalid subject in `PUB` is reported.
    pub pedantic: bool,
    /// Whether the client receives its own messages.
    pub echo: bool,
    /// Whether the client supports `HPUB` and `HMSG`.
    pub headers: bool,
    /// Whether the server replies with status 503 to a request that has no subscribers.
    pub no_responders: bool,
    /// Whether the client accepts `INFO` at any time after the first `PONG`.
    pub supports_async_info: bool,
}

/// The credentials and client description from a `CONNECT`. Absent fields are empty.
#[derive(Default)]
pub(super) struct ConnectIdentity {
    pub user: String,
    /// The password, or else the token.
    pub pass: String,
    pub name: String,
    pub lang: String,
    pub version: String,
}

impl Default for NatsOptions {
    fn default() -> Self {
        Self {
            verbose: true,
            pedantic: true,
            echo: true,
            headers: false,
            no_responders: false,
            supports_async_info: false,
        }
    }
}

impl NatsOptions {
    /// Applies the JSON argument of a `CONNECT`. Keys are case-insensitive, and absent or null
    /// options keep their value.
    ///
    /// # Errors
    /// Fails if nats-server would reject the options.
    pub(super) fn update(&mut self, json: &[u8]) -> Result<ConnectIdentity, ProtocolError> {
        let mut identity = ConnectIdentity::default();
        let mut protocol = i64::from(self.supports_async_info);
        let mut token = String::new();
        let mut selects_account = false;
        for (key, value) in parse_json_object(json)?
            .into_iter()
            .filter(|(_, value)| !value.is_null())
        {
            let key = key.to_ascii_lowercase();
            match key.as_str() {
                "verbose" => self.verbose = parse_option(&key, value)?,
                "pedantic" => self.pedantic = parse_option(&key, value)?,
                "echo" => self.echo = parse_option(&key, value)?,
                "headers" => self.headers = parse_option(&key, value)?,
                "no_responders" => self.no_responders = parse_option(&key, value)?,
                "protocol" => protocol = parse_option(&key, value)?,
                "user" => identity.user = parse_option(&key, value)?,
                "pass" => identity.pass = parse_option(&key, value)?,
                "auth_token" => token = parse_option(&key, value)?,
                "name" => identity.name = parse_option(&key, value)?,
                "lang" => identity.lang = parse_option(&key, value)?,
                "version" => identity.version = parse_option(&key, value)?,
                "account" => selects_account |= !parse_option::<String>(&key, value)?.is_empty(),
                "new_account" => selects_account |= parse_option::<bool>(&key, value)?,
                "tls_required" => _ = parse_option::<bool>(&key, value)?,
                "jwt" | "nkey" | "sig" => _ = parse_option::<String>(&key, value)?,
                _ => {}
            }
        }

        if selects_account {
            return Err(ProtocolError::new(
                Code::NotAllowed,
                "a client cannot choose a NATS account",
            ));
        }
        if !matches!(protocol, 0 | 1) {
            return Err(violation("invalid client protocol"));
        }
        if self.no_responders && !self.headers {
            return Err(violation("no responders requires headers support"));
        }
        if identity.pass.is_empty() {
            identity.pass = token;
        }
        self.supports_async_info = protocol == 1;
        Ok(identity)
    }
}

fn parse_option<T: DeserializeOwned>(key: &str, value: Value) -> Result<T, ProtocolError> {
    // serde's error would include the value, which may be a password.
    T::deserialize(value)
        .map_err(|_| ProtocolError::bad_argument(format!("option {key} has the wrong type")))
}
