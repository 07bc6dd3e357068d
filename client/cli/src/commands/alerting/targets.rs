//! Input and output shared by the commands for routes, contact methods and escalation policies.

use super::time_cell;
use crate::commands::runner::Runner;
use hubbub_client::delivery::{TargetStatus, TestReply};
use hubbub_console::exit::Failure;
use hubbub_console::output::{Output, print_notice, print_result};
use hubbub_console::prompt;
use hubbub_console::table::Table;
use hubbub_shared::Op;
use hubbub_shared::encoding::text::pluralize;
use serde::Serialize;

/// Returns `argument`, or a line of standard input if it is `-`. That keeps a secret target out of
/// the shell's history.
pub(super) fn read_target(argument: &str) -> Result<String, Failure> {
    if argument == "-" {
        return Ok(prompt::read_secret("Target")?.trim().to_owned());
    }
    Ok(argument.to_owned())
}

/// Prints the signing secret of a new webhook, if any.
pub(super) fn print_secret(out: &mut Output, secret: Option<&str>) -> Result<(), Failure> {
    if let Some(secret) = secret {
        out.line(&format!("secret: {secret}"))?;
        out.flush()?;
        print_notice("the secret verifies the webhook's signatures; it is shown only once");
    }
    Ok(())
}

/// Adds the columns that show how the deliveries to each target have fared.
pub(super) fn status_columns<T>(
    table: Table<'_, T>,
    status: fn(&T) -> &TargetStatus,
) -> Table<'_, T> {
    table
        .left("STATE", |row| status(row).state)
        .right("WAITING", |row| status(row).waiting)
        .right("DROPPED", |row| status(row).dropped)
        .left("LAST SUCCESS", |row| time_cell(status(row).last_success_at))
        .left("LAST ERROR", |row| {
            let time = time_cell(status(row).last_error_at);
            match &status(row).last_error {
                Some(error) => format!("{time}: {error}"),
                None => time,
            }
        })
}

/// Runs the `test` action of `op` and prints the responses. Fails unless every target accepts.
pub(super) async fn test(hub: Runner<'_>, op: Op, params: impl Serialize) -> Result<(), Failure> {
    let reply: TestReply = hub.call(op, params).await?;
    let _ = hub.client.close().await;

    let outcome = |accepted| if accepted { "accepted" } else { "failed" };
    let table = Table::new(&reply.results)
        .right("ID", |result| result.id)
        .left("TARGET", |result| &result.target)
        .left("RESULT", |result| outcome(result.accepted))
        .left("RESPONSE", |result| &result.response);
    print_result(hub.globals.json, &reply, |out| {
        out.text(&table.render(out.style))
    })?;

    let failures = reply.results.iter().filter(|result| !result.accepted);
    let message = match (failures.count(), reply.results.len()) {
        (_, 0) => "there is no target, so nothing was sent".to_owned(),
        (0, _) => return Ok(()),
        (failed, total) => format!(
            "{failed} of {} did not accept the test",
            pluralize(total, "target")
        ),
    };
    Err(Failure::rejected(message))
}
