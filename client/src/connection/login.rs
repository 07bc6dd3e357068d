//! The credentials that the client sends in the `hello` handshake of every connection. They are
//! redacted from `Debug` output.

use crate::connection::line::CommandLine;
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

/// The name and credentials that a client presents in `hello`.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct LoginIdentity<'a> {
    /// The requested client name.
    pub(crate) name: Option<&'a str>,
    pub(crate) login: Option<&'a LoginSecret>,
}

/// An access token, or an account name and password.
#[derive(Clone, PartialEq, Eq)]
pub(crate) enum LoginSecret {
    Token(String),
    Password {
        name: String,
        password: String,
        code: Option<String>,
    },
}

impl fmt::Debug for LoginSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Login(…)")
    }
}

/// A callback that returns the token to log in with, given the socket's local and remote addresses,
/// and the server's origin.
#[derive(Clone)]
pub(crate) struct TokenSource(pub(crate) Arc<TokenFn>);

type TokenFn = dyn Fn(SocketAddr, SocketAddr, &str) -> Option<String> + Send + Sync;

impl fmt::Debug for TokenSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TokenSource(…)")
    }
}

impl LoginIdentity<'_> {
    /// Adds the identity to a `hello` command. With a password, the account name replaces the
    /// requested name.
    pub(crate) fn add_to(self, line: CommandLine) -> CommandLine {
        match self.login {
            Some(LoginSecret::Password {
                name,
                password,
                code,
            }) => line
                .text("name", name)
                .text("password", password)
                .optional_text("code", code.as_deref()),
            Some(LoginSecret::Token(token)) => {
                line.optional_text("name", self.name).text("token", token)
            }
            None => line.optional_text("name", self.name),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_sent_but_redacted_from_debug() {
        let password = LoginSecret::Password {
            name: "ann".into(),
            password: "horse".into(),
            code: None,
        };
        let token = LoginSecret::Token("tk_horse".into());
        for (login, expected) in [
            (
                &password,
                r#"{"op":"hello","name":"ann","password":"horse","id":0}"#,
            ),
            (
                &token,
                r#"{"op":"hello","name":"bot","token":"tk_horse","id":0}"#,
            ),
        ] {
            let identity = LoginIdentity {
                name: Some("bot"),
                login: Some(login),
            };
            assert_eq!(
                identity.add_to(CommandLine::new("hello")).finish(Some(0)),
                format!("{expected}\n").as_bytes()
            );
            assert!(!format!("{identity:?}").contains("horse"));
        }
    }
}
