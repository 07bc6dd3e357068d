//! Revokes or reports an account's changes when it is deleted or loses a permission.
//!
//! The transaction that changes access control compares the permissions before and after. Whatever
//! holds pages back ends with its author's permission. Whatever stops working, or outlives its
//! author, is reported to the admins.

use crate::paging::oncall::reduction_warning;
use hubbub_auth::records::{Account, AclChanges, Role};
use hubbub_auth::{AccessControl, AclCache};
use hubbub_hub::{AccountId, Principal};
use hubbub_paging::delivery::forecast::{Forecast, Observations};
use hubbub_paging::delivery::{
    DeliveryService, DeliveryTable, Wakeups, enqueue_report, respond_permission,
};
use hubbub_paging::oncall::policy::Recipient;
use hubbub_persistence::acl;
use hubbub_shared::names::Pattern;
use hubbub_shared::protocol::access::Permission;
use hubbub_shared::protocol::limits::MAX_MEMBER_SILENCE;
use hubbub_store::repository::destinations::Definition;
use hubbub_store::repository::silences::{self, Silence};
use hubbub_store::repository::{self, alerts, calendars, channels, monitors};
use hubbub_store::{Error, Sql, Transaction};
use std::cell::OnceCell;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The maximum number of entries per list in a report to the admins.
const MAX_LISTED: usize = 20;

/// The work that remains after a change to access control has committed.
#[derive(Default)]
pub(super) struct Consequences {
    /// The affected silences, alerts, policies and monitors, as objects and changes for the audit log.
    pub audit_entries: Vec<(String, String)>,
    /// The warning for the author of the change. Non-admins learn only about their own silences and
    /// acknowledgments.
    pub warning: Option<String>,
    /// The silences to announce as lifted.
    pub lifted: Vec<Silence>,
    pub wakeups: Wakeups,
}

/// Returns the permissions that the author of a silence needs on `pattern` for as long as it lasts.
pub(crate) fn silence_permissions(pattern: &Pattern) -> [Permission; 2] {
    [Permission::Read, respond_permission(pattern.as_str())]
}

/// Writes the `changes` that `author` makes, together with their consequences. Requires the hub lock
/// and an up-to-date ACL cache.
pub(super) fn write(
    sql: &mut dyn Transaction,
    delivery: &DeliveryService,
    changes: &AclChanges,
    author: &Principal,
) -> Result<(i64, Consequences), Error> {
    let cache = delivery.access.cache();
    revoke_calendars(sql, &cache, changes)?;
    let mut consequences = Consequences::default();
    if !changes.affects_acl() && !changes.revokes_token() {
        return Ok((acl::write(sql, &cache, changes)?, consequences));
    }

    let old_table = delivery.current_table(sql)?;
    let mut report = describe_departures(sql, &cache, &old_table, changes)?;
    report.extend(describe_revoked_tokens(&cache, changes, "were"));
    let version = acl::write(sql, &cache, changes)?;
    acl::write_authors(sql, changes, author)?;
    let table = delivery.current_table(sql)?;

    let comparison = Comparison {
        before: &delivery.access,
        after: OnceCell::new(),
        changes,
        author,
        now_ms: repository::now_ms(sql)?,
    };
    let resumed = comparison.resume_paging(sql, &table, &mut consequences)?;
    let impaired = comparison.impaired_monitors(sql)?;
    if !impaired.is_empty() {
        let entries = impaired
            .iter()
            .map(|(object, change)| format!("{object} {change}"));
        let entries = abbreviate(entries.collect()).join("; ");
        report.push(format!("a change by {author} affects paging: {entries}"));
    }
    consequences.audit_entries.extend(impaired);

    if !report.is_empty() {
        let cache = comparison.after().cache();
        let admins: Vec<_> = cache
            .accounts()
            .filter(|account| account.role == Role::Admin)
            .map(Account::id)
            .collect();
        let wakeups = &mut consequences.wakeups;
        enqueue_report(sql, &table, &admins, &report.join("; "), None, wakeups)?;
    }

    let mut warnings = abbreviate(resumed);
    // A logout matters only if it removes a device.
    if !old_table.is_empty() && (changes.affects_acl() || table.version != old_table.version) {
        let [before, after] = comparison.forecasts(sql, &old_table, &table)?;
        let entries = after.reductions(&before).take(MAX_LISTED);
        let entries =
            entries.map(|problem| (format!("policy/{}", problem.policy), problem.to_string()));
        consequences.audit_entries.extend(entries);

        let login = Arc::new(delivery.access.login(author.clone()));
        warnings.extend(reduction_warning(
            &delivery.access,
            Some(login),
            &before,
            &after,
        ));
    }
    if comparison.is_by_admin() {
        warnings.extend(report);
        warnings.extend(describe_ways_back(&cache, changes, comparison.now_ms));
    }
    consequences.warning = (!warnings.is_empty()).then(|| warnings.join("; "));
    Ok((version, consequences))
}

/// Returns a warning about the coverage, tokens and monitors that an admin's `changes` would cost,
/// and about what would remain of an account.
pub(super) fn preview(
    sql: &mut dyn Sql,
    delivery: &DeliveryService,
    changes: &AclChanges,
    author: &Principal,
) -> Result<Option<String>, Error> {
    let access = &delivery.access;
    let comparison = Comparison {
        before: access,
        after: OnceCell::new(),
        changes,
        author,
        now_ms: repository::now_ms(sql)?,
    };
    let old_table = delivery.current_table(sql)?;
    let mut table = DeliveryTable::clone(&old_table);
    for destination in old_table.destinations() {
        if comparison.deletes(&destination.definition) {
            table.remove(destination.id);
        }
    }

    let [before, after] = comparison.forecasts(sql, &old_table, &table)?;
    let login = Arc::new(access.login(author.clone()));
    let mut warnings = Vec::from_iter(reduction_warning(access, Some(login), &before, &after));
    let cache = access.cache();
    warnings.extend(describe_departures(sql, &cache, &old_table, changes)?);
    warnings.extend(describe_revoked_tokens(&cache, changes, "would be"));
    let impaired = comparison.impaired_monitors(sql)?.into_iter();
    let impaired = impaired.map(|(object, _)| format!("{object} would reject pings"));
    warnings.extend(abbreviate(impaired.collect()));
    warnings.extend(describe_ways_back(&cache, changes, comparison.now_ms));
    Ok((!warnings.is_empty()).then(|| warnings.join("; ")))
}

/// Deletes the calendar feeds of the accounts that `changes` ban, or whose password they revoke.
fn revoke_calendars(
    sql: &mut dyn Sql,
    cache: &AclCache,
    changes: &AclChanges,
) -> Result<(), Error> {
    for key in changes.accounts.keys().chain(changes.bans.keys()) {
        let new = changes.accounts.get(key).and_then(Option::as_ref);
        let versions = cache.account(key).zip(new);
        if versions.is_some_and(|(old, new)| old.password_version != new.password_version)
            || matches!(changes.bans.get(key), Some(Some(_)))
        {
            calendars::delete(sql, key)?;
        }
    }
    Ok(())
}

/// The permissions before and after a change to access control.
struct Comparison<'a> {
    before: &'a AccessControl,
    /// Computed on first use, because that copies the cache.
    after: OnceCell<AccessControl>,
    changes: &'a AclChanges,
    author: &'a Principal,
    now_ms: i64,
}

impl Comparison<'_> {
    fn after(&self) -> &AccessControl {
        self.after.get_or_init(|| {
            let mut cache = AclCache::clone(&self.before.cache());
            cache.apply(cache.version(), self.changes.clone());
            self.before.with_cache(cache)
        })
    }

    fn is_by_admin(&self) -> bool {
        let login = self.before.login(self.author.clone());
        self.before.is_admin(Some(&login))
    }

    /// Returns `true` if [`acl::write`] deletes a contact method, with its account or with the login
    /// of its device.
    fn deletes(&self, contact: &Definition) -> bool {
        let Some(person) = &contact.person else {
            return false;
        };
        let after = self.after().cache();
        let before = self.before.cache();
        let (Some(old), Some(new)) = (before.account(person), after.account(person)) else {
            return true;
        };
        let token = contact.token.as_deref();
        let has_token = |cache: &AclCache| token.is_some_and(|id| cache.token(id).is_some());
        contact.is_device
            && !has_token(&after)
            && (has_token(&before) || old.password_version != new.password_version)
    }

    /// Returns `true` if a principal had all `permissions` on a channel, and no longer has.
    fn loses(&self, principal: &Principal, permissions: &[Permission], channel: &str) -> bool {
        let allows = |access: &AccessControl| {
            access.still_allows(principal, permissions, channel, self.now_ms)
        };
        allows(self.before) && !allows(self.after())
    }

    /// Returns `true` if only an admin could set what remains of a silence, and its author stops being
    /// one.
    fn needs_lost_role(&self, author: &Principal, silence: &Silence) -> bool {
        let remaining_ms = silence.until_ms - silence.since_ms.max(self.now_ms);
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

    /// Returns `true` if `owner` makes the change and is not an admin. Reporting the effects on its
    /// own monitors would let it fill the inboxes of the admins.
    fn is_own_change(&self, owner: &Principal) -> bool {
        owner.account() == self.author.account()
            && !self
                .before
                .is_admin(Some(&self.before.login(owner.clone())))
    }

    /// Returns `true` if the end of a principal's credential would be routine: its holder makes the
    /// change, as in a logout, or it is an inactive token that is being pruned.
    fn is_retired(&self, principal: &Principal) -> bool {
        let is_pruned = |id: &str| self.changes.pruned_tokens.contains(id);
        principal == self.author || principal.token().is_some_and(is_pruned)
    }

    /// Ends the silences and acknowledgments whose author loses the permission for them. Returns
    /// descriptions of those that the author of the change may know about.
    fn resume_paging(
        &self,
        sql: &mut dyn Sql,
        table: &DeliveryTable,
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
        for (pattern, silence) in table.silences(self.now_ms) {
            let principal = serde_json::from_str(&silence.principal).unwrap_or_default();
            let permissions = silence_permissions(pattern);
            let is_demoted = self.needs_lost_role(&principal, silence);
            if is_demoted || self.loses(&principal, &permissions, pattern.as_str()) {
                silences::delete(sql, silence)?;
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

        for (id, channel, principal) in alerts::acknowledged(sql)? {
            let principal: Principal = serde_json::from_str(&principal).unwrap_or_default();
            let loses = |permission| {
                self.loses(&principal.without_credential(), &[permission], &channel)
                    || !self.is_retired(&principal)
                        && self.loses(&principal, &[permission], &channel)
            };
            if loses(Permission::Read) || loses(Permission::Write) {
                alerts::expire_acknowledgment(sql, id)?;
                let change = format!("reopened, because {principal} lost access");
                record(format!("alert/{channel}/{id}"), change, &principal);
                resumed.extend(Pattern::parse(&channel));
            }
        }

        if !resumed.is_empty() {
            alerts::expedite_timers(sql, &resumed)?;
            consequences.wakeups.add_queue(alerts::TIMER_QUEUE);
        }
        Ok(descriptions)
    }

    /// Returns the forecasts of coverage before and after the change.
    fn forecasts(
        &self,
        sql: &mut dyn Sql,
        old: &DeliveryTable,
        new: &DeliveryTable,
    ) -> Result<[Forecast; 2], Error> {
        let observations = Observations::load(sql, self.after())?;
        Ok([
            Forecast::new(old, self.before, &observations, self.now_ms),
            Forecast::new(new, self.after(), &observations, self.now_ms),
        ])
    }

    /// Returns audit entries for the monitors whose owner can no longer publish their pings.
    fn impaired_monitors(&self, sql: &mut dyn Sql) -> Result<Vec<(String, String)>, Error> {
        let mut entries = Vec::new();
        for (channel, owner) in monitors::owners(sql)? {
            let owner = serde_json::from_str(&owner).unwrap_or_default();
            if self.loses(&owner, &[Permission::Write], &channel) && !self.is_own_change(&owner) {
                let change = format!("rejects pings, because {owner} lost access");
                entries.push((format!("monitor/{channel}"), change));
            }
        }
        Ok(entries)
    }
}

/// Describes what remains of the accounts that `changes` delete, and of the admins that they demote or
/// ban. Must be called before [`acl::write`], which transfers their routes and monitors.
fn describe_departures(
    sql: &mut dyn Sql,
    cache: &AclCache,
    table: &DeliveryTable,
    changes: &AclChanges,
) -> Result<Vec<String>, Error> {
    let mut report = Vec::new();
    let keys: BTreeSet<_> = changes.accounts.keys().chain(changes.bans.keys()).collect();
    for key in keys {
        let Some(account) = cache.account(key) else {
            continue;
        };
        let is_admin = account.role == Role::Admin;
        let event = match (changes.accounts.get(key), changes.bans.get(key)) {
            (Some(None), _) => "deleted",
            (Some(Some(new)), _) if is_admin && new.role != Role::Admin => "demoted",
            (_, Some(Some(_))) if is_admin => "banned",
            _ => continue,
        };

        let mut clauses = Vec::new();
        let mut list = |introduction: &str, names: Vec<String>| {
            if !names.is_empty() {
                clauses.push(format!("{introduction}: {}", abbreviate(names).join(" ")));
            }
        };
        let owner = acl::stored_owner(account);
        if event == "deleted" {
            let channel_owner = acl::channel_owner(&account.password_principal());
            list(
                "its channels now belong to the admins",
                channels::owned_by(sql, &channel_owner)?,
            );
            list(
                "its monitors, with new ping URLs, now belong to the admins",
                monitors::owned_by(sql, &owner)?,
            );
            list(
                "these still name it, and skip it",
                named_in(table, &account.id()),
            );
        }
        // The former admin has chosen these addresses, and may be reading along.
        let remaining = table.destinations().filter(|it| {
            let is_own = it.person() == Some(key);
            it.definition.author == owner
                && it.definition.is_trusted
                && !(is_own && (event != "demoted" || it.target.is_self_service()))
        });
        list(
            "what it has added keeps sending",
            remaining.map(|it| format!("[{it}]")).collect(),
        );
        let mut authored = acl::authors(sql)?;
        authored.retain(|_, author| *author == account.name);
        list(
            "its rules and bans now belong to the admins",
            authored.into_keys().collect(),
        );

        if !clauses.is_empty() {
            let clauses = clauses.join("; ");
            report.push(format!(
                "the account {} was {event}, and {clauses}",
                account.name
            ));
        }
    }
    Ok(report)
}

/// Describes how the people whom `changes` delete or ban can get a new account.
fn describe_ways_back(cache: &AclCache, changes: &AclChanges, now_ms: i64) -> Vec<String> {
    let deleted = changes.accounts.iter().filter(|(_, new)| new.is_none());
    let banned = changes.bans.iter().filter(|(_, new)| new.is_some());
    let keys = deleted
        .map(|(key, _)| key)
        .chain(banned.map(|(key, _)| key));
    let open_invitations: Vec<_> = cache
        .invitations()
        .filter(|(id, it)| it.expires_ms > now_ms && !changes.invitations.contains_key(*id))
        .map(|(id, _)| id.to_owned())
        .collect();

    let mut warnings = Vec::new();
    for key in keys {
        let Some(account) = cache.account(key) else {
            continue;
        };
        let name = &account.name;
        if account.oidc_id.is_some() && changes.accounts.contains_key(key) {
            warnings.push(format!(
                "{name} can get a new account through single sign-on; only a ban of an existing \
                 account, or removal at the provider, keeps a person out"
            ));
        }
        if account.is_person() && !open_invitations.is_empty() {
            let ids = abbreviate(open_invitations.clone()).join(" ");
            warnings.push(format!(
                "{name} can sign up again with the link of an open invitation: {ids}"
            ));
        }
    }
    warnings
}

/// Returns the policies and rotations that name an account, such as `rotation:ops`.
fn named_in(table: &DeliveryTable, account: &AccountId) -> Vec<String> {
    let recipient = Recipient::Person(account.clone());
    let policies = table
        .policies
        .iter()
        .filter(|policy| policy.recipients().any(|it| *it == recipient));
    let rotations = table
        .rotations
        .values()
        .filter(|rotation| rotation.schedule().0.people.contains(account));
    (policies.map(|policy| format!("policy:{}", policy.name)))
        .chain(rotations.map(|rotation| format!("rotation:{}", rotation.name)))
        .collect()
}

/// Describes the tokens that are revoked by a change to the account that issued them to another.
fn describe_revoked_tokens(cache: &AclCache, changes: &AclChanges, verb: &str) -> Option<String> {
    let mut revoked = Vec::new();
    for name in changes.accounts.keys() {
        for (id, token) in cache.related_tokens(name) {
            if !token.account.eq_ignore_ascii_case(name)
                && matches!(changes.tokens.get(id), Some(None))
            {
                revoked.push(format!("{id} from {name} to {}", token.account));
            }
        }
    }
    let revoked = abbreviate(revoked).join(", ");
    (!revoked.is_empty()).then(|| format!("tokens issued to others {verb} revoked: {revoked}"))
}

/// Replaces the entries beyond [`MAX_LISTED`] with their number.
fn abbreviate(mut entries: Vec<String>) -> Vec<String> {
    if entries.len() > MAX_LISTED {
        let omitted = entries.split_off(MAX_LISTED).len();
        entries.push(format!("and {omitted} more"));
    }
    entries
}
