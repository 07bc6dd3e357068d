//! The authenticated identity of a connection. Deferred work, such as a scheduled message, runs
//! with the identity of the client that requested it.
//!
//! Names cannot serve as identities, because clients choose their own and account names can be
//! reused. Validating a principal is the job of the server's authorization code.

use serde::{Deserialize, Serialize};
use std::fmt;

/// Identifies an account. An account that is deleted and created again has a different id.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct AccountId {
    /// The account's name, as it was spelled at creation.
    pub name: Box<str>,
    /// A random number chosen at creation.
    pub serial: u64,
}

/// The credential with which a client authenticated.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Credential {
    /// The account's password, identified by a version that changes with the password.
    Password(u64),
    /// A token, identified by its ID.
    Token(Box<str>),
    /// A credential that the hub does not store, such as a TLS client certificate. It remains valid
    /// for as long as the account does.
    External,
}

/// The subject of an authorization decision. It is stored, as JSON, with all deferred work.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Principal {
    /// A client that has not authenticated.
    #[default]
    Anonymous,
    /// The holder of a server's operator token.
    Operator,
    /// An account, and the credential that it authenticated with.
    Account(AccountId, Credential),
}

impl Principal {
    /// Serializes the principal for storage.
    pub fn to_json(&self) -> String {
        serde_json::to_string(self).expect("a principal serializes to JSON")
    }

    /// Parses the result of [`Principal::to_json`]. Returns `None` for any other text.
    pub fn from_json(json: &str) -> Option<Principal> {
        serde_json::from_str(json).ok()
    }

    /// Returns the account, unless the principal is anonymous or the operator.
    pub fn account(&self) -> Option<&AccountId> {
        match self {
            Principal::Account(account, _) => Some(account),
            _ => None,
        }
    }

    /// Returns `true` if the principal is an account with this name, ignoring ASCII case.
    pub fn has_account_name(&self, name: &str) -> bool {
        self.account()
            .is_some_and(|id| id.name.eq_ignore_ascii_case(name))
    }

    /// Returns the token id, if the principal is an account that authenticated with a token.
    pub fn token(&self) -> Option<&str> {
        match self {
            Principal::Account(_, Credential::Token(id)) => Some(id),
            _ => None,
        }
    }

    /// Returns the same account with [`Credential::External`]. The result is free of the original
    /// credential's restrictions, and remains valid if that credential expires or is revoked.
    pub fn without_credential(&self) -> Principal {
        match self {
            Principal::Account(account, _) => {
                Principal::Account(account.clone(), Credential::External)
            }
            other => other.clone(),
        }
    }

    /// Returns the namespace for identifiers that clients choose, such as idempotency keys and MQTT
    /// client ids.
    ///
    /// All credentials of an account share one namespace, and so do all anonymous clients. Stored
    /// keys are derived from it, so its format must not change.
    pub fn namespace(&self) -> String {
        match self {
            Principal::Anonymous => String::new(),
            Principal::Operator => "$operator".to_owned(),
            Principal::Account(AccountId { name, serial: 0 }, _) => name.to_ascii_lowercase(),
            Principal::Account(AccountId { name, serial }, _) => {
                format!("{}#{serial:x}", name.to_ascii_lowercase())
            }
        }
    }
}

impl fmt::Display for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Principal::Anonymous => "anonymous",
            Principal::Operator => "the operator",
            Principal::Account(account, _) => &account.name,
        })
    }
}
