//! `hubbub config`: exports the hub's configuration as a file, compares it with one, or applies one.
//!
//! The hub knows nothing of the file. Each entry is checked with the dry run of an ordinary command,
//! and applied with that command, so permissions and the audit log work as usual.

mod canonical;
mod check;
mod entry;
mod file;
mod hub;
mod needs;
mod plan;
mod progress;
mod variables;

use self::file::{MAX_MISTAKES, Mistake};
use self::hub::Snapshot;
use self::plan::{Action, Plan};
use self::progress::Progress;
use clap::{Args, Subcommand};
use hubbub_client::feedback::{Feedback, Warning, WarningCode};
use hubbub_client::{Client, Options};
use hubbub_console::connect::{Globals, OnDisconnect};
use hubbub_console::exit::{Exit, Failure};
use hubbub_console::output::{Output, print_error, print_notice, print_result};
use hubbub_console::private_file::open_private;
use hubbub_console::prompt;
use hubbub_shared::encoding::escape::escape_text;
use hubbub_shared::encoding::lossy;
use hubbub_shared::encoding::text::pluralize;
use hubbub_shared::{Op, config_file};
use serde::Deserialize;
use serde_json::Value;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, IsTerminal, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};

/// Enough for the 50,000 monitors that a hub can have.
const MAX_FILE_MIB: u64 = 32;
/// The number of names in a notice.
const MAX_LISTED: usize = 10;

#[derive(Debug, Subcommand)]
pub(crate) enum ConfigCommand {
    /// Print the channels, monitors, routes, paging, programs and access rules as TOML
    #[command(after_help = "\
Example:
  hubbub config export > hub.toml

Each secret is replaced by the name of an environment variable.")]
    Export,
    /// Show what apply would change, and exit with 5 if there is anything
    #[command(after_help = "Example:\n  hubbub config diff hub.toml --prune")]
    Diff(FileArgs),
    /// Check a file, and then change the hub to match it
    #[command(after_help = "\
Examples:
  hubbub config apply hub.toml
  hubbub config apply hub.toml --prune --yes --secrets new.env

A secret whose environment variable is not set stays as the hub has it. For a new program or \
monitor, the hub generates one.")]
    Apply(ApplyArgs),
}

#[derive(Debug, Args)]
pub(crate) struct FileArgs {
    /// File in the format of hubbub config export, or - for standard input
    file: PathBuf,
    /// Also delete what the file does not have, except for people and channels with messages
    #[arg(long)]
    prune: bool,
}

#[derive(Debug, Args)]
pub(crate) struct ApplyArgs {
    #[command(flatten)]
    source: FileArgs,
    /// Do not ask before deleting, shortening a retention or making a channel public
    #[arg(long)]
    yes: bool,
    /// Append generated tokens and ping keys to this file [default: show them on a terminal]
    #[arg(long, value_name = "FILE")]
    secrets: Option<PathBuf>,
}

/// Runs `hubbub config`.
pub(crate) async fn run(globals: &Globals, command: ConfigCommand) -> Result<(), Failure> {
    // A file means the same from everywhere, so hours without a zone are in the server's.
    let configure = |options: Options| options.time_zone(None);
    let client = &globals.connect_with(OnDisconnect::Exit, configure).await?;
    globals.login_as_operator(client).await?;
    match command {
        ConfigCommand::Export => {
            let text = file::format(&Snapshot::read(client).await?.entries);
            print_result(false, &(), |out| out.text(&text))
        }
        ConfigCommand::Diff(args) => {
            let plan = compare(globals, client, &args).await?;
            if plan.changes.is_empty() {
                return Ok(());
            }
            Err(Failure::silent(Exit::Differs))
        }
        ConfigCommand::Apply(args) => {
            let plan = compare(globals, client, &args.source).await?;
            if plan.changes.is_empty() {
                return Ok(());
            }
            apply(client, &plan, &args).await
        }
    }
}

/// Checks a file, and prints how it differs from the hub. Fails with its mistakes, if it has any.
async fn compare(globals: &Globals, client: &Client, args: &FileArgs) -> Result<Plan, Failure> {
    let name = args.file.display();
    let text =
        read(&args.file).map_err(|error| Failure::usage(format!("cannot read {name}: {error}")))?;
    let mut mistakes = Vec::new();
    let entries = file::parse(&text, &mut mistakes);
    let mut plan = Plan::default();
    if mistakes.is_empty() {
        plan = Plan::new(client, &entries, args.prune, &mut mistakes).await?;
    }
    if !mistakes.is_empty() {
        mistakes.sort_by_key(|mistake| mistake.offset);
        let mut report = String::new();
        for Mistake { offset, message } in &mistakes {
            let (line, _) = config_file::position(&text, *offset);
            let message = plan.variables.redact(message);
            report += &(escape_text(&format!("{name}:{line}: {message}")) + "\n");
        }
        if mistakes.len() >= MAX_MISTAKES {
            report += "the rest of the file was not checked\n";
        }
        return Err(Failure::usage(report + "nothing was changed"));
    }

    // This is what a generator that fails leaves behind.
    if entries.is_empty() && !plan.changes.is_empty() && file::is_blank(&text) {
        return Err(Failure::usage(format!(
            "{name} is empty, so --prune would delete everything; if you mean that, write \
             monitor = [] in it\nnothing was changed"
        )));
    }

    for change in &mut plan.changes {
        let lines = [&mut change.old, &mut change.new, &mut change.notes];
        for line in lines.into_iter().flatten().chain([&mut change.entry]) {
            *line = plan.variables.redact(line);
        }
    }
    // A reader that leaves early, such as `head`, must not turn the result into a success.
    let _ = print_result(globals.json, &plan, |out| print_plan(&plan, out));
    print_notices(&plan, args.prune);
    Ok(plan)
}

fn read(path: &Path) -> io::Result<String> {
    match path.to_str() {
        Some("-") => lossy::read(io::stdin(), MAX_FILE_MIB),
        _ => lossy::read(File::open(path)?, MAX_FILE_MIB),
    }
}

fn print_plan(plan: &Plan, out: &mut Output) -> Result<(), Failure> {
    for change in &plan.changes {
        let verb = format!("{:?}", change.action).to_ascii_lowercase();
        out.line(&format!("{verb} {}", change.entry))?;
        for (sign, lines) in [('-', &change.old), ('+', &change.new)] {
            for line in lines {
                out.line(&format!("  {sign} {line}"))?;
            }
        }
        for line in change.notes.iter().flat_map(|note| note.lines()) {
            out.line(&format!("  {line}"))?;
        }
    }
    for warning in plan.risks.iter().chain(&plan.warnings) {
        let warning = format!("warning: {warning}");
        warning.lines().try_for_each(|line| out.line(line))?;
    }
    if plan.changes.is_empty() {
        return out.line("nothing to change");
    }
    let [added, changed, deleted] =
        [Action::Add, Action::Change, Action::Delete].map(|action| plan.count(action));
    out.line(&format!(
        "{added} to add, {changed} to change, {deleted} to delete"
    ))
}

fn print_notices(plan: &Plan, is_pruning: bool) {
    let unset = Vec::from_iter(plan.unset.iter().cloned());
    let unlisted = if is_pruning {
        "left as they are, because pruning could delete or expose their messages"
    } else {
        "left as they are, because only --prune deletes what the file does not have"
    };
    let lists = [
        ("not set, so the hub keeps its secrets", &unset),
        (unlisted, &plan.unlisted),
    ];
    for (introduction, names) in lists {
        let (listed, rest) = names.split_at(names.len().min(MAX_LISTED));
        let text = format!("{introduction}: {}", listed.join(", "));
        match rest.len() {
            _ if names.is_empty() => {}
            0 => print_notice(&text),
            more => print_notice(&format!("{text} and {more} more")),
        }
    }
}

async fn apply(client: &Client, plan: &Plan, args: &ApplyArgs) -> Result<(), Failure> {
    if !args.yes && (plan.count(Action::Delete) > 0 || !plan.risks.is_empty()) {
        confirm()?;
    }
    let mut secrets = SecretOutput::open(args.secrets.as_deref())?;
    // A ping URL can be looked up later, but a token cannot.
    if let (SecretOutput::Nowhere { .. }, Some(token)) =
        (&secrets, plan.generated.iter().find(|it| it.url.is_none()))
    {
        return Err(Failure::usage(format!(
            "the token {} is new; set that variable, or pass --secrets FILE to get a generated \
             one\nnothing was changed",
            token.variable
        )));
    }
    // These are saved before they exist, so that an interruption cannot lose them.
    let mut text = String::new();
    for secret in &plan.generated {
        text.extend(secret.url.iter().map(|url| format!("# {url}\n")));
        text += &format!("{}={}\n", secret.variable, secret.value);
    }
    secrets.write(&text)?;

    let warnings = send_all(client, plan, &mut secrets).await?;
    for warning in warnings {
        print_error(&format!("warning: {warning}"));
    }
    print_notice(&format!(
        "applied {}",
        pluralize(plan.changes.len(), "change")
    ));
    Ok(())
}

/// Sends the plan's commands, and returns the warnings that the plan could not give.
async fn send_all(
    client: &Client,
    plan: &Plan,
    secrets: &mut SecretOutput,
) -> Result<Vec<String>, Failure> {
    let mut progress = Progress::new("sent", plan.calls.len());
    let mut latest_warnings = BTreeMap::new();
    let mut unpaged = Vec::new();
    for (title, call) in &plan.calls {
        let reply: Value = call.send(client).await.map_err(|error| {
            let failure = Failure::from(error);
            let message = format!(
                "{}: {}\nthe changes before this one were made; run the command again for the rest",
                escape_text(&plan.variables.redact(title)),
                plan.variables.redact(&failure.message)
            );
            Failure { message, ..failure }
        })?;
        let of_policy = reply["secrets"].as_array().into_iter().flatten();
        for secret in of_policy
            .chain(reply.get("secret"))
            .filter_map(Value::as_str)
        {
            secrets.write(&format!(
                "# signing secret for the {}: {secret}\n",
                escape_text(title)
            ))?;
        }
        // The warnings about one rotation or policy describe a state that does not last.
        let deletes_route = call.op == Op::Route && call.arguments["action"] == "delete";
        if deletes_route || matches!(call.op, Op::Account | Op::Token | Op::Private | Op::Monitor) {
            let feedback = Feedback::deserialize(&reply).unwrap_or_default();
            // The monitors that page nobody are counted below.
            let is_listed = |warning: &&Warning| {
                call.op != Op::Monitor || warning.code != WarningCode::PagesNobody
            };
            let listed = feedback.warnings().iter().filter(is_listed);
            latest_warnings.insert(
                title,
                Vec::from_iter(listed.map(|warning| format!("{title}: {warning}"))),
            );
        }
        if reply["targets"] == 0 {
            unpaged.extend(call.arguments["channel"].as_str());
        }
        progress.advance();
    }

    let mut warnings = Vec::from_iter(latest_warnings.into_values().flatten());
    if let Some(first) = unpaged.first() {
        let monitors = pluralize(unpaged.len(), "monitor");
        warnings.push(format!(
            "{monitors} would page nobody; see hubbub oncall '{first}'"
        ));
    }
    if let SecretOutput::Nowhere { has_dropped: true } = secrets {
        let warning = "new ping URLs and signing secrets are shown only on a terminal, or saved with \
                       --secrets FILE; the web client shows the ping URLs";
        warnings.push(warning.to_owned());
    }
    Ok(warnings)
}

fn confirm() -> Result<(), Failure> {
    if !io::stdin().is_terminal() {
        let message = "pass --yes to confirm the deletions or warnings above\nnothing was changed";
        return Err(Failure::usage(message));
    }
    let answer = prompt::read_text("Apply these changes? (yes or no)")?;
    if !matches!(answer.trim(), "y" | "yes") {
        return Err(Failure::usage("nothing was changed"));
    }
    Ok(())
}

/// Where generated secrets go. The log of a CI job must not get them.
enum SecretOutput {
    File(File),
    Terminal,
    Nowhere { has_dropped: bool },
}

impl SecretOutput {
    fn open(path: Option<&Path>) -> Result<SecretOutput, Failure> {
        match path {
            Some(path) => open_private(path).map(SecretOutput::File).map_err(|error| {
                Failure::usage(format!("cannot write to {}: {error}", path.display()))
            }),
            None if io::stdout().is_terminal() => Ok(SecretOutput::Terminal),
            None => Ok(SecretOutput::Nowhere { has_dropped: false }),
        }
    }

    fn write(&mut self, text: &str) -> Result<(), Failure> {
        match self {
            SecretOutput::File(file) => append(file, text)
                .map_err(|error| Failure::usage(format!("cannot save the secrets: {error}"))),
            SecretOutput::Terminal => print_result(false, &(), |out| out.text(text)),
            SecretOutput::Nowhere { has_dropped } => {
                *has_dropped |= !text.is_empty();
                Ok(())
            }
        }
    }
}

fn append(file: &mut File, text: &str) -> io::Result<()> {
    file.seek(SeekFrom::End(0))?;
    file.write_all(text.as_bytes())?;
    file.sync_data()
}
