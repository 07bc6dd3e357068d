//! `hubbub silence` and `hubbub silences`: pause the routes of some channels.

use super::duration_argument;
use crate::commands::lists::print_list;
use crate::commands::messaging::schedules::format_timestamp;
use crate::commands::runner::{Runner, TokenUse, joined};
use crate::text_args::free_text;
use clap::Args;
use hubbub_client::delivery::SilencesReply;
use hubbub_console::connect::Globals;
use hubbub_console::exit::Failure;
use hubbub_console::output::{Output, print_warning};
use hubbub_console::table::Table;
use hubbub_console::units::parse_delay;
use hubbub_shared::Op;
use serde_json::json;

/// Stop the routes of a channel or pattern for a time
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  hubbub silence 'ops.db.>' 2h 'database upgrade'
  hubbub silence 'ops.db.>' off

Subscribers still receive the messages. An alert that is still open when the silence ends is sent \
then.")]
pub(crate) struct SilenceArgs {
    /// Channel or pattern
    pattern: String,
    /// Length of the silence, such as 2h, or off to end it
    #[arg(value_parser = parse_time)]
    time: String,
    /// Reason, shown by hubbub silences
    #[arg(allow_hyphen_values = true, value_parser = free_text())]
    reason: Vec<String>,
}

/// List the silences in effect
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  hubbub silences")]
pub(crate) struct SilencesArgs {}

/// Runs `hubbub silence`.
pub(crate) async fn silence(globals: &Globals, args: SilenceArgs) -> Result<(), Failure> {
    let reason = joined(&args.reason, " ");
    let params = json!({ "channel": args.pattern, "for": args.time, "reason": reason });

    let hub = Runner::connect(globals, TokenUse::Author).await?;
    if args.time == "off" {
        let confirmation = format!("ended the silence of {}", args.pattern);
        return hub.confirm(Op::Silence, params, &confirmation).await;
    }

    hub.print(Op::Silence, params, |reply: &SilencesReply, out| {
        for silence in &reply.silences {
            let until = format_timestamp(&silence.until);
            let line = format!("silenced {}; this silence ends {until}", silence.channel);
            out.line(&line)?;
        }
        print_warning(out, reply.warning.as_deref())
    })
    .await
}

/// Runs `hubbub silences`.
pub(crate) async fn silences(globals: &Globals, _: SilencesArgs) -> Result<(), Failure> {
    let hub = Runner::connect(globals, TokenUse::User).await?;
    hub.print(Op::Silences, (), print_silences).await
}

fn print_silences(list: &SilencesReply, out: &mut Output) -> Result<(), Failure> {
    let table = Table::new(&list.silences)
        .left("CHANNEL", |silence| &silence.channel)
        .left("BEGAN", |silence| format_timestamp(&silence.since))
        .left("ENDS", |silence| format_timestamp(&silence.until))
        .left("BY", |silence| &silence.by)
        .left("REASON", |silence| &silence.reason);
    print_list(out, &table, "no silences", list.truncated, &[])
}

fn parse_time(text: &str) -> Result<String, String> {
    if text.eq_ignore_ascii_case("off") {
        return Ok("off".to_owned());
    }
    parse_delay(text).map(duration_argument)
}
