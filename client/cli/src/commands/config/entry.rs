//! The things that a configuration consists of, and the keys of each.

use hubbub_shared::clock;
use hubbub_shared::names::fold_case;
use serde_json::Value;
use std::collections::BTreeMap;
use strum::{Display, EnumString, VariantNames};

/// A kind of table in the file, such as `[[monitor]]`. They are applied in this order: each after
/// those that it refers to, and a channel's privacy before the rules that could expose it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Display, EnumString, VariantNames)]
#[strum(serialize_all = "lowercase")]
pub(super) enum Kind {
    Program,
    Channel,
    Access,
    Token,
    Rotation,
    Policy,
    Silence,
    Route,
    Monitor,
}

/// The type of a key's value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Shape {
    Text,
    List,
    Switch,
}

/// A key of a table. Its name is that of an option of `hubbub`.
#[derive(Debug, Clone, Copy)]
pub(super) struct Key {
    pub name: &'static str,
    /// The name of the argument in the hub's protocol.
    pub argument: &'static str,
    pub shape: Shape,
    pub is_required: bool,
    /// Whether `${VARIABLE}` is replaced in the value.
    pub is_secret: bool,
    /// Whether the value has channels or patterns, for which the hub takes no MQTT topics.
    pub is_channel: bool,
}

const fn key(name: &'static str, shape: Shape) -> Key {
    Key {
        name,
        argument: name,
        shape,
        is_required: false,
        is_secret: false,
        is_channel: false,
    }
}

const fn text(name: &'static str) -> Key {
    key(name, Shape::Text)
}

const fn list(name: &'static str) -> Key {
    key(name, Shape::List)
}

impl Key {
    const fn sent_as(mut self, argument: &'static str) -> Key {
        self.argument = argument;
        self
    }

    const fn required(mut self) -> Key {
        self.is_required = true;
        self
    }

    const fn secret(mut self) -> Key {
        self.is_secret = true;
        self
    }

    const fn channel(mut self) -> Key {
        self.is_channel = true;
        self
    }
}

const PROGRAM: &[Key] = &[text("name").required(), list("can"), text("token").secret()];
const ACCESS: &[Key] = &[text("who").required(), list("can").required()];
const TOKEN: &[Key] = &[
    text("account").sent_as("of").required(),
    text("label"),
    list("can"),
    text("expires"),
    text("secret").required().secret(),
];
const CHANNEL: &[Key] = &[
    text("name").sent_as("channel").required().channel(),
    text("topic"),
    text("keep"),
    list("members"),
];
const ROTATION: &[Key] = &[
    text("name").required(),
    list("people").required(),
    text("every"),
    text("from"),
    text("hours"),
    text("tz"),
    text("start"),
];
const POLICY: &[Key] = &[
    text("name").required(),
    list("channels").channel(),
    text("priority"),
    text("hours"),
    text("tz"),
    list("step").sent_as("steps").required().secret(),
    text("repeat"),
    text("ack-timeout").sent_as("ack_timeout"),
];
const SILENCE: &[Key] = &[
    text("channel").required().channel(),
    text("hours").required(),
    text("tz"),
    text("reason"),
];
const ROUTE: &[Key] = &[
    text("source").required().channel(),
    text("target").required().secret(),
    text("priority"),
    text("hours"),
    text("tz"),
];
const MONITOR: &[Key] = &[
    text("channel").required(),
    text("kind"),
    text("probe").secret(),
    list("header").secret(),
    key("insecure", Shape::Switch),
    text("every"),
    text("cron"),
    text("tz"),
    text("grace"),
    list("expect"),
    list("warn"),
    text("for"),
    list("exclude"),
    text("priority"),
    text("ping-key").sent_as("ping_key").secret(),
];

impl Kind {
    /// Returns the keys in the order of an export. The first one names an entry.
    pub(super) fn keys(self) -> &'static [Key] {
        match self {
            Kind::Program => PROGRAM,
            Kind::Access => ACCESS,
            Kind::Token => TOKEN,
            Kind::Channel => CHANNEL,
            Kind::Rotation => ROTATION,
            Kind::Policy => POLICY,
            Kind::Silence => SILENCE,
            Kind::Route => ROUTE,
            Kind::Monitor => MONITOR,
        }
    }
}

/// The values of an entry's keys: strings, arrays of strings and `true`.
pub(super) type Options = BTreeMap<&'static str, Value>;

/// One table of the file, or one thing that the hub has.
///
/// An entry that is made from the hub's reply is *canonical*: it has no defaults, its values are
/// spelled as the hub spells them, and `${ID}` stands for each of its [`Secret`]s.
#[derive(Debug, Clone)]
pub(super) struct Entry {
    pub kind: Kind,
    pub options: Options,
    /// Tells a canonical entry from the others of its kind.
    pub id: String,
    pub secrets: Vec<Secret>,
    /// The byte offset of each key in the file.
    pub offsets: BTreeMap<&'static str, usize>,
}

/// A secret that the hub has.
#[derive(Debug, Clone)]
pub(super) struct Secret {
    /// Hexadecimal digits that tell it from other secrets.
    pub id: String,
    /// The environment variable that stands for it in an export.
    pub variable: String,
    /// What people may see of it.
    pub masked: String,
    /// The argument that keeps it: the ID of a route, token or target, or the query of a probe. Empty
    /// for a header or a ping key, which a command keeps by leaving it out.
    pub reference: String,
}

impl Secret {
    /// Returns the text before its variable in an export. That is `slack:` for a Slack target, so that
    /// the variable holds the URL as Slack issues it.
    pub(super) fn prefix(&self) -> &str {
        let end = self.masked.find(":http").map_or(0, |colon| colon + 1);
        &self.masked[..end]
    }
}

impl Entry {
    /// Creates an entry whose first key has the value `name`.
    pub(super) fn new(kind: Kind, name: &str) -> Entry {
        let id = match kind {
            Kind::Program | Kind::Rotation | Kind::Policy => fold_case(name).into(),
            _ => name.to_owned(),
        };
        Entry {
            kind,
            options: Options::from([(kind.keys()[0].name, name.into())]),
            id,
            secrets: Vec::new(),
            offsets: BTreeMap::new(),
        }
    }

    /// Sets a key, unless the value is `None`, `false` or empty.
    pub(super) fn set(&mut self, key: &'static str, value: impl Into<Value>) {
        let value = value.into();
        let is_empty = value == "" || value.as_array().is_some_and(Vec::is_empty);
        if !is_empty && !matches!(value, Value::Null | Value::Bool(false)) {
            self.options.insert(key, value);
        }
    }

    /// Returns the value of the first key.
    pub(super) fn name(&self) -> &str {
        self.text(self.kind.keys()[0].name).unwrap_or_default()
    }

    pub(super) fn has(&self, key: &str) -> bool {
        self.options.contains_key(key)
    }

    pub(super) fn text(&self, key: &str) -> Option<&str> {
        self.options.get(key)?.as_str()
    }

    /// Returns the items of a list, or a text as the only one.
    pub(super) fn list(&self, key: &str) -> Vec<&str> {
        match self.options.get(key) {
            Some(Value::Array(items)) => items.iter().filter_map(Value::as_str).collect(),
            value => Vec::from_iter(value.and_then(Value::as_str)),
        }
    }

    /// Returns `true` for a token that has expired.
    pub(super) fn is_expired(&self) -> bool {
        let expiry = self.text("expires").and_then(|at| at.parse().ok());
        expiry
            .is_some_and(|at: jiff::Timestamp| at.as_millisecond() <= clock::timestamp().unix_ms())
    }

    /// Returns the texts that can have variables.
    pub(super) fn secret_texts(&self) -> impl Iterator<Item = &str> {
        let keys = self.kind.keys().iter().filter(|key| key.is_secret);
        keys.flat_map(|key| self.list(key.name))
    }

    /// Returns `true` if two entries differ at most in the value of `key`.
    pub(super) fn equals_except(&self, key: &str, other: &Entry) -> bool {
        let mut keys = self.kind.keys().iter().filter(|it| it.name != key);
        self.kind == other.kind
            && keys.all(|it| self.options.get(it.name) == other.options.get(it.name))
    }

    /// Returns the options as an export has them, with a variable for each secret.
    pub(super) fn exported(&self) -> Options {
        self.with_secrets(|secret| format!("{}${{{}}}", secret.prefix(), secret.variable))
    }

    /// Returns the options with the reference of each secret.
    pub(super) fn resolved(&self) -> Options {
        self.with_secrets(|secret| secret.reference.clone())
    }

    /// Returns the options with the secrets masked.
    pub(super) fn masked(&self) -> Options {
        self.with_secrets(|secret| secret.masked.clone())
    }

    fn with_secrets(&self, spell: fn(&Secret) -> String) -> Options {
        let mut options = self.options.clone();
        for value in options.values_mut() {
            let texts = match value {
                Value::Array(items) => &mut items[..],
                other => std::slice::from_mut(other),
            };
            for text in texts {
                for secret in &self.secrets {
                    if let Value::String(text) = text {
                        *text = text.replace(&format!("${{{}}}", secret.id), &spell(secret));
                    }
                }
            }
        }
        options
    }

    /// Describes the entry for people, as in `monitor backups.db`.
    pub(super) fn title(&self) -> String {
        let name = self.name();
        let masked = self.masked();
        let detail = |key| masked.get(key).and_then(Value::as_str).unwrap_or_default();
        match self.kind {
            Kind::Access => format!("rule {} for {name}", self.list("can").join(", ")),
            Kind::Token if self.has("label") => format!("token \"{}\" of {name}", detail("label")),
            Kind::Token => format!("token of {name}"),
            Kind::Silence => format!("silence of {name} at {}", detail("hours")),
            Kind::Route => format!("route from {name} to {}", detail("target")),
            kind => format!("{kind} {name}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hubbub_shared::Op;

    /// The arguments that say how to make a change, and not what the result is.
    const MODES: &[&str] = &[
        "action",
        "assume",
        "dry_run",
        "exclusive",
        "immediately",
        "preview",
        "replace",
    ];

    #[test]
    fn the_file_has_a_key_for_every_argument() {
        // Each command, with its table and the other arguments that are no keys.
        let commands: [(Op, Kind, &[&str]); 11] = [
            // A program has neither.
            (Op::Account, Kind::Program, &["role", "password"]),
            // An item of `can` has both.
            (Op::Allow, Kind::Access, &["subject", "access"]),
            (Op::Deny, Kind::Access, &["subject"]),
            (Op::Token, Kind::Token, &[]),
            (Op::Create, Kind::Channel, &["force"]),
            (Op::Private, Kind::Channel, &[]),
            // The length of an override.
            (Op::Rotation, Kind::Rotation, &["for"]),
            (Op::Policy, Kind::Policy, &[]),
            // A silence that begins or ends is temporary.
            (Op::Silence, Kind::Silence, &["from", "for"]),
            (Op::Route, Kind::Route, &["route_id"]),
            (Op::Monitor, Kind::Monitor, &[]),
        ];
        for (op, kind, others) in commands {
            for name in op.spec().args.iter().map(|arg| arg.name) {
                assert!(
                    kind.keys().iter().any(|key| key.argument == name)
                        || MODES.contains(&name)
                        || others.contains(&name),
                    "give [[{kind}]] a key for the argument {name} of {op:?}, and export it"
                );
            }
        }
    }
}
