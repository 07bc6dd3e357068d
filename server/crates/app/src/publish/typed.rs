//! Recognizes the messages that people type.

use crate::context::Caller;
use hubbub_shared::message::notification::TYPED;
use hubbub_shared::message::{Headers, Item, ItemBuf};

/// The prefixes of the user agents of the web client and the terminal's chat.
pub(crate) const CHAT_AGENTS: [&str; 2] = ["hubbub web", "hubbub chat"];

/// Returns `true` if the caller is one of the chat clients.
#[inline]
pub(crate) fn is_chatting(caller: &Caller) -> bool {
    // They ask for IDs, and checking that takes no lock.
    let client = caller.client.as_ref();
    client.is_some_and(|client| client.format().has_ids && client.has_agent(&CHAT_AGENTS))
}

/// Returns copies of a chat client's messages with the header [`TYPED`].
#[cold]
pub(super) fn mark_as_typed<'a>(items: &[Item<'a>]) -> Vec<ItemBuf<'a>> {
    let mark = |item: &Item<'a>| {
        let mut headers = Headers::trusted(item.headers);
        if headers.get(TYPED).is_none() {
            headers.append(TYPED, "true");
        }
        ItemBuf {
            payload: item.payload.into(),
            headers,
            reply: item.reply.clone(),
        }
    };
    items.iter().map(mark).collect()
}
