//! `hubbub policy`: manages the escalation policies, which say who is paged for an alert.

use super::oncall::{print_policies, print_problems};
use super::targets::{self, ConditionArgs, print_secret, read_target};
use super::{confirm_deletion, require_new};
use crate::commands::runner::{Runner, TokenUse};
use clap::{Args, Subcommand};
use hubbub_client::oncall::{PoliciesReply, PolicyReply};
use hubbub_console::connect::Globals;
use hubbub_console::exit::Failure;
use hubbub_console::output::Output;
use hubbub_shared::Op;
use hubbub_shared::encoding::text::oncall::change_summary;
use serde::Serialize;

#[derive(Debug, Subcommand, Serialize)]
#[serde(tag = "action", rename_all = "lowercase")]
pub(crate) enum PolicyCommand {
    /// Create an escalation policy, or change the given options of an existing one
    Set(Box<SetPolicyArgs>),
    /// The same as set, for a new policy
    #[command(hide = true)]
    #[serde(rename = "set")]
    Add(Box<SetPolicyArgs>),
    /// List the escalation policies, and whom each would page now
    #[command(after_help = "Example:\n  hubbub policy list")]
    List,
    /// Delete an escalation policy; the one named default pages the admins again
    #[command(after_help = "Example:\n  hubbub policy delete ops --dry-run")]
    Delete {
        /// Name of the policy
        #[serde(rename = "name")]
        policy: String,
        /// Only show who could no longer be paged
        #[arg(long)]
        dry_run: bool,
    },
    /// Send a test notification to a policy's outside targets; exit with 1 unless all accept it
    #[command(after_help = "Example:\n  hubbub policy test ops")]
    Test {
        /// Name of the policy
        #[serde(rename = "name")]
        policy: String,
    },
}

#[derive(Debug, Args, Serialize)]
#[command(after_help = "\
Recipients:
  person:NAME      an account, by its contact methods
  rotation:NAME    whoever is on call
  rotation:NAME+1  the backup: the next on call who has not given the shift away
  admins           all admins
  TARGET           a target of hubbub route add; - reads it from standard input
  target:ID        a target that a policy already has

Examples:
  hubbub policy set ops --channels 'ops.>' --repeat 5m --step rotation:ops \\
      --step 10m=rotation:ops+1 --step 30m=person:eve,- < slack-target.txt
  hubbub policy set default --step rotation:ops --step 15m=admins

An alert follows the policy with the most specific pattern whose conditions it meets, or else the \
one named default.")]
pub(crate) struct SetPolicyArgs {
    /// Name of the policy
    #[serde(rename = "name")]
    policy: String,
    /// Comma-separated channels and patterns whose alerts the policy covers
    #[arg(long, value_name = "PATTERNS")]
    channels: Option<String>,
    /// Page these recipients, this long after paging begins (repeatable; replaces all steps)
    #[arg(long = "step", value_name = "[DELAY=]RECIPIENT,…")]
    steps: Vec<String>,
    /// Page again at this interval until somebody acknowledges [default: auto, from 5m to 1h]
    #[arg(long, value_name = "DURATION")]
    repeat: Option<String>,
    /// Reopen an alert this long after its acknowledgment [default: off, with a daily reminder]
    #[arg(long, value_name = "DURATION")]
    ack_timeout: Option<String>,
    #[command(flatten)]
    #[serde(flatten)]
    conditions: ConditionArgs,
    /// Only show what would change
    #[arg(long)]
    dry_run: bool,
}

/// Runs `hubbub policy`.
pub(crate) async fn run(globals: &Globals, mut command: PolicyCommand) -> Result<(), Failure> {
    if let PolicyCommand::Set(args) | PolicyCommand::Add(args) = &mut command {
        for step in &mut args.steps {
            *step = read_targets(step)?;
        }
    }

    let hub = Runner::connect(globals, TokenUse::PreferOperator).await?;
    match &command {
        PolicyCommand::Set(_) => hub.print(Op::Policy, &command, print_change).await,
        PolicyCommand::Add(args) => {
            require_new(&hub, Op::Policies, "policy", &args.policy).await?;
            hub.print(Op::Policy, &command, print_change).await
        }
        PolicyCommand::List => {
            let print = |list: &PoliciesReply, out: &mut Output| {
                print_policies(&list.policies, list.truncated, out)
            };
            hub.print(Op::Policies, (), print).await
        }
        PolicyCommand::Delete { policy, dry_run } => {
            let what = format!("policy {policy}");
            confirm_deletion(hub, Op::Policy, &command, &what, *dry_run).await
        }
        PolicyCommand::Test { .. } => targets::test(hub, Op::Policy, &command).await,
    }
}

/// Replaces each recipient `-` of a step with a target from standard input.
fn read_targets(step: &str) -> Result<String, Failure> {
    let (delay, recipients) = match step.split_once('=') {
        Some((delay, _)) if !delay.contains(':') => step.split_at(delay.len() + 1),
        _ => ("", step),
    };
    let recipients: Result<Vec<_>, _> = recipients.split(',').map(read_target).collect();
    Ok(format!("{delay}{}", recipients?.join(",")))
}

fn print_change(reply: &PolicyReply, out: &mut Output) -> Result<(), Failure> {
    out.line(&change_summary(&reply.changes, reply.dry_run))?;
    out.line("")?;
    print_policies(std::slice::from_ref(&reply.policy), false, out)?;
    for secret in &reply.secrets {
        print_secret(out, Some(secret))?;
    }

    // The warning covers all policies, but names only the problems that are new.
    print_problems(out, reply.warning.as_deref())?;
    let warning = reply.warning.as_deref().unwrap_or_default();
    for problem in reply.problems.iter().map(ToString::to_string) {
        if !warning.contains(&problem) {
            print_problems(out, Some(&problem))?;
        }
    }
    Ok(())
}
