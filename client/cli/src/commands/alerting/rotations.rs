//! `hubbub rotation`: manages the schedules in which people take turns being on call.

use super::oncall::{local_time, print_wrapped};
use super::{parse_duration_argument, require_new};
use crate::commands::lists::report_empty;
use crate::commands::runner::{Runner, TokenUse};
use crate::spec_args::SpecArgs;
use clap::{Args, Subcommand};
use hubbub_client::oncall::{RotationInfo, RotationReply, RotationsReply};
use hubbub_console::connect::Globals;
use hubbub_console::exit::Failure;
use hubbub_console::output::{Output, print_notice};
use hubbub_console::table::Table;
use hubbub_shared::encoding::text::oncall::{reached_by, rotation_heading};
use hubbub_shared::protocol::spec::RotationSpec;
use hubbub_shared::{Op, duration};
use serde::Serialize;

#[derive(Debug, Subcommand, Serialize)]
#[serde(tag = "action", rename_all = "lowercase")]
pub(crate) enum RotationCommand {
    /// Create a rotation, or change the given options from its next hand-over
    Set(SetArgs),
    /// The same as set, for a new rotation
    #[command(hide = true)]
    #[serde(rename = "set")]
    Add(SetArgs),
    /// Put somebody on call for a time, whoever's turn it is
    #[command(after_help = "\
Examples:
  hubbub rotation override ops dan --from 2027-01-08T18:00 --for 2d
  hubbub rotation override ops      (take over the current shift)")]
    Override {
        #[command(flatten)]
        #[serde(flatten)]
        change: ChangeArgs,
        /// Account name [default: yours]
        #[serde(rename = "people")]
        person: Option<String>,
        /// Start, such as 18:00, 'Fri 18:00' or 2027-01-08T18:00 [default: now]
        #[arg(long, value_name = "TIME")]
        from: Option<String>,
        /// Length [default: until the next hand-over]
        #[arg(long = "for", value_name = "DURATION", value_parser = parse_length)]
        #[serde(rename = "for")]
        length: Option<String>,
        /// Time zone of --from [default: yours]
        #[arg(long, value_name = "ZONE")]
        tz: Option<String>,
        /// Also cover the times outside the rotation's hours
        #[arg(long, value_name = "off")]
        hours: Option<String>,
    },
    /// Cancel an override
    #[command(after_help = "Example:\n  hubbub rotation cancel ops 3")]
    Cancel {
        #[command(flatten)]
        #[serde(flatten)]
        change: ChangeArgs,
        /// ID of the override, as shown by hubbub rotation list
        #[serde(rename = "people")]
        id: String,
    },
    /// List rotations with their shifts and overrides
    List(RotationsArgs),
    /// Delete a rotation that no escalation policy uses
    #[command(after_help = "Example:\n  hubbub rotation delete ops")]
    Delete(ChangeArgs),
}

#[derive(Debug, Args, Serialize)]
#[command(after_help = "\
Examples:
  hubbub rotation set ops ann bob --from 'Mon 09:00' --tz Europe/Berlin
  hubbub rotation set ops ann bob carol --dry-run")]
pub(crate) struct SetArgs {
    #[command(flatten)]
    #[serde(flatten)]
    change: ChangeArgs,
    #[command(flatten)]
    #[serde(flatten)]
    spec: SpecArgs<RotationSpec>,
    /// Apply the change now, starting again with the first person
    #[arg(long)]
    immediately: bool,
}

#[derive(Debug, Args, Serialize)]
pub(crate) struct ChangeArgs {
    /// Name of the rotation
    #[serde(rename = "name")]
    rotation: String,
    /// Only show what would change
    #[arg(long)]
    dry_run: bool,
}

#[derive(Debug, Args, Serialize)]
#[command(after_help = "Example:\n  hubbub rotation list ops --for 8w")]
pub(crate) struct RotationsArgs {
    /// List only this rotation
    #[serde(rename = "name")]
    rotation: Option<String>,
    /// List the shifts from this time in your zone [default: now]
    #[arg(long, value_name = "TIME")]
    from: Option<String>,
    /// List the shifts in a period of this length [default: 2w]
    #[arg(long = "for", value_name = "DURATION", value_parser = parse_length)]
    #[serde(rename = "for")]
    length: Option<String>,
}

/// Runs `hubbub rotation`.
pub(crate) async fn run(globals: &Globals, command: RotationCommand) -> Result<(), Failure> {
    let token_use = match command {
        RotationCommand::Set(_) | RotationCommand::Add(_) | RotationCommand::Delete(_) => {
            TokenUse::PreferOperator
        }
        _ => TokenUse::PreferAccount,
    };
    let hub = Runner::connect(globals, token_use).await?;
    if let RotationCommand::Add(args) = &command {
        require_new(&hub, Op::Rotations, "rotation", &args.change.rotation).await?;
    }
    match &command {
        RotationCommand::List(args) => hub.print(Op::Rotations, args, print_rotations).await,
        RotationCommand::Delete(_) => hub.confirm(Op::Rotation, &command).await,
        _ => hub.print(Op::Rotation, &command, print_change).await,
    }
}

/// Validates a length, and keeps its units: when clocks change, a day is not 24 hours.
fn parse_length(text: &str) -> Result<String, String> {
    let normalized = parse_duration_argument(text)?;
    Ok(duration::parse(text).map_or(normalized, |_| text.to_owned()))
}

fn print_change(reply: &RotationReply, out: &mut Output) -> Result<(), Failure> {
    out.line("")?;
    print_rotation(&reply.rotation, out)
}

fn print_rotations(list: &RotationsReply, out: &mut Output) -> Result<(), Failure> {
    for (index, rotation) in list.rotations.iter().enumerate() {
        if index > 0 {
            out.line("")?;
        }
        print_rotation(rotation, out)?;
    }
    if list.truncated {
        out.flush()?;
        print_notice("list truncated; name a rotation, or pass a shorter --for");
    }
    report_empty(list.rotations.is_empty(), "no rotations")
}

fn print_rotation(rotation: &RotationInfo, out: &mut Output) -> Result<(), Failure> {
    let mut heading = rotation_heading(rotation);
    if let Some(at) = rotation.applies_at {
        heading += &format!(" (applies from {})", local_time(at));
    }
    print_wrapped(out, 0, &heading)?;

    let shifts = Table::new(&rotation.shifts)
        .left("FROM", |shift| local_time(shift.start))
        .left("UNTIL", |shift| local_time(shift.end))
        .left("ON CALL", |shift| &shift.person)
        .left("PAGED", reached_by);
    out.text(&shifts.render(out.style))?;
    for it in &rotation.overrides {
        let mut period = format!("{} until {}", local_time(it.start), local_time(it.end));
        if it.keeps_hours {
            period += ", during the rotation's hours";
        }
        out.line(&format!("override {}: {} from {period}", it.id, it.person))?;
    }
    Ok(())
}
