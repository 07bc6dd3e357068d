//! The terminal client's additions to the output of `help`.

use crate::local_commands::{LOCAL_COMMANDS, LocalCommand};
use crate::reply::without_json_only;
use serde_json::value::RawValue;

/// Usage notes appended to the hub's command list.
const HELP: &str = "\
* commands start with /; other lines are sent to the channel or user shown in the prompt
* /join CHANNEL and /query NAME change the recipient, // escapes a leading slash, Ctrl-D quits
";
/// Usage notes for the full-screen interface. They are appended to the `ok` line of the help
/// output, because that interface displays the `ok` line first.
const FULL_SCREEN_HELP: &str = "commands start with /, other lines are sent to the current \
                                conversation, // escapes a leading slash, F1 shows the key \
                                bindings";

/// Appends the usage notes and the local commands to the hub's command list.
pub(super) fn push_help(lines: &mut Vec<u8>) {
    lines.extend_from_slice(HELP.as_bytes());
    for local in LOCAL_COMMANDS
        .iter()
        .filter(|local| !local.full_screen_only)
    {
        lines.extend_from_slice(format!("* /{}: {}\n", local.usage_line(), local.about).as_bytes());
    }
}

/// Appends all hub and local commands, one per line. Long lines are not wrapped here, because the
/// full-screen interface wraps them itself.
pub(super) fn push_full_screen_help(
    reply: &RawValue,
    lines: &mut Vec<u8>,
) -> serde_json::Result<()> {
    let hub_commands = without_json_only(serde_json::from_str(reply.get())?).commands;
    let hub_commands = hub_commands
        .iter()
        .filter(|row| LocalCommand::find(&row.name).is_none())
        .map(|row| match row.name.as_str() {
            // In a chat, this command is not about jobs.
            "ack" => ("ack [KEY]".to_owned(), "acknowledge an alert"),
            name => (format!("{name} {}", row.usage), row.description.as_str()),
        });
    let commands: Vec<_> = hub_commands
        .chain(
            LOCAL_COMMANDS
                .iter()
                .map(|local| (local.usage_line(), local.about)),
        )
        .collect();
    for (usage, about) in &commands {
        lines.extend_from_slice(format!("  {}: {about}\n", usage.trim_end()).as_bytes());
    }
    lines.extend_from_slice(
        format!("ok {} commands; {FULL_SCREEN_HELP}\n", commands.len()).as_bytes(),
    );
    Ok(())
}
