//! Conversations, their scrollback, and the state that is saved between sessions.

pub(crate) mod conversation;
pub(crate) mod entry;
pub(crate) mod paging;
pub(crate) mod saved_state;
pub(crate) mod scroll_position;
pub(crate) mod scrollback;
pub(crate) mod unread;
pub(crate) mod updates;
