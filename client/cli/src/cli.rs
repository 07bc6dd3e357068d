//! Command-line definition, parsing and dispatch.

use crate::commands::admin::{access, accounts, drain, mqtt, security};
use crate::commands::alerting::{
    alerts, ask, calendar, contacts, monitors, oncall, open, policies, providers, rotations,
    routes, silences,
};
use crate::commands::conversations::{amend, history, search, unread};
use crate::commands::messaging::{direct, publish, schedules, serve, subscribe, transfer};
use crate::commands::people::{directory, invite, private, signup};
use crate::commands::{bench, config, docs, lists, login, ping, properties, run};
use crate::{channel_args, text_args};
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::parser::ValueSource;
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use hubbub_console::connect::Globals;
use hubbub_console::credentials;
use hubbub_console::exit::{self, Exit, Failure};
use hubbub_console::ping::PingArgs;
use hubbub_legacy_client::LegacyCommand;
use std::ffi::OsString;

const EXAMPLES: &str = "\
Examples:
  hubbub --name bob --join ops        chat in the terminal
  hubbub pub ops 'Build 512 failed'   publish one message
  make 2>&1 | hubbub pub ops -        publish every line
  hubbub sub 'ops.>'                  print messages as they arrive
  hubbub alert ops 'disk full'        notify until somebody responds
  hubbub serve upper --exec 'tr a-z A-Z'
  hubbub request upper hello
  echo '/who ops' | hubbub            run a chat command from a script";

/// Command-line client for Hubbub; without a command, starts a chat
///
/// In the chat, press F1 for key bindings or type /help for commands. Use --plain for a line-based
/// interface instead of the full-screen one. If standard input is not a terminal, chat commands are
/// read from it, one per line.
#[derive(Debug, Parser)]
#[command(name = "hubbub", version)]
#[command(after_long_help = long_help())]
#[command(args_conflicts_with_subcommands = false, max_term_width = 100)]
pub(crate) struct Cli {
    // Must come first: the help heading of `Globals` applies to all later fields.
    #[command(flatten)]
    pub terminal: hubbub_tui::TerminalArgs,
    #[command(flatten)]
    pub globals: Globals,
    #[command(subcommand)]
    pub command: Option<CliCommand>,
    /// The values of all arguments that take channels, as they were typed.
    #[arg(skip)]
    channel_args: Vec<String>,
}

fn long_help() -> String {
    format!("{EXAMPLES}\n\n{}", exit::HELP)
}

/// The subcommands, in the order in which `--help` lists them.
#[derive(Debug, Subcommand)]
#[command(mut_subcommands(add_verb_synonyms))]
pub(crate) enum CliCommand {
    /// Publish a message, or each line of standard input
    #[command(alias = "publish")]
    Pub(Box<publish::PubArgs>),
    /// Print incoming messages, or run a command for each
    #[command(alias = "subscribe")]
    Sub(subscribe::SubArgs),
    /// Run a command, and report how it ends
    Run(run::RunArgs),
    /// Send a direct message to a person or client
    Msg(direct::MsgArgs),
    /// Replace the text of a message that you sent
    Edit(amend::EditArgs),
    /// Delete a message and its attachment
    Redact(amend::RedactArgs),
    /// Find the messages that contain all of some words
    Search(search::SearchArgs),
    /// List your conversations that have unread messages
    Unread(unread::UnreadArgs),
    /// Print the unread messages of a conversation, and mark them as read
    Read(unread::ReadArgs),
    /// Print the recent messages of a channel or direct conversation
    History(history::HistoryArgs),
    /// List or cancel scheduled messages
    Schedules(schedules::SchedulesArgs),
    /// Show or set the topic of a channel
    Topic(properties::TopicArgs),
    /// Create a channel that persists without subscribers
    Create(properties::CreateArgs),
    /// Delete a channel with its topic and history
    Delete(properties::DeleteArgs),
    /// Open an alert: a message that stays open until it is resolved
    Alert(Box<open::AlertArgs>),
    /// Acknowledge alerts, which stops their repeats and escalation
    Ack(alerts::AckArgs),
    /// List, show, acknowledge or resolve alerts
    Alerts(alerts::AlertsArgs),
    /// Ask whoever is on call, wait for the answer, and print it
    Ask(Box<ask::AskArgs>),
    /// Answer a question
    Answer(ask::AnswerArgs),
    /// Show who is on call, whom an alert would page and how, and what is wrong with that
    Oncall(oncall::OncallArgs),
    /// Manage the contact methods by which you are paged
    Contact(Box<contacts::ContactArgs>),
    /// Manage the rotations in which people take turns being on call
    #[command(
        subcommand,
        after_help = "\
Examples:
  hubbub rotation set ops ann bob carol --every 1w --from 'Mon 09:00'
  hubbub rotation override ops dan --from 2027-01-08T18:00 --for 2d"
    )]
    Rotation(rotations::RotationCommand),
    /// Manage the escalation policies, which say who is paged for an alert
    #[command(
        subcommand,
        after_help = "\
Example:
  hubbub policy set ops --channels 'ops.>' --step rotation:ops --step 10m=admins"
    )]
    Policy(policies::PolicyCommand),
    /// Watch jobs, devices and web sites, and open an alert when one fails
    #[command(
        subcommand,
        after_help = "\
Examples:
  hubbub monitor add backups.db --every 1d --grace 1h
  hubbub monitor add home/freezer/temp --expect '< -15'
  hubbub monitor add web.shop --probe https://shop.example.org
  hubbub monitor delete backups.db"
    )]
    Monitor(monitors::MonitorCommand),
    /// Manage the routes that forward messages to webhooks and other services
    #[command(
        subcommand,
        after_help = "\
Examples:
  hubbub route add 'builds.>' https://ci.example/hook
  hubbub route list
  hubbub route test 3
  hubbub route delete 3"
    )]
    Route(routes::RouteCommand),
    /// Set up the services that send mail and reach phones
    #[command(
        subcommand,
        after_help = "\
Examples:
  hubbub provider set mail - --from hub@example.org < relay-url.txt
  hubbub provider test mail mailto:ann@example.org
  hubbub provider list"
    )]
    Provider(providers::ProviderCommand),
    /// Stop the pages and routes of a channel or pattern for a time
    Silence(silences::SilenceArgs),
    /// Print or revoke the URL of your calendar feed of on-call shifts
    Calendar(calendar::CalendarArgs),
    /// The same as silence list
    #[command(hide = true)]
    Silences(silences::SilencesArgs),
    /// The same as contact list
    #[command(hide = true)]
    Contacts,
    /// The same as rotation list
    #[command(hide = true)]
    Rotations(rotations::RotationsArgs),
    /// The same as policy list
    #[command(hide = true)]
    Policies,
    /// The same as provider list
    #[command(hide = true)]
    Providers,
    /// The same as route list
    #[command(hide = true)]
    Routes(routes::RoutesArgs),
    /// The same as monitor list
    #[command(hide = true)]
    Monitors(monitors::MonitorsArgs),
    /// List clients
    Clients(lists::ClientsArgs),
    /// List the subscribers of a channel
    Who(lists::WhoArgs),
    /// Show details of a client
    Whois(properties::WhoisArgs),
    /// List channels
    Channels(lists::ChannelsArgs),
    /// List the retained values of MQTT topics
    #[command(after_help = "\
Examples:
  hubbub retained 'home.>'
  hubbub retained home.kitchen.temp --json | jq '.retained[0].data'")]
    Retained(mqtt::RetainedArgs),
    /// List the accounts, and whether they are online
    People(directory::PeopleArgs),
    /// Show or set your display name
    Profile(directory::ProfileArgs),
    /// List services
    Services(lists::ServicesArgs),
    /// List and manage work queues (consumer groups with acknowledgment)
    Groups(lists::GroupsArgs),
    /// List the servers in the cluster
    Servers(lists::ServersArgs),
    /// List clients, servers, channels, services, groups or schedules
    #[command(subcommand, hide = true)]
    List(List),
    /// Show your name or welcome message
    #[command(subcommand, hide = true)]
    Get(Property),
    /// Set your name or welcome message
    #[command(subcommand, hide = true)]
    Set(Property),
    /// Show server statistics
    Stats(properties::StatsArgs),
    /// Send a request to a service and print the response
    #[command(alias = "call")]
    Request(direct::RequestArgs),
    /// Provide a service that runs a shell command
    Serve(serve::ServeArgs),
    /// Reverse text using the built-in service
    Reverse(properties::ReverseArgs),
    /// Show or set a welcome message
    Welcome(properties::WelcomeArgs),
    /// Log in to a hub and save the credentials
    Login(login::LoginArgs),
    /// Log out of a hub
    Logout(login::LogoutArgs),
    /// Create a link with which one person can sign up
    Invite(invite::InviteArgs),
    /// Create your account with an invitation link, and log in
    Signup(signup::SignupArgs),
    /// Manage channels that only their members can use
    #[command(
        subcommand,
        after_help = "\
Examples:
  hubbub private create leads ann bob
  hubbub private add leads carol
  hubbub private remove leads bob
  hubbub private off leads"
    )]
    Private(private::PrivateCommand),
    /// List the members of a private channel, or the followers of a public one
    Members(private::MembersArgs),
    /// Show or check permissions
    Access(access::AccessArgs),
    /// Grant access to a channel, service or user
    Allow(accounts::AllowArgs),
    /// Deny access to a channel, service or user
    Deny(accounts::DenyArgs),
    /// Manage accounts
    #[command(
        subcommand,
        after_help = "\
Examples:
  hubbub account add ann --admin
  hubbub account add bob --can 'read-write=>'
  hubbub account password"
    )]
    Account(accounts::AccountCommand),
    /// Manage access tokens
    #[command(
        subcommand,
        after_help = "\
Examples:
  hubbub token create deploy --label ci --expires 90d
  hubbub token delete 3f9c01d2ab45"
    )]
    Token(accounts::TokenCommand),
    /// Replace the hub's own keys after a backup has leaked
    Rekey(security::RekeyArgs),
    /// Disconnect a client
    Kick(accounts::KickArgs),
    /// Ban an account or IP address
    Ban(accounts::BanArgs),
    /// Remove a ban
    Unban(accounts::UnbanArgs),
    /// Measure the round-trip time to the server
    #[command(after_help = "\
Examples:
  hubbub ping
  hubbub ping --count 1 --timeout 1s && echo alive
  hubbub ping --json --count 100 --interval 0 | jq .rtt_us")]
    Ping(PingArgs),
    /// Measure throughput and latency
    Bench(bench::BenchArgs),
    /// Export, compare or apply the hub's configuration as a file
    #[command(
        subcommand,
        after_help = "\
Examples:
  hubbub config export > hub.toml
  hubbub config diff hub.toml
  hubbub config apply hub.toml"
    )]
    Config(config::ConfigCommand),
    /// Import messages exported with history --export
    Import(transfer::ImportArgs),
    /// Manage retained MQTT messages and persistent sessions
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
    /// Disconnect all clients gracefully and stop the server
    #[command(alias = "shutdown")]
    Drain(drain::DrainArgs),
    /// Generate a shell completion script
    Completions(docs::CompletionsArgs),
    /// Generate manual pages
    Man(docs::ManArgs),
    /// Clients for legacy protocols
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
}

/// Subcommands of the hidden `list` command. `list clients` is an alias of `clients`, and so on, to
/// match the commands of the hub's text protocol.
#[derive(Debug, Subcommand)]
pub(crate) enum List {
    Clients(lists::ClientsArgs),
    Servers(lists::ServersArgs),
    Channels(lists::ChannelsArgs),
    Services(lists::ServicesArgs),
    Groups(lists::GroupsArgs),
    Schedules(schedules::SchedulesArgs),
}

/// Subcommands of the hidden `get` and `set` commands, which mirror the commands of the hub's text
/// protocol.
#[derive(Debug, Subcommand)]
pub(crate) enum Property {
    Name(properties::NameArgs),
    Welcome(properties::WelcomeArgs),
}

/// The headings in the command list of `--help`, as (first command under the heading, heading). A
/// heading covers all commands up to the next heading.
const HELP_HEADINGS: [(&str, &str); 6] = [
    ("pub", "Messaging"),
    ("alert", "Alerting"),
    ("clients", "Inspection"),
    ("request", "Services"),
    ("login", "Access control"),
    ("ping", "Operations"),
];

/// Commands that share a row so that `--help` fits on one screen, as (names, description). Commands
/// that share a row must be adjacent in [`CliCommand`].
const COMBINED_ROWS: &[(&str, &str)] = &[
    (
        "pub, sub, run",
        "Publish, subscribe, or report the end of a command",
    ),
    (
        "msg, edit, redact",
        "Send a direct message; edit or delete a message",
    ),
    (
        "search, unread, read",
        "Find messages, or catch up on unread ones",
    ),
    ("history, schedules", "List recent or scheduled messages"),
    (
        "topic, create, delete",
        "Describe, create or delete a channel",
    ),
    (
        "alert, ack, alerts",
        "Open, acknowledge, list or resolve alerts",
    ),
    ("ask, answer", "Ask a person and wait, or answer a question"),
    (
        "oncall, contact",
        "Show who is on call, or say how you are reached",
    ),
    (
        "rotation, policy",
        "Manage rotations and escalation policies",
    ),
    (
        "monitor, route",
        "Watch jobs and devices, or forward messages",
    ),
    (
        "silence, calendar",
        "Pause pages, or get a calendar of shifts",
    ),
    (
        "clients, who, whois",
        "List clients or subscribers, or show one client",
    ),
    ("channels, retained", "List channels or retained values"),
    ("people, profile", "List people, or set your display name"),
    ("services, groups", "List services or consumer groups"),
    (
        "servers, stats",
        "List the servers in the cluster, or show statistics",
    ),
    (
        "request, serve",
        "Call a service, or provide one with a shell command",
    ),
    ("login, logout", "Log in to or out of a hub"),
    ("invite, signup", "Invite a person, or accept an invitation"),
    (
        "private, members",
        "Manage private channels and their members",
    ),
    ("access, allow, deny", "Show, grant or deny permissions"),
    (
        "account, token, rekey",
        "Manage accounts and tokens, or replace the hub's keys",
    ),
    ("provider", "Set up mail, SMS, calls, Pushover or Telegram"),
    ("kick, ban, unban", "Disconnect, ban or unban a client"),
    (
        "ping, bench, drain",
        "Measure latency or throughput, or stop the server",
    ),
    (
        "config, import, mqtt",
        "Manage the configuration or MQTT state; import messages",
    ),
    ("reverse, welcome", "Reverse text, or set a welcome message"),
    (
        "completions, man",
        "Generate shell completions or manual pages",
    ),
];

/// Returns the definition of the command line. Creating it is most of the work of a short command.
pub(crate) fn definition() -> clap::Command {
    let root = Cli::command();
    let template = help_template(&root);
    root.help_template(template)
}

/// Builds the help template by hand, because clap cannot group subcommands under headings.
fn help_template(root: &clap::Command) -> String {
    let heading = root.get_styles().get_header();
    let mut commands = String::new();
    for command in root
        .get_subcommands()
        .filter(|command| !command.is_hide_set())
    {
        let name = command.get_name();
        if let Some((_, group)) = HELP_HEADINGS.iter().find(|(first, _)| *first == name) {
            commands.push_str(&format!("{heading}{group}:{heading:#}\n"));
        }
        let about = command.get_about().unwrap_or_default().to_string();
        let combined = COMBINED_ROWS
            .iter()
            .find(|(names, _)| names.split(", ").any(|other| other == name));
        let (names, about) = combined.copied().unwrap_or((name, &about));
        // A combined row is printed once, for its first command.
        if names.starts_with(name) {
            commands.push_str(&format!("  {names:<21}  {about}\n"));
        }
    }

    format!(
        "{{about-with-newline}}\n{{usage-heading}} \
         {{usage}}\n\n{commands}\n{heading}Options:{heading:#}\n{{options}}{{after-help}}"
    )
}

/// Lets each action of `noun` also be named by the verbs that other nouns or programs use for it,
/// unless `noun` has an action of that name.
fn add_verb_synonyms(noun: clap::Command) -> clap::Command {
    let mut taken = Vec::new();
    for action in noun.get_subcommands() {
        taken.push(action.get_name().to_owned());
        taken.extend(action.get_all_aliases().map(str::to_owned));
    }
    noun.mut_subcommands(|action| {
        let synonyms: &[&str] = match action.get_name() {
            "add" | "create" => &["add", "create"],
            "delete" | "remove" => &["delete", "remove", "rm"],
            "list" => &["ls"],
            _ => &[],
        };
        let is_free = |verb: &&str| !taken.iter().any(|name| name == verb);
        action.aliases(synonyms.iter().copied().filter(is_free))
    })
}

/// Parses the process arguments and runs the command. If permission is denied, adds advice to the
/// error, such as how to log in.
pub(crate) async fn run() -> Result<Exit, Failure> {
    let root = definition();
    let args = text_args::reorder(&root, std::env::args_os())?;
    let mut cli = parse(root, &args)?;
    let mut globals = match cli.command {
        // These work offline, or find the server themselves.
        Some(CliCommand::Completions(_) | CliCommand::Man(_) | CliCommand::Login(_))
        | Some(CliCommand::Legacy(_) | CliCommand::Run(_)) => cli.globals.clone(),
        _ => login::with_server(&cli.globals, &cli.globals.server),
    };

    let result = async {
        let translations = channel_args::translate(&mut globals, &cli.channel_args).await?;
        if !translations.is_empty() {
            let command = channel_args::substitute(definition(), &translations);
            cli = parse(command, &args)?;
        }
        dispatch(&globals, cli).await
    };
    result
        .await
        .map_err(|failure| globals.add_permission_hint(failure))
}

async fn dispatch(globals: &Globals, cli: Cli) -> Result<Exit, Failure> {
    let Some(command) = cli.command else {
        return hubbub_tui::run(globals, cli.terminal).await;
    };
    if !cli.terminal.join.is_empty() {
        return Err(Failure::usage("--join cannot be used with a subcommand"));
    }
    if cli.terminal.plain {
        return Err(Failure::usage("--plain cannot be used with a subcommand"));
    }

    match command {
        CliCommand::Config(command) => config::run(globals, command).await,
        CliCommand::Pub(args) => publish::run(globals, *args).await,
        CliCommand::Run(args) => match run::run(globals, args).await? {},
        CliCommand::Sub(args) => subscribe::run(globals, args).await,
        CliCommand::Msg(args) => direct::msg(globals, args).await,
        CliCommand::Request(args) => direct::request(globals, args).await,
        CliCommand::Serve(args) => serve::run(globals, args).await,
        CliCommand::Alert(args) => open::run(globals, *args).await,
        CliCommand::Ack(args) => alerts::run(globals, args.into()).await,
        CliCommand::Alerts(args) => alerts::run(globals, args).await,
        CliCommand::Ask(args) => ask::ask(globals, *args).await,
        CliCommand::Answer(args) => ask::answer(globals, args).await,
        CliCommand::Oncall(args) => oncall::run(globals, args).await,
        CliCommand::Contact(args) => contacts::run(globals, *args).await,
        CliCommand::Contacts => contacts::list(globals, None).await,
        CliCommand::Rotation(command) => rotations::run(globals, command).await,
        CliCommand::Rotations(args) => {
            rotations::run(globals, rotations::RotationCommand::List(args)).await
        }
        CliCommand::Policy(command) => policies::run(globals, command).await,
        CliCommand::Policies => policies::run(globals, policies::PolicyCommand::List).await,
        CliCommand::Provider(command) => providers::run(globals, command).await,
        CliCommand::Providers => providers::run(globals, providers::ProviderCommand::List).await,
        CliCommand::Route(command) => routes::route(globals, command).await,
        CliCommand::Routes(args) => routes::route(globals, routes::RouteCommand::List(args)).await,
        CliCommand::Silence(args) => silences::silence(globals, args).await,
        CliCommand::Silences(args) => silences::silences(globals, args).await,
        CliCommand::Calendar(args) => calendar::run(globals, args).await,
        CliCommand::Monitor(command) => monitors::monitor(globals, command).await,
        CliCommand::Monitors(args) => {
            monitors::monitor(globals, monitors::MonitorCommand::List(args)).await
        }
        CliCommand::Clients(args) | CliCommand::List(List::Clients(args)) => {
            lists::clients(globals, args).await
        }
        CliCommand::Servers(args) | CliCommand::List(List::Servers(args)) => {
            lists::servers(globals, args).await
        }
        CliCommand::Channels(args) | CliCommand::List(List::Channels(args)) => {
            lists::channels(globals, args).await
        }
        CliCommand::Who(args) => lists::who(globals, args).await,
        CliCommand::Services(args) | CliCommand::List(List::Services(args)) => {
            lists::services(globals, args).await
        }
        CliCommand::Groups(args) | CliCommand::List(List::Groups(args)) => {
            lists::groups(globals, args).await
        }
        CliCommand::History(args) => history::run(globals, args).await,
        CliCommand::Search(args) => search::run(globals, args).await,
        CliCommand::Unread(args) => unread::unread(globals, args).await,
        CliCommand::Read(args) => unread::read(globals, args).await,
        CliCommand::Edit(args) => amend::edit(globals, args).await,
        CliCommand::Redact(args) => amend::redact(globals, args).await,
        CliCommand::People(args) => directory::people(globals, args).await,
        CliCommand::Profile(args) => directory::profile(globals, args).await,
        CliCommand::Invite(args) => invite::run(globals, args).await,
        CliCommand::Signup(args) => signup::run(globals, args).await,
        CliCommand::Private(command) => private::private(globals, command).await,
        CliCommand::Members(args) => private::members(globals, args).await,
        CliCommand::Retained(args) => mqtt::run(globals, mqtt::MqttCommand::Retained(args)).await,
        CliCommand::Schedules(args) | CliCommand::List(List::Schedules(args)) => {
            schedules::schedules(globals, args).await
        }
        CliCommand::Whois(args) => properties::whois(globals, args).await,
        CliCommand::Stats(args) => properties::stats(globals, args).await,
        CliCommand::Create(args) => properties::create(globals, args).await,
        CliCommand::Delete(args) => properties::delete(globals, args).await,
        CliCommand::Topic(args) => properties::topic(globals, args).await,
        CliCommand::Reverse(args) => properties::reverse(globals, args).await,
        CliCommand::Welcome(args)
        | CliCommand::Get(Property::Welcome(args))
        | CliCommand::Set(Property::Welcome(args)) => properties::welcome(globals, args).await,
        CliCommand::Get(Property::Name(args)) | CliCommand::Set(Property::Name(args)) => {
            properties::name(globals, args).await
        }
        CliCommand::Login(args) => login::login(globals, args).await,
        CliCommand::Logout(args) => login::logout(globals, args).await,
        CliCommand::Access(args) => access::access(globals, args).await,
        CliCommand::Allow(args) => accounts::allow(globals, args).await,
        CliCommand::Deny(args) => accounts::deny(globals, args).await,
        CliCommand::Account(command) => accounts::account(globals, command).await,
        CliCommand::Token(command) => accounts::token(globals, command).await,
        CliCommand::Kick(args) => accounts::kick(globals, args).await,
        CliCommand::Ban(args) => accounts::ban(globals, args).await,
        CliCommand::Unban(args) => accounts::unban(globals, args).await,
        CliCommand::Rekey(args) => security::rekey(globals, args).await,
        CliCommand::Ping(args) => ping::run(globals, &args).await,
        CliCommand::Bench(args) => bench::run(globals, args).await,
        CliCommand::Import(args) => transfer::import(globals, args).await,
        CliCommand::Mqtt(command) => mqtt::run(globals, command).await,
        CliCommand::Drain(args) => drain::run(globals, args).await,
        CliCommand::Completions(args) => docs::completions(definition(), args),
        CliCommand::Man(args) => docs::man(definition(), args),
        CliCommand::Legacy(command) => {
            return hubbub_legacy_client::run(globals, command).await;
        }
    }?;
    Ok(Exit::Success)
}

/// Parses `args` according to `command`, which is the definition of [`Cli`].
///
/// For `--help` and `--version`, prints the requested text and returns a silent [`Failure`] whose
/// exit code is 0. Usage errors are condensed to one line.
fn parse(command: clap::Command, args: &[OsString]) -> Result<Cli, Failure> {
    parse_from(command, args).map_err(|error| match error.kind() {
        // mosquitto's clients take the host with `-h`. Success would hide that nothing was sent.
        ErrorKind::DisplayHelp
            if args.len() > 3 && args[..args.len() - 1].contains(&"-h".into()) =>
        {
            Failure::usage("-h shows the help only as the last argument; for the hub, use --server")
        }
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => {
            // Ignore write errors, such as the broken pipe of `--help | head`.
            let _ = error.print();
            Failure::silent(Exit::Success)
        }
        ErrorKind::ValueValidation if is_about_short_timeout(&error, args) => Failure::usage(
            "-t is the timeout, such as 500ms, 5s or 2m; for a title use --title, and write a \
             channel or an MQTT topic without an option, as in hubbub pub home/door open",
        ),
        ErrorKind::MissingSubcommand => Failure::usage(missing_subcommand_message(&error)),
        _ => Failure::usage(one_line_message(&error.to_string())),
    })
}

/// Returns `true` if `error` rejects a word after `-t`, which is the title in ntfy's client and the
/// topic in mosquitto's.
fn is_about_short_timeout(error: &clap::Error, args: &[OsString]) -> bool {
    let Some(ContextValue::String(value)) = error.get(ContextKind::InvalidValue) else {
        return false;
    };
    let is_word = !value.starts_with(|c: char| c.is_ascii_digit() || c == '.');
    is_word && args.windows(2).any(|pair| pair == ["-t", value])
}

fn parse_from(
    command: clap::Command,
    args: impl IntoIterator<Item = impl Into<OsString> + Clone>,
) -> Result<Cli, clap::Error> {
    /// Stops clap from printing the whole help as an error when a subcommand is missing.
    fn disable_help_on_error(command: clap::Command) -> clap::Command {
        command
            .arg_required_else_help(false)
            .mut_subcommands(disable_help_on_error)
    }

    let mut command = disable_help_on_error(command);
    let matches = command.try_get_matches_from_mut(args)?;
    let mut cli = Cli::from_arg_matches(&matches)?;
    cli.channel_args = channel_args::collect(&command, &matches);
    cli.globals.is_server_explicit =
        matches.value_source("server") != Some(ValueSource::DefaultValue);
    // Without `--server` or `HUBBUB_SERVER`, prefer the server saved by `hubbub login`.
    if !cli.globals.is_server_explicit {
        cli.globals.server = credentials::default_server().unwrap_or(cli.globals.server);
    }
    Ok(cli)
}

/// Formats the error for a missing subcommand, listing the valid ones.
fn missing_subcommand_message(error: &clap::Error) -> String {
    let mut command = definition();
    if let Some(ContextValue::String(path)) = error.get(ContextKind::InvalidSubcommand) {
        for name in path.split(' ').skip(1) {
            command = command.find_subcommand(name).cloned().unwrap_or(command);
        }
    }
    let visible = command.get_subcommands().filter(|sub| !sub.is_hide_set());
    let names: Vec<&str> = visible
        .map(clap::Command::get_name)
        .filter(|name| *name != "help")
        .collect();
    format!("missing command, one of: {}; see --help", names.join(", "))
}

/// Friendlier versions of the standard library's number parsing errors, as (original, replacement).
const NUMBER_ERRORS: [(&str, &str); 3] = [
    (
        "invalid digit found in string",
        "must be an integer, such as 10",
    ),
    (
        "cannot parse integer from empty string",
        "must be an integer, such as 10",
    ),
    (
        "invalid float literal",
        "must be a number, such as 10 or 12.5",
    ),
];

/// Condenses a clap error to one line, replacing the usage section with a reference to `--help`.
fn one_line_message(error: &str) -> String {
    let message = error.split("\n\nUsage:").next().unwrap_or_default();
    let message = message
        .split("\n\nFor more information")
        .next()
        .unwrap_or_default();
    let message = message.strip_prefix("error: ").unwrap_or(message);
    let collapse_whitespace =
        |part: &str| part.split_ascii_whitespace().collect::<Vec<_>>().join(" ");
    let mut parts: Vec<String> = message.split("\n\n").map(collapse_whitespace).collect();
    for part in &mut parts {
        for (original, replacement) in NUMBER_ERRORS {
            *part = part.replace(original, replacement);
        }
    }
    format!("{} (see --help)", parts.join("; "))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn command_definition_is_valid() {
        definition().debug_assert();
    }

    /// Returns all visible descendants of `command` with their full paths, such as
    /// `hubbub bench pub`.
    fn descendants(command: &clap::Command, path: &str) -> Vec<(String, clap::Command)> {
        let with_descendants = |sub: &clap::Command| {
            let path = format!("{path} {}", sub.get_name());
            let nested = descendants(sub, &path);
            std::iter::once((path, sub.clone()))
                .chain(nested)
                .collect::<Vec<_>>()
        };
        let visible = command.get_subcommands().filter(|sub| !sub.is_hide_set());
        visible.flat_map(with_descendants).collect()
    }

    /// If two arguments had the same ID, clap would assign one value to both.
    #[test]
    fn subcommand_argument_ids_differ_from_global_ids() {
        let cli = definition();
        let global_ids: Vec<&str> = cli.get_arguments().map(|a| a.get_id().as_str()).collect();
        for (path, command) in descendants(&cli, "hubbub") {
            // This is the global `--timeout` under another name.
            let is_own = |argument: &&clap::Arg| argument.get_long() != Some("hub-timeout");
            for argument in command.get_arguments().filter(is_own) {
                assert!(
                    !global_ids.contains(&argument.get_id().as_str()),
                    "{path} {argument}"
                );
            }
        }
    }

    /// An argument accepts URLs and MQTT topics only if its value name says that it takes channels.
    #[test]
    fn arguments_described_as_channels_have_such_value_names() {
        for (path, command) in descendants(&definition(), "hubbub") {
            for arg in command.get_arguments() {
                let help = arg.get_help().unwrap_or_default().to_string();
                let is_channel = help.starts_with("Channel") && arg.get_id() != "topic";
                if is_channel && path != "hubbub monitor add" {
                    assert!(channel_args::Syntax::of(arg).is_some(), "{path}: {help}");
                }
            }
        }
    }

    #[test]
    fn timeout_of_a_probe_is_not_mistaken_for_that_of_the_connection() {
        for (line, expected) in [
            ("hubbub monitor add shop --timeout 30s", None),
            ("hubbub --timeout 2s monitor add shop -t 30s", Some(2)),
            ("hubbub monitor add shop --hub-timeout 2s", Some(2)),
        ] {
            let cli = Cli::try_parse_from(line.split(' ')).expect(line);
            assert_eq!(cli.globals.timeout, expected.map(Duration::from_secs));
        }
    }

    #[test]
    fn short_help_fits_screen_and_groups_commands() {
        let help = definition().term_width(80).render_help().to_string();
        assert!(help.lines().count() <= 50, "{help}");
        assert!(
            help.lines().all(|line| line.chars().count() <= 80),
            "{help}"
        );
        let (_, commands) = help
            .split_once("\n\n")
            .and_then(|(_, rest)| rest.split_once("\n\n"))
            .expect(&help);
        let (commands, _) = commands.split_once("\n\n").expect(&help);
        let headings: Vec<&str> = commands
            .lines()
            .filter(|line| !line.starts_with(' '))
            .collect();
        assert_eq!(
            headings,
            HELP_HEADINGS.map(|(_, group)| format!("{group}:")),
            "{help}"
        );
        assert!(
            commands.starts_with("Messaging:") && commands.contains("\n  legacy "),
            "{help}"
        );
    }

    #[test]
    fn man_pages_describe_all_options() {
        let mut cli = definition();
        cli.build();
        let subcommands = descendants(&cli, "hubbub")
            .into_iter()
            .filter(|(path, _)| !path.contains(" help"));
        for (path, command) in subcommands.chain([("hubbub".to_owned(), cli.clone())]) {
            let name = path.replace(' ', "-");
            let page =
                docs::render_page(command).unwrap_or_else(|f| panic!("{name}: {}", f.message));
            let page = String::from_utf8(page).expect("UTF-8");
            assert!(page.contains(&format!(".TH {name} 1")), "{page}");
            let lines: Vec<&str> = page.lines().collect();
            let options = lines
                .windows(3)
                .filter(|lines| lines[0] == ".TP" && lines[1].contains("\\-\\-"));
            let undocumented: Vec<&str> = options
                .clone()
                .filter(|lines| lines[2].starts_with('.'))
                .map(|lines| lines[1])
                .collect();
            assert!(
                options.count() >= 8 && undocumented.is_empty(),
                "{name}: {undocumented:?}"
            );
        }
    }

    #[test]
    fn every_command_has_example() {
        for (path, command) in descendants(&definition(), "hubbub") {
            let help = command
                .get_after_help()
                .map(ToString::to_string)
                .unwrap_or_default();
            // Paragraphs are wrapped by clap, but examples must fit without wrapping.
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
            let error = parse_from(definition(), args).expect_err("invalid usage");
            match error.kind() {
                ErrorKind::MissingSubcommand => missing_subcommand_message(&error),
                _ => one_line_message(&error.to_string()),
            }
        };
        assert_eq!(
            usage_error(&["hubbub", "legacy", "fleet"]),
            "missing command, one of: client, demo, report, runs; see --help"
        );
        let blob = usage_error(&["hubbub", "legacy", "blob", "--at", "127.0.0.1:9500"]);
        assert!(
            blob.starts_with("missing command, one of: factor, palindrome, fib"),
            "{blob}"
        );
        assert!(!blob.contains("in-session"), "{blob}");
        for args in [
            &["hubbub", "bench"][..],
            &["hubbub", "legacy", "persistent"],
        ] {
            assert!(
                usage_error(args).starts_with("missing command, one of: "),
                "{args:?}"
            );
        }
        let cases = [
            (
                &["hubbub", "ping", "-c", "0"][..],
                "must be a positive integer, such as 4",
            ),
            (
                &["hubbub", "legacy", "persistent", "ping", "-c", "0"],
                "must be a positive integer, such as 4",
            ),
            (
                &["hubbub", "legacy", "blob", "busy", "--clients", "x"],
                "must be an integer, such as 10",
            ),
            (
                &[
                    "hubbub",
                    "legacy",
                    "fleet",
                    "client",
                    "--chunk-size",
                    "10MB",
                ],
                "must be a size in MB, such as 10",
            ),
            (
                &["hubbub", "legacy", "fleet", "client", "--runtime", "inf"],
                "try 500ms, 5s or 2m",
            ),
            (
                &["hubbub", "legacy", "fleet", "client", "--runtime", "abc"],
                "try 500ms, 5s or 2m",
            ),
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
            "unrecognized subcommand 'channel'; tip: a similar subcommand exists: 'channels' (see \
             --help)"
        );
        assert_eq!(
            usage_error(&["hubbub", "who"]),
            "the following required arguments were not provided: <CHANNEL> (see --help)"
        );
    }

    #[test]
    fn duration_options_are_bounded() {
        let is_duration = |arg: &&clap::Arg| {
            arg.get_value_parser().type_id() == std::any::TypeId::of::<Duration>()
        };
        let mut checked = 0;
        for (path, command) in descendants(&definition(), "hubbub") {
            let options = command
                .get_arguments()
                .filter(is_duration)
                .filter_map(clap::Arg::get_long);
            for long in options.chain(["timeout"]) {
                let option = [format!("--{long}"), "1e19".to_owned()];
                let args = path.split(' ').map(str::to_owned).chain(option);
                let error = Cli::try_parse_from(args).expect_err("duration is out of range");
                let error = error.to_string();
                assert!(
                    error.contains("at most ten years") || error.contains("with its unit"),
                    "{path} --{long}: {error}"
                );
                checked += 1;
            }
        }
        assert!(checked > 40, "only {checked} options were checked");
    }
}
