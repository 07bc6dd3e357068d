//! ANSI colors for terminal output.

use std::io::IsTerminal;

/// Applies colors to text if they are enabled for an output stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Style {
    color: bool,
}

impl Style {
    /// A style with colors disabled.
    pub const PLAIN: Style = Style { color: false };

    /// Enables colors if `output` is a terminal, unless `NO_COLOR` is set or `TERM` is `dumb`.
    pub fn detect(output: &impl IsTerminal) -> Style {
        let no_color = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
        let dumb = std::env::var_os("TERM").is_some_and(|term| term == "dumb");
        Style {
            color: output.is_terminal() && !no_color && !dumb,
        }
    }

    /// Styles headers and secondary text.
    pub fn dim(self, text: &str) -> String {
        self.wrap("\x1b[2m", text)
    }

    /// Styles a channel name.
    pub fn channel(self, text: &str) -> String {
        self.wrap("\x1b[36m", text)
    }

    /// Styles a client name.
    pub fn name(self, text: &str) -> String {
        self.wrap("\x1b[1m", text)
    }

    /// Styles an error.
    pub fn error(self, text: &str) -> String {
        self.wrap("\x1b[31m", text)
    }

    /// Returns the escape sequences to print before and after a message with this priority, which
    /// ranges from 1 (lowest) to 5 (highest).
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
