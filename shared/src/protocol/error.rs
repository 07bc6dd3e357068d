//! Error codes and [`ProtocolError`], the error type that is sent to clients.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::fmt;
use std::time::Duration;

macro_rules! codes {
    ($($(#[doc = $doc:literal])* $variant:ident = $name:literal;)*) => {
        /// An error code, written in kebab-case on the wire.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
        pub enum Code {
            $($(#[doc = $doc])* #[serde(rename = $name)] $variant,)*
        }

        impl Code {
            /// All codes, in the order of the protocol reference.
            pub const ALL: &'static [Code] = &[$(Code::$variant),*];

            /// Returns the code's wire name.
            pub const fn as_str(self) -> &'static str {
                match self { $(Code::$variant => $name),* }
            }
        }
    };
}

codes! {
    /// The command is unknown, or not available in this encoding.
    BadCommand = "bad-command";
    /// The command is not a valid JSON object, or has a duplicate key.
    BadJson = "bad-json";
    /// An argument is missing, unexpected or invalid.
    BadArgument = "bad-argument";
    /// The client name is invalid.
    BadName = "bad-name";
    /// The name is in use by another client on this server.
    NameTaken = "name-taken";
    /// The channel name or pattern is invalid, or not allowed in this command.
    BadChannel = "bad-channel";
    /// No client with that name is connected.
    NoSuchClient = "no-such-client";
    /// The channel does not exist.
    NoSuchChannel = "no-such-channel";
    /// The service is not built in and has never been registered.
    NoSuchService = "no-such-service";
    /// The service currently has no providers.
    NoResponders = "no-responders";
    /// The operation timed out.
    Timeout = "timeout";
    /// The name matches clients on several servers.
    Ambiguous = "ambiguous";
    /// The caller lacks the required permission.
    NotAllowed = "not-allowed";
    /// The caller is not subscribed to the channel or pattern.
    NotSubscribed = "not-subscribed";
    /// A size limit was exceeded.
    TooLarge = "too-large";
    /// A count limit or quota was exceeded.
    TooMany = "too-many";
    /// The JSON nesting limit was exceeded.
    TooDeep = "too-deep";
    /// The input is not valid UTF-8.
    NotUtf8 = "not-utf8";
    /// The client did not read fast enough.
    SlowConsumer = "slow-consumer";
    /// A rate limit was exceeded.
    RateLimited = "rate-limited";
    /// The message could not be stored because the database is full or unavailable.
    Storage = "storage";
    /// The server is shutting down.
    Draining = "draining";
    /// The hub hit a bug, or a service responded with an error.
    Internal = "internal";
}

impl fmt::Display for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// Ends the message of a denial to an anonymous client. HTTP replaces it with its own way to log in.
pub const LOGIN_ADVICE: &str = "log in first";

/// The setting of a provider or a target that is the likely cause of a failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum FaultySetting {
    /// The host and the port of the mail relay.
    Server,
    /// The mail relay's TLS mode.
    Security,
    /// The password or the token.
    Secret,
    /// The sender's address or number.
    From,
    /// The recipient's address.
    To,
    /// A setting that was added in a later version.
    #[serde(other)]
    Unknown,
}

/// The cause of a [`Code::NotAllowed`] error, written in kebab-case on the wire.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum DenialReason {
    /// The caller is anonymous, or the command requires a password login.
    LoginRequired,
    /// The command requires admin privileges.
    AdminRequired,
    /// The token presented at login is unknown or was revoked.
    InvalidToken,
    /// The token has expired.
    TokenExpired,
    /// The access rules or the token's restrictions deny the operation.
    AccessDenied,
    /// The password is right, but the code of the account's second factor is missing or wrong.
    CodeRequired,
    /// A reason that was added in a later version.
    #[serde(other)]
    Unknown,
}

/// An error sent to a client in response to a command, or as the reason for closing its connection.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ErrorInfo")]
pub struct ProtocolError {
    /// The machine-readable error code.
    pub code: Code,
    /// A human-readable description on a single line.
    pub message: Cow<'static, str>,
    /// How long to wait before retrying, in milliseconds, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retry_ms: Option<u64>,
    /// The cause of a [`Code::NotAllowed`] error, if the server specified one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<DenialReason>,
    /// The setting that `provider set` has rejected, if the server specified one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub setting: Option<FaultySetting>,
}

impl ProtocolError {
    /// The message of [`ProtocolError::unsaved`].
    pub const UNSAVED: &str = "the message has reached live subscribers, but is not saved yet, \
                               because the database is unavailable or full";

    /// Creates the `storage` error for a message that was delivered, but whose commit has failed.
    pub fn unsaved() -> Self {
        ProtocolError::new(Code::Storage, ProtocolError::UNSAVED)
    }

    /// Parses a text line such as `* closing: too-many: this server is full`.
    ///
    /// The server sends such a line when it rejects a connection before detecting its protocol.
    pub fn from_closing_line(line: &[u8]) -> Option<ProtocolError> {
        let text = std::str::from_utf8(line)
            .ok()?
            .trim()
            .strip_prefix("* closing: ")?;
        let (name, message) = text.split_once(": ")?;
        let code = Code::ALL.iter().find(|code| code.as_str() == name)?;
        Some(ProtocolError::new(*code, message.to_owned()))
    }

    /// Creates an error without a retry delay.
    pub fn new(code: Code, message: impl Into<Cow<'static, str>>) -> Self {
        ProtocolError {
            code,
            message: message.into(),
            retry_ms: None,
            reason: None,
            setting: None,
        }
    }

    /// Creates an error with [`Code::NotAllowed`] and the given cause.
    pub fn denied(reason: DenialReason, message: impl Into<Cow<'static, str>>) -> Self {
        ProtocolError {
            reason: Some(reason),
            ..ProtocolError::new(Code::NotAllowed, message)
        }
    }

    /// Returns `true` if logging in, possibly as an admin, might resolve the error.
    pub fn requires_login(&self) -> bool {
        matches!(
            self.reason,
            Some(DenialReason::LoginRequired | DenialReason::AdminRequired)
        )
    }

    /// Sets the retry delay. A delay below 1 ms is rounded up to 1 ms.
    pub fn retry_after(self, delay: Duration) -> Self {
        ProtocolError {
            retry_ms: Some((delay.as_millis() as u64).max(1)),
            ..self
        }
    }

    /// Creates an error with [`Code::BadArgument`].
    pub fn bad_argument(message: impl Into<Cow<'static, str>>) -> Self {
        ProtocolError::new(Code::BadArgument, message)
    }

    /// Sets the setting that the error is about.
    pub fn about(mut self, setting: FaultySetting) -> Self {
        self.setting = Some(setting);
        self
    }
}

impl fmt::Display for ProtocolError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.code, self.message)
    }
}

impl std::error::Error for ProtocolError {}
