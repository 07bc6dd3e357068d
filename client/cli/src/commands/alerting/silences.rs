//! `hubbub silence`: pause the pages and routes of some channels.

use super::parse_duration_argument;
use crate::commands::lists::print_list;
use crate::commands::messaging::schedules::format_timestamp;
use crate::commands::runner::{Runner, TokenUse, joined};
use crate::text_args::free_text;
use clap::Args;
use hubbub_client::delivery::{SilenceInfo, SilencesReply};
use hubbub_console::connect::Globals;
use hubbub_console::exit::Failure;
use hubbub_console::output::Output;
use hubbub_console::table::{Table, or_dash};
use hubbub_shared::Op;
use hubbub_shared::datetime::format_local;
use serde_json::json;

/// The length of a silence that recurs without an end.
const FOREVER: &str = "forever";

/// Stop the pages and routes of a channel or pattern for a time
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  hubbub silence 'ops.db.>' 2h 'database upgrade'
  hubbub silence 'ops.db.>' off
  hubbub silence 'ops.db.>' off --by ann
  hubbub silence ops.web 4h --from 'Sat 22:00' --tz Europe/Berlin
  hubbub silence backups --hours 'Sun 2-4' 'weekly backup'
  hubbub silence backups off --hours 'Sun 2-4'
  hubbub silence list

Subscribers still receive the messages. An alert that is still open when the silence ends is sent \
then.")]
pub(crate) struct SilenceArgs {
    /// Channel or pattern; or list, to list the silences that are in effect or planned
    pattern: String,
    /// Length of the silence, such as 2h, or off to end it. With --hours, how long it recurs
    /// [default: forever]
    #[arg(value_name = "DURATION")]
    time: Option<String>,
    /// Reason, shown in lists and in the channel's clients
    #[arg(allow_hyphen_values = true, value_parser = free_text())]
    reason: Vec<String>,
    /// Plan the silence for a time such as 22:00, 'Sat 22:00' or 2027-01-08T22:00; with off, cancel
    /// the one that is planned for then
    #[arg(long, value_name = "TIME", requires = "time")]
    from: Option<String>,
    /// Silence these hours every day or week, such as 1-3 or 'Sat,Sun 22:00-06:00'; only for admins
    #[arg(long, conflicts_with = "from")]
    hours: Option<String>,
    /// Time zone of --from or --hours, such as Europe/Berlin [default: yours]
    #[arg(long, value_name = "ZONE")]
    tz: Option<String>,
    /// With off, end the silence that this person has set [default: your own]
    #[arg(long, value_name = "NAME")]
    by: Option<String>,
}

/// List the silences that are in effect or planned
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  hubbub silences")]
pub(crate) struct SilencesArgs {}

/// Runs `hubbub silence`.
pub(crate) async fn silence(globals: &Globals, mut args: SilenceArgs) -> Result<(), Failure> {
    let is_time = |text: &str| parse_time(text).is_ok() || text.starts_with(char::is_numeric);
    let time = match args.time {
        Some(time) if args.hours.is_none() || is_time(&time) => {
            parse_time(&time).map_err(Failure::usage)?
        }
        reason if args.hours.is_some() => {
            args.reason.splice(..0, reason);
            FOREVER.to_owned()
        }
        _ if args.pattern == "list" => return silences(globals, SilencesArgs {}).await,
        _ => {
            return Err(Failure::usage(
                "expected a length such as 2h, or off, after the channel",
            ));
        }
    };
    let params = json!({
        "channel": args.pattern,
        "for": time,
        "from": args.from,
        "hours": args.hours,
        "tz": args.tz,
        "by": args.by,
        "reason": joined(&args.reason, " "),
    });

    let hub = Runner::connect(globals, TokenUse::Author).await?;
    hub.confirm(Op::Silence, params).await
}

/// Runs `hubbub silence list`.
pub(crate) async fn silences(globals: &Globals, _: SilencesArgs) -> Result<(), Failure> {
    let hub = Runner::connect(globals, TokenUse::User).await?;
    hub.print(Op::Silences, (), print_silences).await
}

fn print_silences(list: &SilencesReply, out: &mut Output) -> Result<(), Failure> {
    let mut table = Table::new(&list.silences)
        .left("CHANNEL", |silence| &silence.channel)
        .left("BEGINS", |silence| format_timestamp(silence.since))
        .left("ENDS", |silence| format_timestamp(silence.until));
    if list.silences.iter().any(|silence| silence.hours.is_some()) {
        table = table.left("RECURS", |silence| or_dash(recurrence(silence)));
    }
    let table = table
        .left("BY", |silence| &silence.by)
        .left("REASON", |silence| &silence.reason);
    print_list(out, &table, "no silences", list.truncated, &[])
}

/// Describes when a silence recurs, as in `every Sun 02:00-04:00 (UTC)`, if it does.
fn recurrence(silence: &SilenceInfo) -> Option<String> {
    let hours = silence.hours.as_deref()?;
    let daily = if hours.contains(' ') { "" } else { "day " };
    let mut text = format!("every {daily}{hours} ({})", silence.tz.as_deref()?);
    if let Some(until) = silence.recurs_until {
        text += &format!(" until {}", format_local(until));
    }
    Some(text)
}

fn parse_time(text: &str) -> Result<String, String> {
    if text.eq_ignore_ascii_case("off") || text.eq_ignore_ascii_case(FOREVER) {
        return Ok(text.to_ascii_lowercase());
    }
    parse_duration_argument(text)
}
