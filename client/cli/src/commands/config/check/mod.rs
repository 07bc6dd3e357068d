//! Checks one entry of the file with a dry run, and finds the commands that apply it.

mod access;
mod monitor;
mod paging;
mod secrets;

pub(super) use self::secrets::Generated;

use super::entry::{Entry, Kind};
use super::file::Mistake;
use super::hub::{Call, Snapshot};
use super::variables::Variables;
use hubbub_client::feedback::{Feedback, Warning};
use hubbub_client::{Client, Code, Error};
use hubbub_shared::Op;
use hubbub_shared::names::{closest_match, quote};
use hubbub_shared::protocol::error::ProtocolError;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// Why an entry cannot be applied.
pub(super) enum CheckError {
    Mistake(Mistake),
    /// The hub has failed, or cannot be reached.
    Hub(Error),
}

impl From<Mistake> for CheckError {
    fn from(mistake: Mistake) -> CheckError {
        CheckError::Mistake(mistake)
    }
}

type Result<T> = std::result::Result<T, CheckError>;

/// The result of checking an entry.
pub(super) struct Checked {
    /// The canonical entry.
    pub entry: Entry,
    /// The commands that give the hub this entry.
    pub calls: Vec<Call>,
    /// A command that must wait until all entries are added.
    pub last_call: Option<Call>,
    /// The ID of a monitor that must be pruned first, because it has this one's UUID.
    pub displaced: Option<String>,
    /// Whether the commands are needed even if the hub has an equal entry, which shows no secrets.
    pub is_needed: bool,
    /// The consequences that the options do not show.
    pub notes: Vec<String>,
    /// The effects that need a confirmation.
    pub risks: Vec<String>,
}

impl Checked {
    fn new(entry: Entry, calls: Vec<Call>) -> Checked {
        Checked {
            entry,
            calls,
            last_call: None,
            displaced: None,
            is_needed: false,
            notes: Vec::new(),
            risks: Vec::new(),
        }
    }
}

/// Checks entries in the order of their kinds.
pub(super) struct Checker<'a> {
    client: &'a Client,
    hub: &'a Snapshot,
    file: &'a [Entry],
    variables: &'a Variables,
    /// The entries of the file, and those of the hub unless they are to be pruned.
    remaining: Vec<&'a Entry>,
    /// For each text such as `${PING_DB}`, a monitor of the hub whose ping key it stands for.
    key_holders: BTreeMap<String, &'a Entry>,
    /// The UUIDs among the ping keys of the monitors so far.
    uuids: BTreeSet<String>,
    /// The hub's entries by their kinds and IDs, except for those that the file has had so far.
    pub unclaimed: BTreeMap<(Kind, String), &'a Entry>,
    /// The commands for rotations and policies so far, as the argument `assume` takes them.
    pub assumed: Vec<Value>,
    /// The unset variables that stand for a secret of the hub.
    pub kept: BTreeSet<String>,
    pub generated: Vec<Generated>,
}

impl<'a> Checker<'a> {
    pub(super) fn new(
        client: &'a Client,
        hub: &'a Snapshot,
        file: &'a [Entry],
        variables: &'a Variables,
        should_prune: bool,
    ) -> Checker<'a> {
        let staying = if should_prune { &[][..] } else { &hub.entries };
        let by_id = hub.entries.iter().map(|it| ((it.kind, it.id.clone()), it));
        Checker {
            client,
            hub,
            file,
            variables,
            remaining: staying.iter().chain(file).collect(),
            key_holders: monitor::key_holders(hub, file),
            uuids: BTreeSet::new(),
            unclaimed: by_id.collect(),
            assumed: Vec::new(),
            kept: BTreeSet::new(),
            generated: Vec::new(),
        }
    }

    pub(super) async fn check(&mut self, entry: &Entry) -> Result<Checked> {
        match entry.kind {
            Kind::Program => self.program(entry).await,
            Kind::Channel => self.channel(entry).await,
            Kind::Access => self.rule(entry).await,
            Kind::Token => self.token(entry).await,
            Kind::Rotation => self.rotation(entry).await,
            Kind::Policy => self.policy(entry).await,
            Kind::Silence => self.silence(entry).await,
            Kind::Route => self.route(entry).await,
            Kind::Monitor => self.monitor(entry).await,
        }
    }

    /// Returns the hub's entry with the ID of a canonical one.
    fn existing(&self, entry: &Entry) -> Option<&'a Entry> {
        self.unclaimed.get(&(entry.kind, entry.id.clone())).copied()
    }

    /// Returns the names of the entries of a kind that the hub will have.
    fn remaining_names(&self, kind: Kind) -> impl Iterator<Item = &'a str> {
        let entries = self.remaining.iter().filter(move |it| it.kind == kind);
        entries.map(|entry| entry.name())
    }

    /// Sends the dry run of a command that applies `entry`.
    ///
    /// The hub's errors do not name an argument. To find the line of a mistake, the dry run is
    /// repeated without each key in turn.
    async fn dry_run<T: DeserializeOwned>(&self, entry: &Entry, call: &Call) -> Result<T> {
        let mode = match call.op {
            Op::Monitor => json!("validate"),
            _ => json!(true),
        };
        let call = call.clone().with("dry_run", mode);
        let error = match call.send(self.client).await {
            Ok(reply) => return Ok(reply),
            Err(Error::Rejected(error)) if !is_hubs_fault(&error) => error,
            Err(error) => return Err(CheckError::Hub(error)),
        };

        let mut culprit = entry.kind.name_key();
        for key in entry.kind.keys().skip(1).filter(|key| entry.has(key.name)) {
            let reduced = call.clone().without(key.argument);
            match reduced.send::<Value>(self.client).await {
                Ok(_) => return Err(Mistake::at(entry, key.name, error.message).into()),
                Err(Error::Rejected(other)) if other.message == error.message => {}
                Err(_) => culprit = key.name,
            }
        }
        Err(Mistake::at(entry, culprit, error.message).into())
    }

    /// Returns the hub's spelling of an account that will exist, which `key` of `entry` names.
    fn account(&self, entry: &Entry, key: &str, name: &str) -> Result<String> {
        let people = self.hub.accounts.iter().filter(|it| !it.program);
        let mut names = Vec::from_iter(people.map(|it| &*it.name));
        names.extend(self.remaining_names(Kind::Program));
        if let Some(found) = names.iter().find(|it| it.eq_ignore_ascii_case(name)) {
            return Ok((*found).to_owned());
        }
        let hint = match closest_match(name, names) {
            Some(closest) => format!("did you mean {closest}?"),
            None => "remove the name, invite the person, or add a [[program]]".to_owned(),
        };
        let message = format!("there is no account named {}; {hint}", quote(name));
        Err(Mistake::at(entry, key, message).into())
    }
}

fn is_hubs_fault(error: &ProtocolError) -> bool {
    use Code::{Internal, RateLimited, Storage, Timeout};
    matches!(error.code, Internal | RateLimited | Storage | Timeout)
}

/// Returns the warnings of a reply as notes of the plan.
pub(super) fn warnings(feedback: &Feedback) -> impl Iterator<Item = String> {
    feedback.warnings().iter().map(Warning::to_string)
}
