//! Compares a file with a hub, and puts the commands that make them equal in a safe order.

use super::canonical::is_implicit;
use super::check::{CheckError, Checked, Checker, Generated};
use super::entry::{Entry, Kind};
use super::file::{Mistake, format_options};
use super::hub::{Call, Snapshot};
use super::progress::Progress;
use super::variables::{self, Variables};
use hubbub_client::Client;
use hubbub_client::oncall::PolicyReply;
use hubbub_client::reply::Done;
use hubbub_console::exit::Failure;
use hubbub_shared::Op;
use serde::Serialize;
use serde_json::{Value, json};
use std::collections::{BTreeSet, HashMap};

/// The number of mistakes after which the rest of the file is not checked.
const MAX_MISTAKES: usize = 20;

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
    /// How the changes reduce coverage.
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
    checker: Checker<'a>,
    should_prune: bool,
    /// The canonical entries of the file so far, by kind and ID.
    seen: BTreeSet<(Kind, String)>,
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
        let staying = if should_prune { &[][..] } else { &hub.entries };
        let by_id = hub.entries.iter().map(|it| ((it.kind, it.id.clone()), it));
        let mut planner = Planner {
            checker: Checker {
                client,
                hub,
                remaining: staying.iter().chain(file).collect(),
                unclaimed: by_id.collect(),
                assumed: Vec::new(),
                variables: Variables::default(),
                kept: BTreeSet::new(),
                generated: Vec::new(),
            },
            should_prune,
            seen: BTreeSet::new(),
            plan: Plan::default(),
        };

        let mut progress = Progress::new("checked", file.len());
        for kind in Kind::ALL {
            planner
                .add_kind(kind, file, &mut progress, mistakes)
                .await?;
            // A rule that is to go could keep a member out of a private channel.
            if kind == Kind::Access {
                planner.prune(kind).await?;
            }
        }
        if mistakes.is_empty() {
            for kind in Kind::ALL.into_iter().rev() {
                planner.prune(kind).await?;
            }
            planner.warn_of_coverage().await?;
        }
        Ok(Plan {
            unset: planner.checker.kept,
            generated: planner.checker.generated,
            variables: planner.checker.variables,
            ..planner.plan
        })
    }

    pub(super) fn count(&self, action: Action) -> usize {
        self.changes.iter().filter(|it| it.action == action).count()
    }
}

impl Planner<'_> {
    async fn add_kind(
        &mut self,
        kind: Kind,
        file: &[Entry],
        progress: &mut Progress,
        mistakes: &mut Vec<Mistake>,
    ) -> Result<(), Failure> {
        let exported = self.checker.hub.of(kind);
        let exported: HashMap<_, _> = exported.map(|it| (it.exported(), it)).collect();
        let mut entries = Vec::from_iter(file.iter().filter(|it| it.kind == kind));
        // The entries that identify their secrets claim them first. Denials precede grants.
        entries.sort_by_cached_key(|it| {
            let is_vague =
                self.count_variables(it).unset > 0 && !exported.contains_key(&it.options);
            (is_vague, !is_denial(it))
        });

        let mut last_calls = Vec::new();
        for entry in entries {
            if mistakes.len() >= MAX_MISTAKES {
                break;
            }
            // An entry as it was exported needs no dry run, unless a secret could be new.
            let result = match exported.get(&entry.options) {
                Some(same) if self.count_variables(entry).set == 0 => {
                    self.claim(entry, same).map(drop)
                }
                _ => match self.checker.check(entry).await {
                    Ok(checked) => self.add(entry, checked, &mut last_calls),
                    Err(CheckError::Mistake(mistake)) => Err(mistake),
                    Err(CheckError::Hub(error)) => return Err(error.into()),
                },
            };
            mistakes.extend(result.err());
            progress.advance();
        }
        for (title, call) in last_calls {
            self.push(&title, call);
        }
        Ok(())
    }

    fn count_variables(&mut self, entry: &Entry) -> VariableCount {
        let mut count = VariableCount::default();
        let keys = entry.kind.keys().iter().filter(|key| key.is_secret);
        for text in keys.flat_map(|key| entry.list(key.name)) {
            for name in variables::names(text).unwrap_or_default() {
                match self.checker.variables.expand(&format!("${{{name}}}")) {
                    Ok(_) => count.set += 1,
                    Err(_) => count.unset += 1,
                }
            }
        }
        count
    }

    /// Records that `entry` of the file is the `canonical` one, and returns what the hub has for it.
    fn claim(&mut self, entry: &Entry, canonical: &Entry) -> Result<Option<Entry>, Mistake> {
        let Entry { kind, id, .. } = canonical;
        if !self.seen.insert((*kind, id.clone())) {
            let message = format!("the {} repeats an earlier one; keep one", canonical.title());
            return Err(Mistake::at(entry, "", message));
        }
        Ok(self.checker.unclaimed.remove(&(*kind, id.clone())).cloned())
    }

    fn add(
        &mut self,
        entry: &Entry,
        checked: Checked,
        last_calls: &mut Vec<(String, Call)>,
    ) -> Result<(), Mistake> {
        let new = &checked.entry;
        let old = self.claim(entry, new)?;
        let is_same = old
            .as_ref()
            .map_or(is_implicit(new), |it| it.options == new.options);
        if is_same && !checked.is_needed {
            return Ok(());
        }

        let [before, after] = [old.as_ref(), Some(new)].map(|entry| {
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
        } else if before == after && change.notes.is_empty() {
            change.notes.push("a secret changes".to_owned());
        }

        for call in checked.calls {
            self.push(&change.entry, call);
        }
        last_calls.extend(checked.last_call.map(|call| (change.entry.clone(), call)));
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

    /// Deletes the hub's entries of a kind that the file does not have, or else lists them.
    async fn prune(&mut self, kind: Kind) -> Result<(), Failure> {
        let unclaimed = self
            .checker
            .unclaimed
            .extract_if(.., |(it, _), _| *it == kind);
        let mut entries = Vec::from_iter(unclaimed.map(|(_, entry)| entry));
        // A denial outlasts the grants that it restricts.
        entries.sort_by_key(|entry| is_denial(entry));

        for entry in entries {
            let title = entry.title();
            // Resetting a channel's settings could delete or expose its messages.
            if !self.should_prune
                || self.checker.hub.used_channels.contains(&entry.id) && kind == Kind::Channel
            {
                self.plan.unlisted.push(title);
                continue;
            }
            let mut notes = Vec::new();
            for call in deletion(entry) {
                if call.op == Op::Allow {
                    let preview = call.clone().with("dry_run", true);
                    notes.extend(preview.send::<Done>(self.checker.client).await?.warning);
                }
                self.push(&title, call);
            }
            if entry.has("members") {
                notes.push("the channel becomes public".to_owned());
            }
            self.plan.changes.push(Change {
                action: Action::Delete,
                entry: title,
                old: Vec::new(),
                new: Vec::new(),
                notes,
            });
        }
        Ok(())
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
        let reply: PolicyReply = Call::new(Op::Policy, call)
            .send(self.checker.client)
            .await?;
        let changes_rules = self.plan.calls.iter().any(|(_, call)| call.op == Op::Allow);
        self.plan.warnings.extend(reply.warning.map(|warning| {
            if changes_rules {
                warning + " (judged by the access rules before this change)"
            } else {
                warning
            }
        }));
        Ok(())
    }
}

#[derive(Default)]
struct VariableCount {
    set: usize,
    unset: usize,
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
