//! `hubbub calendar`: the URL of the iCalendar feed of the rotations.

use crate::commands::runner::{Runner, TokenUse};
use clap::Args;
use hubbub_console::connect::Globals;
use hubbub_console::exit::Failure;
use hubbub_shared::Op;
use hubbub_shared::protocol::oncall::CalendarReply;
use serde_json::json;

/// Print or revoke the URL of your calendar feed of on-call shifts
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  hubbub calendar
  hubbub calendar delete

Subscribe to the URL in a calendar app. Add ?person=NAME or ?rotation=NAME for fewer shifts. Anybody \
who has the URL can read the feed.")]
pub(crate) struct CalendarArgs {
    /// create prints the URL, which stays the same until delete revokes it
    #[arg(value_parser = ["create", "delete"], default_value = "create")]
    action: String,
}

/// Runs `hubbub calendar`.
pub(crate) async fn run(globals: &Globals, args: CalendarArgs) -> Result<(), Failure> {
    let params = json!({ "action": args.action });
    let hub = Runner::connect(globals, TokenUse::User).await?;
    if args.action == "delete" {
        return hub.confirm(Op::Calendar, params).await;
    }
    hub.print(Op::Calendar, params, |reply: &CalendarReply, out| {
        out.line(&reply.url)
    })
    .await
}
