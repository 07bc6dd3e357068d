//! The command line: what may be typed, and which file does it.

use crate::connect::Globals;
use crate::exit::{self, Exit, Failure};
use crate::legacy::LegacyCommand;
use crate::{
    accounts, bench, docs, drain, facts, legacy, lists, login, logins, message, mqtt, ping, publish, rights,
    schedules, serve, subscribe, terminal, transfer, words,
};
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::parser::ValueSource;
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use std::ffi::OsString;

const EXAMPLES: &str = "\
Examples:
  hubbub --name bob --join ops        chat in the terminal
  hubbub pub ops 'Build 512 failed'   publish one message
  make 2>&1 | hubbub pub ops -        publish every line
  hubbub sub 'ops.>'                  print messages as they arrive
  hubbub serve upper --exec 'tr a-z A-Z'
  hubbub request upper hello
  echo '/who ops' | hubbub            run a chat command from a script";

/// Talk to a Hubbub hub; without a command, chat in the terminal
///
/// In the chat, F1 shows the keys and /help the commands. With --plain it works line by line, without taking
/// the whole screen. If standard input is not a terminal, hubbub reads the same commands from it, one a line.
#[derive(Debug, Parser)]
#[command(name = "hubbub", version, help_template = help_template())]
#[command(after_long_help = long_help())]
#[command(args_conflicts_with_subcommands = false, max_term_width = 100)]
pub struct Cli {
    // First, since what follows is under the heading of the global options.
    #[command(flatten)]
    pub terminal: terminal::TerminalArgs,
    #[command(flatten)]
    pub globals: Globals,
    #[command(subcommand)]
    pub command: Option<Command>,
}

fn long_help() -> String {
    format!("{EXAMPLES}\n\n{}", exit::HELP)
}

/// One variant a subcommand, in the order of `--help`; the file of the same name, or the one named beside it, has
/// its arguments and runs it.
#[derive(Debug, Subcommand)]
#[command(mut_subcommands(hide_legacy_aliases))]
pub enum Command {
    /// Publish a message, or each line of standard input
    #[command(alias = "publish")]
    Pub(Box<publish::PubArgs>),
    /// Print messages as they arrive, or run a command for each
    #[command(alias = "subscribe")]
    Sub(subscribe::SubArgs),
    /// Send a message to one client
    Msg(message::MsgArgs),
    /// Print the last messages of a channel
    History(lists::HistoryArgs),
    /// List scheduled messages, or cancel one
    Schedules(schedules::SchedulesArgs),
    /// Show or set the topic of a channel
    Topic(facts::TopicArgs),
    /// Create a channel that stays without subscribers
    Create(facts::CreateArgs),
    /// Delete a channel with its topic and history
    Delete(facts::DeleteArgs),
    /// List the clients
    Clients(lists::ClientsArgs),
    /// List the subscribers of a channel
    Who(lists::WhoArgs),
    /// Show the details of one client
    Whois(facts::WhoisArgs),
    /// List the channels
    Channels(lists::ChannelsArgs),
    /// List the services
    Services(lists::ServicesArgs),
    /// List the groups whose members acknowledge messages
    Groups(lists::GroupsArgs),
    /// List the servers of the cluster
    Servers(lists::ServersArgs),
    /// List clients, servers, channels, services, groups or schedules
    #[command(subcommand, hide = true)]
    List(List),
    /// Show your name or welcome
    #[command(subcommand, hide = true)]
    Get(Property),
    /// Set your name or welcome
    #[command(subcommand, hide = true)]
    Set(Property),
    /// Show the server's counters
    Stats(facts::StatsArgs),
    /// Send a request to a service, and print the response
    #[command(alias = "call")]
    Request(message::RequestArgs),
    /// Offer a shell command as a service
    Serve(serve::ServeArgs),
    /// Reverse a text, character by character
    Reverse(facts::ReverseArgs),
    /// Log in to a hub, for all later commands
    Login(login::LoginArgs),
    /// Forget the login to a hub
    Logout(login::LogoutArgs),
    /// Show who may do what
    Access(rights::AccessArgs),
    /// Say what somebody may do
    Allow(accounts::AllowArgs),
    /// Close something to somebody
    Deny(accounts::DenyArgs),
    /// List, add, change or delete accounts
    #[command(
        subcommand,
        after_help = "\
Examples:
  hubbub account add ann --admin
  hubbub account add bob --can 'read-write=>'
  hubbub account password"
    )]
    Account(accounts::AccountCommand),
    /// List, create or delete tokens, with which programs log in
    #[command(
        subcommand,
        after_help = "\
Examples:
  hubbub token create deploy --label ci --expires 90d
  hubbub token delete 3f9c01d2ab45"
    )]
    Token(accounts::TokenCommand),
    /// Close somebody's connections
    Kick(accounts::KickArgs),
    /// Keep an account or an address out
    Ban(accounts::BanArgs),
    /// Take a ban back
    Unban(accounts::UnbanArgs),
    /// Measure round trips to the server
    #[command(after_help = "\
Examples:
  hubbub ping
  hubbub ping --count 1 --timeout 1s && echo alive
  hubbub ping --json --count 100 --interval 0 | jq .rtt_us")]
    Ping(ping::PingArgs),
    /// Measure throughput and latency
    Bench(bench::BenchArgs),
    /// Show or set your welcome, or the server's
    Welcome(facts::WelcomeArgs),
    /// Read messages back that history --export has written
    Import(transfer::ImportArgs),
    /// List or delete what is stored for MQTT clients
    #[command(
        subcommand,
        after_help = "\
Examples:
  hubbub mqtt retained 'home.>'
  hubbub mqtt unretain home.kitchen.temp
  hubbub mqtt sessions
  hubbub mqtt discard 17"
    )]
    Mqtt(mqtt::MqttCommand),
    /// Send all clients away, then stop the server
    #[command(alias = "shutdown")]
    Drain(drain::DrainArgs),
    /// Print a completion script for a shell
    Completions(docs::CompletionsArgs),
    /// Print the manual page
    Man(docs::ManArgs),
    /// Commands for clients of older systems
    #[command(
        subcommand,
        after_help = "\
Examples:
  hubbub legacy blob factor 75
  hubbub legacy fleet demo
  hubbub legacy points
  hubbub legacy persistent ping"
    )]
    Legacy(LegacyCommand),
    /// The same without `legacy`, for scripts that were written before it.
    #[command(flatten)]
    LegacyAlias(LegacyCommand),
}

/// The protocol's `list …` aliases.
#[derive(Debug, Subcommand)]
pub enum List {
    Clients(lists::ClientsArgs),
    Servers(lists::ServersArgs),
    Channels(lists::ChannelsArgs),
    Services(lists::ServicesArgs),
    Groups(lists::GroupsArgs),
    Schedules(schedules::SchedulesArgs),
}

/// The protocol's `get …` and `set …` aliases.
#[derive(Debug, Subcommand)]
pub enum Property {
    Name(facts::NameArgs),
    Welcome(facts::WelcomeArgs),
}

/// The groups of `--help`, each with its first command. A group goes on to the next one's.
const GROUPS: [(&str, &str); 5] = [
    ("pub", "Talk"),
    ("clients", "Look"),
    ("request", "Automate"),
    ("login", "Decide who may do what"),
    ("ping", "Operate"),
];

/// Commands that share a row of `--help`, so that it fits on a screen. They stand side by side in [`Command`].
const COMBINED_ROWS: [(&str, &str); 11] = [
    ("create, delete", "Create a channel that stays, or delete one"),
    ("clients, who", "List the clients, or the subscribers of a channel"),
    ("services, groups", "List services, or groups whose members acknowledge messages"),
    ("servers, stats", "List the servers of the cluster, or show one's counters"),
    ("login, logout", "Log in to a hub for all later commands, or forget that"),
    ("allow, deny", "Say what somebody may do, or may not"),
    ("account, token", "Manage accounts, and tokens for programs"),
    ("kick, ban, unban", "Close somebody's connections, or keep somebody out"),
    ("ping, bench", "Measure round trips to the server, or its throughput"),
    ("import, mqtt", "Import exported messages, or manage MQTT's stored state"),
    ("completions, man", "Print a completion script for a shell, or the manual page"),
];

/// `--help` with the commands in groups, which clap does not have.
fn help_template() -> String {
    let root = Command::augment_subcommands(clap::Command::new("hubbub"));
    let heading = root.get_styles().get_header();
    let mut commands = String::new();
    for command in root.get_subcommands().filter(|command| !command.is_hide_set()) {
        let name = command.get_name();
        if let Some((_, group)) = GROUPS.iter().find(|(first, _)| *first == name) {
            commands.push_str(&format!("{heading}{group}:{heading:#}\n"));
        }
        let about = command.get_about().unwrap_or_default().to_string();
        let combined = COMBINED_ROWS.iter().find(|(names, _)| names.split(", ").any(|other| other == name));
        let (names, about) = combined.copied().unwrap_or((name, &about));
        if names.starts_with(name) {
            commands.push_str(&format!("  {names:<16}  {about}\n"));
        }
    }
    format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{commands}\n{heading}Options:{heading:#}\n\
         {{options}}{{after-help}}"
    )
}

/// Hides [`Command::LegacyAlias`]: under `legacy` the same commands are seen.
fn hide_legacy_aliases(command: clap::Command) -> clap::Command {
    let is_hidden = command.is_hide_set() || LegacyCommand::has_subcommand(command.get_name());
    command.hide(is_hidden)
}

/// Does what was typed.
pub async fn run(cli: Cli) -> Result<Exit, Failure> {
    let globals = cli.globals.clone();
    dispatch(&globals, cli).await.map_err(|failure| globals.add_permission_hint(failure))
}

async fn dispatch(globals: &Globals, cli: Cli) -> Result<Exit, Failure> {
    let Some(command) = cli.command else {
        return terminal::run(globals, cli.terminal).await;
    };
    if !cli.terminal.join.is_empty() {
        return Err(Failure::usage("--join is for the terminal, without a command"));
    }
    if cli.terminal.plain {
        return Err(Failure::usage("--plain is for the terminal, without a command"));
    }
    match command {
        Command::Pub(args) => publish::run(globals, *args).await,
        Command::Sub(args) => subscribe::run(globals, args).await,
        Command::Msg(args) => message::msg(globals, args).await,
        Command::Request(args) => message::request(globals, args).await,
        Command::Serve(args) => serve::run(globals, args).await,
        Command::Clients(args) | Command::List(List::Clients(args)) => lists::clients(globals, args).await,
        Command::Servers(args) | Command::List(List::Servers(args)) => lists::servers(globals, args).await,
        Command::Channels(args) | Command::List(List::Channels(args)) => lists::channels(globals, args).await,
        Command::Who(args) => lists::who(globals, args).await,
        Command::Services(args) | Command::List(List::Services(args)) => lists::services(globals, args).await,
        Command::Groups(args) | Command::List(List::Groups(args)) => lists::groups(globals, args).await,
        Command::History(args) => lists::history(globals, args).await,
        Command::Schedules(args) | Command::List(List::Schedules(args)) => {
            schedules::schedules(globals, args).await
        }
        Command::Whois(args) => facts::whois(globals, args).await,
        Command::Stats(args) => facts::stats(globals, args).await,
        Command::Create(args) => facts::create(globals, args).await,
        Command::Delete(args) => facts::delete(globals, args).await,
        Command::Topic(args) => facts::topic(globals, args).await,
        Command::Reverse(args) => facts::reverse(globals, args).await,
        Command::Welcome(args)
        | Command::Get(Property::Welcome(args))
        | Command::Set(Property::Welcome(args)) => facts::welcome(globals, args).await,
        Command::Get(Property::Name(args)) | Command::Set(Property::Name(args)) => {
            facts::name(globals, args).await
        }
        Command::Login(args) => login::login(globals, args).await,
        Command::Logout(args) => login::logout(globals, args).await,
        Command::Access(args) => rights::access(globals, args).await,
        Command::Allow(args) => accounts::allow(globals, args).await,
        Command::Deny(args) => accounts::deny(globals, args).await,
        Command::Account(command) => accounts::account(globals, command).await,
        Command::Token(command) => accounts::token(globals, command).await,
        Command::Kick(args) => accounts::kick(globals, args).await,
        Command::Ban(args) => accounts::ban(globals, args).await,
        Command::Unban(args) => accounts::unban(globals, args).await,
        Command::Ping(args) => ping::run(globals, &args).await,
        Command::Bench(args) => bench::run(globals, args).await,
        Command::Import(args) => transfer::import(globals, args).await,
        Command::Mqtt(command) => mqtt::run(globals, command).await,
        Command::Drain(args) => drain::run(globals, args).await,
        Command::Completions(args) => docs::completions(Cli::command(), args),
        Command::Man(args) => docs::man(Cli::command(), args),
        Command::Legacy(command) | Command::LegacyAlias(command) => return legacy::run(globals, command).await,
    }?;
    Ok(Exit::Success)
}

/// Reads the command line. Help and the version are printed here, and whatever is wrong becomes one
/// line.
pub fn parse() -> Result<Cli, Failure> {
    parse_from(words::reorder(Cli::command(), std::env::args_os())).map_err(|error| match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => {
            // `--help | head` is a quiet end, too.
            let _ = error.print();
            Failure::silent(Exit::Success)
        }
        ErrorKind::MissingSubcommand => Failure::usage(missing_subcommand_message(&error)),
        _ => Failure::usage(one_line_message(&error.to_string())),
    })
}

fn parse_from(args: impl IntoIterator<Item = impl Into<OsString> + Clone>) -> Result<Cli, clap::Error> {
    /// Where a command is missing clap would print help as an error.
    fn disable_help_on_error(command: clap::Command) -> clap::Command {
        command.arg_required_else_help(false).mut_subcommands(disable_help_on_error)
    }
    let matches = disable_help_on_error(Cli::command()).try_get_matches_from(args)?;
    let mut cli = Cli::from_arg_matches(&matches)?;
    if matches.value_source("server") == Some(ValueSource::DefaultValue) {
        cli.globals.server = logins::default_server().unwrap_or(cli.globals.server);
    }
    Ok(cli)
}

/// What may stand where nothing stands.
fn missing_subcommand_message(error: &clap::Error) -> String {
    let mut command = Cli::command();
    if let Some(ContextValue::String(path)) = error.get(ContextKind::InvalidSubcommand) {
        for name in path.split(' ').skip(1) {
            command = command.find_subcommand(name).cloned().unwrap_or(command);
        }
    }
    let visible = command.get_subcommands().filter(|sub| !sub.is_hide_set());
    let names: Vec<&str> = visible.map(clap::Command::get_name).filter(|name| *name != "help").collect();
    format!("missing command, one of: {}; see --help", names.join(", "))
}

/// What Rust says of numbers, and what would have been right.
const NUMBER_ERRORS: [(&str, &str); 3] = [
    ("invalid digit found in string", "try a whole number, such as 10"),
    ("cannot parse integer from empty string", "try a whole number, such as 10"),
    ("invalid float literal", "try a number, such as 10 or 12.5"),
];

/// clap's message without its usage and its pointer to --help, which takes its place at the end.
fn one_line_message(error: &str) -> String {
    let message = error.split("\n\nUsage:").next().unwrap_or_default();
    let message = message.split("\n\nFor more information").next().unwrap_or_default();
    let message = message.strip_prefix("error: ").unwrap_or(message);
    let collapse_whitespace = |part: &str| part.split_ascii_whitespace().collect::<Vec<_>>().join(" ");
    let mut parts: Vec<String> = message.split("\n\n").map(collapse_whitespace).collect();
    for (rust, words) in NUMBER_ERRORS {
        parts.iter_mut().for_each(|part| *part = part.replace(rust, words));
    }
    format!("{} (see --help)", parts.join("; "))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn command_definition_is_valid() {
        Cli::command().debug_assert();
    }

    /// All commands below one, each with its words: `hubbub bench pub`.
    fn descendants(command: &clap::Command, path: &str) -> Vec<(String, clap::Command)> {
        let with_descendants = |sub: &clap::Command| {
            let path = format!("{path} {}", sub.get_name());
            let nested = descendants(sub, &path);
            std::iter::once((path, sub.clone())).chain(nested).collect::<Vec<_>>()
        };
        let visible = command.get_subcommands().filter(|sub| !sub.is_hide_set());
        visible.flat_map(with_descendants).collect()
    }

    /// clap would fill both from one value.
    #[test]
    fn subcommand_argument_ids_differ_from_global_ids() {
        let cli = Cli::command();
        let global_ids: Vec<&str> = cli.get_arguments().map(|a| a.get_id().as_str()).collect();
        for (path, command) in descendants(&cli, "hubbub") {
            for argument in command.get_arguments() {
                assert!(!global_ids.contains(&argument.get_id().as_str()), "{path} {argument}");
            }
        }
    }

    #[test]
    fn short_help_fits_screen_and_groups_commands() {
        let help = Cli::command().term_width(80).render_help().to_string();
        assert!(help.lines().count() <= 46, "{help}");
        assert!(help.lines().all(|line| line.chars().count() <= 80), "{help}");
        let (_, commands) =
            help.split_once("\n\n").and_then(|(_, rest)| rest.split_once("\n\n")).expect(&help);
        let (commands, _) = commands.split_once("\n\n").expect(&help);
        let headings: Vec<&str> = commands.lines().filter(|line| !line.starts_with(' ')).collect();
        assert_eq!(headings, GROUPS.map(|(_, group)| format!("{group}:")), "{help}");
        assert!(commands.starts_with("Talk:") && commands.contains("\n  legacy "), "{help}");
    }

    /// The page of a command has each of its options, with a text.
    #[test]
    fn man_pages_describe_all_options() {
        let mut cli = Cli::command();
        cli.build();
        let subcommands = descendants(&cli, "hubbub").into_iter().filter(|(path, _)| !path.contains(" help"));
        for (path, command) in subcommands.chain([("hubbub".to_owned(), cli.clone())]) {
            let name = path.replace(' ', "-");
            let page = docs::render_page(command).unwrap_or_else(|f| panic!("{name}: {}", f.message));
            let page = String::from_utf8(page).expect("UTF-8");
            assert!(page.contains(&format!(".TH {name} 1")), "{page}");
            let lines: Vec<&str> = page.lines().collect();
            let options = lines.windows(3).filter(|lines| lines[0] == ".TP" && lines[1].contains("\\-\\-"));
            let undocumented: Vec<&str> =
                options.clone().filter(|lines| lines[2].starts_with('.')).map(|lines| lines[1]).collect();
            assert!(options.count() >= 8 && undocumented.is_empty(), "{name}: {undocumented:?}");
        }
    }

    #[test]
    fn every_command_has_example() {
        for (path, command) in descendants(&Cli::command(), "hubbub") {
            let help = command.get_after_help().map(ToString::to_string).unwrap_or_default();
            // Examples stand as they are; paragraphs are one line each, and wrapped where they are read.
            let examples = help.lines().filter(|line| line.starts_with(' '));
            for line in examples {
                assert!(line.chars().count() <= 80, "{path} is wrapped: {line}");
            }
            assert!(help.contains(&path), "{path}");
        }
    }

    #[test]
    fn usage_errors_are_one_line() {
        let usage_error = |args: &[&str]| {
            let error = parse_from(args).expect_err("wrong usage");
            match error.kind() {
                ErrorKind::MissingSubcommand => missing_subcommand_message(&error),
                _ => one_line_message(&error.to_string()),
            }
        };
        assert_eq!(
            usage_error(&["hubbub", "fleet"]),
            "missing command, one of: client, demo, report, runs; see --help"
        );
        let blob = usage_error(&["hubbub", "blob", "--at", "127.0.0.1:9500"]);
        assert!(blob.starts_with("missing command, one of: factor, palindrome, fib"), "{blob}");
        assert!(!blob.contains("in-session"), "{blob}");
        for args in [["hubbub", "bench"], ["hubbub", "persistent"]] {
            assert!(usage_error(&args).starts_with("missing command, one of: "), "{args:?}");
        }
        let cases = [
            (&["hubbub", "ping", "-c", "0"][..], "try a whole number from 1 on, such as 4"),
            (&["hubbub", "persistent", "ping", "-c", "0"], "try a whole number from 1 on, such as 4"),
            (&["hubbub", "blob", "busy", "--clients", "x"], "try a whole number, such as 10"),
            (&["hubbub", "fleet", "client", "--chunk-size", "10MB"], "try a number of MB, such as 10"),
            (&["hubbub", "fleet", "client", "--runtime", "inf"], "try 500ms, 5s or 2m"),
            (&["hubbub", "fleet", "client", "--runtime", "abc"], "try 500ms, 5s or 2m"),
            (&["hubbub", "-t", ".2s", "ping"], "try 500ms, 5s or 2m"),
        ];
        for (args, hint) in cases {
            let message = usage_error(args);
            assert!(message.contains(hint), "{message}");
            for jargon in ["literal", "expected", "non-zero", "Duration", "digit"] {
                assert!(!message.contains(jargon), "{message}");
            }
        }
        assert_eq!(
            usage_error(&["hubbub", "channel"]),
            "unrecognized subcommand 'channel'; tip: a similar subcommand exists: 'channels' (see --help)"
        );
        assert_eq!(
            usage_error(&["hubbub", "who"]),
            "the following required arguments were not provided: <CHANNEL> (see --help)"
        );
    }

    #[test]
    fn duration_options_are_bounded() {
        let is_duration =
            |arg: &&clap::Arg| arg.get_value_parser().type_id() == std::any::TypeId::of::<Duration>();
        let mut checked = 0;
        for (path, command) in descendants(&Cli::command(), "hubbub") {
            let options = command.get_arguments().filter(is_duration).filter_map(clap::Arg::get_long);
            for long in options.chain(["timeout"]) {
                let option = [format!("--{long}"), "1e19".to_owned()];
                let args = path.split(' ').map(str::to_owned).chain(option);
                let error = Cli::try_parse_from(args).expect_err("so long a time");
                assert!(error.to_string().contains("at most ten years"), "{path} --{long}: {error}");
                checked += 1;
            }
        }
        assert!(checked > 40, "only {checked} were tried");
    }
}
