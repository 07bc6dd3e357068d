//! The closed list of error codes: what each means, and the [`ProtocolError`] that carries it to a
//! client. Every error that a client sees is one of these.

use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::fmt;
use std::time::Duration;

macro_rules! codes {
    ($($(#[doc = $doc:literal])* $variant:ident = $name:literal;)*) => {
        /// An error code, written in kebab-case on the wire.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
        pub enum Code {
            $($(#[doc = $doc])* #[serde(rename = $name)] $variant,)*
        }

        impl Code {
            /// Every code, in the order of the protocol's list.
            pub const ALL: &'static [Code] = &[$(Code::$variant),*];

            /// The spelling on the wire.
            pub const fn as_str(self) -> &'static str {
                match self { $(Code::$variant => $name),* }
            }
        }
    };
}

codes! {
    /// No such verb, or not in this encoding.
    BadCommand = "bad-command";
    /// Not JSON, not an object, or an object that names a key twice.
    BadJson = "bad-json";
    /// An argument is missing, superfluous, or of the wrong shape.
    BadArgument = "bad-argument";
    /// Not a valid client name.
    BadName = "bad-name";
    /// Another client of this server has the name.
    NameTaken = "name-taken";
    /// Not a valid channel name or pattern, or not allowed here.
    BadChannel = "bad-channel";
    /// No client with that name is connected.
    NoSuchClient = "no-such-client";
    /// The channel does not exist.
    NoSuchChannel = "no-such-channel";
    /// No client has ever offered the service, and it is not built in.
    NoSuchService = "no-such-service";
    /// The service's providers are all gone.
    NoResponders = "no-responders";
    /// Something took longer than its timeout.
    Timeout = "timeout";
    /// Several servers have a client with that name.
    Ambiguous = "ambiguous";
    /// The caller may not do this.
    NotAllowed = "not-allowed";
    /// The caller is not subscribed to it.
    NotSubscribed = "not-subscribed";
    /// More bytes than a limit allows.
    TooLarge = "too-large";
    /// More items than a limit allows.
    TooMany = "too-many";
    /// JSON nested deeper than the limit.
    TooDeep = "too-deep";
    /// Bytes that are not UTF-8.
    NotUtf8 = "not-utf8";
    /// The client did not read fast enough.
    SlowConsumer = "slow-consumer";
    /// Too many attempts in a short time.
    RateLimited = "rate-limited";
    /// The disk of the server is full or fails, so that it cannot keep the message.
    Storage = "storage";
    /// The server is about to stop.
    Draining = "draining";
    /// A bug in the hub, or a service that replied with an error.
    Internal = "internal";
}

impl fmt::Display for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// An error for a client. The message says what would have been right.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProtocolError {
    /// One of the closed list.
    pub code: Code,
    /// One sentence for people, without a line break.
    pub message: Cow<'static, str>,
    /// After how many milliseconds it may be tried again, if it is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retry_ms: Option<u64>,
}

impl ProtocolError {
    /// The reason in a line of text such as `* closing: too-many: this server is full`. A server sends it to clients
    /// that it rejects before it knows what they speak.
    pub fn from_closing_line(line: &[u8]) -> Option<ProtocolError> {
        let text = std::str::from_utf8(line).ok()?.trim().strip_prefix("* closing: ")?;
        let (name, message) = text.split_once(": ")?;
        let code = Code::ALL.iter().find(|code| code.as_str() == name)?;
        Some(ProtocolError::new(*code, message.to_owned()))
    }

    /// A refusal with a code and a sentence.
    pub fn new(code: Code, message: impl Into<Cow<'static, str>>) -> Self {
        ProtocolError { code, message: message.into(), retry_ms: None }
    }

    /// Whether a login might help. Such refusals tell people to log in.
    pub fn requires_login(&self) -> bool {
        self.code == Code::NotAllowed && self.message.contains("log in")
    }

    /// The same, with when to try again.
    pub fn retry_after(self, delay: Duration) -> Self {
        ProtocolError { retry_ms: Some((delay.as_millis() as u64).max(1)), ..self }
    }

    /// Shorthand for the commonest code.
    pub fn bad_argument(message: impl Into<Cow<'static, str>>) -> Self {
        ProtocolError::new(Code::BadArgument, message)
    }
}

impl fmt::Display for ProtocolError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.code, self.message)
    }
}

impl std::error::Error for ProtocolError {}
