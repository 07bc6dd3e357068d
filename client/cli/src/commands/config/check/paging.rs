//! Checks rotations, policies, silences and routes.

use super::secrets::{ambiguous, fits, missing};
use super::{Checked, Checker, Result, warnings};
use crate::commands::alerting::oncall::local_time;
use crate::commands::config::canonical;
use crate::commands::config::entry::{Entry, Kind, Secret};
use crate::commands::config::file::{Mistake, suggest};
use crate::commands::config::hub::Call;
use crate::commands::config::variables::Unset;
use hubbub_client::delivery::{RouteReply, SilencesReply};
use hubbub_client::oncall::{PolicyReply, RotationReply};
use hubbub_shared::Op;
use hubbub_shared::names::quote;
use hubbub_shared::protocol::limits::MAX_POLICY_ITEMS;
use hubbub_shared::protocol::spec::split_step;
use serde_json::json;
use std::collections::BTreeMap;

/// The secrets of a policy's outside targets, by the unset variables that stand for them.
type KeptTargets<'a> = BTreeMap<String, &'a Secret>;

impl<'a> Checker<'a> {
    pub(super) async fn rotation(&self, entry: &Entry) -> Result<Checked> {
        for name in entry.list("people") {
            self.account(entry, "people", name)?;
        }
        let call = Call::for_entry(Op::Rotation, entry);
        let call = call.with("action", "set").with("replace", true);
        let reply: RotationReply = self.dry_run(entry, &call).await?;
        let rotation = reply.rotation;
        let mut checked = Checked::new(canonical::rotation(&rotation), vec![call.clone()]);
        checked.is_needed = !reply.changes.is_empty();

        let shifts = rotation.shifts.iter().take(3);
        let shifts = Vec::from_iter(
            shifts.map(|shift| format!("{} until {}", shift.person, local_time(shift.end))),
        );
        let notes = &mut checked.notes;
        notes.push(format!("on call: {}", shifts.join(", ")));
        let old = self.existing(&checked.entry);
        let changes_people =
            old.is_some_and(|it| it.list("people") != checked.entry.list("people"));
        if changes_people {
            notes.extend(warnings(&reply.feedback));
        }
        if !entry.has("start") {
            notes.push(format!(
                "add start = \"{}\" to the file, so that a new hub has the same shifts",
                rotation.start
            ));
        } else if changes_people {
            let continued: RotationReply = self.dry_run(entry, &call.without("start")).await?;
            let continued = continued.rotation;
            let people = continued.shifts.iter().map(|it| &it.person);
            if people.ne(rotation.shifts.iter().map(|it| &it.person)) {
                notes.push(format!(
                    "this changes whose turn is next; to continue in order, write start = \"{}\"",
                    continued.start
                ));
            }
        }
        Ok(checked)
    }

    pub(super) async fn policy(&mut self, entry: &Entry) -> Result<Checked> {
        for step in entry.list("step") {
            for recipient in split_step(step).1 {
                self.check_recipient(entry, recipient)?;
            }
        }
        let old = self.existing(&Entry::new(Kind::Policy, entry.name()));
        let kept = self.kept_targets(entry, old).await?;
        let call = self.policy_call(entry, &kept);
        let reply = self.preview_policy(entry, &call).await?;
        self.kept.extend(kept.into_keys());

        let policy = canonical::policy(&reply.policy);
        let mut channels = policy.list("channels");
        let count = channels.len();
        for channel in old.into_iter().flat_map(|old| old.list("channels")) {
            if !channels.contains(&channel) {
                channels.push(channel);
            }
        }
        // A channel that moves to another policy keeps this one until the other has it.
        let (calls, last_call) = if channels.len() == count {
            (vec![call], None)
        } else if channels.len() <= MAX_POLICY_ITEMS {
            let narrow = json!({ "action": "set", "name": entry.name() });
            let narrow = Call::new(Op::Policy, narrow).with("channels", entry.list("channels"));
            (vec![call.with("channels", channels)], Some(narrow))
        } else {
            (Vec::new(), Some(call))
        };
        Ok(Checked {
            last_call,
            is_needed: !reply.changes.is_empty(),
            ..Checked::new(policy, calls)
        })
    }

    /// Checks that a person or a rotation in a step will exist.
    fn check_recipient(&self, entry: &Entry, recipient: &str) -> Result<()> {
        if let Some(name) = recipient.strip_prefix("person:") {
            self.account(entry, "step", name)?;
        }
        if let Some(name) = recipient.strip_prefix("rotation:") {
            let name = name.trim_end_matches("+1");
            let names = Vec::from_iter(self.remaining_names(Kind::Rotation));
            if !names.iter().any(|it| it.eq_ignore_ascii_case(name)) {
                let hint = match &names[..] {
                    [] => "add a [[rotation]]".to_owned(),
                    names => suggest(name, names),
                };
                let message = format!("there is no rotation named {}; {hint}", quote(name));
                return Err(Mistake::at(entry, "step", message).into());
            }
        }
        Ok(())
    }

    /// Matches the unset variables of a policy, in their order, with the secrets that it had and no
    /// longer names otherwise. If the order decides, the steps must stay as they are.
    async fn kept_targets(&self, entry: &Entry, old: Option<&'a Entry>) -> Result<KeptTargets<'a>> {
        let mut kept = KeptTargets::new();
        let mut unknown = Vec::new();
        let steps = entry.list("step").into_iter();
        let recipients = steps.flat_map(|step| split_step(step).1);
        for unset in recipients.filter_map(|it| self.variables.expand(it).err()) {
            if let Some(secret) = self.named_secret(Kind::Policy, &unset) {
                kept.insert(unset.variable, secret);
            } else if !unknown.contains(&unset) {
                unknown.push(unset);
            }
        }
        let Some(last) = unknown.last() else {
            return Ok(kept);
        };

        let known = self.preview_with(entry, &kept).await?.secrets;
        let mut rest = Vec::from_iter(old.into_iter().flat_map(|old| &old.secrets));
        rest.retain(|secret| known.iter().all(|other| other.id != secret.id));
        rest.retain(|secret| unknown.iter().any(|unset| fits(secret, unset)));
        if rest.len() > unknown.len() {
            return Err(ambiguous(entry, "step", last));
        }
        let has_choice = |unset: &&Unset| rest.iter().filter(|it| fits(it, unset)).count() > 1;
        let guessed = unknown.iter().find(has_choice);
        for unset in &unknown {
            let Some(index) = rest.iter().position(|secret| fits(secret, unset)) else {
                return Err(missing(entry, "step", unset));
            };
            kept.insert(unset.variable.clone(), rest.remove(index));
        }
        if let (Some(unset), Some(old)) = (guessed, old)
            && self.preview_with(entry, &kept).await?.list("step") != old.list("step")
        {
            return Err(ambiguous(entry, "step", unset));
        }
        Ok(kept)
    }

    /// Returns the command for a policy. The admins take the place of a target that is neither set
    /// nor `kept`.
    fn policy_call(&self, entry: &Entry, kept: &KeptTargets<'_>) -> Call {
        let mut steps = Vec::new();
        for step in entry.list("step") {
            let (delay, recipients) = split_step(step);
            let recipients = recipients.map(|recipient| {
                self.variables
                    .expand_url(recipient)
                    .unwrap_or_else(|unset| {
                        let secret = kept.get(&unset.variable);
                        secret.map_or("admins", |it| &it.reference).to_owned()
                    })
            });
            steps.push(delay.to_owned() + &Vec::from_iter(recipients).join(","));
        }
        let call = Call::for_entry(Op::Policy, entry).with("steps", steps);
        call.with("action", "set").with("replace", true)
    }

    /// Returns the canonical entry that a policy would have with the `kept` targets.
    async fn preview_with(&self, entry: &Entry, kept: &KeptTargets<'_>) -> Result<Entry> {
        let call = self.policy_call(entry, kept);
        let reply = self.preview_policy(entry, &call).await?;
        Ok(canonical::policy(&reply.policy))
    }

    async fn preview_policy(&self, entry: &Entry, call: &Call) -> Result<PolicyReply> {
        let call = call.clone().with("assume", &*self.assumed);
        self.dry_run(entry, &call).await
    }

    pub(super) async fn silence(&self, entry: &Entry) -> Result<Checked> {
        let call = Call::for_entry(Op::Silence, entry).with("replace", true);
        let reply: SilencesReply = self.dry_run(entry, &call).await?;
        let silence = reply.silences.first().and_then(canonical::silence);
        let silence = silence.unwrap_or_else(|| entry.clone());
        Ok(Checked::new(silence, vec![call]))
    }

    pub(super) async fn route(&mut self, entry: &Entry) -> Result<Checked> {
        let call = Call::for_entry(Op::Route, entry);
        let call = call.with("action", "add").with("replace", true);
        let call = match self.variables.expand_url(entry.list("target")[0]) {
            Ok(target) => call.with("target", target),
            Err(unset) => {
                let secret = self.kept_route(entry, &call, &unset).await?;
                self.kept.insert(unset.variable);
                with_target_of(call, secret)
            }
        };
        let reply: RouteReply = self.dry_run(entry, &call).await?;
        let mut checked = Checked::new(canonical::route(&reply.route), vec![call]);
        if reply.created {
            checked.entry.id = format!("{} {:?}", reply.route.source, checked.entry.list("target"));
            checked.notes.extend(warnings(&reply.feedback));
            if reply.route.kind == "webhook" {
                let note = "it gets a new signing secret, on a terminal or with --secrets";
                checked.notes.push(note.to_owned());
            }
        }
        Ok(checked)
    }

    /// Returns the secret of the hub's route that the unset variable of a route stands for.
    async fn kept_route(&self, entry: &Entry, call: &Call, unset: &Unset) -> Result<&'a Secret> {
        if let Some(secret) = self.named_secret(Kind::Route, unset) {
            return Ok(secret);
        }
        let candidates = self.candidates(Kind::Route, entry.name(), unset);
        let Some(first) = candidates.first() else {
            return Err(missing(entry, "target", unset));
        };
        // With any target, the hub spells out the conditions.
        let call = with_target_of(call.clone(), &first.secrets[0]);
        let reply: RouteReply = self.dry_run(entry, &call).await?;
        let route = canonical::route(&reply.route);
        self.choose(entry, "target", unset, &route, candidates)
    }
}

fn with_target_of(call: Call, route: &Secret) -> Call {
    let id = route.reference.parse::<u64>().ok();
    call.without("target").with("route_id", id)
}
