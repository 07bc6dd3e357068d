//! The text form of the replies about contact methods, rotations and escalation policies.
//!
//! Each private function writes the rows of one reply and returns the summary for its `ok` line.

use super::delivery::{format_conditions, status_fields};
use super::rows::{
    RowWriter, field, list_summary, pluralize, quoted, text_if, with_omission_notes,
};
use crate::duration::format_seconds;
use crate::protocol::oncall::{
    ContactInfo, ContactReply, ContactsReply, OncallReply, PoliciesReply, PolicyInfo, PolicyReply,
    RecipientInfo, RotationInfo, RotationReply, RotationsReply, ShiftInfo, StepInfo,
};
use crate::protocol::spec::Seconds;

/// Returns the warning about a rotation that is [unused](RotationInfo::unused).
pub fn unused_rotation(name: &str) -> String {
    format!("rotation {name} pages nobody, because no policy uses it")
}

/// Returns the warning about a policy that is [unused](PolicyInfo::unused).
pub fn unused_policy(name: &str) -> String {
    format!("policy {name} pages nobody, because other policies take all of its alerts")
}

/// Returns the warnings about those of `rotations` and `policies` that are unused.
pub fn unused_warnings(rotations: &[RotationInfo], policies: &[PolicyInfo]) -> Vec<String> {
    let rotations = rotations.iter().filter(|it| it.unused);
    let policies = policies.iter().filter(|it| it.unused);
    let warnings = rotations.map(|it| unused_rotation(&it.name));
    Vec::from_iter(warnings.chain(policies.map(|it| unused_policy(&it.name))))
}

/// Describes which alerts a policy covers, such as `policy ops: ops.> priority=4 repeat=5m`. The
/// result is not escaped.
pub fn policy_heading(policy: &PolicyInfo) -> String {
    let channels = match &policy.channels[..] {
        [] => "every other alert".to_owned(),
        channels => channels.join(","),
    };
    let conditions = format_conditions(&policy.conditions);
    let note = text_if(policy.unused, " (unused)");
    let heading = format!("policy {}{note}: {channels} {conditions}", policy.name);
    heading.trim_end().to_owned()
        + &field("repeat", policy.repeat_s.map(format_seconds))
        + &field("ack_timeout", policy.ack_timeout_s.map(format_seconds))
}

/// Describes when a step starts, such as `after 10m` or `at once, instead of after 10m`.
pub fn step_start(step: &StepInfo) -> String {
    let start = |seconds| match seconds {
        0 => "at once".to_owned(),
        _ => format!("after {}", format_seconds(seconds)),
    };
    if step.starts_s == step.after_s {
        return start(step.after_s);
    }
    format!(
        "{}, instead of {}",
        start(step.starts_s),
        start(step.after_s)
    )
}

/// Describes whom a recipient stands for and how they are paged, such as
/// `ann (rotation:ops) by webpush, sms after 2m`. The result is not escaped.
pub fn recipient_summary(info: &RecipientInfo) -> String {
    let who = match (&info.person, &info.target) {
        (Some(person), _) if info.recipient.starts_with("person:") => person.clone(),
        (Some(name), _) | (None, Some(name)) => format!("{name} ({})", info.recipient),
        (None, None) => info.recipient.clone(),
    };
    if let Some(obstacle) = info.obstacle {
        let error = info.last_error.as_ref().map(|error| format!(" ({error})"));
        return format!(
            "{who} {}{}",
            obstacle.predicate(&who),
            error.unwrap_or_default()
        );
    }
    let methods: Vec<_> = (info.methods.iter())
        .map(|method| match method.starts_s {
            0 => method.kind.clone(),
            seconds => format!("{} after {}", method.kind, format_seconds(seconds)),
        })
        .collect();
    format!("{who} by {}", methods.join(", "))
}

/// Says how the person on call is paged, such as `by mail, sms`.
pub fn reached_by(shift: &ShiftInfo) -> String {
    match &shift.methods[..] {
        [] => "cannot be paged".to_owned(),
        methods => format!("by {}", methods.join(", ")),
    }
}

/// Describes a rotation's order and times, such as `rotation ops: ann bob every=7d from=…`. The
/// result is not escaped.
pub fn rotation_heading(rotation: &RotationInfo) -> String {
    let options = [
        field("every", Some(Seconds(rotation.every_s))),
        field("from", Some(quoted(&rotation.from))),
        field("tz", Some(&rotation.tz)),
        field("hours", rotation.hours.as_deref().map(quoted)),
    ];
    let people = rotation.people.join(" ");
    let note = text_if(rotation.unused, " (unused)");
    format!(
        "rotation {}{note}: {people}{}",
        rotation.name,
        options.concat()
    )
}

pub(super) fn contact(reply: &ContactReply, rows: &mut RowWriter<'_>) -> String {
    let id = reply.contact.id;
    if let Some(secret) = &reply.secret {
        rows.row(&format!("secret: {secret} (shown only once)"));
    }
    if let Some(url) = &reply.topic_url {
        rows.row(&format!(
            "open this on your phone, and keep it secret: {url}"
        ));
    }
    if reply.code_sent {
        rows.row(&format!(
            "enter the code that was sent: contact verify {id} CODE"
        ));
    }
    rows.feedback(&reply.feedback)
}

pub(super) fn contacts(list: &ContactsReply, rows: &mut RowWriter<'_>) -> String {
    for contact in &list.contacts {
        rows.row(&contact_row(contact, rows));
    }
    list_summary(&list.contacts, "contact method", list.truncated, &[])
}

fn contact_row(contact: &ContactInfo, rows: &RowWriter<'_>) -> String {
    let after = (contact.after_s > 0).then(|| format_seconds(contact.after_s));
    format!(
        "{} {} -> {} {}{}{}{}{}",
        contact.id,
        contact.person,
        contact.target,
        contact.status.state,
        field("label", contact.label.as_deref().map(quoted)),
        field("after", after),
        field("added_by", contact.added_by.as_deref().map(quoted)),
        status_fields(&contact.conditions, &contact.status, rows)
    )
}

pub(super) fn rotation(reply: &RotationReply, rows: &mut RowWriter<'_>) -> String {
    rotation_rows(&reply.rotation, rows);
    rows.feedback(&reply.feedback)
}

pub(super) fn rotations(list: &RotationsReply, rows: &mut RowWriter<'_>) -> String {
    for rotation in &list.rotations {
        rotation_rows(rotation, rows);
    }
    rows.feedback(&list.feedback);
    list_summary(&list.rotations, "rotation", list.truncated, &[])
}

fn rotation_rows(rotation: &RotationInfo, rows: &mut RowWriter<'_>) {
    let applies = rows.time_field("applies", rotation.applies_at);
    rows.row(&(rotation_heading(rotation) + &applies));
    for shift in &rotation.shifts {
        let methods = reached_by(shift);
        let origin = field("override", shift.override_id);
        let (start, end) = (rows.time(shift.start), rows.time(shift.end));
        rows.row(&format!(
            "  {start} to {end} {} {methods}{origin}",
            shift.person
        ));
    }
}

pub(super) fn policy(reply: &PolicyReply, rows: &mut RowWriter<'_>) -> String {
    policy_rows(&reply.policy, rows);
    for secret in &reply.secrets {
        rows.row(&format!("secret: {secret} (shown only once)"));
    }
    rows.feedback(&reply.feedback)
}

pub(super) fn policies(list: &PoliciesReply, rows: &mut RowWriter<'_>) -> String {
    for policy in &list.policies {
        policy_rows(policy, rows);
    }
    list_summary(&list.policies, "escalation policy", list.truncated, &[])
}

fn policy_rows(policy: &PolicyInfo, rows: &mut RowWriter<'_>) {
    rows.row(&policy_heading(policy));
    for (number, step) in (1..).zip(&policy.steps) {
        let recipients: Vec<_> = step.recipients.iter().map(recipient_summary).collect();
        rows.row(&format!(
            "  {number}. {}: {}",
            step_start(step),
            recipients.join("; ")
        ));
    }
}

pub(super) fn oncall(reply: &OncallReply, rows: &mut RowWriter<'_>) -> String {
    for rotation in &reply.rotations {
        rotation_rows(rotation, rows);
    }
    for policy in &reply.policies {
        policy_rows(policy, rows);
    }
    if reply.policies.is_empty() {
        rows.row("no policy pages for this priority");
    }
    if let Some(until) = reply.silenced_until {
        let until = rows.time(until);
        rows.warning(Some(&format!("the channel is silenced until {until}")));
    }
    let mut problems = unused_warnings(&reply.rotations, &reply.policies);
    for problem in &reply.problems {
        problems.push(problem.describe(rows.format_time));
    }
    for problem in &problems {
        rows.row(&format!("problem: {problem}"));
    }
    let problems = pluralize(problems.len(), "problem");
    with_omission_notes(
        format!("{problems} in the next two weeks"),
        reply.truncated,
        &[],
    )
}
