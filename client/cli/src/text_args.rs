//! Separates options from free text on the command line.
//!
//! In `hubbub pub ops '-5 degrees'`, `-5` is not an option. By itself, clap would either reject
//! such text or treat the options that follow it as more text.

use clap::builder::{OsStringValueParser, TypedValueParser};
use clap::{Arg, Command};
use hubbub_shared::encoding::lossy;
use std::ffi::OsString;

/// Returns the parser for free-text arguments, which accepts invalid UTF-8 ([`lossy::decode`]).
pub(crate) fn free_text() -> impl TypedValueParser<Value = String> {
    OsStringValueParser::new().map(|word| lossy::decode(word.as_encoded_bytes()).into_owned())
}

/// Rearranges a command line so that clap does not mistake free text for options.
///
/// All options are placed first, followed by `--` and the positional arguments. For example,
/// `pub ops -5 --json` becomes `pub --json -- ops -5`.
///
/// This applies only to subcommands that accept free text, meaning those that have a positional
/// argument with `allow_hyphen_values`.
pub(crate) fn reorder(
    mut root: Command,
    args: impl IntoIterator<Item = OsString>,
) -> Vec<OsString> {
    root.build();
    let mut args = args.into_iter();
    let mut reordered: Vec<OsString> = args.next().into_iter().collect();
    let mut command = &root;
    let mut text = Vec::new();

    while let Some(arg) = args.next() {
        let arg_text = arg.to_string_lossy();
        let is_separator = arg_text == "--";
        if let Some(takes_next) = classify_option(command, &arg_text, !text.is_empty())
            && !is_separator
        {
            reordered.push(arg);
            reordered.extend(args.by_ref().take(usize::from(takes_next)));
        } else if std::ptr::eq(command, &root) {
            // The first word that is not an option names the subcommand.
            let subcommand = root.find_subcommand(&arg);
            reordered.push(arg);
            match subcommand.filter(|subcommand| {
                subcommand
                    .get_positionals()
                    .any(Arg::is_allow_hyphen_values_set)
            }) {
                Some(subcommand) => command = subcommand,
                None => return reordered.into_iter().chain(args).collect(),
            }
        } else if is_separator {
            text.extend(args.by_ref());
        } else {
            text.push(arg);
        }
    }

    if !text.is_empty() {
        reordered.push("--".into());
    }
    reordered.extend(text);
    reordered
}

/// Decides whether `word` is an option or text.
///
/// Returns `None` for text, `Some(true)` for an option whose value is the next argument, and
/// `Some(false)` for any other option. The rules are:
///
/// - `--name` is an option even if it is undefined, so that clap reports typos.
/// - `-x` is an option only if it is defined.
/// - A word that contains whitespace is text, unless the whitespace comes after an `=`.
/// - Once the text has started, a word such as `-new` is text even if `-n` is an option.
fn classify_option(command: &Command, word: &str, text_has_started: bool) -> Option<bool> {
    let (name, value) = word
        .split_once('=')
        .map_or((word, None), |(name, value)| (name, Some(value)));
    let after_dash = name
        .strip_prefix('-')
        .filter(|name| !name.contains(char::is_whitespace))?;
    if let Some(long) = after_dash.strip_prefix('-') {
        let has_name = |arg: &&Arg| arg.get_long() == Some(long);
        let defined_arg = command.get_arguments().find(has_name);
        let takes_next =
            value.is_none() && defined_arg.is_some_and(|arg| arg.get_action().takes_values());
        return long
            .starts_with(|c: char| c.is_ascii_alphabetic())
            .then_some(takes_next);
    }
    // Short options can be combined. The first one that takes a value consumes the rest of the
    // word, so `-qc3` means `-q -c 3`.
    let mut letters = after_dash.chars();
    let first = letters.next()?;
    let find = |letter| {
        command
            .get_arguments()
            .find(|arg| arg.get_short() == Some(letter))
    };
    let mut arg = find(first)?;
    while !arg.get_action().takes_values() {
        match letters.next().map(find) {
            Some(Some(next)) => arg = next,
            Some(None) if text_has_started => return None,
            _ => return Some(false),
        }
    }
    match letters.next() {
        Some(letter) if text_has_started && letter.is_alphabetic() => None,
        attached => Some(attached.is_none() && value.is_none()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::ArgAction;

    /// Applies [`reorder`] to a command line whose arguments are separated by `|`.
    fn reordered(args: &str) -> String {
        let flag = |name: &'static str, short| {
            Arg::new(name)
                .long(name)
                .short(short)
                .action(ArgAction::SetTrue)
        };
        let text = Arg::new("text").num_args(0..).allow_hyphen_values(true);
        let say = Command::new("say")
            .args([
                Arg::new("count").long("count").short('c'),
                flag("quiet", 'q'),
            ])
            .args([Arg::new("to"), text]);
        let root = Command::new("hubbub")
            .args([
                Arg::new("name").long("name").short('n').global(true),
                flag("json", 'j').global(true),
            ])
            .subcommands([say, Command::new("who").arg(Arg::new("channel"))]);
        reorder(root, args.split('|').map(OsString::from))
            .join("|".as_ref())
            .into_string()
            .expect("UTF-8")
    }

    #[test]
    fn text_may_start_with_dash() {
        for (input, expected) in [
            ("hubbub|say|bob|-5 degrees", "hubbub|say|--|bob|-5 degrees"),
            (
                "hubbub|say|bob|it|is|-5|--json",
                "hubbub|say|--json|--|bob|it|is|-5",
            ),
            (
                "hubbub|say|bob|-> x|-|-- cut --|---",
                "hubbub|say|--|bob|-> x|-|-- cut --|---",
            ),
            (
                "hubbub|say|bob|-new item|-j",
                "hubbub|say|-j|--|bob|-new item",
            ),
            (
                "hubbub|say|bob|-new|item|-jello|-c3",
                "hubbub|say|-c3|--|bob|-new|item|-jello",
            ),
            (
                "hubbub|say|bob|--|--json|-c|3",
                "hubbub|say|--|bob|--json|-c|3",
            ),
        ] {
            assert_eq!(reordered(input), expected);
        }
    }

    #[test]
    fn options_keep_their_values() {
        for (input, expected) in [
            (
                "hubbub|-n|eve|say|bob|hi|--count|3",
                "hubbub|-n|eve|say|--count|3|--|bob|hi",
            ),
            (
                "hubbub|say|-c3|bob|hi|--count=3|-qc|4|-qj",
                "hubbub|say|-c3|--count=3|-qc|4|-qj|--|bob|hi",
            ),
            ("hubbub|say|bob|hi|--jsn", "hubbub|say|--jsn|--|bob|hi"),
            ("hubbub|say|--help", "hubbub|say|--help"),
            ("hubbub|say|-h", "hubbub|say|-h"),
        ] {
            assert_eq!(reordered(input), expected);
        }
    }

    #[test]
    fn commands_without_text_are_unchanged() {
        for args in [
            "hubbub",
            "hubbub|-j",
            "hubbub|who|-5|--json|x",
            "hubbub|--|say|-5",
            "hubbub|nope|-5",
        ] {
            assert_eq!(reordered(args), args);
        }
    }
}
