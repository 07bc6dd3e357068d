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

    /// Returns `true` if one of the principal's policies takes some of a channel's alerts.
    pub(super) fn covers(&self, channel: &str) -> bool {
        let mut followed =
            (1..=5).filter_map(|it| self.table.policies.select(channel, it, self.now));
        self.owns_all() || followed.any(|policy| self.is_own(policy))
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
            .partition(|alert| owns_all || self.follows_own(alert));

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

    fn follows_own(&self, alert: &Alert) -> bool {
        match self.table.policy_of(alert, self.now) {
            Some(policy) => self.is_own(policy),
            None => !self.has_team || self.covers(&alert.channel),
        }
    }

    fn is_own(&self, policy: &Policy) -> bool {
        self.policies.iter().any(|own| own.name == policy.name)
    }
}
