//! The things that a configuration consists of, and the keys of each.

use hubbub_shared::clock;
use hubbub_shared::names::fold_case;
use hubbub_shared::protocol::spec::{
    Key, MonitorSpec, PolicySpec, RotationSpec, RouteSpec, Shape, SilenceSpec, Spec,
};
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

const PROGRAM: &[Key] = &[
    Key::text("name").required(),
    Key::list("can"),
    Key::text("token").secret(),
];
const ACCESS: &[Key] = &[Key::text("who").required(), Key::list("can").required()];
const TOKEN: &[Key] = &[
    Key::text("of").named("account").required(),
    Key::text("label"),
    Key::list("can"),
    Key::text("expires"),
    Key::text("secret").required().secret(),
];
const CHANNEL: &[Key] = &[
    Key::text("channel").named("name").required().channel(),
    Key::text("topic"),
    Key::text("keep"),
    Key::list("members"),
];
const NAME: &[Key] = &[Key::text("name").required()];
const SILENCE: &[Key] = &[Key::text("channel").required().channel()];
const ROUTE: &[Key] = &[
    Key::text("source").required().channel(),
    Key::text("target").required().secret(),
];
const MONITOR: &[Key] = &[Key::text("channel").required()];

impl Kind {
    /// Returns the keys in the order of an export: those that name an entry, and those of its spec.
    pub(super) fn keys(self) -> impl Iterator<Item = &'static Key> + Clone {
        let (own, spec): (_, &[Key]) = match self {
            Kind::Program => (PROGRAM, &[]),
            Kind::Access => (ACCESS, &[]),
            Kind::Token => (TOKEN, &[]),
            Kind::Channel => (CHANNEL, &[]),
            Kind::Rotation => (NAME, RotationSpec::KEYS),
            Kind::Policy => (NAME, PolicySpec::KEYS),
            Kind::Silence => (SILENCE, SilenceSpec::KEYS),
            Kind::Route => (ROUTE, RouteSpec::KEYS),
            Kind::Monitor => (MONITOR, MonitorSpec::KEYS),
        };
        own.iter().chain(spec)
    }

    /// Returns the name of the first key, which names an entry.
    pub(super) fn name_key(self) -> &'static str {
        self.keys().next().expect("a table has a key").name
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
            options: Options::from([(kind.name_key(), name.into())]),
            id,
            secrets: Vec::new(),
            offsets: BTreeMap::new(),
        }
    }

    /// Like [`Entry::new`], with the options of `spec`.
    pub(super) fn with_spec<S: Spec>(kind: Kind, name: &str, spec: &S) -> Entry {
        let mut entry = Entry::new(kind, name);
        for key in S::KEYS {
            let mut values = spec.get(key);
            match key.shape {
                Shape::Text => entry.set(key.name, values.pop()),
                Shape::List => entry.set(key.name, values),
                Shape::Switch => entry.set(key.name, !values.is_empty()),
            }
        }
        entry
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
        self.text(self.kind.name_key()).unwrap_or_default()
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
        let keys = self.kind.keys().filter(|key| key.is_secret);
        keys.flat_map(|key| self.list(key.name))
    }

    /// Returns `true` if two entries differ at most in the value of `key`.
    pub(super) fn equals_except(&self, key: &str, other: &Entry) -> bool {
        let mut keys = self.kind.keys().filter(|it| it.name != key);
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
            (Op::Silence, Kind::Silence, &["from", "for", "by"]),
            (Op::Route, Kind::Route, &["route_id"]),
            (Op::Monitor, Kind::Monitor, &[]),
        ];
        for (op, kind, others) in commands {
            for name in op.spec().args.iter().map(|arg| arg.name) {
                assert!(
                    kind.keys().any(|key| key.argument == name)
                        || MODES.contains(&name)
                        || others.contains(&name),
                    "give [[{kind}]] a key for the argument {name} of {op:?}, and export it"
                );
            }
        }
    }
}
