//! Compares a file with a hub, and puts the commands that make them equal in a safe order.

use super::canonical::is_implicit;
use super::check::{CheckError, Checked, Checker, Generated, warnings};
use super::entry::{Entry, Kind};
use super::file::{MAX_MISTAKES, Mistake, format_options};
use super::hub::{Call, Snapshot};
use super::needs::Needs;
use super::progress::Progress;
use super::variables::Variables;
use hubbub_client::Client;
use hubbub_client::oncall::PolicyReply;
use hubbub_client::reply::Done;
use hubbub_console::exit::Failure;
use hubbub_shared::Op;
use hubbub_shared::encoding::text::pluralize;
use hubbub_shared::names::{Pattern, is_topic};
use serde::Serialize;
use serde_json::{Value, json};
use std::cmp::Reverse;
use std::collections::BTreeSet;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Action {
    Add,
    Change,
    Delete,
}

/// The difference in one entry. It shows no secrets.
#[derive(Debug, Serialize)]
pub(super) struct Change {
    pub action: Action,
    /// Such as `monitor backups.db`.
    pub entry: String,
    /// The options that only the hub has, each as a line of the file.
    pub old: Vec<String>,
    /// The options that only the file has.
    pub new: Vec<String>,
    pub notes: Vec<String>,
}

/// What `apply` would do.
#[derive(Default, Serialize)]
pub(super) struct Plan {
    pub changes: Vec<Change>,
    /// The hub's entries that are not in the file, and stay.
    pub unlisted: Vec<String>,
    /// The effects that need a confirmation, besides deletions.
    pub risks: Vec<String>,
    /// The expired tokens, and the reductions of coverage.
    pub warnings: Vec<String>,
    /// The unset variables that stand for a secret of the hub.
    pub unset: BTreeSet<String>,
    /// The commands in their order, each with the title of its entry.
    #[serde(skip)]
    pub calls: Vec<(String, Call)>,
    #[serde(skip)]
    pub generated: Vec<Generated>,
    #[serde(skip)]
    pub variables: Variables,
}

struct Planner<'a> {
    client: &'a Client,
    hub: &'a Snapshot,
    checker: Checker<'a>,
    variables: &'a Variables,
    /// The needs of the monitors that the hub will have.
    needs: &'a Needs,
    should_prune: bool,
    /// The canonical entries of the file so far, by kind and ID.
    seen: BTreeSet<(Kind, String)>,
    /// The commands that wait until all entries are added, each with the title of its entry.
    last_calls: Vec<(String, Call)>,
    plan: Plan,
}

impl Plan {
    /// Checks the entries of a `file`, without changing anything. The plan is incomplete if this adds
    /// to `mistakes`.
    pub(super) async fn new(
        client: &Client,
        file: &[Entry],
        should_prune: bool,
        mistakes: &mut Vec<Mistake>,
    ) -> Result<Plan, Failure> {
        let hub = &Snapshot::read(client).await?;
        let variables = Variables::read(file);
        let kept = hub.of(Kind::Monitor).filter(|_| !should_prune);
        let needs = &Needs::new(kept.chain(file));
        let new_planner = || Planner {
            needs,
            client,
            hub,
            checker: Checker::new(client, hub, file, &variables, should_prune),
            variables: &variables,
            should_prune,
            seen: BTreeSet::new(),
            last_calls: Vec::new(),
            plan: Plan::default(),
        };

        // A generated file repeats a few sets of options, so one monitor of each finds a typo quickly.
        let samples = sample_monitors(file);
        if samples.len() < file.len() / 100 {
            new_planner().add_all(&samples, mistakes).await?;
        }
        let mut planner = new_planner();
        if mistakes.is_empty() {
            planner.add_all(file, mistakes).await?;
        }
        if mistakes.is_empty() {
            // A policy gives up its rotations before they are pruned.
            planner.push_last_calls(Op::Policy);
            planner.prune().await?;
            planner.push_last_calls(Op::Private);
            planner.warn_of_coverage().await?;
        }
        let Planner { checker, plan, .. } = planner;
        Ok(Plan {
            unset: checker.kept,
            generated: checker.generated,
            variables,
            ..plan
        })
    }

    pub(super) fn count(&self, action: Action) -> usize {
        self.changes.iter().filter(|it| it.action == action).count()
    }
}

impl Planner<'_> {
    async fn add_all(
        &mut self,
        file: &[Entry],
        mistakes: &mut Vec<Mistake>,
    ) -> Result<(), Failure> {
        let (expired, mut entries): (Vec<_>, Vec<_>) = file.iter().partition(|it| it.is_expired());
        for token in expired {
            let warning = format!("the {} has expired, and is skipped", token.title());
            self.plan.warnings.push(warning);
        }
        // The entries that spell out their secrets claim them first. Denials precede grants, and
        // monitors those that need them.
        entries.sort_by_cached_key(|entry| {
            let mut texts = entry.secret_texts();
            let has_unset = texts.any(|text| self.variables.expand(text).is_err());
            (
                entry.kind,
                has_unset,
                !is_denial(entry),
                self.needs.depth(entry).ok(),
            )
        });

        let mut progress = Progress::new("checked", entries.len());
        let mut has_bad_rotation = false;
        for entry in entries {
            // The hub would only repeat that such a rotation does not exist.
            if mistakes.len() >= MAX_MISTAKES || entry.kind == Kind::Policy && has_bad_rotation {
                continue;
            }
            for cause in self.needs.missing(entry) {
                let warning = format!("the {} needs {cause}, which has no monitor", entry.title());
                self.plan.warnings.push(warning);
            }
            let result = match self.checker.check(entry).await {
                Ok(checked) => (self.needs.depth(entry)).and_then(|_| self.add(entry, checked)),
                Err(CheckError::Mistake(mistake)) => Err(mistake),
                Err(CheckError::Hub(error)) => return Err(error.into()),
            };
            has_bad_rotation |= entry.kind == Kind::Rotation && result.is_err();
            mistakes.extend(result.err());
            progress.advance();
        }
        Ok(())
    }

    /// Plans the changes for an `entry` of the file, if there are any.
    fn add(&mut self, entry: &Entry, checked: Checked) -> Result<(), Mistake> {
        let new = &checked.entry;
        let key = (new.kind, new.id.clone());
        let old = self.checker.unclaimed.remove(&key);
        if !self.seen.insert(key) {
            let message = format!("the {} repeats an earlier one; keep one", new.title());
            return Err(Mistake::at(entry, "", message));
        }
        let is_same = old.map_or(is_implicit(new), |it| it.options == new.options);
        if is_same && !checked.is_needed {
            return Ok(());
        }

        let [before, after] = [old, Some(new)].map(|entry| {
            let lines = entry.map(|it| format_options(it.kind, &it.masked()));
            lines.unwrap_or_default()
        });
        let mut change = Change {
            action: if old.is_some() {
                Action::Change
            } else {
                Action::Add
            },
            entry: new.title(),
            old: lines_without(&before, &after),
            new: lines_without(&after, &before),
            notes: checked.notes,
        };
        if old.is_none() {
            // The title has the name.
            change.new.remove(0);
        } else if before == after && change.notes.is_empty() && !new.secrets.is_empty() {
            change.notes.push("a secret changes".to_owned());
        }

        if let Some(id) = checked.displaced
            && let Some(holder) = self.checker.unclaimed.remove(&(Kind::Monitor, id))
        {
            self.delete(
                holder,
                vec![format!("its ping URL moves to {}", new.name())],
            );
        }
        for call in checked.calls {
            self.push(&change.entry, call);
        }
        if let Some(call) = checked.last_call {
            self.last_calls.push((change.entry.clone(), call));
        }
        self.plan.risks.extend(checked.risks);
        self.plan.changes.push(change);
        Ok(())
    }

    fn push(&mut self, title: &str, call: Call) {
        if matches!(call.op, Op::Rotation | Op::Policy) {
            let command = call.clone().with("op", call.op.spec().name);
            self.checker.assumed.push(command.arguments);
        }
        self.plan.calls.push((title.to_owned(), call));
    }

    fn push_last_calls(&mut self, op: Op) {
        let calls = self.last_calls.extract_if(.., |(_, call)| call.op == op);
        for (title, call) in Vec::from_iter(calls) {
            self.push(&title, call);
        }
    }

    /// Deletes the hub's entries that the file does not have, or else lists them.
    async fn prune(&mut self) -> Result<(), Failure> {
        let mut entries = Vec::from_iter(std::mem::take(&mut self.checker.unclaimed).into_values());
        // A denial outlasts the grants that it restricts.
        entries.sort_by_key(|entry| (Reverse(entry.kind), is_denial(entry)));

        for entry in entries {
            // Resetting a channel's settings could delete or expose its messages.
            let is_used = entry.kind == Kind::Channel && self.hub.used_channels.contains(&entry.id);
            if self.should_prune && !is_used {
                let note = self.describe_deletion(entry).await?;
                self.delete(entry, Vec::from_iter(note));
            } else {
                self.plan.unlisted.push(entry.title());
            }
        }
        Ok(())
    }

    /// Returns what the title of an entry does not say about its deletion.
    async fn describe_deletion(&self, entry: &Entry) -> Result<Option<String>, Failure> {
        Ok(match entry.kind {
            Kind::Access => {
                let preview = deletion(entry).remove(0).with("dry_run", true);
                let reply: Done = preview.send(self.client).await?;
                warnings(&reply.feedback).reduce(|first, second| first + "\n" + &second)
            }
            Kind::Token => Some(format!("its ID is {}", entry.id)),
            Kind::Route => {
                let mut note = format!("its ID is {}", entry.id);
                if let Some(&waiting @ 1..) = self.hub.backlogs.get(&entry.id) {
                    note += &format!(
                        "; {} would not be sent",
                        pluralize(waiting, "waiting notification")
                    );
                }
                Some(note)
            }
            _ if entry.has("members") => Some("the channel becomes public".to_owned()),
            _ if entry.has("ping-key") => Some("its ping URL stops working".to_owned()),
            _ => None,
        })
    }

    fn delete(&mut self, entry: &Entry, notes: Vec<String>) {
        let title = entry.title();
        for call in deletion(entry) {
            self.push(&title, call);
        }
        self.plan.changes.push(Change {
            action: Action::Delete,
            entry: title,
            old: Vec::new(),
            new: Vec::new(),
            notes,
        });
    }

    /// Asks the hub how all changes to rotations and policies together would reduce coverage.
    async fn warn_of_coverage(&mut self) -> Result<(), Failure> {
        let assumed = &self.checker.assumed;
        if assumed.is_empty() {
            return Ok(());
        }
        // This command changes nothing by itself.
        let call =
            json!({ "action": "set", "name": "default", "dry_run": true, "assume": assumed });
        let reply: PolicyReply = Call::new(Op::Policy, call).send(self.client).await?;
        let changes_rules = self.plan.calls.iter().any(|(_, call)| call.op == Op::Allow);
        self.plan.warnings.extend(warnings(&reply.feedback));
        if changes_rules && !reply.feedback.warnings().is_empty() {
            let warning = "this does not take the changes to access rules into account";
            self.plan.warnings.push(warning.to_owned());
        }
        Ok(())
    }
}

/// Returns the first monitor for each set of options, and each whose channel is malformed.
fn sample_monitors(file: &[Entry]) -> Vec<Entry> {
    let mut seen = BTreeSet::new();
    let is_new = |monitor: &&Entry| {
        let own = ["channel", "ping-key", "probe"];
        let shared = monitor.options.iter().filter(|(key, _)| !own.contains(key));
        let options = Vec::from_iter(shared.map(|(key, value)| (*key, value.to_string())));
        let name = monitor.name();
        seen.insert(options) || !is_topic(name) && Pattern::parse(name).is_err()
    };
    let monitors = file.iter().filter(|entry| entry.kind == Kind::Monitor);
    monitors.filter(is_new).cloned().collect()
}

fn is_denial(entry: &Entry) -> bool {
    entry.kind == Kind::Access && entry.list("can")[0].starts_with("none=")
}

fn lines_without(lines: &[String], others: &[String]) -> Vec<String> {
    Vec::from_iter(lines.iter().filter(|it| !others.contains(it)).cloned())
}

/// Returns the commands that delete an entry of the hub. A channel only loses its settings.
fn deletion(entry: &Entry) -> Vec<Call> {
    let name = entry.name();
    let delete = |op, key: &str, value: Value| {
        vec![Call::new(op, json!({ "action": "delete", key: value }))]
    };
    match entry.kind {
        Kind::Program => delete(Op::Account, "name", name.into()),
        Kind::Token => delete(Op::Token, "of", entry.id.clone().into()),
        Kind::Rotation => delete(Op::Rotation, "name", name.into()),
        Kind::Policy => delete(Op::Policy, "name", name.into()),
        Kind::Route => delete(Op::Route, "source", entry.id.clone().into()),
        Kind::Monitor => delete(Op::Monitor, "channel", name.into()),
        Kind::Silence => vec![Call::for_entry(Op::Silence, entry).with("for", "off")],
        Kind::Access => {
            let (_, subject) = entry.list("can")[0].split_once('=').unwrap_or_default();
            let call = json!({ "who": name, "subject": subject, "access": "default" });
            vec![Call::new(Op::Allow, call)]
        }
        Kind::Channel => {
            let resets = [
                ("members", Op::Private, "action", "off"),
                ("keep", Op::Create, "keep", "default"),
                ("topic", Op::Topic, "topic", ""),
            ];
            let needed = resets.into_iter().filter(|(key, ..)| entry.has(key));
            needed
                .map(|(_, op, key, value)| Call::new(op, json!({ "channel": name, key: value })))
                .collect()
        }
    }
}
