//! Reads a URL or an MQTT topic in place of a channel name, in the same way for all subcommands.
//!
//! An argument takes channels if its value name says so, such as `CHANNEL` or `PATTERN`. If one of
//! them needs translation, the command line is parsed again with the result, so subcommands see
//! only channel names.

use crate::commands::messaging::connection::RetryingConnection;
use clap::{Arg, ArgMatches, Command};
use hubbub_client::reply::LookupReply;
use hubbub_console::connect::Globals;
use hubbub_console::exit::Failure;
use hubbub_console::output::print_warnings;
use hubbub_shared::names::{is_topic, quote, token};
use serde_json::json;
use std::collections::HashMap;
use std::convert::Infallible;
use std::env;
use url::Url;

/// The channel names that replace URLs and MQTT topics, by the text that the user has typed.
pub(crate) type Translations = HashMap<String, String>;

/// Returns the values of all arguments that take channels, including those of subcommands.
pub(crate) fn collect(command: &Command, matches: &ArgMatches) -> Vec<String> {
    let mut names = Vec::new();
    for arg in command.get_arguments() {
        let Some(syntax) = Syntax::of(arg) else {
            continue;
        };
        for value in matches
            .get_many::<String>(arg.get_id().as_str())
            .into_iter()
            .flatten()
        {
            names.extend(syntax.split(value).1.into_iter().map(str::to_owned));
        }
    }
    if let Some((name, matches)) = matches.subcommand()
        && let Some(subcommand) = command.find_subcommand(name)
    {
        names.extend(collect(subcommand, matches));
    }
    names
}

/// Translates the URLs and MQTT topics among `names`. A URL also selects the hub in `globals`.
///
/// # Errors
/// Fails if a name is invalid or ambiguous, or if the hub cannot be asked about a topic.
pub(crate) async fn translate(
    globals: &mut Globals,
    names: &[String],
) -> Result<Translations, Failure> {
    let mut translations = Translations::new();
    let mut topics = Vec::new();
    for name in names {
        if name.contains("://") && !name.starts_with('#') {
            let (hub, channel) = parse_url(name)?;
            select_hub(globals, &hub)?;
            translations.insert(name.clone(), channel);
        } else if is_topic(name) {
            topics.push(name);
        }
    }
    if topics.is_empty() {
        return Ok(translations);
    }

    let mut connection = RetryingConnection::open(globals).await?;
    for topic in topics {
        translations.insert(topic.clone(), look_up(&mut connection, topic).await?);
    }
    let _ = connection.client.close().await;
    Ok(translations)
}

/// Like [`translate`], for an argument that turns out to be a channel only after connecting. A URL
/// must therefore be on the hub in `globals`.
pub(crate) async fn translate_late(globals: &Globals, name: &str) -> Result<String, Failure> {
    let mut globals = Globals {
        is_server_explicit: true,
        ..globals.clone()
    };
    let mut translations = translate(&mut globals, &[name.to_owned()]).await?;
    Ok(translations.remove(name).unwrap_or_else(|| name.to_owned()))
}

/// Makes the arguments of `command` and of its subcommands apply `translations`.
pub(crate) fn substitute(command: Command, translations: &Translations) -> Command {
    let command = command.mut_args(|arg| {
        let Some(syntax) = Syntax::of(&arg) else {
            return arg;
        };
        let translations = translations.clone();
        arg.value_parser(move |value: &str| {
            let (prefix, mut names) = syntax.split(value);
            for name in &mut names {
                *name = translations.get(*name).map_or(name, String::as_str);
            }
            Ok::<_, Infallible>(format!("{prefix}{}", names.join(",")))
        })
    });
    command.mut_subcommands(|subcommand| substitute(subcommand, translations))
}

/// The ways in which the value of an argument contains channels or patterns.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Syntax {
    Single,
    /// Several, separated by commas.
    List,
    /// The subject of an access rule, which may be a service instead.
    Subject,
    /// An access rule, such as `read=ops`.
    Rule,
}

impl Syntax {
    /// Returns `None` if `arg` takes no channels.
    pub(crate) fn of(arg: &Arg) -> Option<Syntax> {
        match arg.get_value_names()?.last()?.as_str() {
            "CHANNEL" | "CHANNEL|@NAME" | "PATTERN" | "PATTERN|@NAME" | "SOURCE" | "ID|SOURCE" => {
                Some(Syntax::Single)
            }
            "CHANNELS" | "PATTERNS" => Some(Syntax::List),
            "SUBJECT" => Some(Syntax::Subject),
            "ACCESS=SUBJECT" => Some(Syntax::Rule),
            _ => None,
        }
    }

    /// Splits `value` into the text before its channels, and the channels.
    fn split(self, value: &str) -> (&str, Vec<&str>) {
        let (prefix, subject) = match self {
            Syntax::Single => return ("", vec![value]),
            Syntax::List => return ("", value.split(',').collect()),
            Syntax::Subject => ("", value),
            Syntax::Rule => value.split_at(value.find('=').map_or(0, |at| at + 1)),
        };
        if subject.starts_with("service:") {
            return (value, Vec::new());
        }
        (prefix, vec![subject])
    }
}

/// Splits the URL of a channel into the hub's address and the channel name.
fn parse_url(url: &str) -> Result<(String, String), Failure> {
    // The error does not repeat the URL, which may contain a password.
    let invalid = || {
        Failure::usage(
            "expected a channel name, or a channel's URL without a login or parameters, such as \
             https://hub.example.org/ops",
        )
    };
    let url = Url::parse(url).map_err(|_| invalid())?;
    // The web client puts a name with unusual characters in the fragment.
    let name = match (url.path(), url.fragment()) {
        ("/", Some(fragment)) => fragment.trim_start_matches('#'),
        (path, None) => path.strip_prefix('/').unwrap_or_default(),
        _ => return Err(invalid()),
    };
    let name = name.trim_end_matches('/');
    if !matches!(url.scheme(), "http" | "https")
        || url.authority().contains(['@', ','])
        || url.query().is_some()
        || name.is_empty()
        || name.contains(['/', '?', '#'])
    {
        return Err(invalid());
    }

    let channel = token::decode(name).ok_or_else(invalid)?;
    Ok((url.origin().ascii_serialization(), channel.into_owned()))
}

/// Makes `globals` connect to the hub at `url`.
///
/// Fails if the user has already chosen another hub, or has a standing credential, which is meant
/// for another. As in ntfy's client, the token of `--token` does go to the URL.
fn select_hub(globals: &mut Globals, url: &str) -> Result<(), Failure> {
    if globals.has_address(url) {
        return Ok(());
    }
    let has_credential = globals.data_dir.is_some() || env::var_os("HUBBUB_TOKEN").is_some();
    if globals.is_server_explicit || has_credential {
        return Err(Failure::usage(format!(
            "the URL is not on the hub {}; pass only the channel's name, or use --server {}",
            quote(&globals.server),
            quote(url)
        )));
    }

    globals.server = url.to_owned();
    globals.is_server_explicit = true;
    Ok(())
}

/// Asks the hub which channel or pattern `topic` stands for.
async fn look_up(connection: &mut RetryingConnection, topic: &str) -> Result<String, Failure> {
    let client = connection.client.clone();
    let request = client.command("lookup", json!({ "name": topic }));
    let LookupReply {
        channel, feedback, ..
    } = connection.drive(request).await?;
    print_warnings(&feedback);

    let first_level = topic.split('/').next().unwrap_or_default();
    let is_host = first_level.contains(['.', ':']) || first_level == "localhost";
    if is_host && channel != topic {
        return Err(Failure::usage(format!(
            "{} is ambiguous: start it with https:// or http:// for a channel's URL, or with # \
             for a channel of that very name; for the MQTT topic, write {channel}",
            quote(topic)
        )));
    }
    Ok(channel)
}
