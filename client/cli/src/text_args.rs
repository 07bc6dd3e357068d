//! Separates options from free text on the command line.
//!
//! In `hubbub pub ops '-5 degrees'`, `-5` is not an option. By itself, clap would either reject
//! such text or treat the options that follow it as more text.

use crate::channel_args::Syntax;
use crate::commands::messaging::key::reject_private_key;
use clap::builder::{OsStringValueParser, TypedValueParser};
use clap::{Arg, ArgAction, Command, ValueHint};
use hubbub_console::exit::Failure;
use hubbub_console::output::print_notice;
use hubbub_shared::encoding::lossy;
use hubbub_shared::names::quote;
use std::ffi::{OsStr, OsString};

/// What to do in place of the options of ntfy's and mosquitto's publishers that `hubbub` lacks.
#[rustfmt::skip]
const ALTERNATIVES: [(&[&str], &str); 6] = [
    (&["-u", "-P", "-k", "--user", "--username"], "run hubbub login first, or pass --token"),
    (&["-e", "--email", "--mail"], "to mail a channel's messages, run hubbub route add CHANNEL mailto:ADDRESS"),
    (&["--wait-cmd", "--wait-pid"], "to report the end of a command, use hubbub run CHANNEL -- COMMAND"),
    (&["-S", "--sequence-id"], "use --key"),
    (&["-l", "--stdin-line"], "to publish each line of standard input, use - as the text"),
    (&["-r", "--retain"], "only an MQTT client can retain a value"),
];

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
///
/// # Errors
/// Fails if a word before the text, or after a quoted one, looks like an option, but is not one. Also
/// fails if `--key` is followed by a private key, which would become part of a message.
pub(crate) fn reorder(
    root: &Command,
    args: impl IntoIterator<Item = OsString>,
) -> Result<Vec<OsString>, Failure> {
    let options = build_with(root, None);
    let args = Vec::from_iter(args);
    reject_private_key(&args)?;
    let mut args = args.into_iter();
    let mut reordered: Vec<OsString> = args.next().into_iter().collect();

    // The words that are not options name the subcommand, such as `pub` or `set welcome`.
    let mut parent = root;
    let mut subcommand = None;
    while let Some(arg) = args.next() {
        let word = classify(&options, &arg.to_string_lossy(), Position::First);
        reordered.push(arg.clone());
        match word {
            Word::Option { takes_next } => reordered.extend(args.by_ref().take(takes_next.into())),
            _ => match parent.find_subcommand(&arg) {
                Some(noun) if noun.has_subcommands() && noun.get_arguments().count() == 0 => {
                    parent = noun;
                }
                found => {
                    subcommand = found;
                    break;
                }
            },
        }
    }
    let has_text = |it: &&Command| it.get_positionals().any(Arg::is_allow_hyphen_values_set);
    let Some(subcommand) = subcommand.filter(has_text) else {
        return Ok(reordered.into_iter().chain(args).collect());
    };
    let built = build_with(root, Some(subcommand));
    let command = built.get_subcommands().next().expect("it has a subcommand");

    // The text is the last positional argument. Those before it are names, such as a channel.
    let name_count = command.get_positionals().count() - 1;
    let mut positionals: Vec<OsString> = Vec::new();
    while let Some(arg) = args.next() {
        if arg == "--" {
            positionals.extend(args.by_ref());
            break;
        }

        let word = arg.to_string_lossy();
        let position = match positionals.get(name_count..) {
            _ if positionals.is_empty() => Position::First,
            None | Some([]) => Position::OutsideText,
            Some([text]) if is_whole_text(text) => Position::OutsideText,
            Some([_]) if is_final_option(command, &word, args.as_slice())? => Position::OutsideText,
            Some(_) => Position::InText,
        };
        match classify(command, &word, position) {
            Word::Option { takes_next } => {
                let value = args.by_ref().take(takes_next.into()).next();
                if let Some(value) = value.as_deref().map(OsStr::to_string_lossy)
                    && value.starts_with('-')
                    && takes_channel(command, &word)
                {
                    let message = format!("{word} needs a channel, not {}", quote(&value));
                    return Err(Failure::usage(message));
                }
                reordered.push(arg);
                reordered.extend(value);
            }
            Word::Unknown => return Err(unknown_option(command, &word)),
            Word::Text if word.starts_with('-') && positionals.len() < name_count => {
                return Err(unknown_option(command, &word));
            }
            Word::Text if position == Position::First && is_mqtt_qos(&reordered, &word) => {
                return Err(Failure::usage(format!(
                    "-q means quiet here, and takes no QoS level; for a channel named {word}, write \
                     '#{word}'"
                )));
            }
            Word::Text => {
                warn_about_option(command, &word);
                positionals.push(arg);
            }
        }
    }

    if !positionals.is_empty() {
        reordered.push("--".into());
    }
    reordered.extend(positionals);
    Ok(reordered)
}

/// Returns the options of `root` with at most one subcommand, after [`Command::build`], which adds
/// the global and the built-in options. Building all subcommands would double the time to start.
fn build_with(root: &Command, subcommand: Option<&Command>) -> Command {
    let mut command = Command::new("hubbub")
        .args(root.get_arguments())
        .subcommands(subcommand.cloned());
    command.build();
    command
}

/// The place of a word among the positional arguments.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Position {
    /// Before all of them.
    First,
    /// After a name, such as a channel, and either before the text or after its end.
    OutsideText,
    /// After the first word of a text that was not quoted.
    InText,
}

/// Returns `true` if `argument` was quoted, or stands for standard input.
fn is_whole_text(argument: &OsStr) -> bool {
    let text = argument.to_string_lossy();
    text.is_empty() || text == "-" || text.contains(char::is_whitespace)
}

/// Decides whether `word` is a short option that follows a text of one word, whose quotes the shell
/// has removed. It is if its value is valid, and no more text follows in `rest`. So `done -p 5` has
/// a priority, but `mkdir -p x` is text.
///
/// # Errors
/// Fails for an option that names a file, because `rm -f notes` must not upload one.
fn is_final_option(command: &Command, word: &str, rest: &[OsString]) -> Result<bool, Failure> {
    let mut letters = word.strip_prefix('-').unwrap_or_default().chars();
    let Some(arg) = letters
        .next()
        .and_then(|letter| find_short_alias(command, letter))
    else {
        return Ok(false);
    };
    let (value, rest) = match (letters.as_str(), rest) {
        ("", [value, rest @ ..]) => (value.as_os_str(), rest),
        (attached, _) if attached.starts_with(char::is_alphabetic) => return Ok(false),
        (attached, _) => (attached.trim_start_matches('=').as_ref(), rest),
    };

    let value_arg = Arg::new("value").value_parser(arg.get_value_parser().clone());
    let parsed = Command::new("")
        .arg(value_arg)
        .try_get_matches_from(["".as_ref(), value]);
    let has_more_text = rest
        .first()
        .is_some_and(|next| !next.to_string_lossy().starts_with('-'));
    if value.is_empty() || parsed.is_err() || has_more_text {
        return Ok(false);
    }
    if arg.get_value_hint() == ValueHint::AnyPath {
        let long = arg.get_long().unwrap_or_default();
        return Err(Failure::usage(format!(
            "{word} is ambiguous here; for the option, write --{long}, and otherwise quote the \
             whole text"
        )));
    }
    Ok(true)
}

enum Word {
    /// An option, whose value is the next argument if `takes_next` is set.
    Option {
        takes_next: bool,
    },
    /// An option that the command does not have.
    Unknown,
    Text,
}

/// Decides whether `word` is an option or text. The rules are:
///
/// - An option starts with one or two dashes and a letter.
/// - A word that contains whitespace is text, unless the whitespace comes after an `=`.
/// - In unquoted text, `-x` is an option only if it is defined, and is neither an alias nor `-h`. So
///   `mkdir -p` and `df -h` are text.
/// - After a positional argument, a word such as `-new` is not the option `-n` with a value.
fn classify(command: &Command, word: &str, position: Position) -> Word {
    let name = word.split('=').next().unwrap_or_default();
    let has_value = name != word;
    let letters = name.strip_prefix("--").or_else(|| name.strip_prefix('-'));
    let letters = letters.unwrap_or_default();
    if !letters.starts_with(|c: char| c.is_ascii_alphabetic()) || name.contains(char::is_whitespace)
    {
        return Word::Text;
    }

    if name.starts_with("--") {
        let is_named = |arg: &&Arg| {
            let aliases = arg.get_all_aliases().unwrap_or_default();
            arg.get_long() == Some(letters) || aliases.contains(&letters)
        };
        return match command.get_arguments().find(is_named) {
            Some(arg) => Word::Option {
                takes_next: !has_value && arg.get_action().takes_values(),
            },
            None if alternative(command, name).is_some() => Word::Unknown,
            // clap reports it, and suggests a similar option.
            None => Word::Option { takes_next: false },
        };
    }

    match short_options_need_value(command, letters, position) {
        Some(needs_value) => Word::Option {
            takes_next: needs_value && !has_value,
        },
        None if position == Position::InText => Word::Text,
        None => Word::Unknown,
    }
}

/// Returns whether the short options in `letters` end without their value, or `None` if they are
/// not options.
///
/// Short options can be combined. The first one that takes a value consumes the rest of the word,
/// so `-qc3` means `-q -c 3`.
fn short_options_need_value(command: &Command, letters: &str, position: Position) -> Option<bool> {
    let mut letters = letters.chars();
    while let Some(letter) = letters.next() {
        let mut args = command.get_arguments();
        let arg = match args.find(|arg| arg.get_short() == Some(letter)) {
            Some(arg) if position != Position::InText => arg,
            Some(arg) if !matches!(arg.get_action(), ArgAction::Help) => arg,
            None if position != Position::InText => find_short_alias(command, letter)?,
            _ => return None,
        };
        if arg.get_action().takes_values() {
            return match letters.next() {
                Some(next) if position != Position::First && next.is_alphabetic() => None,
                attached => Some(attached.is_none()),
            };
        }
    }
    Some(false)
}

/// Returns `true` for the number in `-q 1`, which is the quality of service in mosquitto's clients.
fn is_mqtt_qos(options: &[OsString], word: &str) -> bool {
    matches!(word, "0" | "1" | "2") && options.last().is_some_and(|last| last == "-q")
}

fn takes_channel(command: &Command, option: &str) -> bool {
    let long = option.trim_start_matches('-');
    let mut args = command.get_arguments();
    args.any(|arg| arg.get_long() == Some(long) && Syntax::of(arg).is_some())
}

fn find_short_alias(command: &Command, letter: char) -> Option<&Arg> {
    let mut args = command.get_arguments();
    args.find(|arg| {
        arg.get_all_short_aliases()
            .unwrap_or_default()
            .contains(&letter)
    })
}

/// Prints a notice if a word of the text was probably meant as an option, such as `-p` or `-p5`.
fn warn_about_option(command: &Command, word: &str) {
    let name = word.trim_end_matches(|c: char| c.is_ascii_digit());
    let Some(Ok(letter)) = name.strip_prefix('-').map(str::parse) else {
        return;
    };
    let advice = match find_short_alias(command, letter).and_then(Arg::get_long) {
        Some(long) => Some(format!("for the option, put it first or write --{long}")),
        None => alternative(command, name).map(str::to_owned),
    };
    if let Some(advice) = advice {
        print_notice(&format!("{word} is sent as part of the text; {advice}"));
    }
}

fn unknown_option(command: &Command, word: &str) -> Failure {
    let name = word.split('=').next().unwrap_or_default();
    let advice = alternative(command, name);
    let advice = advice.unwrap_or("if it is not meant as one, put -- before it");
    Failure::usage(format!(
        "unknown option {}; {advice} (see --help)",
        quote(name)
    ))
}

fn alternative(command: &Command, option: &str) -> Option<&'static str> {
    let (_, advice) = ALTERNATIVES
        .iter()
        .find(|(names, _)| names.contains(&option))?;
    matches!(command.get_name(), "pub" | "alert").then_some(advice)
}

#[cfg(test)]
mod tests {
    use super::*;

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
                Arg::new("priority")
                    .long("priority")
                    .short_alias('p')
                    .value_parser(clap::value_parser!(u8)),
            ])
            .args([Arg::new("to"), text]);
        let root = Command::new("hubbub")
            .args([
                Arg::new("name").long("name").short('n').global(true),
                flag("json", 'j').global(true),
            ])
            .subcommands([say, Command::new("who").arg(Arg::new("channel"))]);
        match reorder(&root, args.split('|').map(OsString::from)) {
            Ok(args) => args.join("|".as_ref()).into_string().expect("UTF-8"),
            Err(failure) => failure.message,
        }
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
                "hubbub|say|bob|a|-new|item|-jello|-c3",
                "hubbub|say|-c3|--|bob|a|-new|item|-jello",
            ),
            (
                "hubbub|say|bob|-5|mkdir|-p|x|df|-h|-x",
                "hubbub|say|--|bob|-5|mkdir|-p|x|df|-h|-x",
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
            ("hubbub|say|-p|5|bob|hi", "hubbub|say|-p|5|--|bob|hi"),
            ("hubbub|say|bob|-p5|hi", "hubbub|say|-p5|--|bob|hi"),
            ("hubbub|say|--help", "hubbub|say|--help"),
            ("hubbub|say|-h", "hubbub|say|-h"),
        ] {
            assert_eq!(reordered(input), expected);
        }
    }

    #[test]
    fn options_count_after_a_whole_text() {
        for (input, expected) in [
            ("bob|disk full|-p|5|-q", "-p|5|-q|--|bob|disk full"),
            ("bob|-|-p|5", "-p|5|--|bob|-"),
            ("bob|done|-p|5", "-p|5|--|bob|done"),
            ("bob|done|-p5|-q", "-p5|-q|--|bob|done"),
            ("bob|mkdir|-p|x", "--|bob|mkdir|-p|x"),
            ("bob|ssh|-p|22|failed", "--|bob|ssh|-p|22|failed"),
            ("bob|rm|-rf|failed", "--|bob|rm|-rf|failed"),
            ("bob|ran|ssh|-p|22", "--|bob|ran|ssh|-p|22"),
        ] {
            let actual = reordered(&format!("hubbub|say|{input}"));
            assert_eq!(actual, format!("hubbub|say|{expected}"));
        }
    }

    #[test]
    fn unknown_option_outside_the_text_is_refused() {
        for args in [
            "bob|disk full|-x",
            "-x|bob|hi",
            "bob|-x|hi",
            "bob|-new|item",
            "-|hi",
            "-p 5|bob|hi",
        ] {
            let message = reordered(&format!("hubbub|say|{args}"));
            assert!(message.starts_with("unknown option"), "{args}: {message}");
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
