//! The `oncall` and `policies` commands, and what a caller may see of policies and rotations.

use super::{arguments, lists};
use crate::context::{OwnedCall, Result, optional_pattern};
use hubbub_auth::{AccessControl, Visibility};
use hubbub_hub::{AccountId, Login, Principal};
use hubbub_paging::delivery::DeliveryTable;
use hubbub_paging::delivery::coverage::{Coverage, Reach};
use hubbub_paging::delivery::forecast::{Forecast, Observations, example_channel, is_shadowed};
use hubbub_paging::oncall::policy::{Policy, Recipient};
use hubbub_paging::oncall::rotation::{Rotation, Shift};
use hubbub_paging::time::{Filter, Zone};
use hubbub_shared::clock;
use hubbub_shared::message::alert::DEFAULT_ALERT_PRIORITY;
use hubbub_shared::names::{Pattern, fold_case};
use hubbub_shared::protocol::access::{Permission, SubjectKind};
use hubbub_shared::protocol::error::{DenialReason, ProtocolError};
use hubbub_shared::protocol::oncall::{
    CoverageProblem, MethodInfo, OncallReply, OverrideInfo, PoliciesReply, PolicyInfo,
    RecipientInfo, RotationInfo, ShiftInfo, StepInfo,
};
use hubbub_shared::protocol::reply::Reply;
use std::sync::Arc;

/// The maximum number of problems in a warning.
const MAX_WARNINGS: usize = 5;

pub(crate) async fn policies(call: Arc<OwnedCall>) -> Result<Reply> {
    let max_bytes = lists::max_bytes(&call.caller)?;
    let read = call.query(move |sql, call| {
        let table = call.server.delivery.current_table(sql)?;
        let observations = Observations::load(sql, &call.server.access)?;
        let now_ms = clock::unix_ms();
        Ok(
            Viewer::new(call, &table, &observations, now_ms).map(|viewer| {
                let visible = table.policies.iter().filter(|it| viewer.may_see_policy(it));
                let describe = |policy| {
                    let channel = viewer.sample_channel(policy);
                    viewer.policy(policy, &channel, policy.typical_priority(), now_ms)
                };
                let mut policies = visible.map(describe).collect();
                Reply::Policies(PoliciesReply {
                    truncated: lists::truncate(&mut policies, max_bytes),
                    policies,
                })
            }),
        )
    });
    read.await?
}

pub(crate) async fn oncall(call: Arc<OwnedCall>) -> Result<Reply> {
    let command = &call.command();
    let channel = optional_pattern(command, "channel")?;
    if let Some(channel) = &channel {
        call.authorize(Permission::Read, channel.as_str())?;
    }
    let priority = arguments::priority(command)?;
    Ok(Reply::Oncall(Box::new(
        describe(&call, channel, priority).await?,
    )))
}

/// Describes the policy of an alert in `channel`, or else all policies.
async fn describe(
    call: &Arc<OwnedCall>,
    channel: Option<Pattern>,
    priority: Option<u8>,
) -> Result<OncallReply> {
    let max_bytes = lists::max_bytes(&call.caller)? / 3;
    let read = call.query(move |sql, call| {
        let table = call.server.delivery.current_table(sql)?;
        let now_ms = clock::unix_ms();
        let observations = Observations::load(sql, &call.server.access)?;
        let parse = || {
            let at_ms = arguments::time(&call.command(), "at", &Zone::get(None)?, now_ms)?;
            Ok((Viewer::new(call, &table, &observations, now_ms)?, at_ms))
        };
        let (viewer, at_ms) = match parse() {
            Ok(parsed) => parsed,
            Err(error) => return Ok(Err(error)),
        };

        let channel = channel.map(|pattern| example_channel(pattern.as_str()));
        let policies: Vec<_> = match &channel {
            Some(channel) => Vec::from_iter(table.policies.select(
                channel,
                priority.unwrap_or(DEFAULT_ALERT_PRIORITY),
                at_ms,
            )),
            None => table
                .policies
                .iter()
                .filter(|policy| viewer.may_see_policy(policy))
                .collect(),
        };
        let is_shown = |rotation: &&Rotation| {
            channel.is_none()
                || policies
                    .iter()
                    .any(|policy| policy.uses_rotation(&rotation.name))
        };
        let rotation = |rotation: &Rotation| {
            let current = rotation.shifts(at_ms..at_ms);
            viewer.rotation(rotation, current.chain(rotation.next_shift(at_ms)))
        };
        let policy = |policy: &&Policy| {
            let channel = channel
                .clone()
                .unwrap_or_else(|| viewer.sample_channel(policy));
            viewer.policy(
                policy,
                &channel,
                priority.unwrap_or(policy.typical_priority()),
                at_ms,
            )
        };
        let silenced_ms = channel
            .as_ref()
            .and_then(|channel| table.silenced_until(channel, at_ms));
        // At other times or priorities, the channel follows other policies.
        let matches = |policy: &Policy| {
            channel
                .as_ref()
                .is_some_and(|name| policy.matching_pattern(name).is_some())
        };
        let has_default = !table
            .policies
            .iter()
            .any(|it| matches(it) && it.filter == Filter::default());
        let is_relevant = |policy: &&Policy| {
            policies.contains(policy)
                || matches(policy)
                || has_default && policy.channels.is_empty()
        };
        let relevant: Vec<_> = table.policies.iter().filter(is_relevant).collect();
        let mut reply = OncallReply {
            at: lists::time(at_ms),
            policies: policies.iter().map(policy).collect(),
            rotations: table
                .rotations
                .values()
                .filter(is_shown)
                .map(rotation)
                .collect(),
            problems: viewer.problems(
                &Forecast::new(&table, &call.server.access, &observations, now_ms),
                &relevant,
            ),
            silenced_until: silenced_ms.map(lists::time),
            truncated: false,
        };
        reply.truncated = lists::truncate(&mut reply.policies, max_bytes)
            | lists::truncate(&mut reply.rotations, max_bytes)
            | lists::truncate(&mut reply.problems, max_bytes);
        Ok(Ok(reply))
    });
    read.await?
}

/// Returns the warning for somebody whose change has reduced coverage from `before` to `after`.
pub(crate) fn reduction_warning(
    access: &Arc<AccessControl>,
    login: Option<Arc<Login>>,
    before: &Forecast,
    after: &Forecast,
) -> Option<String> {
    let visibility = Visibility::new(access, login.clone());
    let reductions = after.reductions(before);
    let mut visible =
        reductions.filter(|problem| may_see_channel(access, login.as_deref(), &problem.channel));
    let listed = visible.by_ref().take(MAX_WARNINGS);
    let mut lines: Vec<_> = listed
        .map(|problem| redact(problem, &visibility).to_string())
        .collect();
    if visible.next().is_some() {
        lines.push("the oncall command lists more".to_owned());
    }
    (!lines.is_empty()).then(|| lines.join("; "))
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
pub(super) struct Viewer<'a> {
    call: &'a OwnedCall,
    visibility: Visibility,
    coverage: Coverage<'a>,
    observations: &'a Observations,
    now_ms: i64,
}

impl<'a> Viewer<'a> {
    /// Fails with `not-allowed` for an anonymous client of a hub with accounts.
    pub(super) fn new(
        call: &'a OwnedCall,
        table: &'a DeliveryTable,
        observations: &'a Observations,
        now_ms: i64,
    ) -> Result<Viewer<'a>> {
        let access = &call.server.access;
        if *call.caller.principal() == Principal::Anonymous && access.has_accounts() {
            let message = "log in to see who is on call";
            return Err(ProtocolError::denied(DenialReason::LoginRequired, message));
        }
        let mut coverage = Coverage::new(table, access);
        coverage.failing.extend(observations.failing.keys());
        Ok(Viewer {
            call,
            visibility: Visibility::new(access, call.caller.login.clone()),
            coverage,
            observations,
            now_ms,
        })
    }

    /// Returns a channel that stands for the first visible one of a policy.
    pub(super) fn sample_channel(&self, policy: &Policy) -> String {
        example_channel(self.channels(policy).next().unwrap_or(">"))
    }

    /// Describes whom `policy` would page for an alert at the Unix time `at_ms`.
    pub(super) fn policy(
        &self,
        policy: &'a Policy,
        channel: &str,
        priority: u8,
        at_ms: i64,
    ) -> PolicyInfo {
        let steps = self
            .coverage
            .steps(policy, channel, priority, at_ms)
            .into_iter();
        let steps = steps.map(|step| StepInfo {
            after_s: step.after_s,
            starts_s: step.starts_s,
            recipients: step
                .reaches
                .iter()
                .map(|reach| self.recipient(reach))
                .collect(),
        });
        PolicyInfo {
            name: policy.name.clone(),
            channels: self.channels(policy).map(Into::into).collect(),
            conditions: policy.filter.conditions(),
            repeat_s: policy.repeat_s,
            ack_timeout_s: policy.ack_timeout_s,
            steps: steps.collect(),
            unused: is_shadowed(&self.coverage, policy, self.now_ms),
        }
    }

    /// Describes a rotation with some of its `shifts`.
    pub(super) fn rotation<'r>(
        &self,
        rotation: &Rotation,
        shifts: impl Iterator<Item = Shift<'r>>,
    ) -> RotationInfo {
        let (schedule, applies_ms) = rotation.schedule();
        let shifts = shifts.filter_map(|shift| {
            let scheduled = shift
                .override_id
                .and_then(|_| rotation.scheduled_at(shift.period.start).person);
            Some(ShiftInfo {
                person: self.name(shift.person?),
                start: lists::time(shift.period.start),
                end: lists::time(shift.period.end),
                methods: self.method_kinds(shift.person?),
                override_id: shift.override_id,
                replaces: scheduled.map(|person| self.name(person)),
            })
        });
        let overrides = rotation.overrides(self.now_ms).map(|it| OverrideInfo {
            id: it.id,
            person: self.name(&it.person),
            start: lists::time(it.period.start),
            end: lists::time(it.period.end),
            keeps_hours: it.keeps_hours,
        });
        RotationInfo {
            name: rotation.name.clone(),
            people: schedule
                .people
                .iter()
                .map(|person| self.name(person))
                .collect(),
            every_s: schedule.every_s,
            from: schedule.from.to_string(),
            tz: schedule.zone.name().to_owned(),
            hours: schedule.hours.map(|hours| hours.to_string()),
            applies_at: (applies_ms > self.now_ms).then(|| lists::time(applies_ms)),
            shifts: shifts.collect(),
            overrides: overrides.collect(),
            unused: self
                .coverage
                .table
                .policies
                .user_of(&rotation.name)
                .is_none(),
        }
    }

    /// Returns the visible problems of `policies`, worst first.
    pub(super) fn problems(
        &self,
        forecast: &Forecast,
        policies: &[&Policy],
    ) -> Vec<CoverageProblem> {
        let is_visible = |problem: &CoverageProblem| {
            policies.iter().any(|policy| policy.name == problem.policy)
                && self.may_see(&problem.channel)
        };
        let visible = forecast.problems().filter(is_visible);
        visible
            .map(|problem| redact(problem, &self.visibility))
            .collect()
    }

    fn may_see(&self, pattern: &str) -> bool {
        may_see_channel(&self.call.server.access, self.call.login(), pattern)
    }

    fn may_see_policy(&self, policy: &Policy) -> bool {
        policy.channels.is_empty() || self.channels(policy).next().is_some()
    }

    fn channels<'p>(&self, policy: &'p Policy) -> impl Iterator<Item = &'p str> {
        policy
            .channels
            .iter()
            .map(Pattern::as_str)
            .filter(|pattern| self.may_see(pattern))
    }

    fn name(&self, account: &AccountId) -> String {
        let mut name = account.name.to_string();
        self.visibility.redact_names([&mut name]);
        name
    }

    /// Returns the distinct types of an account's working contact methods, in the order of their use.
    fn method_kinds(&self, account: &AccountId) -> Vec<String> {
        let mut kinds = Vec::new();
        let current = self
            .coverage
            .access
            .cache()
            .account(&account.name)
            .map(|it| it.serial);
        for contact in self.coverage.table.contacts_of(&fold_case(&account.name)) {
            let kind = contact.target.kind().to_owned();
            if current == Some(account.serial)
                && !self.coverage.is_failing(contact)
                && !kinds.contains(&kind)
            {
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
        let methods = reach
            .methods
            .iter()
            .map(|(destination, starts_s)| MethodInfo {
                kind: destination.target.kind().to_owned(),
                starts_s: *starts_s,
            });
        RecipientInfo {
            recipient,
            person: reach.person.as_ref().map(|account| self.name(account)),
            target: target.map(|destination| destination.target.masked()),
            methods: methods.collect(),
            obstacle: reach.obstacle,
            last_error: target.and_then(|it| self.observations.failing.get(&it.id)?.clone()),
        }
    }
}
