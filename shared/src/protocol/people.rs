//! The replies to the commands for people, invitations and private channels.

use super::feedback::Feedback;
use crate::rfc3339::Rfc3339;
use crate::timestamp::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// An account, as other users see it.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct PersonInfo {
    /// The account's name, as used in mentions and commands.
    pub name: String,
    /// The name to show, which may be in any script. It need not be unique.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub display_name: Option<String>,
    /// Whether the account is an admin.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub admin: bool,
    /// Whether the account appears to be that of a program or a device.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub bot: bool,
    /// Whether a login with the account's password also needs a code. Hidden from non-admins.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub second_factor: bool,
    /// Whether a client with the account's name is connected to any server.
    pub online: bool,
    /// The channel that holds the caller's direct conversation with this account. Absent if the
    /// caller cannot have one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub channel: Option<String>,
}

/// The reply to `people` and `profile`.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct PeopleReply {
    /// The accounts, sorted by name.
    pub people: Vec<PersonInfo>,
    /// Whether the list was truncated at a limit.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub truncated: bool,
}

/// An invitation, and the reply to `invite create`.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct InviteInfo {
    /// The invitation's id, for use with `invite delete`.
    pub id: String,
    /// The secret to pass to `signup`.
    pub token: String,
    /// The link that opens the sign-up form: the hub's address, followed by `/?invite#TOKEN`.
    /// Absent if the server has no `--base-url`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub url: Option<String>,
    /// A note on whom the invitation is for.
    pub label: String,
    /// The channels that the new accounts start with.
    pub channels: Vec<String>,
    /// How many accounts it has created.
    pub uses: u32,
    /// How many accounts it can create in total.
    pub max_uses: u32,
    /// The admin who created the invitation. Absent if the operator did.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub created_by: Option<String>,
    /// When the invitation expires (RFC 3339).
    #[serde(with = "Rfc3339")]
    pub expires_at: Timestamp,
}

/// The reply to `invites`.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct InvitesReply {
    /// The invitations that are neither used up nor expired, oldest first.
    pub invites: Vec<InviteInfo>,
}

/// The reply to `signup` with only the token of an invitation.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct InvitedReply {
    /// The display name, or else the name, of the admin who invites. Absent if the operator does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub invited_by: Option<String>,
    /// The channels that the new account starts with.
    pub channels: Vec<String>,
}

/// The reply to `qr`: a QR code without its quiet zone.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct QrReply {
    /// The rows from top to bottom, in which `1` is a dark module and `0` a light one.
    pub rows: Vec<String>,
}

/// The reply to `private` and `members`.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct MembersReply {
    /// The channel's name.
    pub channel: String,
    /// Whether the channel is private.
    pub private: bool,
    /// The account that may remove members and make the channel public, besides the admins.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
    /// The members of a private channel, or the accounts that follow a public one, sorted by name.
    pub members: Vec<String>,
    /// Whether the caller may publish and set the topic. Only `members` reports it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub may_write: bool,
    /// Whether the caller may change the retention. Only `members` reports it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub may_set_retention: bool,
    /// What the hub says about the change.
    #[serde(flatten)]
    pub feedback: Feedback,
}
