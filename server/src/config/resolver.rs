//! Typed access to the values of options.

use super::options::{Key, OPTIONS};
use super::sources::{self, OptionSource, RawConfig};
use super::{ConfigErrors, HostInfo, MaybeDefault, Setting};
use clap::ArgMatches;
use std::collections::BTreeMap;

/// Parses the values of options on demand, and collects errors and warnings.
///
/// An invalid value is recorded as an error and then treated as unset, so that the remaining
/// options are still validated.
pub(super) struct Resolver {
    raw: RawConfig,
    /// The printed value of each option that has one, by name.
    effective: BTreeMap<&'static str, String>,
    errors: Vec<String>,
}

impl Resolver {
    /// Reads the flags, the environment and the configuration file.
    pub(super) fn new(matches: &ArgMatches, host: &HostInfo) -> Result<Resolver, ConfigErrors> {
        Ok(Resolver {
            raw: sources::collect(matches, &host.environment).map_err(ConfigErrors)?,
            effective: BTreeMap::new(),
            errors: Vec::new(),
        })
    }

    /// Returns the value of an option, or else the default in its row, which must be a valid value.
    pub(super) fn get<T>(&mut self, key: Key<T>) -> T {
        let default = (key.syntax)().parse(key.default);
        self.get_or(key, default.expect("the option's default is a valid value"))
    }

    /// Returns the value of an option whose default is computed.
    pub(super) fn get_or<T>(&mut self, key: Key<T>, default: T) -> T {
        self.effective
            .insert(key.name, (key.syntax)().format(&default));
        self.get_optional(key).unwrap_or(default)
    }

    /// Like [`Resolver::get_or`], but also records whether the option is unset.
    pub(super) fn get_maybe_default<T>(&mut self, key: Key<T>, default: T) -> MaybeDefault<T> {
        MaybeDefault {
            is_default: !self.is_set(key),
            value: self.get_or(key, default),
        }
    }

    /// Returns the value of an option without a default.
    pub(super) fn get_optional<T>(&mut self, key: Key<T>) -> Option<T> {
        let syntax = (key.syntax)();
        match syntax.parse(&self.raw.values.get(key.name)?.text) {
            Ok(value) => {
                self.effective.insert(key.name, syntax.format(&value));
                Some(value)
            }
            Err(message) => {
                self.reject(key, &message);
                None
            }
        }
    }

    /// Returns `true` if a flag, an environment variable or the file sets the option.
    pub(super) fn is_set<T>(&self, key: Key<T>) -> bool {
        self.raw.values.contains_key(key.name)
    }

    /// Replaces the text that `hubbubd check` prints as the option's value.
    pub(super) fn print_as<T>(&mut self, key: Key<T>, text: String) {
        self.effective.insert(key.name, text);
    }

    /// Records an error, prefixed with where the option was set.
    pub(super) fn reject<T>(&mut self, key: Key<T>, message: &str) {
        let location = match self.raw.values.get(key.name) {
            Some(raw) => raw.location(key.name),
            None => format!("--{}", key.name),
        };
        self.errors.push(format!("{location}: {message}"));
    }

    pub(super) fn warn(&mut self, warning: impl Into<String>) {
        self.raw.warnings.push(warning.into());
    }

    /// Returns the names of the options that are set.
    pub(super) fn explicit(&self) -> Vec<&'static str> {
        self.raw.values.keys().copied().collect()
    }

    /// Returns the effective value and the source of every option, in the order of `--help`.
    pub(super) fn settings(&self) -> Vec<Setting> {
        let settings = OPTIONS.iter().map(|option| {
            let value = self.effective.get(option.name);
            let raw = self.raw.values.get(option.name);
            Setting {
                name: option.name,
                value: value.map_or("none", String::as_str).to_owned(),
                source: raw.map_or(OptionSource::Default, |raw| raw.source.clone()),
            }
        });
        settings.collect()
    }

    /// Returns the warnings, or all errors if there are any.
    pub(super) fn finish(self) -> Result<Vec<String>, ConfigErrors> {
        if !self.errors.is_empty() {
            return Err(ConfigErrors(self.errors));
        }
        Ok(self.raw.warnings)
    }
}
