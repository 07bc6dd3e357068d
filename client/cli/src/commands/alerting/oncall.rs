//! `hubbub oncall`: shows who is on call, whom an alert would page, and what is wrong with that.

use crate::commands::messaging::publish::parse_priority;
use crate::commands::messaging::schedules::check_time;
use crate::commands::runner::{Runner, TokenUse};
use clap::Args;
use console::measure_text_width;
use hubbub_client::oncall::{Impact, Obstacle, OncallReply, PolicyInfo, RotationInfo};
use hubbub_console::connect::Globals;
use hubbub_console::exit::Failure;
use hubbub_console::output::{Output, print_notice};
use hubbub_shared::Op;
use hubbub_shared::encoding::text::oncall::{
    policy_heading, reached_by, recipient_summary, step_start, unused_warnings,
};
use hubbub_shared::{Timestamp, zone};
use jiff::tz::TimeZone;
use serde::Serialize;

/// The width at which sentences are wrapped, in columns.
const WIDTH: usize = 80;

/// Show who is on call, whom an alert would page and how, and what is wrong with that
#[derive(Debug, Args, Serialize)]
#[command(after_help = "\
Examples:
  hubbub oncall
  hubbub oncall ops.db --priority max --at 'Saturday 3:00'")]
pub(crate) struct OncallArgs {
    /// Show only what applies to an alert in this channel
    channel: Option<String>,
    /// Priority of the alert: min, low, default, high or max [default: high]
    #[arg(long, value_name = "PRIORITY", value_parser = parse_priority)]
    priority: Option<String>,
    /// A time in your zone, such as 'tomorrow 9:30' or 2027-01-08T18:00 [default: now]
    #[arg(long, value_name = "TIME", value_parser = check_time)]
    at: Option<String>,
}

/// Runs `hubbub oncall`.
pub(crate) async fn run(globals: &Globals, args: OncallArgs) -> Result<(), Failure> {
    let hub = Runner::connect(globals, TokenUse::PreferAccount).await?;
    hub.print(Op::Oncall, &args, |reply: &OncallReply, out| {
        if args.channel.is_none() && is_unconfigured(reply) {
            return out.line("Nobody is on call yet. To be paged, start with hubbub contact add.");
        }
        print_answer(&args, reply, out)?;

        let mut problems = unused_warnings(&reply.rotations, &reply.policies);
        for problem in &reply.problems {
            problems.push(problem.describe(local_time));
        }
        if problems.is_empty() {
            out.text("\nNo problems in the next two weeks.\n")?;
        } else {
            let heading = out.style.error("Problems in the next two weeks:");
            out.text(&format!("\n{heading}\n"))?;
        }
        for problem in &problems {
            print_wrapped(out, 2, problem)?;
        }

        if !reply.policies.is_empty() {
            out.line("")?;
        }
        print_policies(&reply.policies, reply.truncated, out)
    })
    .await
}

/// Returns `true` if paging has never been set up: there is only the default policy, and no admin
/// has a contact method.
fn is_unconfigured(reply: &OncallReply) -> bool {
    let ([_], [], [problem]) = (&*reply.policies, &*reply.rotations, &*reply.problems) else {
        return false;
    };
    problem.recipient == "admins"
        && (problem.obstacle, problem.impact) == (Obstacle::NoContactMethod, Impact::NobodyPaged)
}

fn print_answer(args: &OncallArgs, reply: &OncallReply, out: &mut Output) -> Result<(), Failure> {
    let heading = match args.at {
        Some(_) => format!("On call on {}:", local_time(reply.at)),
        None => "On call now:".to_owned(),
    };
    out.text(&(out.style.name(&heading) + "\n"))?;
    for rotation in reply.rotations.iter().filter(|it| !it.unused) {
        print_wrapped(out, 2, &current_shift(rotation, reply.at))?;
    }
    if args.channel.is_some() || reply.rotations.iter().all(|it| it.unused) {
        for policy in reply.policies.iter().filter(|it| !it.unused) {
            print_wrapped(out, 2, &first_page(policy))?;
        }
    }
    if reply.policies.is_empty() {
        print_wrapped(out, 2, "nobody is paged at this priority")?;
    }
    if let Some(until) = reply.silenced_until {
        let text = format!("a silence holds all pages until {}", local_time(until));
        print_wrapped(out, 2, &text)?;
    }
    Ok(())
}

/// Describes who is on call in `rotation` `at` a time, and who follows.
fn current_shift(rotation: &RotationInfo, at: Timestamp) -> String {
    let mut shifts = rotation.shifts.iter().peekable();
    let current = shifts.next_if(|shift| shift.start <= at);
    let mut text = match current {
        Some(shift) => {
            let until = local_time(shift.end);
            format!("{} until {until}, {}", shift.person, reached_by(shift))
        }
        None => "nobody".to_owned(),
    };
    if let Some(next) = shifts.next() {
        text += &format!("; then {}", next.person);
        if current.is_none_or(|shift| shift.end != next.start) {
            text += &format!(" from {}", local_time(next.start));
        }
    }
    if let Some(hours) = &rotation.hours {
        text += &format!(" (hours: {hours} {})", rotation.tz);
    }
    format!("rotation {}: {text}", rotation.name)
}

/// Describes the first step of `policy` that reaches somebody.
fn first_page(policy: &PolicyInfo) -> String {
    for step in &policy.steps {
        let reached = step.recipients.iter().filter(|it| it.obstacle.is_none());
        let reached: Vec<_> = reached.map(recipient_summary).collect();
        if !reached.is_empty() {
            return format!("policy {} first pages {}", policy.name, reached.join("; "));
        }
        if let Some(until) = step.waits_until.map(local_time) {
            return format!(
                "policy {} waits until quiet hours end on {until}",
                policy.name
            );
        }
    }
    format!("policy {} pages nobody", policy.name)
}

/// Prints each policy with its steps, and whom they would page.
pub(super) fn print_policies(
    policies: &[PolicyInfo],
    truncated: bool,
    out: &mut Output,
) -> Result<(), Failure> {
    for policy in policies {
        print_wrapped(out, 0, &policy_heading(policy))?;
        for (number, step) in (1..).zip(&policy.steps) {
            print_wrapped(out, 2, &format!("{number}. {}", step_start(step)))?;
            for recipient in &step.recipients {
                print_wrapped(out, 5, &recipient_summary(recipient))?;
            }
        }
    }
    if truncated {
        out.flush()?;
        print_notice("output truncated; use hubbub oncall CHANNEL to narrow it");
    }
    Ok(())
}

/// Prints `text` indented by `indent` columns, and wrapped between words with a hanging indent.
pub(super) fn print_wrapped(out: &mut Output, indent: usize, text: &str) -> Result<(), Failure> {
    let mut words = text.split(' ');
    let mut line = " ".repeat(indent) + words.next().unwrap_or_default();
    for word in words {
        if measure_text_width(&line) + 1 + measure_text_width(word) > WIDTH {
            out.line(&line)?;
            line = " ".repeat(indent + 3);
        }
        line.extend([" ", word]);
    }
    out.line(&line)
}

/// Formats a time in the user's zone, as the hub does in its sentences.
pub(crate) fn local_time(at: Timestamp) -> String {
    zone::readable(at, TimeZone::system())
}
