//! The `policy` command.

use super::rotations::{self, find_rotation};
use super::specs;
use super::{Viewer, problem_warnings};
use crate::context::{OwnedCall, Result, SqlResult};
use crate::paging::change::{Draft, change, summarize_changes};
use crate::paging::delivery::commands::targets;
use crate::paging::delivery::db::destinations::{Definition, DestinationId};
use crate::paging::delivery::{DeliveryTable, Purpose};
use crate::paging::oncall::forecast::example_channel;
use crate::paging::oncall::policy::{DEFAULT_POLICY, Policy, PolicyStep, Recipient};
use crate::paging::oncall::validate_name;
use crate::paging::time::check_plausible;
use crate::paging::{arguments, lists};
use hubbub_net::rt;
use hubbub_shared::datetime::{Tense, When};
use hubbub_shared::encoding::json;
use hubbub_shared::message::alert::DEFAULT_ALERT_PRIORITY;
use hubbub_shared::names::{HUB_ALERTS, Pattern, is_system_channel, quote};
use hubbub_shared::protocol::command::{Command, Value};
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::limits::{
    MAX_FIRST_PAGE_DELAY, MAX_POLICIES, MAX_POLICY_ITEMS, MIN_ALERT_REPEAT,
};
use hubbub_shared::protocol::oncall::PolicyReply;
use hubbub_shared::protocol::reply::{Done, Reply};
use hubbub_shared::protocol::spec::{PolicySpec, Spec, split_step};
use hubbub_shared::zone::ClientZone;
use hubbub_shared::{Op, clock};
use serde::Deserialize;
use serde_json::value::RawValue;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

/// The longest delay of a step, and the longest interval of repeats.
const MAX_DELAY: Duration = Duration::from_secs(86_400);
/// The bounds of a fixed interval of repeats.
const REPEATS: RangeInclusive<Duration> = MIN_ALERT_REPEAT..=MAX_DELAY;
/// The bounds of an acknowledgment timeout.
const ACK_TIMEOUTS: RangeInclusive<Duration> = MIN_ALERT_REPEAT..=Duration::from_secs(30 * 86_400);

/// The number of commands in `assume` that suffices to replace all rotations and policies.
const MAX_ASSUMED: usize = 5 * MAX_POLICIES;

/// The alert for which `policy set` shows whom the policy would page.
#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct Preview {
    channel: Option<String>,
    priority: Option<u8>,
    at: Option<String>,
}

pub(crate) async fn policy(call: Arc<OwnedCall>) -> Result<Reply> {
    let command = &call.command();
    let action = command.choice("action", &["set", "delete", "test"])?;
    let is_dry_run = arguments::dry_run(command, action != Some("test"))?;
    match action {
        Some("set") => set_and_describe(&call, is_dry_run).await,
        Some("delete") => {
            let deleted = change(&call, is_dry_run, |it| delete(it, &it.call.command()));
            Ok(deleted.await?.into_reply())
        }
        _ => test(&call).await,
    }
}

async fn set_and_describe(call: &Arc<OwnedCall>, is_dry_run: bool) -> Result<Reply> {
    let command = &call.command();
    let preview: Preview = match command.value("preview") {
        Some(Value::Json(json)) if is_dry_run => serde_json::from_str(json).map_err(|_| {
            ProtocolError::bad_argument(
                r#"preview must be an object such as {"channel":"ops","priority":4}"#,
            )
        })?,
        _ => Preview::default(),
    };
    let preview_at = match preview.at {
        Some(text) => {
            let when: When = text.parse()?;
            let zone = call.caller.zone.clone();
            let now = clock::timestamp();
            let at = rt::unblock(move || when.resolve(now, Tense::Present, || zone.rules()));
            Some(check_plausible(at.await?)?)
        }
        None => None,
    };
    let old_table = call.server.delivery.table();
    let changed = change(call, is_dry_run, |draft| {
        run_assumed(draft)?;
        set(draft, &draft.call.command())
    });
    let changed = changed.await?;

    let name = command.required("name")?;
    let table = &changed.table;
    let viewer = Viewer::new(call, table, &changed.observations, changed.now)?;
    let policy = find_policy(table, &name)?;
    let channel = match &preview.channel {
        Some(pattern) => example_channel(pattern),
        None => viewer.sample_channel(policy),
    };
    let priority = preview.priority.unwrap_or(policy.typical_priority());
    let at = preview_at.unwrap_or(changed.now);
    let followed = table.policies.select(&channel, priority, at);
    let (changes, secrets) = changed.value;
    let problems = viewer.problems(&changed.forecast, &[policy]);
    // The warnings about the change cover all policies, but name only the problems that are new.
    let mut warnings = changed.warnings;
    for warning in problem_warnings(problems.clone(), &call.caller.zone) {
        if !warnings.contains(&warning) && !command.has("assume") {
            warnings.push(warning);
        }
    }
    let kept = old_table.policies.get(&name).and_then(|old| {
        let old = specs::of_policy_for_people(old, &old_table);
        specs::of_policy_for_people(policy, table).kept_from(&old, command)
    });
    Ok(Reply::Policy(Box::new(PolicyReply {
        feedback: summarize_changes(&changes, kept, is_dry_run).with(warnings),
        policy: viewer.policy(policy, Some(&channel), Some(priority), at),
        changes,
        dry_run: is_dry_run,
        follows: followed.map(|policy| policy.name.clone()),
        problems,
        secrets: if is_dry_run { Vec::new() } else { secrets },
    })))
}

/// Runs the commands in the argument `assume` before a dry run, whose warning then describes the
/// effect of them all.
fn run_assumed(draft: &mut Draft<'_>) -> SqlResult<()> {
    let Some(Value::Json(list)) = draft.call.command().value("assume") else {
        return Ok(());
    };
    let invalid = || {
        ProtocolError::bad_argument(
            "assume needs dry_run, and an array of commands that set or delete rotations or policies",
        )
    };
    let commands: Vec<&RawValue> = serde_json::from_str(list).map_err(|_| invalid())?;
    if !draft.is_dry_run || commands.len() > MAX_ASSUMED {
        return Err(invalid().into());
    }
    for text in commands {
        let command = &json::parse(text.get()).map_err(|_| invalid())?;
        if !matches!(command.spec.op, Op::Rotation | Op::Policy) {
            return Err(invalid().into());
        }
        match (
            command.spec.op,
            command.choice("action", &["set", "delete"])?,
        ) {
            (Op::Rotation, Some("set")) => rotations::set(draft, command).map(drop)?,
            (Op::Rotation, _) => rotations::delete(draft, command).map(drop)?,
            (_, Some("set")) => set(draft, command).map(drop)?,
            _ => delete(draft, command).map(drop)?,
        }
    }
    Ok(())
}

fn find_policy<'a>(table: &'a DeliveryTable, name: &str) -> Result<&'a Policy> {
    table.policies.get(name).ok_or_else(|| {
        ProtocolError::bad_argument(format!("there is no policy named {}", quote(name)))
    })
}

/// Creates a policy, or changes the options that the command specifies. Returns the changes, and
/// the secrets of new webhooks.
fn set(draft: &mut Draft<'_>, command: &Command<'_>) -> SqlResult<(Vec<String>, Vec<String>)> {
    let name = command.required("name")?;
    let old = draft.table.policies.get(validate_name(&name)?).cloned();
    if old.is_none() && draft.table.policies.iter().count() >= MAX_POLICIES {
        let message =
            format!("the hub has reached its limit of {MAX_POLICIES} escalation policies");
        return Err(ProtocolError::new(Code::TooMany, message).into());
    }
    let mut policy = match &old {
        Some(old) if command.flag("replace")? != Some(true) => old.clone(),
        _ => Policy {
            name: old.as_ref().map_or(&*name, |old| &old.name).to_owned(),
            steps: Vec::new(),
            ..Policy::default()
        },
    };
    let spec = specs::of_policy(&policy).patched(command)?;
    apply_options(command, &spec, &draft.call.caller.zone, &mut policy)?;

    let mut parser = StepParser {
        draft,
        new_targets: Vec::new(),
    };
    // Steps that are kept go on naming the same accounts, even deleted ones.
    if !command.words("steps")?.is_empty() {
        policy.steps = parser.parse_steps(&spec.steps)?;
    }
    let new_targets = parser.new_targets;
    check(&policy)?;
    draft.reserve(new_targets.len())?;

    for (index, definition) in (1..).zip(new_targets) {
        let id = draft.put_destination(None, definition)?;
        for recipient in policy.steps.iter_mut().flat_map(|it| &mut it.recipients) {
            if *recipient == Recipient::Target(-index) {
                *recipient = Recipient::Target(id);
            }
        }
    }

    let spec = specs::of_policy_for_people(&policy, &draft.table);
    let old_spec = old
        .as_ref()
        .map(|old| specs::of_policy_for_people(old, &draft.table));
    let mut changes = match &old_spec {
        Some(old_spec) => spec.changes_from(old_spec),
        None => vec![format!("created policy {name}")],
    };
    if let (Some(old), Some(old_spec)) = (&old, &old_spec)
        && (changes.is_empty() && *old != policy
            || old.steps != policy.steps && old_spec.steps == spec.steps)
    {
        changes.push("replaced recipients with new ones of the same names".to_owned());
    }
    for id in policy.targets() {
        if let Some(stored) = draft.table.get(id).cloned()
            && stored.definition.is_ended
        {
            draft.enable(&stored)?;
            changes.push(format!("enabled {} again", stored.target.masked()));
        }
    }
    if !changes.is_empty() {
        let steps = spec.steps.join(" ");
        let channels = policy.patterns().join(",");
        let entry = format!("{}; pages {steps} for {channels}", changes.join("; "));
        draft.put_policy(&name, Some(policy), &entry)?;
    }
    let describe = |(target, secret): &(String, String)| format!("{target} {secret}");
    Ok((changes, draft.new_secrets.iter().map(describe).collect()))
}

/// Gives `policy` the options of `spec`, except for its steps.
fn apply_options(
    command: &Command<'_>,
    spec: &PolicySpec,
    zone: &ClientZone,
    policy: &mut Policy,
) -> Result<()> {
    let channels = spec.channels.iter().flat_map(|text| text.split(','));
    policy.channels = channels
        .map(|text| Pattern::parse(text.trim()))
        .collect::<Result<_>>()?;
    let (hours, tz) = (spec.hours.clone(), spec.tz.clone());
    policy.filter = arguments::filter(command, spec.priority, hours, tz, zone)?;
    policy.repeat_s = arguments::seconds_within("repeat", spec.repeat, REPEATS)?;
    policy.ack_timeout_s =
        arguments::seconds_within("ack_timeout", spec.ack_timeout, ACK_TIMEOUTS)?;
    Ok(())
}

/// Checks the rules that concern a policy as a whole.
fn check(policy: &Policy) -> Result<()> {
    let channels = &policy.channels;
    let steps = &policy.steps;
    let is_default = policy.name == DEFAULT_POLICY;
    let is_reserved =
        |pattern: &Pattern| is_system_channel(pattern.as_str()) && pattern.as_str() != HUB_ALERTS;

    let is_filtered =
        policy.filter.has_hours() || policy.filter.min_priority() > DEFAULT_ALERT_PRIORITY;

    let problem = if is_default && (!channels.is_empty() || is_filtered) {
        "the default policy covers all channels at all hours, from priority high or lower; give a narrower policy another name".to_owned()
    } else if !is_default && channels.is_empty() || steps.is_empty() {
        "a policy needs channels, such as ops.*, and at least one step".to_owned()
    } else if channels.iter().any(is_reserved) {
        format!("channels that start with $ have no alerts, except for {HUB_ALERTS}")
    } else if steps.len().max(channels.len()) > MAX_POLICY_ITEMS {
        format!("a policy may have {MAX_POLICY_ITEMS} channels, and as many steps")
    } else if steps[0].after_s > MAX_FIRST_PAGE_DELAY.as_secs() {
        "the first step must start within an hour".to_owned()
    } else if !steps.is_sorted_by(|step, next| step.after_s < next.after_s) {
        "each step needs a longer delay than the one before, counted from the start, as in 10m=person:ann,admins".to_owned()
    } else {
        return Ok(());
    };
    Err(ProtocolError::bad_argument(problem))
}

/// Parses steps without writing anything.
struct StepParser<'a, 'b> {
    draft: &'a Draft<'b>,
    /// The outside targets that are not stored yet. The first has the placeholder id -1, and so on.
    new_targets: Vec<Definition>,
}

impl StepParser<'_, '_> {
    fn parse_steps(&mut self, texts: &[String]) -> Result<Vec<PolicyStep>> {
        let mut steps = Vec::new();
        // One more than the limit suffices for the error.
        for text in texts.iter().take(MAX_POLICY_ITEMS + 1) {
            let (delay, recipients) = split_step(text);
            let recipients = Vec::from_iter(recipients);
            let delay = delay.strip_suffix('=').unwrap_or("0s");
            let after_s =
                arguments::parse_seconds("a step's delay", delay, Duration::ZERO..=MAX_DELAY)?;
            let mut step = PolicyStep {
                after_s,
                recipients: Vec::new(),
            };
            if recipients.len() > MAX_POLICY_ITEMS {
                let message = format!("a step may have {MAX_POLICY_ITEMS} recipients");
                return Err(ProtocolError::bad_argument(message));
            }
            for text in recipients {
                let recipient = self.parse_recipient(text)?;
                if !step.recipients.contains(&recipient) {
                    step.recipients.push(recipient);
                }
            }
            steps.push(step);
        }
        Ok(steps)
    }

    fn parse_recipient(&mut self, text: &str) -> Result<Recipient> {
        let Draft { call, table, .. } = self.draft;
        let rotation = |name: &str| find_rotation(table, name).map(|it| it.name.clone());
        let all = table.destinations();
        let mut stored = all.filter(|it| it.purpose == Purpose::PolicyTarget);
        match text.split_once(':') {
            None if text == "admins" => Ok(Recipient::Admins),
            Some(("person", name)) => arguments::person(call, name).map(Recipient::Person),
            Some(("rotation", name)) => match name.strip_suffix("+1") {
                Some(name) => rotation(name).map(Recipient::NextOnCall),
                None => rotation(name).map(Recipient::OnCall),
            },
            Some(("target", id)) => {
                let found = stored.find(|it| id.parse() == Ok(it.id));
                let unknown =
                    || ProtocolError::bad_argument("no policy has that target; give its address");
                found.map(|it| Recipient::Target(it.id)).ok_or_else(unknown)
            }
            None if rotation(text.trim_end_matches("+1")).is_ok() => Err(
                ProtocolError::bad_argument(format!("write a rotation as rotation:{text}")),
            ),
            None if arguments::account(call, text).is_ok() => Err(ProtocolError::bad_argument(
                format!("write an account as person:{text}"),
            )),
            None if text != "ntfy-ios"
                && !text.contains('@')
                && !arguments::is_phone_number(text) =>
            {
                Err(ProtocolError::bad_argument(
                    "a recipient is person:NAME, rotation:NAME, rotation:NAME+1, admins or an outside target \
                 such as https://example.org/hook, in which a comma must be written as %2C",
                ))
            }
            _ => {
                let target = targets::parse_outside(call, text)?;
                if let Some(found) = stored.find(|it| it.definition.target == text) {
                    return Ok(Recipient::Target(found.id));
                }
                let new = self.draft.define(text, &target);
                let pending = &mut self.new_targets;
                let known = pending
                    .iter()
                    .position(|it| it.fingerprint == new.fingerprint);
                let index = known.unwrap_or(pending.len());
                if known.is_none() {
                    pending.push(new);
                }
                Ok(Recipient::Target(-1 - index as DestinationId))
            }
        }
    }
}

/// Deletes a policy. The default policy is reset to paging the admins instead.
fn delete(draft: &mut Draft<'_>, command: &Command<'_>) -> SqlResult<Done> {
    let name = command.required("name")?;
    if let Err(missing) = find_policy(&draft.table, &name) {
        return Ok(lists::nothing_deleted(missing));
    }
    draft.put_policy(&name, None, "deleted")?;
    Ok(draft.deleted(&format!("policy {name}")))
}

/// Tests a policy's outside targets.
async fn test(call: &Arc<OwnedCall>) -> Result<Reply> {
    let name = call.command().required("name")?;
    let table = call.server.delivery.table();
    let policy = find_policy(&table, &name)?;
    let used = table.destinations().filter(|it| policy.uses_target(it.id));
    let used: Vec<_> = used.cloned().collect();
    if used.is_empty() {
        let message =
            "the policy has no outside target; to test a person, test their contact methods";
        return Err(ProtocolError::bad_argument(message));
    }
    targets::test(call, used).await
}
