//! `hubbub ask`, which waits for a person's choice, and `hubbub answer`, which gives one.

use super::duration_argument;
use crate::commands::messaging::connection::RetryingConnection;
use crate::commands::messaging::publish::NotificationArgs;
use crate::commands::messaging::shutdown::interruption;
use crate::commands::runner::{Runner, TokenUse, as_author};
use crate::text_args::free_text;
use async_io::Timer;
use clap::Args;
use futures::{FutureExt, select_biased};
use hubbub_client::NewQuestion;
use hubbub_client::delivery::AlertReply;
use hubbub_console::connect::Globals;
use hubbub_console::exit::{Exit, Failure};
use hubbub_console::output::{print_notice, print_result, print_warnings};
use hubbub_console::units::parse_period;
use hubbub_shared::Op;
use hubbub_shared::encoding::escape::escape_text;
use hubbub_shared::protocol::limits::DEFAULT_QUESTION_TIME;
use serde_json::json;
use std::io::IsTerminal;
use std::time::Duration;

/// How long after a question's expiry the hub may take to report it.
const EXPIRY_MARGIN: Duration = Duration::from_secs(5);

/// Ask whoever is on call, wait for the answer, and print it
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  hubbub ask deploys 'Deploy 4.2 to production?' --wait 1h && make deploy
  hubbub ask @ann 'Which disk?' --choice sda --choice sdb

Any answer exits with 0, except no, which exits with 6. Without an answer in time, the exit code is \
4. If the command is stopped, the question is withdrawn.")]
pub(crate) struct AskArgs {
    /// Channel whose policy says who is asked, or @NAME for one person
    channel: String,
    /// The question
    #[arg(required = true, allow_hyphen_values = true, value_parser = free_text())]
    text: Vec<String>,
    /// Offer this answer (up to three times) [default: yes and no]
    #[arg(long = "choice", value_name = "WORDS", value_delimiter = ',')]
    #[arg(value_parser = free_text())]
    choices: Vec<String>,
    /// How long to wait for the answer [default: 1h]
    #[arg(long, value_name = "DURATION", value_parser = parse_period)]
    wait: Option<Duration>,
    // Must come last: its help heading applies to all later fields.
    #[command(flatten)]
    notification: NotificationArgs,
}

/// Answer a question
#[derive(Debug, Args)]
#[command(after_help = "\
Example:
  hubbub answer 12 yes

hubbub alerts lists the open questions with their IDs and choices.")]
pub(crate) struct AnswerArgs {
    /// ID of the question
    id: u64,
    /// One of its choices
    #[arg(required = true)]
    choice: Vec<String>,
}

/// Runs `hubbub ask`.
pub(crate) async fn ask(globals: &Globals, args: AskArgs) -> Result<(), Failure> {
    let mut headers = Vec::new();
    args.notification.add_to(&mut headers)?;
    let question = NewQuestion {
        recipient: args.channel,
        text: args.text.join(" "),
        choices: args.choices,
        wait: args.wait.unwrap_or(DEFAULT_QUESTION_TIME),
        headers: headers.into_iter().collect(),
    };
    let mut connection =
        RetryingConnection::open_with(globals, |options| as_author(globals, options)).await?;
    let client = connection.client.clone();
    let mut interrupted = interruption()?;
    let asked = connection.drive(client.ask(&question)).await?;
    print_warnings(&asked.feedback);
    let wait = duration_argument(question.wait);
    if std::io::stderr().is_terminal() {
        print_notice(&format!("{}, for up to {wait}", asked.feedback.summary));
    }

    let ended = select_biased! {
        status = interrupted => {
            let _ = client.withdraw_question(&asked.alert).await;
            std::process::exit(status.unwrap_or(Exit::Rejected as i32));
        }
        ended = connection.drive(client.wait_for_answer(&asked.alert)).fuse() => ended?,
        _ = FutureExt::fuse(Timer::after(question.wait + EXPIRY_MARGIN)) => {
            return Err(Failure::timeout(format!("no answer within {wait}; the hub is unreachable")));
        }
    };
    let _ = client.close().await;
    report(globals, &ended)
}

/// Prints the answer. Fails if there is none, or if it is no.
fn report(globals: &Globals, ended: &AlertReply) -> Result<(), Failure> {
    let alert = &ended.alert;
    let outcome = alert.outcome();
    let question = alert.question.as_ref();
    let Some(answer) = &outcome.answer else {
        let is_expired = alert.resolved_at >= question.map(|question| question.expires_at);
        let exit = if is_expired {
            Exit::Timeout
        } else {
            Exit::Rejected
        };
        return Err(Failure::new(exit, escape_text(&ended.feedback.summary)));
    };
    let printed = print_result(globals.json, &outcome, |out| out.line(answer));
    // A closed output ends a command with success, which must not happen to a no.
    if question.is_some_and(|question| question.is_declined()) {
        return Err(Failure::silent(Exit::Declined));
    }
    printed
}

/// Runs `hubbub answer`.
pub(crate) async fn answer(globals: &Globals, args: AnswerArgs) -> Result<(), Failure> {
    let runner = Runner::connect(globals, TokenUse::Author).await?;
    let params = json!({ "alert_id": args.id, "choice": args.choice.join(" ") });
    runner.confirm(Op::Answer, params).await
}
