//! What the hub says in its reply to the `alert` command.

use hubbub_shared::encoding::text::{pluralize, shell_word};
use hubbub_shared::message::alert::AlertState;
use hubbub_shared::names::display_name;
use hubbub_shared::protocol::delivery::{AlertReply, PagingStatus};
use hubbub_shared::protocol::feedback::{Feedback, Warning, WarningCode};
use hubbub_shared::zone::ClientZone;

/// The action of an `alert` command.
#[derive(Clone, Copy)]
pub(super) enum AlertAction {
    /// Requests this state.
    Set(AlertState),
    Escalate,
    Note,
}

/// Returns the feedback for a `reply` that has none yet, with times in `zone`.
pub(super) fn compose(action: AlertAction, reply: &AlertReply, zone: &ClientZone) -> Feedback {
    let alert = &reply.alert;
    let name = match alert.question {
        Some(_) => format!("question {}", alert.id),
        None => format!("alert {} in {}", alert.key, alert.channel),
    };
    match action {
        AlertAction::Set(AlertState::Open) => {
            Feedback::new(describe_report(&name, reply)).with(warn_if_unnoticed(reply, zone))
        }
        AlertAction::Note => Feedback::new(format!("added a note to {name}")),
        AlertAction::Set(_) | AlertAction::Escalate => {
            let warning = alert.successor_id.map(|id| {
                let message = format!("a new alert is open, with the ID {id}");
                WarningCode::Remains.saying(message)
            });
            Feedback::new(describe_change(&name, reply, zone)).with(warning)
        }
    }
}

fn describe_report(name: &str, reply: &AlertReply) -> String {
    let alert = &reply.alert;
    match (&alert.acked_by, alert.count) {
        (Some(_), 1) if alert.state == AlertState::Acked => {
            format!("{name} has fired again, and is still snoozed")
        }
        (Some(by), count) if alert.state == AlertState::Acked => {
            format!("{name} is already acknowledged by {by} (count {count})")
        }
        (_, count) if reply.duplicate => format!("{name} is already open (count {count})"),
        (_, count @ 2..) => format!("reported news about {name} (count {count})"),
        _ => format!(
            "opened {name}, {}, {} of its policy and routes",
            pluralize(reply.subscribers, "subscriber"),
            pluralize(reply.targets, "target")
        ),
    }
}

fn describe_change(name: &str, reply: &AlertReply, zone: &ClientZone) -> String {
    let alert = &reply.alert;
    let (state, by) = match alert.state {
        AlertState::Open => ("escalated, and open until somebody acknowledges it", None),
        AlertState::Acked => ("acknowledged", alert.acked_by.as_deref()),
        AlertState::Resolved if let Some(question) = &alert.question => match question.answer {
            Some(_) => ("answered", alert.resolved_by.as_deref()),
            None => ("withdrawn", alert.resolved_by.as_deref()),
        },
        AlertState::Resolved => ("resolved", alert.resolved_by.as_deref()),
    };
    let already = if reply.duplicate { "was already " } else { "" };
    let mut text = format!("{name} {already}{state}");
    if let Some(by) = by {
        text += &format!(" by {}", display_name(by));
    }
    if alert.state == AlertState::Acked {
        if let Some(until) = &alert.acked_until {
            text += &format!("; it reopens on {}", zone.readable(*until));
        }
        if !alert.mine && !reply.duplicate {
            text += "; it is not yours, so whoever it was paging is told";
        }
    }
    text
}

fn warn_if_unnoticed(reply: &AlertReply, zone: &ClientZone) -> Vec<Warning> {
    let alert = &reply.alert;
    let channel = &alert.channel;
    let mut warnings = Vec::new();
    if alert.state != AlertState::Open {
        return warnings;
    }

    let pages_nobody = |message: String| {
        let hint = format!("see hubbub oncall {}", shell_word(channel));
        WarningCode::PagesNobody.saying(message).with_hint(hint)
    };
    if reply.subscribers == 0 && reply.targets == 0 {
        warnings.push(pages_nobody(format!(
            "{channel} has no subscriber, and neither a policy nor a route leads to a target at \
             this priority, so nobody is notified"
        )));
    } else if reply.targets > 0 && alert.paging == Some(PagingStatus::Nobody) {
        warnings.push(pages_nobody("the alert pages nobody".to_owned()));
    }
    if let Some(until) = &alert.silenced_until {
        let until = zone.readable(*until);
        let message = format!("{channel} is silenced; its pages and routes resume on {until}");
        warnings.push(WarningCode::Silence.saying(message));
    }
    warnings
}
