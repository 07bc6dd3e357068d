//! What the hub says to people about a command: its summary and its warnings.
//!
//! Only the hub composes these sentences, and every client shows them as they are. They therefore
//! use no client's syntax, and their times are in the caller's zone.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The sentences of a reply. Its fields are part of the reply's object.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct Feedback {
    /// What the command has done, such as `deleted ops`. Its wording may change.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub summary: String,
    /// The effects and the problems that the caller may not expect.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<Warning>,
    /// All `warnings` as one text, for a script that only prints them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    warning: Option<String>,
}

impl Feedback {
    /// Creates feedback without warnings.
    pub fn new(summary: impl Into<String>) -> Feedback {
        Feedback {
            summary: summary.into(),
            ..Feedback::default()
        }
    }

    /// Returns the warnings, in the order in which they were added.
    pub fn warnings(&self) -> &[Warning] {
        &self.warnings
    }

    /// Adds warnings.
    pub fn warn(&mut self, warnings: impl IntoIterator<Item = Warning>) {
        self.warnings.extend(warnings);
        let messages = Vec::from_iter(self.warnings.iter().map(Warning::to_string));
        self.warning = (!messages.is_empty()).then(|| messages.join("; "));
    }

    /// Like [`Feedback::warn`], for use in an expression.
    #[must_use]
    pub fn with(mut self, warnings: impl IntoIterator<Item = Warning>) -> Feedback {
        self.warn(warnings);
        self
    }
}

/// Something that the caller of a successful command should know.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Warning {
    /// The kind of warning, for programs.
    pub code: WarningCode,
    /// A sentence for people. Its wording may change.
    pub message: String,
    /// Advice that names commands, for people at a terminal.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hint: Option<String>,
}

impl Warning {
    /// Sets [`Warning::hint`].
    #[must_use]
    pub fn with_hint(mut self, hint: impl Into<String>) -> Warning {
        self.hint = Some(hint.into());
        self
    }
}

impl fmt::Display for Warning {
    /// Writes the warning for a terminal: its message, and its hint on further lines.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)?;
        self.hint.iter().try_for_each(|hint| write!(f, "\n{hint}"))
    }
}

/// The kind of a [`Warning`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum WarningCode {
    /// An alert pages nobody, or would.
    PagesNobody,
    /// Fewer people can be paged than a policy names, or other people than before.
    Coverage,
    /// A silence holds pages back.
    Silence,
    /// The command has no effect, or not the one that it appears to have.
    NoEffect,
    /// The command also changes or deletes something that it does not name.
    SideEffect,
    /// Something that the command might be expected to end goes on.
    Remains,
    /// Somebody else can read or change what the command names.
    Exposed,
    /// Something may not be delivered or kept.
    MayBeLost,
    /// The reply leaves something out.
    Incomplete,
    /// A name could mean several things.
    Ambiguous,
    /// A code that was added in a later version.
    #[serde(other)]
    Unknown,
}

impl WarningCode {
    /// Returns a warning of this kind.
    pub fn saying(self, message: impl Into<String>) -> Warning {
        Warning {
            code: self,
            message: message.into(),
            hint: None,
        }
    }
}
