//! Collects raw option values from flags, environment variables and the configuration file, in that
//! order of precedence.

use super::options::{CONFIG, OPTIONS, env_var};
use clap::ArgMatches;
use hubbub_shared::config_file::{parse, position, read};
use hubbub_shared::names::{closest_match, quote};
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fmt;
use std::path::{Path, PathBuf};
use toml::de::DeValue;

/// The prefix of Hubbub's environment variables.
const PREFIX: &str = "HUBBUB_";

/// The source of an option's value.
#[derive(Debug, Clone, PartialEq)]
pub enum OptionSource {
    Flag,
    Environment,
    File {
        path: PathBuf,
        /// The line number, starting at 1.
        line: usize,
        /// The column in characters, starting at 1.
        column: usize,
    },
    /// The option is not set.
    Default,
}

impl fmt::Display for OptionSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Flag => f.write_str("flag"),
            Self::Environment => f.write_str("environment"),
            Self::File { path, line, column } => write!(f, "{}:{line}:{column}", path.display()),
            Self::Default => f.write_str("default"),
        }
    }
}

/// An option value before parsing.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct RawValue {
    pub text: String,
    pub source: OptionSource,
}

impl RawValue {
    /// Describes where the option `name` was set, as a prefix for error messages.
    pub(super) fn location(&self, name: &str) -> String {
        match &self.source {
            OptionSource::Flag => format!("--{name}"),
            OptionSource::Environment => env_var(name),
            file @ OptionSource::File { .. } => format!("{file}: {name}"),
            OptionSource::Default => format!("the default of --{name}"),
        }
    }
}

/// The unparsed values of all options that are set.
#[derive(Debug, Default)]
pub(super) struct RawConfig {
    /// Keyed by option name.
    pub values: BTreeMap<&'static str, RawValue>,
    pub warnings: Vec<String>,
}

/// Collects the raw values. Flags take precedence over the environment, and the environment over
/// the file. On failure, returns all errors.
pub(super) fn collect(
    matches: &ArgMatches,
    environment: &[(OsString, OsString)],
) -> Result<RawConfig, Vec<String>> {
    let mut raw = RawConfig::default();
    let mut errors = Vec::new();
    for name in OPTIONS.iter().map(|option| option.name).chain([CONFIG]) {
        let variable = env_var(name);
        let is_variable =
            |(key, value): &&(OsString, OsString)| *key == *variable && !value.is_empty();
        let (text, source) = if let Some(text) = from_flags(matches, name) {
            (text, OptionSource::Flag)
        } else if let Some((_, value)) = environment.iter().find(is_variable) {
            let Some(text) = value.to_str() else {
                errors.push(format!("{variable}: the value is not UTF-8"));
                continue;
            };
            (text.to_owned(), OptionSource::Environment)
        } else {
            continue;
        };
        raw.values.insert(name, RawValue { text, source });
    }

    raw.warnings.extend(
        environment
            .iter()
            .filter_map(|(key, _)| typo_warning(key.to_str()?)),
    );
    if let Some(config) = raw.values.remove(CONFIG) {
        let path = Path::new(&config.text);
        match read(path) {
            Err(error) => errors.push(format!("{}: {error}", config.location(CONFIG))),
            Ok(text) => {
                let (values, mut file_errors) = from_file(path, &text);
                errors.append(&mut file_errors);
                for (name, value) in values {
                    raw.values.entry(name).or_insert(value);
                }
            }
        }
    }

    if errors.is_empty() {
        Ok(raw)
    } else {
        Err(errors)
    }
}

/// Returns the value of a flag. A flag after the subcommand overrides one before it.
fn from_flags(matches: &ArgMatches, name: &str) -> Option<String> {
    let value_in = |matches: &ArgMatches| -> Option<String> {
        let values = matches.try_get_many::<String>(name).ok().flatten()?;
        Some(values.map(String::as_str).collect::<Vec<_>>().join(","))
    };
    let after_subcommand = matches
        .subcommand()
        .and_then(|(_, submatches)| value_in(submatches));
    after_subcommand.or_else(|| value_in(matches))
}

/// Returns a warning if the environment variable `key` looks like a misspelled option. Other
/// unknown variables are ignored, because other programs may also use the `HUBBUB_` prefix.
fn typo_warning(key: &str) -> Option<String> {
    let rest = key.strip_prefix(PREFIX)?;
    let names = || OPTIONS.iter().map(|option| option.name).chain([CONFIG]);
    let option_name = rest.to_ascii_lowercase().replace('_', "-");
    // The variables in this list belong to the command-line client, so they are not typos.
    if names().any(|name| env_var(name) == key)
        || ["server", "timeout", "json", "cert", "key", "fingerprint"].contains(&&*option_name)
    {
        return None;
    }
    let suggestion = closest_match(&option_name, names())?;
    Some(format!(
        "unknown variable {key}; did you mean {}?",
        env_var(suggestion)
    ))
}

/// Parses a configuration file, returning its options and any errors.
fn from_file(path: &Path, text: &str) -> (BTreeMap<&'static str, RawValue>, Vec<String>) {
    let source_at = |byte: usize| {
        let (line, column) = position(text, byte);
        OptionSource::File {
            path: path.into(),
            line,
            column,
        }
    };
    let mut values = BTreeMap::new();
    let mut errors = Vec::new();
    let table = match parse(text) {
        Ok(table) => table,
        Err((byte, error)) => return (values, vec![format!("{}: {error}", source_at(byte))]),
    };
    for (key, value) in table.iter() {
        let name = &**key.get_ref();
        let Some(option) = OPTIONS.iter().find(|option| option.name == name) else {
            errors.push(format!(
                "{}: {}",
                source_at(key.span().start),
                unknown_key_message(key.get_ref(), value.get_ref())
            ));
            continue;
        };
        let text = match value.get_ref() {
            DeValue::Array(items) if option.is_repeatable => {
                let items: Option<Vec<&str>> =
                    items.iter().map(|item| item.get_ref().as_str()).collect();
                items.map(|items| items.join(","))
            }
            DeValue::String(text) => Some(text.to_string()),
            DeValue::Boolean(value) => Some(value.to_string()),
            DeValue::Integer(number) => match i128::from_str_radix(number.as_str(), number.radix())
            {
                Ok(number) => Some(number.to_string()),
                Err(_) => Some(number.to_string()),
            },
            _ => None,
        };
        let source = source_at(value.span().start);
        match text {
            Some(text) => drop(values.insert(option.name, RawValue { text, source })),
            None => {
                let expected = if option.is_repeatable {
                    "expected a string or an array of strings"
                } else {
                    "expected a string, an integer or a boolean"
                };
                errors.push(format!("{source}: {}: {expected}", option.name));
            }
        }
    }
    (values, errors)
}

fn unknown_key_message(key: &str, value: &DeValue<'_>) -> String {
    let quoted = quote(key);
    match closest_match(key, OPTIONS.iter().map(|option| option.name)) {
        Some(suggestion) => format!("{quoted} is not an option; did you mean {suggestion}?"),
        None if matches!(value, DeValue::Table(_)) => {
            format!(
                "{quoted} is not an option, and sections are not supported; write options as `key \
                 = value`"
            )
        }
        None => format!("{quoted} is not an option; see `hubbubd --help`"),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn file(text: &str) -> (BTreeMap<&'static str, RawValue>, Vec<String>) {
        from_file(Path::new("hub.toml"), text)
    }

    #[test]
    fn file_values_carry_line_and_column() {
        let (values, errors) = file(
            "# a hub\nname = 'alpha'\n  max-queue = 8_388_608 # bytes\ninsecure=true\nmax-line = \
             0x10000\n",
        );
        assert!(errors.is_empty(), "{errors:?}");
        let actual: Vec<String> = values
            .iter()
            .map(|(name, value)| format!("{name} {} {}", value.text, value.source))
            .collect();
        assert_eq!(
            actual,
            [
                "insecure true hub.toml:4:10",
                "max-line 65536 hub.toml:5:12",
                "max-queue 8388608 hub.toml:3:15",
                "name alpha hub.toml:2:8",
            ]
        );
    }

    #[test]
    fn file_errors_carry_line_and_column() {
        let cases = [
            (
                "ok = 1\n",
                "hub.toml:1:1: \"ok\" is not an option; see `hubbubd --help`",
            ),
            (
                "\n  max_queue = 1\n",
                "hub.toml:2:3: \"max_queue\" is not an option; did you mean max-queue?",
            ),
            (
                "[limits]\nx = 1\n",
                "hub.toml:1:2: \"limits\" is not an option, and sections are not supported",
            ),
            (
                "name = ['a']\n",
                "hub.toml:1:8: name: expected a string, an integer or a boolean",
            ),
            (
                "join = ['a', 7]\n",
                "hub.toml:1:8: join: expected a string or an array of strings",
            ),
            (
                "threads = 1.5\n",
                "hub.toml:1:11: threads: expected a string",
            ),
            ("name = \"ø\" x\n", "hub.toml:1:12: "),
            ("threads = 1\nthreads = 2\n", "hub.toml:2:1: "),
            ("threads 1\n", "hub.toml:1:"),
            (
                "config = 'other.toml'\n",
                "hub.toml:1:1: \"config\" is not an option",
            ),
        ];
        for (text, start) in cases {
            let (_, errors) = file(text);
            assert_eq!(errors.len(), 1, "{text}: {errors:?}");
            assert!(errors[0].starts_with(start), "{text}: {errors:?}");
            assert!(
                !errors[0].contains('\n') && errors[0].len() > start.len() - 1,
                "{errors:?}"
            );
        }
        let (_, errors) = file("a = 1\nthreads = []\nb = 2\n");
        assert_eq!(errors.len(), 3, "all errors should be reported: {errors:?}");
    }

    #[test]
    fn typos_in_variables_cause_warnings() {
        let warning = typo_warning("HUBBUB_MAX_QUEU").unwrap();
        assert_eq!(
            warning,
            "unknown variable HUBBUB_MAX_QUEU; did you mean HUBBUB_MAX_QUEUE?"
        );
        for key in [
            "HUBBUB_MAX_QUEUE",
            "HUBBUB_CONFIG",
            "HUBBUB_SERVER",
            "HUBBUB_COLOR_OF_SKY",
            "HOME",
            "HUBBUB",
        ] {
            assert_eq!(typo_warning(key), None, "{key}");
        }
    }
}
