//! Applies the consequences of a change to access control, in its transaction.
//!
//! A person's devices, overrides, silences and acknowledgments are removed when the account,
//! credential or permission that they require is revoked. Shared resources, such as routes and
//! monitors, keep working, and are only [reported](super::report).

use super::db::{acl, logins};
use super::report::{Report, abbreviate, announce_removals, to_message};
use crate::context::Caller;
use crate::paging::change::to_json;
use crate::paging::delivery::db::destinations;
use crate::paging::delivery::{
    DeliveryService, DeliveryTable, Destination, Notice, RemovalNotice, Wakeups, respond_permission,
};
use crate::paging::oncall::commands::reduction_warnings;
use crate::paging::oncall::forecast::{Forecast, Observations};
use crate::paging::oncall::{self, calendar, hand_over};
use crate::paging::silences::db::Silence;
use crate::paging::{alerts, silences};
use hubbub_auth::records::{AclChanges, Role};
use hubbub_auth::{AccessControl, AclCache};
use hubbub_broker::Principal;
use hubbub_shared::Timestamp;
use hubbub_shared::names::{Pattern, fold_case};
use hubbub_shared::protocol::access::Permission;
use hubbub_shared::protocol::feedback::{Warning, WarningCode};
use hubbub_shared::protocol::limits::MAX_MEMBER_SILENCE;
use hubbub_shared::zone::ClientZone;
use hubbub_store::{Error, HubLock, Sql};
use std::cell::OnceCell;
use std::sync::Arc;

/// The maximum number of gaps in coverage that one change writes to the audit log.
const MAX_AUDITED_GAPS: usize = 20;

/// The work that remains after a change to access control has committed.
#[derive(Default)]
pub(super) struct Consequences {
    /// The audit log entries, as object and change, for the affected devices, overrides, silences,
    /// alerts and policies.
    pub audit_entries: Vec<(String, String)>,
    /// The warnings for the author of the change. Non-admins learn only about their own account.
    pub warnings: Vec<Warning>,
    /// Whether somebody now follows another channel, which may notify their contact methods.
    pub adds_followers: bool,
    /// The silences to announce as lifted.
    pub lifted: Vec<Silence>,
    /// The contact methods to tell of their removal.
    pub removed: Vec<RemovalNotice>,
    pub wakeups: Wakeups,
}

/// Returns the permissions that the author of a silence needs on `pattern` for as long as it lasts.
pub(crate) fn silence_permissions(pattern: &Pattern) -> [Permission; 2] {
    [Permission::Read, respond_permission(pattern.as_str())]
}

/// Writes the `changes` that `caller` makes, together with their consequences. The ACL cache must
/// be up to date.
pub(super) fn write(
    sql: &mut dyn HubLock,
    delivery: &DeliveryService,
    changes: &AclChanges,
    caller: &Caller,
) -> Result<(i64, Consequences), Error> {
    let cache = delivery.access.cache();
    let comparison = Comparison::new(sql, delivery, changes, caller)?;
    let mut consequences = Consequences::default();
    let (table, report) = comparison.assess(sql, &mut consequences)?;

    for key in changes.accounts.keys().chain(changes.bans.keys()) {
        if changes.has_new_password(&cache, key) || matches!(changes.bans.get(key), Some(Some(_))) {
            calendar::db::delete(sql, key)?;
        }
        if changes.has_new_password(&cache, key) {
            logins::forget_password(sql, key)?;
        }
    }
    let ended = Vec::from_iter(comparison.ended_contacts().map(|contact| contact.id));
    if !ended.is_empty() {
        destinations::delete(sql, &ended)?;
        consequences.removed = announce_removals(&comparison);
    }
    for (key, rotation) in &table.rotations {
        if comparison.table.rotation(key) != Some(rotation) {
            oncall::db::set_rotation(sql, key, Some(&to_json(rotation)), &[">"])?;
            hand_over::expedite(sql, key)?;
            consequences.wakeups.add_queue(alerts::db::TIMER_QUEUE);
        }
    }
    let version = acl::write(sql, &cache, changes)?;
    acl::write_authors(sql, &cache, changes, comparison.author)?;
    consequences.adds_followers = !changes.followed.is_empty();

    let wakeups = &mut consequences.wakeups;
    for notice in report.notices {
        notice.send(sql, &table, None, wakeups)?;
    }
    if !report.for_admins.is_empty() {
        let admins = comparison.after().cache().admin_ids();
        let text = to_message(report.headline, &report.for_admins);
        Notice::new(&text, None).send(sql, &table, &admins, wakeups)?;
    }

    let mut warnings = report.warnings;
    if changes.affects_acl() || changes.revokes_token() {
        let resumed = comparison.resume_paging(sql, &mut consequences)?;
        let resumed = abbreviate(resumed).into_iter();
        warnings.extend(resumed.map(|text| WarningCode::SideEffect.saying(text)));
    }
    consequences.warnings = warnings;
    Ok((version, consequences))
}

/// Returns the warnings that `write` would produce for `changes`, without the lifted silences and
/// reopened alerts. Writes nothing.
pub(super) fn preview(
    sql: &mut dyn Sql,
    delivery: &DeliveryService,
    changes: &AclChanges,
    caller: &Caller,
) -> Result<Vec<Warning>, Error> {
    let comparison = Comparison::new(sql, delivery, changes, caller)?;
    let (_, Report { warnings, .. }) = comparison.assess(sql, &mut Consequences::default())?;
    Ok(warnings)
}

/// The state before and after a change to access control.
pub(super) struct Comparison<'a> {
    pub before: &'a Arc<AccessControl>,
    /// Computed on first use, because that copies the cache.
    after: OnceCell<AccessControl>,
    /// The table before the change.
    pub table: Arc<DeliveryTable>,
    pub changes: &'a AclChanges,
    pub author: &'a Principal,
    /// The zone of the times in the author's warnings.
    zone: &'a ClientZone,
    /// The database time.
    pub now: Timestamp,
}

impl<'a> Comparison<'a> {
    fn new(
        sql: &mut dyn Sql,
        delivery: &'a DeliveryService,
        changes: &'a AclChanges,
        caller: &'a Caller,
    ) -> Result<Self, Error> {
        Ok(Comparison {
            before: &delivery.access,
            after: OnceCell::new(),
            table: delivery.current_table(sql)?,
            changes,
            author: caller.principal(),
            zone: &caller.zone,
            now: hubbub_store::now(sql)?,
        })
    }

    fn after(&self) -> &AccessControl {
        self.after.get_or_init(|| {
            let mut cache = AclCache::clone(&self.before.cache());
            cache.apply(cache.version(), self.changes.clone());
            self.before.with_cache(cache)
        })
    }

    pub(super) fn is_by_admin(&self) -> bool {
        self.before.is_admin_principal(self.author)
    }

    /// Returns the table after the change, and the report on it. Writes nothing.
    fn assess(
        &self,
        sql: &mut dyn Sql,
        consequences: &mut Consequences,
    ) -> Result<(Arc<DeliveryTable>, Report), Error> {
        let audit_entries = &mut consequences.audit_entries;
        let mut report = Report::new(sql, self)?;
        let mut table = self.table.clone();
        for contact in self.ended_contacts() {
            Arc::make_mut(&mut table).remove(contact.id);
            audit_entries.push((format!("contact/{}", contact.id), "deleted".to_owned()));
        }
        for (key, rotation) in &self.table.rotations {
            for it in rotation.overrides(self.now) {
                if self.removes_at(&fold_case(&it.person.name), it.period.start) {
                    let rotations = &mut Arc::make_mut(&mut table).rotations;
                    if let Some(new) = rotations.get_mut(key) {
                        let _ = new.cancel_override(it.id);
                    }
                    let change = format!("loses override {} of {}", it.id, it.person.name);
                    let warning =
                        WarningCode::SideEffect.saying(format!("rotation {key} {change}"));
                    report.warnings.push(warning);
                    audit_entries.push((format!("rotation/{key}"), change));
                }
            }
        }

        // A logout matters only if it removes a device.
        if !self.table.is_empty() && (self.changes.affects_acl() || !audit_entries.is_empty()) {
            let observations = Observations::load(sql, self.after())?;
            let before = Forecast::new(&self.table, self.before, &observations, self.now);
            let after = Forecast::new(&table, self.after(), &observations, self.now);
            let gaps = after.reductions(&before).take(MAX_AUDITED_GAPS);
            audit_entries
                .extend(gaps.map(|gap| (format!("policy/{}", gap.policy), gap.to_string())));

            let login = Arc::new(self.before.login(self.author.clone()));
            let warnings = reduction_warnings(self.before, Some(login), self.zone, &before, &after);
            report.warnings.splice(..0, warnings);
        }
        Ok((table, report))
    }

    /// Returns `true` if the account with this case-folded name is deleted, or banned until after
    /// `at`.
    fn removes_at(&self, key: &str, at: Timestamp) -> bool {
        let ban = self.changes.bans.get(key).and_then(Option::as_ref);
        matches!(self.changes.accounts.get(key), Some(None))
            || ban.is_some_and(|ban| ban.until.is_none_or(|until| until > at))
    }

    /// Iterates over the contact methods to delete: all those of a deleted account, each device whose
    /// token is revoked, and the devices and the private topic of an account with a new password. A
    /// token's expiry does not count.
    pub(super) fn ended_contacts(&self) -> impl Iterator<Item = &Arc<Destination>> {
        let changes = self.changes;
        let ends_login = |id: &String| {
            let token = changes.tokens.get(id);
            token.is_some_and(|new| new.as_ref().is_none_or(|new| new.logged_out))
                && !changes.pruned_tokens.contains(id)
        };
        self.table.destinations().filter(move |it| {
            it.person().is_some_and(|key| {
                matches!(changes.accounts.get(key), Some(None))
                    || it.definition.is_device
                        && it.definition.token.as_ref().is_some_and(ends_login)
                    || it.ends_with_password()
                        && changes.has_new_password(&self.before.cache(), key)
            })
        })
    }

    /// Returns `true` if a principal had all `permissions` on a channel, and no longer has.
    pub(super) fn loses(
        &self,
        principal: &Principal,
        permissions: &[Permission],
        channel: &str,
    ) -> bool {
        let allows =
            |access: &AccessControl| access.still_allows(principal, permissions, channel, self.now);
        allows(self.before) && !allows(self.after())
    }

    /// Returns `true` if the author of a silence loses the admin role, and its pattern or its
    /// remaining duration requires that role.
    fn needs_lost_role(&self, author: &Principal, silence: &Silence) -> bool {
        let remaining_ms = silence.until.ms_since(silence.since.max(self.now));
        let is_admin = |access: &AccessControl| {
            let cache = access.cache();
            let account = author.account().and_then(|id| cache.account(&id.name));
            account.is_some_and(|account| account.role == Role::Admin)
        };
        (silence.pattern.starts_with(['*', '>'])
            || remaining_ms > MAX_MEMBER_SILENCE.as_millis() as i64)
            && is_admin(self.before)
            && !is_admin(self.after())
    }

    /// Returns `true` if a principal gives up its own credential, as in a logout, or if its
    /// inactive token is being pruned. Neither reopens the alerts that it has acknowledged.
    fn is_retired(&self, principal: &Principal) -> bool {
        let is_pruned = |id: &str| self.changes.pruned_tokens.contains(id);
        principal == self.author || principal.token().is_some_and(is_pruned)
    }

    /// Ends the silences and acknowledgments whose author loses the permission for them. Returns
    /// descriptions of those that the author of the change may know about.
    fn resume_paging(
        &self,
        sql: &mut dyn HubLock,
        consequences: &mut Consequences,
    ) -> Result<Vec<String>, Error> {
        let is_by_admin = self.is_by_admin();
        let mut descriptions = Vec::new();
        let mut record = |object: String, change: String, owner: &Principal| {
            if is_by_admin || owner.account() == self.author.account() {
                descriptions.push(format!("{object} was {change}"));
            }
            consequences.audit_entries.push((object, change));
        };

        let mut resumed = Vec::new();
        for (pattern, silence) in self.table.silences(self.now) {
            let principal = silence.principal.clone();
            let permissions = silence_permissions(pattern);
            let is_demoted = self.needs_lost_role(&principal, silence);
            if is_demoted || self.loses(&principal, &permissions, pattern.as_str()) {
                silences::db::delete(sql, silence)?;
                consequences.lifted.push(silence.clone());
                let account = Principal::without_credential(&principal);
                let change = if is_demoted || self.loses(&account, &permissions, pattern.as_str()) {
                    format!("lifted, because {principal} lost access")
                } else {
                    format!("lifted, because {principal} set it with a revoked password or token")
                };
                record(format!("silence/{pattern}"), change, &principal);
                resumed.push(pattern.clone());
            }
        }

        for (id, channel, principal) in alerts::db::acknowledged(sql)? {
            let loses = |permission| {
                self.loses(&principal.without_credential(), &[permission], &channel)
                    || !self.is_retired(&principal)
                        && self.loses(&principal, &[permission], &channel)
            };
            if loses(Permission::Read) || loses(Permission::Write) {
                alerts::db::expire_acknowledgment(sql, id)?;
                let change = format!("reopened, because {principal} lost access");
                record(format!("alert/{channel}/{id}"), change, &principal);
                resumed.extend(Pattern::parse(&channel));
            }
        }

        if !resumed.is_empty() {
            alerts::db::expedite_timers(sql, &resumed)?;
            consequences.wakeups.add_queue(alerts::db::TIMER_QUEUE);
        }
        Ok(descriptions)
    }
}
