//! The replies about second factors and the hub's keys.

use super::feedback::Feedback;
use crate::rfc3339::Rfc3339;
use crate::timestamp::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The reply to `totp setup`. The hub stores nothing until `totp on`.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct TotpSetupReply {
    /// A new key for an authenticator app (RFC 6238), in base 32.
    pub secret: String,
    /// The key as an `otpauth:` URI, for a QR code.
    pub uri: String,
    /// What has logged in with the current password and will need a token, newest first.
    pub password_uses: Vec<PasswordUse>,
}

/// A program or a device that logs in with an account's password.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct PasswordUse {
    /// Its IP address.
    pub address: String,
    /// Its protocol, such as `http` or `mqtt`.
    pub protocol: String,
    /// When it last logged in (RFC 3339), accurate to about a minute.
    #[serde(with = "Rfc3339")]
    pub used_at: Timestamp,
}

/// The reply to `totp on`.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct RecoveryCodesReply {
    /// Codes that each replace one from the app, once. They cannot be retrieved again.
    pub recovery_codes: Vec<String>,
}

/// The reply to `rekey`.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct RekeyReply {
    /// Whether the keys were replaced. False for a dry run.
    pub replaced: bool,
    /// What the new keys change, in words for people.
    pub effects: Vec<String>,
    /// The secrets in a backup that the hub cannot replace, each with how to do that.
    pub replace_by_hand: Vec<String>,
    /// Whether `replace_by_hand` was cut short to fit the reply.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub truncated: bool,
    /// What the hub says about the change.
    #[serde(flatten)]
    pub feedback: Feedback,
}
