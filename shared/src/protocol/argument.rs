//! The declaration of the arguments of commands, and the access to their values.

use super::error::ProtocolError;
use std::borrow::Cow;

/// The syntax of a command argument.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ArgKind {
    /// A single word in text; a string or number in JSON.
    Word,
    /// One of a fixed set of words. In text, an optional choice may be omitted even if other
    /// arguments follow.
    Choice(&'static [&'static str]),
    /// All remaining words in text; a string or an array of strings in JSON.
    Words,
    /// The rest of the line in text; a string in JSON.
    RestOfLine,
    /// A payload: the rest of the line in text; any value in JSON.
    Data,
    /// A `name=VALUE` option in text; a string or number in JSON.
    Flag,
    /// An argument that the text encoding does not support.
    JsonOnly,
}

/// The declaration of a command argument.
#[derive(Debug, Clone, Copy)]
pub struct Arg {
    /// The argument's JSON key.
    pub name: &'static str,
    /// The argument's syntax.
    pub kind: ArgKind,
    /// Whether the command is rejected if the argument is missing.
    pub required: bool,
}

/// The arguments that a command was given, by name.
pub trait Arguments {
    /// Returns `true` if an argument is present.
    fn has(&self, name: &str) -> bool;

    /// Returns the values of an argument as texts. Fails with `bad-argument`.
    fn values(&self, name: &str) -> Result<Vec<Cow<'_, str>>, ProtocolError>;
}
