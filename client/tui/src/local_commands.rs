//! The table of commands that the terminal client implements itself instead of sending them to the
//! hub. Parsing, help and completion are derived from this table.

use crate::full::input::completion::ArgType;
use hubbub_client::conversation::NotifyLevel;
use hubbub_shared::protocol::command::CommandSpec;

/// Identifies a [`LocalCommand`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LocalOp {
    /// Sends an IRC-style action, such as `/me waves`.
    Me,
    /// Starts a direct (one-to-one) conversation with a user, like IRC's `/query`.
    Query,
    /// Switches to a conversation.
    Go,
    /// Mutes or unmutes a conversation.
    Mute,
    /// Sets or clears the away status.
    Away,
    /// Clears the scrollback.
    Clear,
    /// Searches the scrollback.
    Find,
    /// Shows or sets the notification level of a conversation.
    Notify,
    /// Edits the selected message, or the user's last one.
    Edit,
    /// Deletes the selected message, or the user's last one.
    Redact,
    /// Sends a file.
    Upload,
    /// Shows the key bindings.
    Keys,
}

/// The specification of a local command.
#[derive(Debug)]
pub(crate) struct LocalCommand {
    pub op: LocalOp,
    pub name: &'static str,
    pub aliases: &'static [&'static str],
    /// The argument synopsis, without the command name.
    pub usage: &'static str,
    /// One line of help.
    pub about: &'static str,
    /// The argument types, for completion.
    pub arg_types: &'static [ArgType],
    pub full_screen_only: bool,
}

const fn row(
    op: LocalOp,
    name: &'static str,
    aliases: &'static [&'static str],
    usage: &'static str,
    about: &'static str,
    arg_types: &'static [ArgType],
    full_screen_only: bool,
) -> LocalCommand {
    LocalCommand {
        op,
        name,
        aliases,
        usage,
        about,
        arg_types,
        full_screen_only,
    }
}

/// The columns are the fields of [`LocalCommand`], in order. The final flag is `full_screen_only`.
#[rustfmt::skip]
pub(crate) const LOCAL_COMMANDS: &[LocalCommand] = &[
    row(LocalOp::Me, "me", &["action"], "TEXT…", "send an action: /me waves", &[ArgType::Text], false),
    row(LocalOp::Query, "query", &["dm"], "NAME [TEXT…]", "start a direct conversation", &[ArgType::User, ArgType::Text], false),
    row(LocalOp::Go, "go", &["window", "buffer"], "NAME", "switch to a conversation", &[ArgType::Channel], true),
    row(LocalOp::Mute, "mute", &["unmute"], "[NAME]", "mute or unmute a conversation", &[ArgType::Channel], true),
    row(LocalOp::Notify, "notify", &[], "[LEVEL]",
        "choose what notifies you here: all (All messages), mentions (Urgent and mentions) or muted",
        &[ArgType::Choice(&NotifyLevel::NAMES)], true),
    row(LocalOp::Edit, "edit", &[], "[TEXT…]", "edit your last message here, or replace it with TEXT", &[ArgType::Text], true),
    row(LocalOp::Redact, "redact", &[], "", "delete your last message here", &[], true),
    row(LocalOp::Upload, "upload", &["attach"], "PATH [TEXT…]", "send a file", &[ArgType::Other, ArgType::Text], false),
    row(LocalOp::Away, "away", &["back"], "[TEXT…]",
        "set an away message until your next key press; shown in /whois and to users who message \
         you", &[ArgType::Text], true),
    row(LocalOp::Clear, "clear", &[], "", "clear this conversation", &[], true),
    row(LocalOp::Find, "find", &[], "TEXT…", "find text in the loaded messages of this conversation", &[], true),
    row(LocalOp::Keys, "keys", &["bindings"], "", "show the key bindings", &[], true),
];

/// The commands that a person uses in a chat, each with its arguments and purpose. Completion offers
/// only these.
#[rustfmt::skip]
pub(crate) const CHAT_COMMANDS: [(&str, &str); 12] = [
    ("join", "CHANNEL · open a channel"),
    ("leave", "close this conversation"),
    ("msg", "NAME TEXT… · send a direct message"),
    ("search", "WORDS… · find messages"),
    ("upload", "PATH · send a file"),
    ("topic", "[TEXT…] · show or set the topic of this channel"),
    ("who", "list who is in this channel"),
    ("notify", "all|mentions|muted · choose what notifies you here"),
    ("ack", "[KEY] · acknowledge the open alert of this channel"),
    ("alerts", "list the unresolved alerts"),
    ("help", "list the commands"),
    ("quit", "close Hubbub"),
];

impl LocalCommand {
    /// Looks up a command by name or alias, ignoring ASCII case.
    pub(crate) fn find(word: &str) -> Option<&'static LocalCommand> {
        let matches_word = |name: &&str| name.eq_ignore_ascii_case(word);
        LOCAL_COMMANDS
            .iter()
            .find(|local| matches_word(&local.name) || local.aliases.iter().any(matches_word))
    }

    /// Returns `true` if this is the full-screen interface's short form of the hub command with the
    /// same name.
    pub(crate) fn shortens_hub_command(&self) -> bool {
        CommandSpec::find(self.name).is_some()
    }

    /// Returns `true` if the command has a required argument. In the synopsis, a required argument
    /// is an uppercase word without brackets.
    pub(crate) fn requires_args(&self) -> bool {
        self.usage.starts_with(|c: char| c.is_ascii_uppercase())
    }

    /// Returns the name followed by the argument synopsis.
    pub(crate) fn usage_line(&self) -> String {
        format!("{} {}", self.name, self.usage)
            .trim_end()
            .to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::check_reference_section;

    #[test]
    fn guide_lists_every_command() {
        let row = |local: &LocalCommand| {
            let aliases: Vec<String> = local
                .aliases
                .iter()
                .map(|alias| format!("`/{alias}`"))
                .collect();
            format!(
                "| `/{}` | {} | {} |\n",
                local.usage_line(),
                aliases.join(", "),
                local.about
            )
        };
        let rows: String = LOCAL_COMMANDS.iter().map(row).collect();
        check_reference_section(
            "commands",
            format!("| Command | Aliases | Description |\n|---|---|---|\n{rows}").trim_end(),
        );
    }

    #[test]
    fn only_short_forms_shadow_hub_commands() {
        for local in LOCAL_COMMANDS {
            for name in std::iter::once(&local.name).chain(local.aliases) {
                assert_eq!(
                    CommandSpec::find(name).is_some(),
                    matches!(local.op, LocalOp::Edit | LocalOp::Redact),
                    "{name}"
                );
                assert_eq!(
                    LocalCommand::find(&name.to_uppercase()).map(|l| l.op),
                    Some(local.op)
                );
            }
        }
    }
}
