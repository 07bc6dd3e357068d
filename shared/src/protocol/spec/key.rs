//! The declaration of one option.

use super::value::{OFF, OptionValue};
use crate::protocol::argument::ArgKind;
use std::borrow::Cow;

/// How many values an option has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Shape {
    /// One.
    Text,
    /// Any number.
    List,
    /// None: it is on or off.
    Switch,
}

/// The declaration of an option.
#[derive(Debug, Clone, Copy)]
pub struct Key {
    /// The name on the command line and in a configuration file, such as `ping-key`.
    pub name: &'static str,
    /// The name in the protocol, such as `ping_key`.
    pub argument: &'static str,
    /// The syntax in the text encoding.
    pub kind: ArgKind,
    /// The number of values.
    pub shape: Shape,
    /// What stands for a value in the help, such as `DURATION`.
    pub placeholder: &'static str,
    /// The description for people.
    pub help: &'static str,
    /// A word for the default, which removes the option like [`OFF`].
    default: &'static str,
    check: fn(&Key, &str) -> Result<(), String>,
    /// Whether a configuration file must have the option.
    pub is_required: bool,
    /// Whether the command line takes the values without the option's name.
    pub is_positional: bool,
    /// Whether a value can contain a secret, so that a configuration file may have variables in it.
    pub is_secret: bool,
    /// Whether the values are channels or patterns, for which the hub takes no MQTT topics.
    pub is_channel: bool,
}

impl Key {
    /// Declares the option for a field of type `T`.
    pub(super) const fn of<T: OptionValue>(
        field: &'static str,
        placeholder: &'static str,
        help: &'static str,
    ) -> Key {
        let name = unraw(field);
        Key {
            name,
            argument: name,
            kind: ArgKind::Flag,
            shape: T::SHAPE,
            placeholder,
            help: help.trim_ascii(),
            default: OFF,
            check: |key, text| key.parse::<T>(&[text.into()]).map(drop),
            is_required: false,
            is_positional: false,
            is_secret: false,
            is_channel: false,
        }
    }

    /// Declares an option with any one text.
    pub const fn text(argument: &'static str) -> Key {
        Key::of::<Option<String>>(argument, "", "")
    }

    /// Declares an option with any texts.
    pub const fn list(argument: &'static str) -> Key {
        Key::of::<Vec<String>>(argument, "", "")
    }

    /// Sets [`Key::name`].
    pub const fn named(self, name: &'static str) -> Key {
        Key { name, ..self }
    }

    /// Sets a word for the default, such as `auto`.
    pub const fn defaults_to(self, default: &'static str) -> Key {
        Key { default, ..self }
    }

    /// Sets [`Key::kind`].
    pub const fn in_text(self, kind: ArgKind) -> Key {
        Key { kind, ..self }
    }

    /// Sets [`Key::is_required`].
    pub const fn required(mut self) -> Key {
        self.is_required = true;
        self
    }

    /// Sets [`Key::is_positional`].
    pub const fn positional(mut self) -> Key {
        self.is_positional = true;
        self
    }

    /// Sets [`Key::is_secret`].
    pub const fn secret(mut self) -> Key {
        self.is_secret = true;
        self
    }

    /// Sets [`Key::is_channel`].
    pub const fn channel(mut self) -> Key {
        self.is_channel = true;
        self
    }

    /// Checks the syntax of one value. The error says what was expected.
    pub fn check(&self, text: &str) -> Result<(), String> {
        (self.check)(self, text)
    }

    pub(super) fn parse<T: OptionValue>(&self, texts: &[Cow<'_, str>]) -> Result<T, String> {
        match texts {
            [text] if text.eq_ignore_ascii_case(OFF) || text == self.default => Ok(T::default()),
            _ => T::from_texts(texts),
        }
    }

    pub(super) fn is_field(&self, field: &str) -> bool {
        self.argument == unraw(field)
    }
}

/// Removes the prefix of a raw identifier, such as `r#for`.
const fn unraw(identifier: &str) -> &str {
    match identifier.as_bytes() {
        [b'r', b'#', ..] => identifier.split_at(2).1,
        _ => identifier,
    }
}
