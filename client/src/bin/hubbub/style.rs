//! Colours, and whether to use them: only on a terminal, and not where `NO_COLOR` is set.

use std::io::IsTerminal;

/// Whether one output takes colours.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Style {
    color: bool,
}

impl Style {
    /// No colours.
    pub const PLAIN: Style = Style { color: false };

    /// What suits an output, by the habits of no-color.org.
    pub fn detect(output: &impl IsTerminal) -> Style {
        let no_color = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
        let dumb = std::env::var_os("TERM").is_some_and(|term| term == "dumb");
        Style { color: output.is_terminal() && !no_color && !dumb }
    }

    /// Headers and whatever is said beside the matter.
    pub fn dim(self, text: &str) -> String {
        self.wrap("\x1b[2m", text)
    }

    /// Names of channels.
    pub fn channel(self, text: &str) -> String {
        self.wrap("\x1b[36m", text)
    }

    /// Names of clients.
    pub fn name(self, text: &str) -> String {
        self.wrap("\x1b[1m", text)
    }

    /// What went wrong.
    pub fn error(self, text: &str) -> String {
        self.wrap("\x1b[31m", text)
    }

    /// What comes before and after a message of this priority.
    pub fn priority(self, priority: Option<u8>) -> (&'static str, &'static str) {
        let start = match priority {
            _ if !self.color => "",
            Some(1 | 2) => "\x1b[2m",
            Some(4) => "\x1b[33m",
            Some(5) => "\x1b[1;31m",
            _ => "",
        };
        (start, if start.is_empty() { "" } else { "\x1b[0m" })
    }

    fn wrap(self, start: &str, text: &str) -> String {
        if self.color && !text.is_empty() {
            format!("{start}{text}\x1b[0m")
        } else {
            text.to_owned()
        }
    }
}
