//! Shorthands for the alert commands, the text of a page, and the rule for which alert messages
//! notify the user.

use hubbub_client::conversation::PageEvent;
use hubbub_client::delivery::AlertReply;
use hubbub_client::{Client, Error};
use hubbub_console::exit::Failure;
use hubbub_shared::duration;
use hubbub_shared::encoding::terminal;
use hubbub_shared::encoding::text::{pluralize, quoted, split_arguments};
use hubbub_shared::message::Headers;
use hubbub_shared::message::alert::{self, AlertState};
use hubbub_shared::names::display_name;
use hubbub_shared::protocol::command::Op;
use serde_json::json;
use std::cell::RefCell;
use std::collections::BTreeSet;

/// The command that acknowledges all pages that the session has shown.
pub(crate) const ACK_PAGES: &str = "/ack all";

/// Returns whether an alert message or a monitor's ping should notify the user, regardless of its
/// priority and text. Returns `None` for any other message.
pub(crate) fn notifies(headers: &Headers<'_>) -> Option<bool> {
    match AlertState::from_headers(headers.as_json()) {
        Some(AlertState::Open) => Some(headers.get(alert::DUPLICATE).as_deref() != Some("true")),
        Some(_) => Some(false),
        None => headers.get(alert::HEARTBEAT).map(|_| false),
    }
}

/// Returns the lines that announce a page and say how to respond. They are not escaped.
pub(crate) fn page_lines(page: &PageEvent) -> [String; 2] {
    let channel = display_name(&page.channel);
    if !page.choices.is_empty() {
        let command = |choice| format!("/answer {} {choice}", page.alert_id);
        let commands = Vec::from_iter(page.choices.iter().map(command)).join(" or ");
        let question = format!("QUESTION in {channel}: {}", terminal::render(&page.summary));
        return [question, format!("answer with {commands}")];
    }
    let mut summary = format!("PAGE in {channel}: {}", terminal::render(&page.summary));
    if page.more > 0 {
        summary += &format!(" (and {}; see /alerts)", pluralize(page.more, "more alert"));
        return [summary, format!("acknowledge with {ACK_PAGES}")];
    }
    // Unlike `/ack`, this form works without a current channel.
    let command = format!(
        "/alert ack {} key={}",
        quoted(&page.channel),
        quoted(&page.key)
    );
    [summary, format!("acknowledge with {command}")]
}

/// Acknowledges the alerts with the `paged` ids, and removes each from the set once that has worked.
/// Returns a summary that counts the alerts that were acknowledged or have fired again.
///
/// # Errors
/// If the hub has refused any, or the connection has failed. The message has the same counts.
pub(crate) async fn acknowledge(
    client: &Client,
    paged: &RefCell<BTreeSet<u64>>,
) -> Result<String, Failure> {
    let ids = paged.borrow().clone();
    let mut count = 0;
    let mut left = ids.len();
    let mut successors = BTreeSet::new();
    let mut last_error = None;
    for &id in &ids {
        match acknowledge_one(client, id).await {
            Ok(reply) => {
                paged.borrow_mut().remove(&id);
                left -= 1;
                if let Some(reply) = reply {
                    count += u64::from(!reply.duplicate);
                    successors.extend(reply.alert.successor_id);
                }
            }
            Err(error @ Error::Rejected(_)) => last_error = Some(error),
            Err(error) => {
                last_error = Some(error);
                break;
            }
        }
    }

    let mut outcome = format!("acknowledged {}", pluralize(count, "alert"));
    if let new @ 1.. = successors.difference(&ids).count() {
        outcome += &format!("; {} fired again, see /alerts", pluralize(new, "alert"));
    }
    let Some(error) = last_error else {
        return Ok(outcome);
    };
    let mut failure = Failure::from(error);
    failure.message = format!("{outcome}; {left} failed: {}", failure.message);
    Err(failure)
}

/// Acknowledges an alert. Returns `None` if it no longer exists.
async fn acknowledge_one(client: &Client, id: u64) -> Result<Option<AlertReply>, Error> {
    let Some(alert) = client.alert_by_id(id).await? else {
        return Ok(None);
    };
    let args = json!({ "action": "ack", "channel": alert.channel, "alert_id": id });
    client.change_alert(args).await.map(Some)
}

/// Expands `/ack [KEY]`, `/alert ack|resolve [KEY]` and `/silence TIME` to commands for `channel`,
/// the current channel. `args` is the text after the name of the command `op`.
///
/// A single argument is a channel instead of a key if it starts with `#` or is one of `joined`.
/// `/ack` replaces the hub's command for acknowledging jobs, which the terminal client never
/// receives.
pub(crate) fn expand(op: Op, args: &str, channel: &str, joined: &[String]) -> Option<String> {
    let (selection, note) = args.split_at(args.find("note=").unwrap_or(args.len()));
    let mut words = split_arguments(selection);
    let action = match op {
        Op::Ack => "ack",
        Op::Alert => words.next()?,
        Op::Silence => {
            let is_time = |word: &str| word == "off" || duration::parse(word).is_ok();
            let time = words.next()?;
            return (is_time(time) && !words.next().is_some_and(is_time))
                .then(|| format!("silence {} {}", quoted(channel), args.trim()));
        }
        _ => return None,
    };
    if !matches!(
        action.to_ascii_lowercase().as_str(),
        "ack" | "escalate" | "resolve"
    ) {
        return None;
    }

    let (flags, names): (Vec<&str>, Vec<&str>) =
        words.partition(|word| word.starts_with("for=") || word.starts_with("key="));
    let is_channel = |word: &str| word.starts_with('#') || joined.iter().any(|name| name == word);
    let has_key_flag = flags.iter().any(|flag| flag.starts_with("key="));
    let (channel, key) = match names[..] {
        [] => (channel, None),
        [name] if has_key_flag || is_channel(name) => (name, None),
        [key] => (channel, Some(key)),
        [channel, key] => (channel, Some(key)),
        _ => return None,
    };
    let key = key.map(|key| format!(" key={}", quoted(key)));
    let command = format!(
        "alert {action} {} {}{} {note}",
        quoted(channel),
        flags.join(" "),
        key.unwrap_or_default()
    );
    Some(command.trim_end().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_newly_opened_alert_notifies() {
        for (json, expected) in [
            (r#"{"alert":"open","priority":"1"}"#, Some(true)),
            (r#"{"alert":"open","alert-duplicate":"true"}"#, Some(false)),
            (r#"{"alert":"acked","priority":"5"}"#, Some(false)),
            (r#"{"alert":"resolved"}"#, Some(false)),
            (r#"{"heartbeat":"success"}"#, Some(false)),
            (r#"{"priority":"5"}"#, None),
        ] {
            assert_eq!(notifies(&Headers::trusted(Some(json))), expected, "{json}");
        }
    }

    #[test]
    fn shorthands_apply_to_the_current_channel() {
        for (op, args, expected) in [
            (Op::Ack, "", Some("alert ack ops")),
            (Op::Ack, "db for=2h", Some("alert ack ops for=2h key=db")),
            (Op::Ack, "dev", Some("alert ack dev")),
            (Op::Ack, "web key=db", Some("alert ack web key=db")),
            (Op::Alert, "resolve #web", Some("alert resolve #web")),
            (Op::Alert, "ack web db", Some("alert ack web key=db")),
            (
                Op::Ack,
                r#"db note="on it""#,
                Some(r#"alert ack ops key=db note="on it""#),
            ),
            (Op::Alert, "open web disk", None),
            (Op::Silence, "2h upgrade", Some("silence ops 2h upgrade")),
            (Op::Silence, "web 2h", None),
            (Op::Silence, "3d off", None),
        ] {
            let line = expand(op, args, "ops", &["dev".to_owned()]);
            let line = line.map(|line| line.split_whitespace().collect::<Vec<_>>().join(" "));
            assert_eq!(line.as_deref(), expected, "{op:?} {args}");
        }
    }
}
