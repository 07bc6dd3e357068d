//! The transaction in which a command changes routes, contact methods, policies, rotations or
//! providers.
//!
//! Each change is applied to a copy of the table as well as to the database. The reply can therefore
//! say how it reduces coverage, and a dry run needs to write nothing.

use super::delivery::db::destinations::{self, Definition, DestinationId, StoredDestination};
use super::delivery::{
    DeliveryTable, Destination, RemovalNotice, SecurityNotice, SigningKeys, Wakeups,
};
use super::oncall::commands::policy_warnings::policy_warnings;
use super::oncall::commands::reduction_warnings;
use super::oncall::forecast::{Forecast, Observations};
use super::oncall::policy::{Policy, Recipient};
use super::oncall::rotation::Rotation;
use super::oncall::{self, hand_over};
use super::{alerts, arguments};
use crate::context::{OwnedCall, Result, SqlResult};
use hubbub_net::rt;
use hubbub_notify::{Target, new_signing_secret};
use hubbub_shared::Timestamp;
use hubbub_shared::names::fold_case;
use hubbub_shared::protocol::command::Command;
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::feedback::{Feedback, Warning};
use hubbub_shared::protocol::limits::MAX_DESTINATIONS;
use hubbub_shared::protocol::reply::{Done, Reply};
use hubbub_shared::protocol::spec::Spec;
use hubbub_store::HubLock;
use std::sync::Arc;

/// A change in progress, with its transaction.
pub(super) struct Draft<'a> {
    pub sql: &'a mut dyn HubLock,
    pub call: &'a OwnedCall,
    /// The table with the changes so far.
    pub table: DeliveryTable,
    /// The database time.
    pub now: Timestamp,
    pub is_dry_run: bool,
    /// The signing secrets of the new webhooks, each with its masked target. Only the reply shows
    /// them.
    pub new_secrets: Vec<(String, String)>,
    /// The queues to wake after the commit.
    pub wakeups: Wakeups,
    /// The contact methods to tell of their removal after the commit.
    pub removed: Vec<RemovalNotice>,
    /// Unused keys, for a hub that needs new ones.
    pub keys: &'a SigningKeys,
    /// The objects and changes for the audit log.
    audit_entries: Vec<(String, String)>,
}

/// The result of [`change`].
pub(super) struct Changed<T> {
    pub value: T,
    pub table: DeliveryTable,
    pub forecast: Forecast,
    pub observations: Observations,
    pub now: Timestamp,
    /// How the change reduces coverage.
    pub warnings: Vec<Warning>,
}

impl Changed<Done> {
    pub(super) fn into_reply(self) -> Reply {
        Reply::Done(self.value.with(self.warnings))
    }
}

/// Commits `work`, and waits until all servers have applied it.
pub(super) async fn change<T: Send + 'static>(
    call: &Arc<OwnedCall>,
    is_dry_run: bool,
    work: impl Fn(&mut Draft<'_>) -> SqlResult<T> + Send + 'static,
) -> Result<Changed<T>> {
    // This also seeds the generator of webhook secrets, off the executor.
    let keys = rt::unblock(SigningKeys::generate).await;
    let write = call.transact(move |sql, call| {
        let sql = call.lock_hub(sql)?;
        let now = hubbub_store::now(sql)?;
        let table = call.server.delivery.current_table(sql)?;
        let mut draft = Draft {
            sql,
            call,
            table: DeliveryTable::clone(&table),
            now,
            is_dry_run,
            new_secrets: Vec::new(),
            wakeups: Wakeups::default(),
            removed: Vec::new(),
            keys: &keys,
            audit_entries: Vec::new(),
        };
        let value = work(&mut draft)?;

        // Replanning many alerts is expensive, so only an admin's change triggers it at once. After
        // a member's change, the self-check does it at a limited rate.
        if call.is_admin() && !draft.audit_entries.is_empty() {
            let version = destinations::version(draft.sql)?;
            let affected = destinations::affected_between(draft.sql, table.version, Some(version))?;
            alerts::db::expedite_timers(draft.sql, &affected)?;
        }
        let observations = Observations::load(draft.sql, &call.server.access)?;
        let tables = (table, draft.table);
        let effects = (draft.audit_entries, draft.wakeups, draft.removed);
        Ok((value, tables, observations, now, effects))
    });

    let (value, (old_table, table), observations, now, effects) = write.await?;
    let (audit_entries, mut wakeups, removed) = effects;
    call.server.send_removal_notices(removed);
    for (object, change) in &audit_entries {
        call.audit(object, change);
    }
    if !audit_entries.is_empty() {
        call.server.delivery.propagate().await;
        wakeups.add_queue(alerts::db::TIMER_QUEUE);
    }
    call.server.delivery.wake(wakeups);

    // This can take a while, so it does not hold the hub lock. It cannot fail, because the reply may
    // have the only copy of a secret.
    let call = call.clone();
    let compare = rt::unblock(move || {
        let access = &call.server.access;
        let before = Forecast::new(&old_table, access, &observations, now);
        let forecast = Forecast::new(&table, access, &observations, now);
        let login = call.caller.login.clone();
        let mut warnings = reduction_warnings(access, login, &call.caller.zone, &before, &forecast);
        warnings.extend(policy_warnings(
            &old_table,
            &table,
            &forecast,
            &call.caller.zone,
            now,
        ));
        Changed {
            value,
            warnings,
            table,
            forecast,
            observations,
            now,
        }
    });
    Ok(compare.await)
}

impl Draft<'_> {
    /// Returns the definition of a new destination that the caller adds, without a purpose.
    pub(super) fn define(&self, text: &str, target: &Target) -> Definition {
        Definition {
            author: self.call.caller.principal().without_credential(),
            token: self.call.caller.principal().token().map(str::to_owned),
            target: text.to_owned(),
            fingerprint: target.fingerprint(),
            conditions: "{}".to_owned(),
            secret: target.is_signed().then(new_signing_secret),
            is_trusted: self.call.is_admin(),
            is_verified: true,
            ..Definition::default()
        }
    }

    /// Returns the part of `limit` that the caller may use. The last tenth is reserved for admins.
    pub(super) fn share_of(&self, limit: usize) -> usize {
        limit / 10 * if self.call.is_admin() { 10 } else { 9 }
    }

    /// Returns the reply to the deletion of `what`, or to its dry run.
    pub(super) fn deleted(&self, what: &str) -> Done {
        if self.is_dry_run {
            return Done::new(format!("would delete {what}"));
        }
        Done::new(format!("deleted {what}"))
    }

    /// Fails with `too-many` unless the hub has room for `count` more destinations.
    pub(super) fn reserve(&self, count: usize) -> Result<()> {
        let capacity = self.share_of(MAX_DESTINATIONS);
        if count == 0 || self.table.destinations().count() + count <= capacity {
            return Ok(());
        }
        let message =
            format!("the hub has reached its limit of {capacity} routes and contact methods");
        Err(ProtocolError::new(Code::TooMany, message))
    }

    /// Creates a destination, or replaces the definition of the one with this `id`. Returns its id.
    pub(super) fn put_destination(
        &mut self,
        id: Option<DestinationId>,
        definition: Definition,
    ) -> SqlResult<DestinationId> {
        let old = id.and_then(|id| self.table.get(id));
        let is_new = old.is_none();
        let id = match old {
            Some(old) if old.definition == definition => return Ok(old.id),
            Some(old) if self.is_dry_run => old.id,
            Some(old) => destinations::update(self.sql, old.id, &definition).map(|()| old.id)?,
            None if self.is_dry_run => self.table.destinations().last().map_or(0, |it| it.id) + 1,
            None => {
                self.keys.store(self.sql)?;
                destinations::create(self.sql, &definition)?
            }
        };
        let destination = Destination::parse(StoredDestination {
            id,
            definition,
            ..StoredDestination::default()
        })?;
        self.audit_destination(if is_new { "added" } else { "set" }, &destination);
        if is_new && let Some(secret) = destination.definition.secret.clone() {
            self.new_secrets.push((destination.target.masked(), secret));
        }
        self.table.insert(destination);
        Ok(id)
    }

    /// Enables a destination that was disabled because its target was reported as gone.
    pub(super) fn enable(&mut self, destination: &Destination) -> SqlResult<()> {
        let mut definition = destination.definition.clone();
        definition.is_ended = false;
        self.put_destination(Some(destination.id), definition)
            .map(drop)
    }

    /// Deletes a destination with its waiting deliveries.
    pub(super) fn delete_destination(&mut self, destination: &Destination) -> SqlResult<()> {
        if !self.is_dry_run {
            destinations::delete(self.sql, &[destination.id])?;
        }
        self.audit_destination("deleted", destination);
        self.table.remove(destination.id);
        Ok(())
    }

    /// Deletes a contact method, and tells it. See [`RemovalNotice::new`] for `cause`. The person's
    /// other contact methods are told only if this one cannot be.
    pub(super) fn delete_contact(
        &mut self,
        contact: &Arc<Destination>,
        cause: &str,
    ) -> SqlResult<()> {
        self.delete_destination(contact)?;
        if self.is_dry_run || !contact.definition.is_verified {
            return Ok(());
        }
        let removal = RemovalNotice::new(&self.table, contact, self.call.caller.principal(), cause);
        let notice = SecurityNotice {
            account: arguments::account(self.call, contact.person().unwrap_or_default())?,
            text: removal.text.clone(),
        };
        self.removed.push(removal);
        if contact.takes_security_notices() {
            notice.store(self.sql, &mut self.wakeups)
        } else {
            notice.send(self.sql, &self.table, None, &mut self.wakeups)
        }
    }

    /// Stores or deletes the policy with this name, and deletes the outside targets that no policy
    /// uses any more.
    pub(super) fn put_policy(
        &mut self,
        name: &str,
        policy: Option<Policy>,
        change: &str,
    ) -> SqlResult<()> {
        if !self.is_dry_run {
            let json = policy.as_ref().map(to_json);
            let versions = self.table.policies.get(name).into_iter().chain(&policy);
            let channels = Vec::from_iter(versions.flat_map(Policy::patterns));
            oncall::db::set_policy(self.sql, &fold_case(name), json.as_deref(), &channels)?;
            let recipients = policy.iter().flat_map(Policy::recipients);
            for rotation in recipients.filter_map(Recipient::rotation) {
                hand_over::expedite(self.sql, &fold_case(rotation))?;
            }
        }
        self.audit(format!("policy/{name}"), change.to_owned());

        let old = self.table.policies.get(name);
        let targets: Vec<_> = old.into_iter().flat_map(Policy::targets).collect();
        self.table.policies.remove(name);
        if let Some(policy) = policy {
            self.table.policies.insert(policy);
        }
        for id in targets {
            let is_used = self.table.policies.iter().any(|it| it.uses_target(id));
            if !is_used && let Some(target) = self.table.get(id).cloned() {
                self.delete_destination(&target)?;
            }
        }
        Ok(())
    }

    /// Stores or deletes the rotation with this name.
    pub(super) fn put_rotation(
        &mut self,
        name: &str,
        rotation: Option<Rotation>,
        change: &str,
    ) -> SqlResult<()> {
        let key = fold_case(name);
        if !self.is_dry_run {
            let json = rotation.as_ref().map(to_json);
            let policies = self.table.policies.iter();
            let users = policies.filter(|policy| policy.uses_rotation(name));
            let channels = Vec::from_iter(users.flat_map(Policy::patterns));
            oncall::db::set_rotation(self.sql, &key, json.as_deref(), &channels)?;
            hand_over::expedite(self.sql, &key)?;
        }
        self.audit(format!("rotation/{name}"), change.to_owned());
        match rotation {
            Some(rotation) => self.table.rotations.insert(key, rotation),
            None => self.table.rotations.remove(&key),
        };
        Ok(())
    }

    /// Adds an entry to the audit log, once the change is committed.
    pub(super) fn audit(&mut self, object: String, change: String) {
        if !self.is_dry_run {
            self.audit_entries.push((object, change));
        }
    }

    /// Like [`Draft::audit`], for a change that `verb` describes.
    pub(super) fn audit_destination(&mut self, verb: &str, destination: &Destination) {
        let after_s = destination.definition.after_s;
        let conditions = &destination.definition.conditions;
        let (noun, origin) = match (destination.source(), destination.person()) {
            (Some(source), _) => ("route", format!(" from {source}")),
            (None, Some(person)) => ("contact", format!(" for {person} after {after_s}s")),
            (None, None) => ("target", String::new()),
        };
        let target = destination.target.masked();
        let change = format!("{verb}{origin} to {target} {conditions}");
        self.audit(format!("{noun}/{}", destination.id), change);
    }
}

/// Encodes a definition for the database.
pub(crate) fn to_json(definition: &impl serde::Serialize) -> String {
    serde_json::to_string(definition).expect("a definition serializes to JSON")
}

/// Returns the feedback whose summary joins `changes`, such as `changed repeat from 5m to 10m`, and
/// the clause that says what they have `kept`.
pub(super) fn summarize_changes(
    changes: &[String],
    kept: Option<String>,
    is_dry_run: bool,
) -> Feedback {
    let clauses = [changes, kept.as_slice()].concat().join("; ");
    Feedback::new(match changes {
        [] => "nothing changed".to_owned(),
        _ if is_dry_run => format!("preview, not saved: {clauses}"),
        _ => clauses,
    })
}

/// Says which options of a spec a command has set or changed, and which it has kept.
pub(super) fn describe_update<S: Spec>(old: &S, new: &S, command: &Command<'_>) -> Vec<String> {
    let mut clauses = new.changes_from(old);
    clauses.extend(new.kept_from(old, command));
    clauses
}
