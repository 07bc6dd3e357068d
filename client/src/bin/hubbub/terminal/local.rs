//! The terminal's own commands, in a table like the hub's. The parser, the help and the completion use it.

use super::full::completion::ArgType;

/// Which command it is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LocalOp {
    /// Say what one does.
    Me,
    /// Talk to one person.
    Query,
    /// Go to a conversation.
    Go,
    /// Mute a conversation, or unmute it.
    Mute,
    /// Be away, or back.
    Away,
    /// Clear a conversation.
    Clear,
    /// Search a conversation.
    Search,
    /// Show the keys.
    Keys,
}

/// One row of the table.
#[derive(Debug)]
pub struct LocalCommand {
    /// Which command it is.
    pub op: LocalOp,
    /// Its name.
    pub name: &'static str,
    /// Other words for it.
    pub aliases: &'static [&'static str],
    /// How it is written, after the name.
    pub usage: &'static str,
    /// One line of help.
    pub about: &'static str,
    /// The kinds of its arguments, for completion.
    pub arg_types: &'static [ArgType],
    /// Whether it needs the full screen.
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
    LocalCommand { op, name, aliases, usage, about, arg_types, full_screen_only }
}

/// Every command of the terminal itself.
#[rustfmt::skip]
pub const LOCAL_COMMANDS: &[LocalCommand] = &[
    row(LocalOp::Me, "me", &["action"], "TEXT…", "say what you do: /me waves", &[ArgType::Text], false),
    row(LocalOp::Query, "query", &["dm"], "NAME [TEXT…]", "talk to one person from now on", &[ArgType::User, ArgType::Text], false),
    row(LocalOp::Go, "go", &["window", "buffer"], "NAME", "go to a conversation", &[ArgType::Channel], true),
    row(LocalOp::Mute, "mute", &["unmute"], "[NAME]", "mute a conversation, or unmute it", &[ArgType::Channel], true),
    row(LocalOp::Away, "away", &["back"], "[TEXT…]", "set yourself away until you type again; /whois shows it, and people who message you see it", &[ArgType::Text], true),
    row(LocalOp::Clear, "clear", &[], "", "clear this conversation", &[], true),
    row(LocalOp::Search, "search", &["find"], "TEXT…", "search this conversation", &[], true),
    row(LocalOp::Keys, "keys", &["bindings"], "", "show the keys", &[], true),
];

impl LocalCommand {
    /// Finds a command by its name or an alias, in any case.
    pub fn find(word: &str) -> Option<&'static LocalCommand> {
        let matches_word = |name: &&str| name.eq_ignore_ascii_case(word);
        LOCAL_COMMANDS.iter().find(|local| matches_word(&local.name) || local.aliases.iter().any(matches_word))
    }

    /// Whether it needs arguments.
    pub fn requires_args(&self) -> bool {
        self.usage.starts_with(|c: char| c.is_ascii_uppercase())
    }

    /// How it is written.
    pub fn usage_line(&self) -> String {
        format!("{} {}", self.name, self.usage).trim_end().to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::check_guide_section;
    use super::*;
    use hubbub_shared::command::CommandSpec;

    #[test]
    fn guide_lists_every_command() {
        let row = |local: &LocalCommand| {
            let aliases: Vec<String> = local.aliases.iter().map(|alias| format!("`/{alias}`")).collect();
            format!("| `/{}` | {} | {} |\n", local.usage_line(), aliases.join(", "), local.about)
        };
        let rows: String = LOCAL_COMMANDS.iter().map(row).collect();
        check_guide_section("commands", format!("| Command | Also | Does |\n|---|---|---|\n{rows}").trim_end());
    }

    #[test]
    fn local_commands_do_not_shadow_hub_commands() {
        for local in LOCAL_COMMANDS {
            for name in std::iter::once(&local.name).chain(local.aliases) {
                assert!(CommandSpec::find(name).is_none(), "{name} is the hub's");
                assert_eq!(LocalCommand::find(&name.to_uppercase()).map(|l| l.op), Some(local.op));
            }
        }
    }
}
