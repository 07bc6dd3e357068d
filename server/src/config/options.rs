//! The table of options and the command line built from it. One row defines an option's flag, environment
//! variable, key in the configuration file, and help text. The parent module decides what the values mean.

use clap::{Arg, ArgAction, Command};
use hubbub_shared::encoding::text::wrapped;

/// One option, for all sources.
pub struct Opt {
    /// The flag without its dashes; also the key in the file.
    pub name: &'static str,
    /// The placeholder for the value in `--help`.
    pub value: &'static str,
    /// What the option does, and what goes wrong at either extreme.
    pub about: &'static str,
    /// The default, as shown in `--help`.
    pub default: &'static str,
    /// Whether `status` and `shutdown` also accept it, because it helps to find the running hub.
    pub finds: bool,
    /// Whether it may be repeated, or be an array in the file. The values are joined by commas, as in the
    /// environment variable.
    pub many: bool,
}

impl Opt {
    /// The environment variable.
    pub fn variable(&self) -> String {
        variable(self.name)
    }
}

/// The environment variable for a flag.
pub fn variable(name: &str) -> String {
    format!("HUBBUB_{}", name.to_ascii_uppercase().replace('-', "_"))
}

/// Current names of renamed options, with their old names, which still work.
pub const FORMER_NAMES: &[(&str, &str)] = &[("legacy", "door"), ("legacy", "doors")];

/// The flag and variable for the path of the configuration file. Not a key in that file.
pub const CONFIG: &str = "config";

macro_rules! options {
    (@has $wanted:ident) => { false };
    (@has finds finds $($word:ident)*) => { true };
    (@has many many $($word:ident)*) => { true };
    (@has $wanted:ident $other:ident $($word:ident)*) => { options!(@has $wanted $($word)*) };
    ($($name:literal $value:literal [$default:literal] $(($($word:ident)+))? $about:literal;)*) => {
        /// Every option, in the order of `--help`.
        pub const OPTIONS: &[Opt] = &[$(Opt {
            name: $name,
            value: $value,
            about: $about,
            default: $default,
            finds: options!(@has finds $($($word)+)?),
            many: options!(@has many $($($word)+)?),
        }),*];
    };
}

options! {
    "listen" "ADDR" ["127.0.0.1:7411"]
        "Where clients connect: an IP address and a port; port 0 takes a free one. If the default is taken, \
         the next free one of 7413, 7415 and so on";
    "peer-listen" "ADDR" ["127.0.0.1:7412"]
        "Where other servers connect, over TCP and UDP. When the default is taken, the next free one of \
         7414, 7416 and so on; with --lan, or --join for another machine, the default listens on all \
         addresses";
    "name" "NAME" ["the host's name"] (finds)
        "This server's name, 1 to 32 of A-Z a-z 0-9 _ - . [ ] { } ^ |. If the default is taken, a \
         number is added";
    "cluster" "NAME" ["hubbub"] (finds)
        "The cluster that this server belongs to. It ignores servers of other clusters";
    "join" "ADDR" ["none"] (many)
        "A server of the cluster on another machine, HOST or HOST:PORT; separate several by commas, or \
         repeat the option. Needed only with --store memory";
    "cluster-secret-file" "PATH" ["none"]
        "With --store memory, the file with the cluster's secrets, one per line, readable only by its user. The first encrypts \
         what servers send each other; any of them decrypts it";
    "cluster-secret" "TEXT" ["none"]
        "The cluster's secret itself. All users of this machine can see flags, so a file is safer";
    "lan" "BOOL" ["false"]
        "Find the cluster's servers on the local network by multicast";
    "run-dir" "PATH" ["$XDG_RUNTIME_DIR/hubbub, or hubbub-run-UID in the temporary directory"] (finds)
        "The folder where one user's servers on this machine find each other";
    "legacy" "NAME[=ADDR]" ["none"] (many)
        "A listener for clients of an older system (blob, fleet or points), at its usual address or \
         another; all means every system. Separate several by commas, or repeat the option";
    "allow-shutdown" "BOOL" ["false"]
        "Let any client on this machine shut the server down over the persistent protocol, as the old \
         server did";
    "until-stdin-ends" "BOOL" ["false"]
        "Stop when standard input ends: for a program that starts its own server and must not leave it \
         running, however the program ends";
    "insecure" "BOOL" ["false"]
        "Accept clients from other machines without authentication. For trusted networks only";
    "http" "ADDR" ["none"] (many)
        "A further port for browsers and other HTTP clients, such as 0.0.0.0:80; the client port speaks HTTP too";
    "mqtt" "ADDR" ["none"] (many)
        "A further port for MQTT clients, such as 127.0.0.1:1883; the client port speaks MQTT too";
    "nats" "ADDR" ["none"] (many)
        "A port for NATS clients, such as 127.0.0.1:4222";
    "base-url" "URL" ["none"]
        "The address at which browsers and phones reach this server, such as https://hub.example.org";
    "allow-origin" "URL" ["none"] (many)
        "Web pages of other servers that may use the hub without a login, such as https://status.example.org; * \
         means all";
    "trusted-proxy" "NETWORK" ["127.0.0.1/32,::1/128"] (many)
        "Reverse proxies whose X-Forwarded-For header gives a client's address: an address, a network such as 10.0.0.0/24, or none";
    "files" "BYTES" ["1GiB"]
        "The room for files that are sent with messages, in the database. A user's oldest go first; 0 takes none";
    "tls" "WORDS" ["none"] (many)
        "self-signed makes a certificate and keeps it in the data folder; required refuses unencrypted clients from \
         other machines; nats-first makes NATS clients begin with the TLS handshake. Separate several by commas";
    "tls-cert" "FILE" ["none"]
        "The certificate for clients that connect over TLS, in PEM form, with those of its authorities. Read again \
         when it changes";
    "tls-key" "FILE" ["none"]
        "The private key of that certificate, in PEM form, if it is not in the same file";
    "tls-client-ca" "FILE" ["none"]
        "The authorities whose certificates clients may show to prove who they are, in PEM form";
    "threads" "N" ["1"]
        "Threads that serve clients. One is fastest for most loads; more help only if there are idle cores";
    "workers" "N" ["the machine's cores less one, at least 1"]
        "Low-priority threads for heavy requests, in addition to those that serve clients. More than \
         there are cores gain nothing; with few, heavy requests wait for each other";
    "data-dir" "PATH" ["$XDG_DATA_HOME/hubbub, or ~/.local/share/hubbub"] (finds)
        "The folder for this server's data, such as the operator token. Every server needs its own: with \
         --name, or if another server is running, the default is the subfolder NAME";
    "pid-file" "PATH" ["hubbubd.pid in the data folder"] (finds)
        "The file with the server's process id, locked while the server runs";
    "ready-file" "PATH" ["none"]
        "A file that is created when the server is ready, with its addresses as JSON";
    "log-level" "LEVEL" ["info"]
        "What is logged: off, error, warn, info, debug or trace, each includes those before it";
    "log-format" "FORMAT" ["text on a terminal and in systemd's journal, else json"]
        "The format of log lines on standard output: text or json";
    "max-memory" "BYTES" ["a quarter of the machine's"]
        "The memory that the server may use. When little of it is left, unused channels and histories are \
         dropped, and clients that already hold much are refused more";
    "max-clients" "N" ["the limit of file descriptors less 64"]
        "The most clients at once. Further ones get an error and are closed";
    "max-line" "BYTES" ["64KiB"]
        "The longest text line from a client. A client that sends a longer one is disconnected. Large lines cost memory for each sender";
    "max-frame" "BYTES" ["1MiB"]
        "The longest JSON line or frame from a client. A client that sends a longer one is disconnected";
    "max-packet" "BYTES" ["4MiB"]
        "The longest MQTT packet from a client. A client that sends a longer one is disconnected. If max-frame is \
         changed, that is the default";
    "max-queue" "BYTES" ["8MiB"]
        "The most bytes queued for one client. Beyond that, it is closed as a slow consumer. When \
         memory is short, it is less";
    "stall-timeout" "DURATION" ["10s"]
        "How long a client may read nothing from its queue before it is closed as a slow consumer";
    "idle-timeout" "DURATION" ["60s"]
        "How long a new client may stay silent before its first command, or stay connected without any rights";
    "persistent-timeout" "DURATION" ["60s"]
        "How long a client of the persistent protocol may stay silent before it is closed. Must be longer \
         than the interval of its pings";
    "max-subscriptions" "N" ["10000"]
        "The most subscriptions of one client. Further ones are refused";
    "user-connections" "N" ["0"]
        "The most connections of one user: an account, or an address from which nobody has logged in; 0 is a fair share of max-clients";
    "user-messages" "N" ["0"]
        "The most messages that one user may send in a second. Five seconds' worth may come at once; 0 is no limit";
    "user-bytes" "BYTES" ["0"]
        "The same for the bytes of these messages, with their headers and files";
    "max-channels" "N" ["1048576"]
        "The most channels. Beyond that, unused ones are deleted, those without messages for longest first";
    "max-job-bytes" "BYTES" ["1GiB"]
        "The jobs of one account's groups, which share this equally. Beyond it, the oldest become dead letters. Admins are exempt";
    "database" "BOOL" ["true"]
        "Deprecated: false means --store memory";
    "store" "URL" ["hubbub.db"]
        "The database: hubbub.db, the SQLite file in --data-dir, which the servers of one machine share; a PostgreSQL \
         address such as postgres://hubbub@db.example.org/hubbub, for several machines; or memory, which a restart \
         erases. All users of this machine can see flags, so a password belongs in the file or the environment";
    "keep" "CHANNEL=TIME" ["none"] (many)
        "Channels whose messages are committed to disk before they are acknowledged, and for how long they are kept, \
         such as alerts.>=30d or audit=forever/1GiB";
    "history-messages" "N" ["10000"]
        "Messages kept in the history of each non-durable channel; 0 keeps none";
    "history-bytes" "BYTES" ["4MiB"]
        "Bytes kept in the history of each non-durable channel; 0 keeps none";
    "history-age" "TIME" ["30days"]
        "How long a non-durable channel keeps a message";
    "history-disk-bytes" "BYTES" ["1GiB"]
        "The disk budget of all non-durable channels together. Beyond it, the largest ones lose their oldest messages";
    "history-total-bytes" "BYTES" ["256MiB, at most an eighth of --max-memory"]
        "Memory for the history of all channels together. Beyond it, busy channels lose messages that are not saved yet";
    "max-factor-bits" "N" ["64"]
        "The most bits of a number to factor. If too low, legitimate requests are refused";
    "max-fibonacci" "N" ["1000000"]
        "The largest index of a Fibonacci number. Large ones keep a worker busy (ten million: several \
         seconds) and have long answers; if too low, legitimate requests are refused";
    "drain-deadline" "DURATION" ["5s"]
        "How long a stopping server waits until its clients have received everything queued for them";
    "peer-timeout" "DURATION" ["1s"]
        "How long a command waits for the answers of other servers; a new subscription waits a quarter of it. Raise it \
         if a round trip between servers can take longer than 250 ms";
}

const ABOUT: &str = "The Hubbub server: clients publish and subscribe to channels over one port. Without a \
                     command, it runs until it is stopped";

const SOURCES: &str = "\
Every option can be set in three ways; the first one present wins:
  a flag                    --max-queue 16MiB
  an environment variable   HUBBUB_MAX_QUEUE=16MiB (an empty one is ignored)
  a key in the TOML file    max-queue = \"16MiB\" (the file of --config PATH or HUBBUB_CONFIG)
Examples of BYTES: 65536, 64KiB (65,536), 64kB (64,000). Examples of DURATION: 10s, 500ms, 1h 30m.

Examples:
  hubbubd                                        serve on 127.0.0.1:7411
  hubbubd --listen 127.0.0.1:0 --ready-file up   take a free port and write it to the file `up`
  hubbubd --name beta                            another server on this machine
  hubbubd --config /etc/hubbub.toml check        print every value and where it comes from
  hubbubd status --json                          print the state of the running hub
  hubbubd backup copy.db                         copy the database while the hub runs
  hubbubd shutdown                               stop it and wait until it has ended

Exit codes: 0 stopped on request, 1 failed, 2 wrong usage or configuration.";

/// The id of the flag `--database` of `check`. The server's option of that name can stand before `check`.
pub const CHECK_DATABASE: &str = "check-database";

/// The command line.
pub fn command() -> Command {
    Command::new("hubbubd")
        .version(env!("CARGO_PKG_VERSION"))
        .about(ABOUT)
        .after_long_help(SOURCES)
        .after_help("`hubbubd --help` shows more: environment variables, the configuration file, and examples.")
        .args(args(|_| true))
        .subcommand(
            Command::new("check")
                .about("Check the configuration and print every value and where it comes from")
                .after_help(
                    "Exit codes: 0 the configuration is valid, 2 it is not. With --database: 0 the database is good, 1 it \
                     is damaged, 2 it cannot be read.",
                )
                .arg(flag("json", "Print JSON"))
                .arg(flag(CHECK_DATABASE, "Check the database instead, also while the hub runs").long("database"))
                .args(args(|option| option.name != "database")),
        )
        .subcommand(
            Command::new("backup")
                .about("Copy the database to a new file, also while the hub runs")
                .after_help(
                    "To restore the copy, run `hubbubd shutdown --all`, and put it into the data folder as hubbub.db; remove \
                     hubbub.db-wal and hubbub.db-shm there.\n\n\
                     Example: hubbubd backup /backup/hubbub-$(date +%F).db\n\n\
                     Exit codes: 0 the copy is complete, 2 there is none.",
                )
                .arg(
                    Arg::new("file")
                        .value_name("FILE")
                        .required(true)
                        .value_parser(clap::value_parser!(std::path::PathBuf))
                        .help("The copy, which must not exist yet"),
                )
                .args(args(|option| option.finds)),
        )
        .subcommand(
            Command::new("migrate")
                .about("Merge the databases of stopped servers, or copy a hub to PostgreSQL or back")
                .after_help(
                    "Stop all servers first, with `hubbubd shutdown --all`. Give it the --config, or the --cluster or \
                     --data-dir, of the hub. A password may be in PGPASSWORD. Sources are kept, and an interrupted run can be repeated.\n\n\
                     Examples:\n  \
                     hubbubd migrate\n  \
                     hubbubd migrate --data-dir /srv/alpha /srv/beta /srv/gamma\n  \
                     hubbubd migrate --to postgres://hubbub@db.example.org/hubbub\n\n\
                     Exit codes: 0 it is complete, 2 it is not.",
                )
                .arg(
                    Arg::new("directory")
                        .value_name("DIRECTORY")
                        .num_args(0..)
                        .value_parser(clap::value_parser!(std::path::PathBuf))
                        .help(
                            "Data directories of an earlier version to merge, or with --from, those of the other servers \
                             [default: this user's default ones]",
                        ),
                )
                .arg(Arg::new("to").long("to").value_name("URL").help("Then copy hubbub.db to this empty database"))
                .arg(
                    Arg::new("from")
                        .long("from")
                        .value_name("URL")
                        .conflicts_with("to")
                        .help("Create a new hubbub.db from this database"),
                )
                .args(args(|option| ["name", "cluster", "data-dir"].contains(&option.name))),
        )
        .subcommand(
            Command::new("rotate-secret")
                .about("Replace the cluster secret in the database, while the servers run")
                .args(args(|option| ["cluster", "data-dir", "run-dir", "store"].contains(&option.name))),
        )
        .subcommand(
            Command::new("status")
                .about("Show whether a hub is running, and its state; if several are, the state of each")
                .after_help("Exit codes: 0 running, 1 not running, 2 wrong usage, 3 running but not answering.")
                .arg(flag("json", "Print JSON"))
                .args(args(|option| option.finds)),
        )
        .subcommand(
            Command::new("shutdown")
                .about("Stop a running server and wait until it has ended")
                .after_help(
                    "Without options, it stops the server in the default data folder, or else the only one that runs. Choose \
                     another with --name.\n\n\
                     Exit codes: 0 stopped, 1 none was running, 2 wrong usage, 4 still running.",
                )
                .arg(flag("all", "Stop all servers of its cluster on this machine"))
                .arg(
                    Arg::new("timeout")
                        .long("timeout")
                        .value_name("DURATION")
                        .value_parser(|text: &str| super::values::duration_text(text))
                        .default_value("15s")
                        .help("How long to wait until a server has ended"),
                )
                .args(args(|option| option.finds)),
        )
        .subcommand(
            Command::new("config")
                .about("Print a configuration file with all options, each commented out")
                .after_help("Example: hubbubd config > hubbubd.toml; hubbubd --config hubbubd.toml"),
        )
        .subcommand(
            Command::new("man")
                .about("Print the manual page, of the server or of one of these commands")
                .after_help("Example: hubbubd man | man -l -")
                .arg(Arg::new("command").value_name("COMMAND").help("The command to print the page of")),
        )
        .subcommand(
            Command::new("completions")
                .about("Print a completion script for a shell")
                .after_help("Example: hubbubd completions fish > ~/.config/fish/completions/hubbubd.fish")
                .arg(
                    Arg::new("shell")
                        .value_name("SHELL")
                        .required(true)
                        .value_parser(clap::value_parser!(clap_complete::Shell))
                        .help("The shell"),
                ),
        )
}

fn args(wanted: impl Fn(&Opt) -> bool) -> Vec<Arg> {
    let file = Arg::new(CONFIG)
        .long(CONFIG)
        .value_name("PATH")
        .help("A TOML file with any of these options")
        .long_help(format!("A TOML file with any of these options\n[env: {}]", variable(CONFIG)));
    let options = OPTIONS.iter().filter(|option| wanted(option)).map(|option| {
        let arg = Arg::new(option.name)
            .long(option.name)
            .value_name(option.value)
            .help(format!("{} [default: {}]", option.about, option.default))
            .long_help(format!(
                "{}\n[default: {}] [env: {}]",
                option.about,
                option.default,
                option.variable()
            ));
        let former = FORMER_NAMES.iter().filter(|(name, _)| *name == option.name);
        let arg = arg.aliases(former.map(|(_, former)| *former));
        if option.value == "BOOL" {
            arg.num_args(0..=1).require_equals(true).default_missing_value("true")
        } else if option.many {
            arg.allow_hyphen_values(true).action(ArgAction::Append)
        } else {
            // Accept values such as `-1`, so that the error explains the value instead of an unknown flag.
            arg.allow_hyphen_values(true)
        }
    });
    std::iter::once(file).chain(options).collect()
}

/// A configuration file with every option and its default, commented out.
pub fn example() -> String {
    let mut file = String::from("# The configuration of hubbubd. Remove the # before an option to set it.\n");
    for option in OPTIONS {
        let about = wrapped(option.about, 98).join("\n# ");
        // Some defaults are described, not written.
        let is_value = option.default != "none" && !option.default.contains(' ');
        let value = if is_value { option.default } else { option.value };
        let is_bare = value.parse::<u64>().is_ok() || value.parse::<bool>().is_ok();
        let value = if is_bare { value.to_owned() } else { format!("{value:?}") };
        file += &format!("\n# {about}.\n#{} = {value}\n", option.name);
    }
    file
}

fn flag(name: &'static str, about: &'static str) -> Arg {
    Arg::new(name).long(name).action(ArgAction::SetTrue).help(about)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_is_well_formed() {
        command().debug_assert();
    }

    #[test]
    fn the_example_has_every_option_and_is_valid() {
        let file = example();
        for option in OPTIONS {
            let (start, at) =
                (format!("\n#{} = ", option.name), file.find(&format!("\n#{} = ", option.name)));
            let line = file[at.expect(option.name) + start.len()..].lines().next().unwrap_or_default();
            assert!(format!("x = {line}").parse::<toml::Table>().is_ok(), "{line}");
        }
        assert!(file.parse::<toml::Table>().is_ok_and(|table| table.is_empty()));
    }

    #[test]
    fn help_lists_every_flag_variable_and_default() {
        let help = command().render_long_help().to_string();
        for option in OPTIONS {
            for part in [format!("--{}", option.name), option.variable(), option.default.to_owned()] {
                assert!(help.contains(&part), "{part} is missing in:\n{help}");
            }
        }
    }
}
