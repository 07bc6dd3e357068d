//! Whose alerts are whose. There are no teams: the people whom a policy can page are one.

use super::db::{Alert, AlertId};
use super::responders::paged_among;
use crate::paging::delivery::DeliveryTable;
use crate::paging::oncall::policy::{Policy, Recipient};
use hubbub_auth::AccessControl;
use hubbub_broker::Principal;
use hubbub_shared::Timestamp;
use hubbub_store::{Error, Sql};

/// Tells the alerts of one principal from those of others.
///
/// An alert is a person's if its policy names them, directly or in a rotation, or if it has paged
/// them. `admins` names them only in the first step. A policy that names nobody, because it pages a
/// chat, belongs to those whom no other names. So does an alert without a policy, and also to the
/// team of its channel. Without accounts, and for the operator, all alerts are theirs.
pub(super) struct Ownership<'a> {
    table: &'a DeliveryTable,
    access: &'a AccessControl,
    principal: &'a Principal,
    /// The principal's policies.
    policies: Vec<&'a Policy>,
    /// Whether a policy names the principal as a person.
    has_team: bool,
    now: Timestamp,
}

impl<'a> Ownership<'a> {
    pub(super) fn new(
        table: &'a DeliveryTable,
        access: &'a AccessControl,
        principal: &'a Principal,
        now: Timestamp,
    ) -> Ownership<'a> {
        let is_admin = access.is_admin_principal(&principal.without_credential());
        let mut policies = Vec::new();
        let mut unstaffed = Vec::new();
        let mut has_team = false;
        for policy in table.policies.iter() {
            let people = table.people_of(policy, now..=now);
            let is_named = principal.account().is_some_and(|it| people.contains(it));
            let names_admins = policy.steps[0].recipients.contains(&Recipient::Admins);
            has_team |= is_named;
            if is_named || names_admins && is_admin {
                policies.push(policy);
            } else if people.is_empty() && !names_admins {
                unstaffed.push(policy);
            }
        }
        if !has_team {
            policies.extend(unstaffed);
        }
        Ownership {
            table,
            access,
            principal,
            policies,
            has_team,
            now,
        }
    }

    /// Returns `true` if `alert` is the principal's.
    pub(super) fn owns(&self, sql: &mut dyn Sql, alert: &Alert) -> Result<bool, Error> {
        if self.follows_own(&alert.channel, alert.priority) {
            return Ok(true);
        }
        let paged = self.paged_among(sql, &[(alert.id, &alert.skipped)])?;
        Ok(!paged.is_empty())
    }

    /// Returns `true` if such an alert is the principal's, whomever it has paged.
    pub(super) fn follows_own(&self, channel: &str, priority: u8) -> bool {
        if *self.principal == Principal::Operator || !self.access.has_accounts() {
            return true;
        }
        match self.table.policies.select(channel, priority, self.now) {
            Some(policy) => self.is_own(policy),
            None => !self.has_team || self.covers(channel),
        }
    }

    /// Returns the `alerts` that have paged the principal. Each comes with its [`Alert::skipped`].
    pub(super) fn paged_among(
        &self,
        sql: &mut dyn Sql,
        alerts: &[(AlertId, &str)],
    ) -> Result<Vec<AlertId>, Error> {
        match self.principal.account() {
            Some(account) if !alerts.is_empty() => {
                paged_among(sql, self.access, &account.name, alerts)
            }
            _ => Ok(Vec::new()),
        }
    }

    /// Returns `true` if one of the principal's policies takes some of a channel's alerts.
    fn covers(&self, channel: &str) -> bool {
        let policies = &self.table.policies;
        (1..=5)
            .filter_map(|priority| policies.select(channel, priority, self.now))
            .any(|policy| self.is_own(policy))
    }

    fn is_own(&self, policy: &Policy) -> bool {
        self.policies.iter().any(|own| own.name == policy.name)
    }
}
