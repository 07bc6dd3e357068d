//! The `oncall` and `policies` commands, and what a caller may see of policies and rotations.

pub(crate) mod policies;
pub(crate) mod policy_warnings;
pub(crate) mod rotations;
mod specs;

use super::coverage::{Coverage, Reach};
use super::forecast::{Forecast, Observations, example_channel, is_shadowed};
use super::policy::{Policy, Recipient};
use super::rotation::{Rotation, Shift};
use crate::context::{OwnedCall, Result, optional_pattern};
use crate::paging::delivery::DeliveryTable;
use crate::paging::time::{Filter, TimeSpec};
use crate::paging::{arguments, lists};
use hubbub_auth::{AccessControl, Visibility};
use hubbub_broker::{AccountId, Login};
use hubbub_shared::message::alert::DEFAULT_ALERT_PRIORITY;
use hubbub_shared::names::{Pattern, fold_case};
use hubbub_shared::protocol::access::{Permission, SubjectKind};
use hubbub_shared::protocol::error::{DenialReason, ProtocolError};
use hubbub_shared::protocol::feedback::{Warning, WarningCode};
use hubbub_shared::protocol::oncall::{
    CoverageProblem, Impact, MethodInfo, OncallReply, OverrideInfo, PoliciesReply, PolicyInfo,
    RecipientInfo, RotationInfo, ShiftInfo, StepInfo,
};
use hubbub_shared::protocol::reply::Reply;
use hubbub_shared::zone::ClientZone;
use hubbub_shared::{Timestamp, clock};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The maximum number of problems of which a reply warns.
const MAX_WARNINGS: usize = 5;

pub(crate) async fn policies(call: Arc<OwnedCall>) -> Result<Reply> {
    let max_bytes = lists::max_bytes(&call.caller)?;
    let list = view(&call, move |viewer| {
        let all = viewer.coverage.table.policies.iter();
        let describe = |policy| viewer.policy(policy, None, None, viewer.now);
        let visible = all.filter(|it| viewer.may_see_policy(it));
        let mut policies = visible.map(describe).collect();
        Ok(PoliciesReply {
            truncated: lists::truncate(&mut policies, max_bytes),
            policies,
        })
    });
    list.await.map(Reply::Policies)
}

pub(crate) async fn oncall(call: Arc<OwnedCall>) -> Result<Reply> {
    let command = &call.command();
    let pattern = optional_pattern(command, "channel")?;
    if let Some(pattern) = &pattern {
        call.authorize(Permission::Read, pattern.as_str())?;
    }
    let channel = pattern.map(|pattern| example_channel(pattern.as_str()));
    let priority = arguments::priority(command)?;
    let max_bytes = lists::max_bytes(&call.caller)? / 3;

    let read = view(&call, move |viewer| {
        describe(viewer, channel.as_deref(), priority)
    });
    let mut reply = read.await?;
    reply.truncated = lists::truncate(&mut reply.policies, max_bytes)
        | lists::truncate(&mut reply.rotations, max_bytes)
        | lists::truncate(&mut reply.problems, max_bytes);
    Ok(Reply::Oncall(Box::new(reply)))
}

/// Runs `work` with the caller's view of the current table. The reader thread keeps a long list from
/// delaying other clients.
pub(crate) async fn view<T: Send + 'static>(
    call: &Arc<OwnedCall>,
    work: impl FnOnce(&Viewer<'_>) -> Result<T> + Send + 'static,
) -> Result<T> {
    let read = call.query(move |sql, call| {
        let table = call.server.delivery.current_table(sql)?;
        let observations = Observations::load(sql, &call.server.access)?;
        let viewer = Viewer::new(call, &table, &observations, clock::timestamp());
        Ok(viewer.and_then(|viewer| work(&viewer)))
    });
    read.await?
}

/// Describes the policy of an alert in `channel`, or else all policies.
fn describe(
    viewer: &Viewer<'_>,
    channel: Option<&str>,
    priority: Option<u8>,
) -> Result<OncallReply> {
    let Viewer { call, now, .. } = *viewer;
    let table = viewer.coverage.table;
    let at = arguments::time(&call.command(), "at", &call.caller.zone, now)?;

    let mut policies = Vec::from_iter(table.policies.iter());
    let mut relevant = policies.clone();
    let mut rotations = Vec::from_iter(table.rotations.values());
    if let Some(channel) = channel {
        let priority = priority.unwrap_or(DEFAULT_ALERT_PRIORITY);
        let selected = table.policies.select(channel, priority, at);
        policies = Vec::from_iter(selected);
        rotations.retain(|rotation| selected.is_some_and(|it| it.uses_rotation(&rotation.name)));

        // At other times or priorities, the channel follows other policies.
        let matches = |policy: &Policy| policy.matching_pattern(channel).is_some();
        let takes_all = |policy: &Policy| matches(policy) && policy.filter == Filter::default();
        let has_default = !table.policies.iter().any(takes_all);
        relevant.retain(|it| {
            selected == Some(it) || matches(it) || has_default && it.channels.is_empty()
        });
    } else {
        policies.retain(|policy| viewer.may_see_policy(policy));
        relevant.clone_from(&policies);
    }

    let describe_policy = |policy| viewer.policy(policy, channel, priority, at);
    let describe_rotation = |rotation: &Rotation| {
        let current = rotation.shifts(at..at);
        viewer.rotation(rotation, current.chain(rotation.next_shift(at)))
    };
    let forecast = Forecast::new(table, &call.server.access, viewer.observations, now);
    let silenced_until = channel.and_then(|channel| table.silenced_until(channel, at));
    Ok(OncallReply {
        at,
        policies: policies.into_iter().map(describe_policy).collect(),
        rotations: rotations.into_iter().map(describe_rotation).collect(),
        problems: viewer.problems(&forecast, &relevant),
        silenced_until,
        truncated: false,
    })
}

/// Returns the warnings for somebody whose change has reduced coverage from `before` to `after`.
pub(crate) fn reduction_warnings(
    access: &Arc<AccessControl>,
    login: Option<Arc<Login>>,
    zone: &ClientZone,
    before: &Forecast,
    after: &Forecast,
) -> Vec<Warning> {
    let visibility = Visibility::new(access, login.clone());
    let reductions = after.reductions(before);
    let problems = reductions
        .filter(|problem| may_see_channel(access, login.as_deref(), &problem.channel))
        .map(|problem| redact(problem, &visibility));
    let mut visible = problem_warnings(problems, zone);
    let mut warnings = Vec::from_iter(visible.by_ref().take(MAX_WARNINGS));
    if visible.next().is_some() {
        let warning = WarningCode::Incomplete.saying("there are more gaps in the coverage");
        warnings.push(warning.with_hint("hubbub oncall lists them"));
    }
    warnings
}

/// Describes problems. If nobody is paged, several steps can lead to one sentence, which is said once.
fn problem_warnings(
    problems: impl IntoIterator<Item = CoverageProblem>,
    zone: &ClientZone,
) -> impl Iterator<Item = Warning> {
    let mut said = BTreeSet::new();
    let warnings = problems.into_iter().map(|it| problem_warning(&it, zone));
    warnings.filter(move |warning| said.insert(warning.message.clone()))
}

/// Describes a problem, with its times in `zone`.
fn problem_warning(problem: &CoverageProblem, zone: &ClientZone) -> Warning {
    let code = match problem.impact {
        Impact::NobodyPaged => WarningCode::PagesNobody,
        Impact::RecipientSkipped | Impact::StepSkipped => WarningCode::Coverage,
    };
    code.saying(problem.describe(|at| zone.readable(at)))
}

/// Returns `true` if `login` may read a channel, or some of those that a pattern matches.
fn may_see_channel(access: &AccessControl, login: Option<&Login>, pattern: &str) -> bool {
    if pattern.contains(['*', '>']) {
        access.is_open() || access.may_read_some_channels(login, pattern)
    } else {
        access.allows(login, Permission::Read, SubjectKind::Channel, pattern)
    }
}

fn redact(mut problem: CoverageProblem, visibility: &Visibility) -> CoverageProblem {
    visibility.redact_names(&mut problem.person);
    if let Some(person) = &problem.person
        && problem.recipient.starts_with(SubjectKind::Person.prefix())
    {
        problem.recipient = SubjectKind::Person.qualify(person);
    }
    problem
}

/// Describes policies and rotations for one caller. Only admins see addresses, and nobody sees the
/// names of channels or people that are hidden from them.
pub(crate) struct Viewer<'a> {
    pub call: &'a OwnedCall,
    visibility: Visibility,
    pub coverage: Coverage<'a>,
    observations: &'a Observations,
    pub now: Timestamp,
}

impl<'a> Viewer<'a> {
    /// Fails with `not-allowed` for an anonymous client of a hub with accounts.
    pub(crate) fn new(
        call: &'a OwnedCall,
        table: &'a DeliveryTable,
        observations: &'a Observations,
        now: Timestamp,
    ) -> Result<Viewer<'a>> {
        let access = &call.server.access;
        if !call.caller.is_authenticated() && access.has_accounts() {
            let message = "log in to see who is on call";
            return Err(ProtocolError::denied(DenialReason::LoginRequired, message));
        }
        let mut coverage = Coverage::new(table, access);
        coverage.failing.extend(observations.failing.keys());
        Ok(Viewer {
            call,
            visibility: call.visibility(),
            coverage,
            observations,
            now,
        })
    }

    /// Returns an example of a channel that matches the policy's first visible pattern.
    pub(crate) fn sample_channel(&self, policy: &Policy) -> String {
        example_channel(self.channels(policy).next().unwrap_or(">"))
    }

    /// Describes whom `policy` would page for an alert at the time `at`. The channel and the
    /// priority default to ones that are typical of the policy.
    pub(crate) fn policy(
        &self,
        policy: &'a Policy,
        channel: Option<&str>,
        priority: Option<u8>,
        at: Timestamp,
    ) -> PolicyInfo {
        let channel = channel.map_or_else(|| self.sample_channel(policy), str::to_owned);
        let priority = priority.unwrap_or(policy.typical_priority());
        let steps = self.coverage.steps(policy, &channel, priority, at);
        let steps = steps.iter().map(|step| StepInfo {
            after_s: step.after_s,
            starts_s: step.starts_s,
            waits_until: step.waits_until,
            recipients: step.reaches.iter().map(|it| self.recipient(it)).collect(),
        });
        PolicyInfo {
            name: policy.name.clone(),
            channels: self.channels(policy).map(Into::into).collect(),
            conditions: policy.filter.conditions(),
            repeat_s: policy.repeat_s,
            ack_timeout_s: policy.ack_timeout_s,
            spec: self.call.is_admin().then(|| specs::of_policy(policy)),
            steps: steps.collect(),
            unused: is_shadowed(self.coverage.table, policy, self.now),
        }
    }

    /// Describes a rotation with some of its `shifts`.
    pub(crate) fn rotation<'r>(
        &self,
        rotation: &Rotation,
        shifts: impl Iterator<Item = Shift<'r>>,
    ) -> RotationInfo {
        let (schedule, applies_at) = rotation.schedule();
        let shifts = shifts.filter_map(|shift| {
            let scheduled = shift
                .override_id
                .and_then(|_| rotation.scheduled_at(shift.period.start).person);
            Some(ShiftInfo {
                person: self.name(shift.person?),
                start: shift.period.start,
                end: shift.period.end,
                methods: self.method_kinds(shift.person?),
                override_id: shift.override_id,
                replaces: scheduled.map(|person| self.name(person)),
            })
        });
        let overrides = rotation.overrides(self.now).map(|it| OverrideInfo {
            id: it.id,
            person: self.name(&it.person),
            start: it.period.start,
            end: it.period.end,
            keeps_hours: it.keeps_hours,
        });
        let policies = &self.coverage.table.policies;
        RotationInfo {
            name: rotation.name.clone(),
            people: schedule.people.iter().map(|it| self.name(it)).collect(),
            every_s: schedule.every_s,
            from: schedule.from.to_string(),
            start: TimeSpec::Once(rotation.start()).to_string(),
            tz: schedule.zone.name().to_owned(),
            hours: schedule.hours.map(|hours| hours.to_string()),
            spec: self.call.is_admin().then(|| specs::of_rotation(rotation)),
            applies_at: (applies_at > self.now).then_some(applies_at),
            shifts: shifts.collect(),
            overrides: overrides.collect(),
            unused: policies.user_of(&rotation.name).is_none(),
        }
    }

    /// Returns the visible problems of `policies`, worst first.
    pub(crate) fn problems(
        &self,
        forecast: &Forecast,
        policies: &[&Policy],
    ) -> Vec<CoverageProblem> {
        let is_visible = |problem: &CoverageProblem| {
            policies.iter().any(|policy| policy.name == problem.policy)
                && self.may_see(&problem.channel)
        };
        let visible = forecast.problems().filter(is_visible);
        visible.map(|it| redact(it, &self.visibility)).collect()
    }

    fn may_see(&self, pattern: &str) -> bool {
        may_see_channel(&self.call.server.access, self.call.login(), pattern)
    }

    fn may_see_policy(&self, policy: &Policy) -> bool {
        policy.channels.is_empty() || self.channels(policy).next().is_some()
    }

    fn channels<'p>(&self, policy: &'p Policy) -> impl Iterator<Item = &'p str> {
        let patterns = policy.channels.iter().map(Pattern::as_str);
        patterns.filter(|pattern| self.may_see(pattern))
    }

    fn name(&self, account: &AccountId) -> String {
        let mut name = account.name.to_string();
        self.visibility.redact_names([&mut name]);
        name
    }

    /// Returns the distinct types of an account's working contact methods, in the order of their use.
    fn method_kinds(&self, account: &AccountId) -> Vec<String> {
        let cache = self.coverage.access.cache();
        let exists = cache.account(&account.name).map(|it| it.serial) == Some(account.serial);
        let mut kinds = Vec::new();
        for contact in self.coverage.table.contacts_of(&fold_case(&account.name)) {
            let kind = contact.target.kind().to_owned();
            if exists && !self.coverage.is_failing(contact) && !kinds.contains(&kind) {
                kinds.push(kind);
            }
        }
        kinds
    }

    fn recipient(&self, reach: &Reach<'_>) -> RecipientInfo {
        let (recipient, target) = match reach.recipient {
            Recipient::Person(account) => (SubjectKind::Person.qualify(&self.name(account)), None),
            Recipient::Target(id) if self.call.is_admin() => {
                (reach.recipient.to_string(), self.coverage.table.get(*id))
            }
            other => (other.to_string(), None),
        };
        let methods = reach.methods.iter().map(|(method, starts_s)| MethodInfo {
            kind: method.target.kind().to_owned(),
            starts_s: *starts_s,
        });
        RecipientInfo {
            recipient,
            person: reach.person.as_ref().map(|account| self.name(account)),
            target: target.map(|destination| destination.target.masked()),
            secret_id: target.and_then(|destination| destination.target.secret_id()),
            methods: methods.collect(),
            obstacle: reach.obstacle,
            last_error: target.and_then(|it| self.observations.failing.get(&it.id)?.clone()),
        }
    }
}
