//! Whose alerts are whose. There are no teams: the people whom a policy can page are one.

use super::db::{Alert, AlertId};
use super::responders::paged_among;
use crate::paging::delivery::DeliveryTable;
use crate::paging::oncall::policy::{Policy, Recipient};
use hubbub_auth::AccessControl;
use hubbub_broker::Principal;
use hubbub_shared::Timestamp;
use hubbub_store::{Error, Sql};
use std::collections::HashSet;

/// Tells the alerts of one principal from those of others.
///
/// An alert is a person's if its policy names them, directly or in a rotation, or if it has paged
/// them. `admins` names them only in the first step. Without accounts, and for the operator, all
/// alerts are theirs.
pub(super) struct Ownership<'a> {
    table: &'a DeliveryTable,
    access: &'a AccessControl,
    principal: &'a Principal,
    /// The policies that name the principal.
    policies: Vec<&'a Policy>,
    now: Timestamp,
}

impl<'a> Ownership<'a> {
    pub(super) fn new(
        table: &'a DeliveryTable,
        access: &'a AccessControl,
        principal: &'a Principal,
        now: Timestamp,
    ) -> Ownership<'a> {
        let mut policies = Vec::new();
        if let Some(account) = principal.account() {
            let is_admin = access.is_admin_principal(&principal.without_credential());
            policies.extend(table.policies.iter().filter(|policy| {
                table.people_of(policy, now).contains(account)
                    || is_admin && policy.steps[0].recipients.contains(&Recipient::Admins)
            }));
        }
        Ownership {
            table,
            access,
            principal,
            policies,
            now,
        }
    }

    /// Returns `true` if a policy that names the principal takes some of a channel's alerts.
    pub(super) fn covers(&self, channel: &str) -> bool {
        self.owns_all() || (1..=5).any(|priority| self.is_named(channel, priority))
    }

    /// Returns `true` if `alert` is the principal's.
    pub(super) fn owns(&self, sql: &mut dyn Sql, alert: &Alert) -> Result<bool, Error> {
        Ok(!self.select(sql, std::slice::from_ref(alert))?.is_empty())
    }

    /// Returns the ids of the principal's `alerts`.
    pub(super) fn select(
        &self,
        sql: &mut dyn Sql,
        alerts: &[Alert],
    ) -> Result<HashSet<AlertId>, Error> {
        let owns_all = self.owns_all();
        let (named, others): (Vec<_>, Vec<_>) = alerts
            .iter()
            .partition(|alert| owns_all || self.is_named(&alert.channel, alert.priority));

        let mut ids = HashSet::from_iter(named.iter().map(|alert| alert.id));
        if let Some(account) = self.principal.account()
            && !others.is_empty()
        {
            ids.extend(paged_among(sql, self.access, &account.name, &others)?);
        }
        Ok(ids)
    }

    fn owns_all(&self) -> bool {
        *self.principal == Principal::Operator || !self.access.has_accounts()
    }

    fn is_named(&self, channel: &str, priority: u8) -> bool {
        let followed = self.table.policies.select(channel, priority, self.now);
        followed.is_some_and(|followed| self.policies.iter().any(|it| it.name == followed.name))
    }
}
