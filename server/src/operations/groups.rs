//! Commands of groups with acknowledgement: members answer for the messages that they got ([`hubbub_hub::queues`]).

use super::channels::not_a_seq;
use super::context::{done, gather, Call, Outcome, Result};
use crate::cluster::groups as lists;
use crate::cluster::questions::Question;
use hubbub_hub::queues::Answer;
use hubbub_hub::{is_servers_own, Since, Terms};
use hubbub_shared::command::Command;
use hubbub_shared::duration;
use hubbub_shared::limits::{MAX_IN_FLIGHT, MAX_JOB_TIME};
use hubbub_shared::names::{channel_str, is_inbox, quote, Pattern};
use hubbub_shared::refusal::{Code, Refusal};
use std::sync::Arc;
use std::time::Duration;

/// How long a member may take, if it does not say. Protocol.
const WAIT: Duration = Duration::from_secs(30);
/// How often a message is tried, if a member does not say. Protocol.
const ATTEMPTS: u64 = 5;
/// The most attempts. A guess.
const MAX_ATTEMPTS: u64 = 1_000_000;

/// On which terms a new member acknowledges messages; `None` if it does not.
pub(super) fn terms(command: &Command<'_>, has_group: bool) -> Result<Option<Terms>> {
    let number = |name: &str, otherwise: u64, most: u64| match command.number(name)? {
        Some(number) if !(1..=most).contains(&number) => {
            Err(Refusal::bad_argument(format!("{name} must be a number from 1 to {most}, not {number}")))
        }
        number => Ok(number.unwrap_or(otherwise)),
    };
    if command.flag("ack")? != Some(true) {
        let only = ["in_flight", "wait", "attempts"].into_iter().find(|name| command.value(name).is_some());
        return match only {
            Some(name) => Err(Refusal::bad_argument(format!("{name} needs ack=on"))),
            None => Ok(None),
        };
    }
    if !has_group {
        return Err(Refusal::bad_argument("ack=on needs group=NAME: it is for messages that members share"));
    }
    Ok(Some(Terms {
        in_flight: number("in_flight", 1, MAX_IN_FLIGHT)? as usize,
        wait: time(command, "wait")?.filter(|wait| !wait.is_zero()).unwrap_or(WAIT),
        attempts: number("attempts", ATTEMPTS, MAX_ATTEMPTS)? as u32,
    }))
}

/// Makes sure that the queues exist to which somebody subscribes.
pub(super) fn open(
    call: &mut Call<'_>,
    patterns: &[Pattern],
    group: Option<&Arc<str>>,
    since: Option<Since>,
) -> Result<()> {
    let Some(group) = group else { return Ok(()) };
    if channel_str(&format!("$dead.{group}")).is_err() {
        let message = format!(
            "the group {} must have a name that a channel could have: what it cannot do goes to $dead.GROUP",
            quote(group)
        );
        return Err(Refusal::new(Code::BadName, message));
    }
    let since_ms = match since {
        None => None,
        Some(Since::Start) => Some(0),
        Some(Since::Time(at_ms)) => Some(at_ms),
        Some(Since::AfterId(id)) => Some(id.unix_ms()),
        Some(Since::AfterSeq(_)) => return Err(not_a_seq()),
    };
    call.caller.client()?;
    for pattern in patterns {
        if is_servers_own(pattern.as_str()) || is_inbox(pattern.as_str()) {
            let message = format!("{pattern} cannot have groups with ack=on; its messages are not kept");
            return Err(Refusal::new(Code::NotAllowed, message));
        }
    }
    for pattern in patterns {
        call.server.open_group(call.caller, &(pattern.clone(), group.clone()), since_ms, call.batch)?;
    }
    Ok(())
}

/// A length of time, such as `30s`.
fn time(command: &Command<'_>, name: &str) -> Result<Option<Duration>> {
    let Some(text) = command.text(name)? else { return Ok(None) };
    match duration::parse(&text) {
        Ok(time) if time <= MAX_JOB_TIME => Ok(Some(time)),
        _ => {
            let message =
                format!("{name} must be a time such as 30s or 5m, at most a day, not {}", quote(&text));
            Err(Refusal::bad_argument(message))
        }
    }
}

fn answer(call: Call<'_>, answer: Answer, said: &str) -> Result<Outcome> {
    let delivery = call.command.required("delivery")?;
    let hub = &call.server.hub;
    hub.queues.answer(call.caller.client()?, &delivery, answer, call.batch)?;
    // A server that stops waits for this.
    hub.counters.replies.add(1);
    done(format!("{said} {delivery}"))
}

pub(super) fn ack(call: Call<'_>) -> Result<Outcome> {
    answer(call, Answer::Done, "acknowledged")
}

pub(super) fn nack(call: Call<'_>) -> Result<Outcome> {
    let delay = time(call.command, "delay")?.unwrap_or_default();
    answer(call, Answer::Again(delay), "gave back")
}

pub(super) fn working(call: Call<'_>) -> Result<Outcome> {
    answer(call, Answer::Working, "more time for")
}

pub(super) fn groups(call: Call<'_>) -> Result<Outcome> {
    gather(call, Question::Groups, |_| lists::groups(), true, None)
}
