//! What a person's devices share: conversations, direct messages, search, edits and deletions, and
//! the invitations and private channels with which a team starts.

mod amendments;
mod devices;
mod direct;
mod erasure;
mod fixture;
mod invites;
mod private;
mod search;
mod unread;
