//! The options of a [`Spec`] on the command line.

use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches};
use hubbub_shared::protocol::spec::{Key, Shape, Spec};
use serde::{Serialize, Serializer};
use serde_json::Value;
use std::collections::BTreeMap;
use std::marker::PhantomData;

/// clap's name for the option `timeout` of a spec.
pub(crate) const SPEC_TIMEOUT: &str = "spec_timeout";

/// The options of `S` that were given. They serialize as the arguments of its command.
#[derive(Debug)]
pub(crate) struct SpecArgs<S> {
    values: BTreeMap<&'static str, Vec<String>>,
    spec: PhantomData<S>,
}

impl<S> SpecArgs<S> {
    /// Returns `true` if the option with this [`Key::argument`] was given.
    pub(crate) fn has(&self, argument: &str) -> bool {
        self.values.contains_key(argument)
    }

    /// Returns the values of the option with this [`Key::argument`].
    pub(crate) fn values_mut(&mut self, argument: &str) -> impl Iterator<Item = &mut String> {
        self.values.get_mut(argument).into_iter().flatten()
    }
}

impl<S: Spec> Serialize for SpecArgs<S> {
    fn serialize<T: Serializer>(&self, serializer: T) -> Result<T::Ok, T::Error> {
        serializer.collect_map(S::KEYS.iter().filter_map(|key| {
            let values = self.values.get(key.argument)?;
            let value = match key.shape {
                Shape::List => Value::from(values.as_slice()),
                Shape::Text | Shape::Switch => Value::from(values.concat()),
            };
            Some((key.argument, value))
        }))
    }
}

impl<S: Spec> Args for SpecArgs<S> {
    fn augment_args(command: Command) -> Command {
        command.args(S::KEYS.iter().map(declare))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl<S: Spec> FromArgMatches for SpecArgs<S> {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let given = S::KEYS.iter().filter_map(|key| {
            let values = matches.get_many::<String>(id(key))?;
            Some((key.argument, values.cloned().collect()))
        });
        Ok(SpecArgs {
            values: given.collect(),
            spec: PhantomData,
        })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        self.values.extend(Self::from_arg_matches(matches)?.values);
        Ok(())
    }
}

/// Returns clap's name for an option. It must differ from those of the global options, whose values
/// clap copies into every subcommand.
fn id(key: &Key) -> &'static str {
    match key.argument {
        "timeout" => SPEC_TIMEOUT,
        argument => argument,
    }
}

fn declare(key: &'static Key) -> Arg {
    let arg = Arg::new(id(key))
        .long((!key.is_positional).then_some(key.name))
        .value_name(key.placeholder)
        .value_parser(move |text: &str| key.check(text).map(|()| text.to_owned()))
        .help(key.help);
    match key.shape {
        Shape::Text => arg,
        Shape::List if key.is_positional => arg.action(ArgAction::Append),
        Shape::List => arg
            .action(ArgAction::Append)
            .help(format!("{}. Can be repeated", key.help)),
        Shape::Switch => arg
            .num_args(0..=1)
            .require_equals(true)
            .default_missing_value("on"),
    }
}
