//! The options that a client sends in `CONNECT`. Pure.

use super::read::json_object;
use hubbub_shared::refusal::{Code, Refusal};
use serde::de::DeserializeOwned;
use serde_json::Value;

/// The options that last as long as the connection.
pub struct Options {
    /// Whether each operation is acknowledged with `+OK`.
    pub verbose: bool,
    /// Whether an invalid subject in `PUB` is reported.
    pub pedantic: bool,
    /// Whether the client receives its own messages.
    pub echo: bool,
    /// Whether the client supports `HPUB` and `HMSG`.
    pub headers: bool,
    /// Whether a request without subscribers gets the status 503.
    pub no_responders: bool,
    /// Whether the client accepts `INFO` at any time after the first `PONG`.
    pub wants_info: bool,
}

/// The options with which a client logs in. Absent ones are empty.
#[derive(Default)]
pub struct Identity {
    pub user: String,
    pub pass: String,
    pub auth_token: String,
    pub name: String,
    pub lang: String,
    pub version: String,
}

impl Default for Options {
    fn default() -> Self {
        Options {
            verbose: true,
            pedantic: true,
            echo: true,
            headers: false,
            no_responders: false,
            wants_info: false,
        }
    }
}

impl Options {
    /// Applies the argument of a `CONNECT`. Keys have any case, and options that are absent or null keep their value.
    ///
    /// # Errors
    /// As in [`super::read`], if nats-server rejects the options.
    pub fn update(&mut self, json: &[u8]) -> Result<Identity, Refusal> {
        let (mut identity, mut protocol, mut names_account) =
            (Identity::default(), i64::from(self.wants_info), false);
        for (key, value) in json_object(json)?.into_iter().filter(|(_, value)| !value.is_null()) {
            let key = key.to_ascii_lowercase();
            match key.as_str() {
                "verbose" => self.verbose = typed(&key, value)?,
                "pedantic" => self.pedantic = typed(&key, value)?,
                "echo" => self.echo = typed(&key, value)?,
                "headers" => self.headers = typed(&key, value)?,
                "no_responders" => self.no_responders = typed(&key, value)?,
                "protocol" => protocol = typed(&key, value)?,
                "user" => identity.user = typed(&key, value)?,
                "pass" => identity.pass = typed(&key, value)?,
                "auth_token" => identity.auth_token = typed(&key, value)?,
                "name" => identity.name = typed(&key, value)?,
                "lang" => identity.lang = typed(&key, value)?,
                "version" => identity.version = typed(&key, value)?,
                "account" => names_account |= !typed::<String>(&key, value)?.is_empty(),
                "new_account" => names_account |= typed::<bool>(&key, value)?,
                "tls_required" => _ = typed::<bool>(&key, value)?,
                "jwt" | "nkey" | "sig" => _ = typed::<String>(&key, value)?,
                _ => {}
            }
        }

        if names_account {
            return Err(Refusal::new(Code::NotAllowed, "a client cannot choose a NATS account"));
        }
        if !matches!(protocol, 0 | 1) {
            return Err(Refusal::new(Code::BadCommand, "invalid client protocol"));
        }
        if self.no_responders && !self.headers {
            return Err(Refusal::new(Code::BadCommand, "no responders requires headers support"));
        }
        self.wants_info = protocol == 1;
        Ok(identity)
    }
}

fn typed<T: DeserializeOwned>(key: &str, value: Value) -> Result<T, Refusal> {
    // serde's message would repeat the value, which may be a password.
    T::deserialize(value).map_err(|_| Refusal::bad_argument(format!("the option {key} has the wrong type")))
}
