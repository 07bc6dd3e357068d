//! `hubbub policy`: manages the escalation policies, which say who is paged for an alert.

use super::oncall::print_policies;
use super::require_new;
use super::targets::{self, print_secret, read_target};
use crate::commands::runner::{Runner, TokenUse};
use crate::spec_args::SpecArgs;
use clap::{Args, Subcommand};
use hubbub_client::oncall::{PoliciesReply, PolicyReply};
use hubbub_console::connect::Globals;
use hubbub_console::exit::Failure;
use hubbub_console::output::Output;
use hubbub_shared::Op;
use hubbub_shared::protocol::spec::{PolicySpec, split_step};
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
one named default.

An existing policy keeps the options that you leave out. The value off removes one, and --step \
replaces all steps.")]
pub(crate) struct SetPolicyArgs {
    /// Name of the policy
    #[serde(rename = "name")]
    policy: String,
    #[command(flatten)]
    #[serde(flatten)]
    spec: SpecArgs<PolicySpec>,
    /// Only show what would change
    #[arg(long)]
    dry_run: bool,
}

/// Runs `hubbub policy`.
pub(crate) async fn run(globals: &Globals, mut command: PolicyCommand) -> Result<(), Failure> {
    if let PolicyCommand::Set(args) | PolicyCommand::Add(args) = &mut command {
        for step in args.spec.values_mut("steps") {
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
        PolicyCommand::Delete { .. } => hub.confirm(Op::Policy, &command).await,
        PolicyCommand::Test { .. } => targets::test(hub, Op::Policy, &command).await,
    }
}

/// Replaces each recipient `-` of a step with a target from standard input.
fn read_targets(step: &str) -> Result<String, Failure> {
    let (delay, recipients) = split_step(step);
    let recipients: Result<Vec<_>, _> = recipients.map(read_target).collect();
    Ok(format!("{delay}{}", recipients?.join(",")))
}

fn print_change(reply: &PolicyReply, out: &mut Output) -> Result<(), Failure> {
    out.line("")?;
    print_policies(std::slice::from_ref(&reply.policy), false, out)?;
    for secret in &reply.secrets {
        print_secret(out, Some(secret))?;
    }
    Ok(())
}
