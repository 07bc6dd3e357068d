//! The options of the things that people configure, such as monitors and escalation policies.
//!
//! Each thing has one [`Spec`]. Its fields are the arguments of its command, the options of
//! `hubbub`, the keys of its table in a configuration file, and the `spec` of its description in
//! replies. A field's documentation is its help.
//!
//! A command is a patch, as in RFC 7396: an option that it omits is kept, one that it gives is
//! replaced with all its values, and the value [`OFF`] removes one.

mod key;
mod paging;
mod value;

pub use self::key::{Key, Shape};
pub use self::paging::{
    ContactSpec, MonitorSpec, PolicySpec, RotationSpec, RouteSpec, SilenceSpec, split_step,
};
pub use self::value::{OFF, Priority, Seconds};

use crate::protocol::argument::Arguments;
use crate::protocol::error::ProtocolError;
use std::borrow::Cow;

/// The options of one thing. In a spec that the hub reports, those with default values are absent.
pub trait Spec: Default {
    /// The declarations of the options, in the order in which they are shown.
    const KEYS: &'static [Key];

    /// Returns the values of an option as a command takes them. There are none if it is absent.
    fn get(&self, key: &Key) -> Vec<String>;

    /// Replaces the values of an option. The error says what was expected.
    fn set(&mut self, key: &Key, values: &[Cow<'_, str>]) -> Result<(), String>;

    /// Applies the options that `command` gives. Fails with `bad-argument`.
    fn patched(mut self, command: &impl Arguments) -> Result<Self, ProtocolError> {
        for key in Self::KEYS.iter().filter(|key| command.has(key.argument)) {
            let values = command.values(key.argument)?;
            // A list that cannot be empty is not given.
            if values.is_empty() && key.is_required {
                continue;
            }
            self.set(key, &values).map_err(|expected| {
                ProtocolError::bad_argument(format!("{} {expected}", key.argument))
            })?;
        }
        Ok(self)
    }

    /// Returns a clause for each option that differs from `old`, such as `changed every from 1d to
    /// 2d`.
    fn changes_from(&self, old: &Self) -> Vec<String> {
        let mut changes = Vec::new();
        for key in Self::KEYS {
            let (before, after) = (old.get(key), self.get(key));
            match (&before[..], &after[..]) {
                _ if before == after => {}
                ([], _) => changes.push(format!("set {} to {}", key.name, join(&after))),
                (_, []) => changes.push(format!("removed {}", describe(key, &before))),
                _ => changes.push(format!(
                    "changed {} from {} to {}",
                    key.name,
                    join(&before),
                    join(&after)
                )),
            }
        }
        changes
    }

    /// Returns a clause that lists the options that `command` omits and that are as in `old`, if
    /// there are any.
    fn kept_from(&self, old: &Self, command: &impl Arguments) -> Option<String> {
        let mut kept = Vec::new();
        for key in Self::KEYS.iter().filter(|key| !command.has(key.argument)) {
            let values = self.get(key);
            if !values.is_empty() && values == old.get(key) {
                kept.push(describe(key, &values));
            }
        }
        (!kept.is_empty()).then(|| format!("kept {}", kept.join(", ")))
    }
}

/// Describes an option with its values, as in `every 1d`.
fn describe(key: &Key, values: &[String]) -> String {
    match key.shape {
        Shape::Switch => key.name.to_owned(),
        Shape::Text | Shape::List => format!("{} {}", key.name, join(values)),
    }
}

fn join(values: &[String]) -> String {
    values.join(" and ")
}

/// Declares a [`Spec`]. Each field is `NAME: TYPE = PLACEHOLDER`, followed by calls of the methods of
/// [`Key`]. The type is an `Option`, a `Vec<String>` or a `bool`.
macro_rules! spec {
    (
        $(#[doc = $doc:literal])+
        $spec:ident {
            $(
                $(#[doc = $help:literal])+
                $field:ident: $type:ty = $placeholder:literal $(.$method:ident($($value:expr)?))*,
            )+
        }
    ) => {
        $(#[doc = $doc])+
        #[derive(Debug, Clone, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize, schemars::JsonSchema)]
        pub struct $spec {
            $(
                $(#[doc = $help])+
                #[serde(default, skip_serializing_if = "super::value::is_absent")]
                pub $field: $type,
            )+
        }

        impl super::Spec for $spec {
            const KEYS: &'static [super::Key] = &[$(
                super::Key::of::<$type>(stringify!($field), $placeholder, concat!($($help),+))
                    $(.$method($($value)?))*
            ),+];

            fn get(&self, key: &super::Key) -> Vec<String> {
                $(if key.is_field(stringify!($field)) {
                    return super::value::OptionValue::to_texts(&self.$field);
                })+
                Vec::new()
            }

            fn set(
                &mut self,
                key: &super::Key,
                values: &[std::borrow::Cow<'_, str>],
            ) -> Result<(), String> {
                $(if key.is_field(stringify!($field)) {
                    self.$field = key.parse(values)?;
                })+
                Ok(())
            }
        }
    };
}

use spec;

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::encoding::{json, text};

    fn freezer() -> MonitorSpec {
        let add = r#"monitor add freezer every=10m expect="temp < -15" priority=5"#;
        MonitorSpec::default()
            .patched(&text::parse(add).unwrap())
            .unwrap()
    }

    #[test]
    fn command_keeps_replaces_and_removes_options() {
        let line = r#"{"op":"monitor","action":"add","channel":"freezer",
            "warn":["battery > 15","rssi > -80"],"every":"off","priority":4}"#;
        let command = json::parse(line).unwrap();
        let changed = freezer().patched(&command).unwrap();
        assert_eq!(
            changed.changes_from(&freezer()),
            [
                "removed every 10m",
                "set warn to battery > 15 and rssi > -80",
                "changed priority from max to high"
            ]
        );
        let kept = changed.kept_from(&freezer(), &command);
        assert_eq!(kept.as_deref(), Some("kept expect temp < -15"));
    }

    #[test]
    fn reported_spec_is_accepted_as_arguments() {
        let mut arguments = serde_json::to_value(freezer()).unwrap();
        let expected = serde_json::json!({
            "every": "10m", "expect": ["temp < -15"], "priority": "max"
        });
        assert_eq!(arguments, expected);

        for (name, value) in [("op", "monitor"), ("action", "add"), ("channel", "freezer")] {
            arguments[name] = value.into();
        }
        let line = arguments.to_string();
        let parsed = MonitorSpec::default().patched(&json::parse(&line).unwrap());
        assert_eq!(parsed, Ok(freezer()));
    }
}
