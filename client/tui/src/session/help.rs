//! The terminal client's reply to `/help`.

use crate::local_commands::{CHAT_COMMANDS, LOCAL_COMMANDS, LocalCommand};
use hubbub_shared::protocol::help::{BASICS, topic_names};

/// Appends the everyday commands, the names of the client's other ones and of the hub's basic ones,
/// and the help topics. Long lines are not wrapped here, because the full-screen interface wraps
/// them itself.
pub(super) fn push_help(full_screen: bool, lines: &mut Vec<u8>) {
    let is_available = |local: &LocalCommand| full_screen || !local.full_screen_only;
    let mut text = String::new();
    for (name, about) in CHAT_COMMANDS {
        if LocalCommand::find(name).is_none_or(is_available) {
            let separator = if about.contains('·') { "" } else { "· " };
            text += &format!("  /{name} {separator}{about}\n");
        }
    }
    let others = LOCAL_COMMANDS
        .iter()
        .filter(|it| is_available(it) && CHAT_COMMANDS.iter().all(|(name, _)| *name != it.name));
    let others = Vec::from_iter(others.map(|it| format!("/{}", it.name))).join(" ");
    let basics = BASICS.map(|op| format!("/{}", op.spec().name)).join(" ");
    text += &format!("  also {others}\n  the hub's basics: {basics}\n");
    text += &format!("  topics: {}\n", topic_names().join(", "));
    text += "ok more: /help COMMAND|TOPIC|all; // sends a leading /\n";
    lines.extend_from_slice(text.as_bytes());
}

/// Explains the command with this name, unless the hub's own explanation applies in a chat.
pub(super) fn explain(name: &str) -> Option<String> {
    match LocalCommand::find(name) {
        Some(local) => Some(format!("/{}: {}", local.usage_line(), local.about)),
        None => (name == "ack").then(|| "/ack [KEY|all]: acknowledge alerts".to_owned()),
    }
}
