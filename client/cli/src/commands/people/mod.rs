//! Subcommands for people, invitations and private channels.

pub(crate) mod directory;
pub(crate) mod invite;
pub(crate) mod private;
pub(crate) mod signup;
