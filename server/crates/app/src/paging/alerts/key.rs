//! The keys that identify the alerts of a channel.
//!
//! A key is common to all who publish to the channel, unless the message has a routing key. Such a
//! *sender* uses the key as it is while no other sender's alert has it, and otherwise a *variant*.

use super::db::{self, Alert};
use super::transition::{has_reported, key_of};
use hubbub_auth::{AccessControl, digest};
use hubbub_broker::quota::{Tenant, Tier};
use hubbub_broker::{Item, Principal};
use hubbub_shared::message::Headers;
use hubbub_shared::message::alert::{AlertState, ROUTING_KEY, SOURCE};
use hubbub_shared::protocol::limits::MAX_ALERT_SENDERS;
use hubbub_store::{Error, Sql, SqlExt};
use std::borrow::Cow;

/// The longest key that is used as it is, in bytes. It equals the limit of ntfy's sequence ids.
const MAX_KEY_BYTES: usize = 64;
/// Starts an [`Alert::token`] that stands for a routing key. No token's id does.
const ROUTING_KEY_MARK: &str = "$";
/// The greatest number that ends a variant of a key. Digits sort alike in every collation.
const MAX_VARIANT: u64 = 999_999_999_999;

/// The publisher of a message about an alert.
pub(crate) struct Sender<'a> {
    tenant: Option<Tenant>,
    principal: Option<&'a Principal>,
    /// The [`Alert::token`] of the alerts that it opens.
    pub token: String,
}

impl<'a> Sender<'a> {
    /// Identifies the sender of `item`. The hub itself has no `tenant`.
    pub(crate) fn new(
        tenant: Option<Tenant>,
        principal: Option<&'a Principal>,
        item: &Item<'_>,
    ) -> Sender<'a> {
        // Each token has a reserve beyond its tenant's quota, and anybody can make up routing keys.
        let is_trusted = tenant.is_some_and(|tenant| !tenant.is_limited());
        let headers = Headers::trusted(item.headers);
        let routing_key = headers.get(ROUTING_KEY);
        let token = match (principal.and_then(Principal::token), routing_key) {
            (Some(id), _) => id.to_owned(),
            (None, Some(key)) if is_trusted => {
                format!("{ROUTING_KEY_MARK}{}", &digest(&[&key])[..12])
            }
            (None, _) => String::new(),
        };
        Sender {
            tenant,
            principal,
            token,
        }
    }

    /// Returns the key of the alert that the sender's `item` changes.
    pub(crate) fn select_key(
        &self,
        sql: &mut dyn Sql,
        access: &AccessControl,
        channel: &str,
        item: &Item<'_>,
    ) -> Result<String, Error> {
        let key = key_of(item);
        let headers = Headers::trusted(item.headers);
        let (Some(tenant), Some(_)) = (self.tenant, headers.get(ROUTING_KEY)) else {
            return Ok(key);
        };

        let account = self.principal.and_then(Principal::account);
        let account_id = account.map(|_| tenant.id);
        let name = digest(&[&account_id.unwrap_or(0).to_string(), &self.token]);
        let number = u64::from_str_radix(&name[..12], 16).expect("a digest is hexadecimal");
        let own_variant = variant(&key, number % MAX_VARIANT);
        let latest = db::latest(sql, channel, &own_variant)?;
        if latest.is_some_and(|alert| alert.is_unresolved() || alert.snooze.is_some()) {
            return Ok(own_variant);
        }

        let is_of_account = |alert: &Alert| match account_id {
            // All admins count as one reporter.
            Some(id) if tenant.tier == Tier::Unlimited => {
                alert.tenant.is_some_and(|opener| opener.id == id)
            }
            _ => has_reported(alert, tenant),
        };
        let plain = db::latest(sql, channel, &key)?;
        let holder = plain.clone().filter(Alert::is_unresolved);
        let is_own = |alert: &Alert| is_of_account(alert) && alert.token == self.token;
        if holder.as_ref().is_some_and(is_own) {
            return Ok(key);
        }

        // The token may have replaced the one that has opened an alert, or work together with it.
        let mut candidates = unresolved_variants(sql, channel, &key, tenant)?;
        candidates.extend(holder.clone().filter(is_of_account));
        let previous = latest_of_token(
            sql,
            channel,
            &[key.clone(), own_variant.clone()],
            &self.token,
        )?;
        candidates.retain(|alert| self.may_continue(access, alert, &headers, previous.as_ref()));
        if candidates.len() > 1 {
            candidates.retain(|alert| has_lost_its_token(access, alert));
        }
        if let [alert] = &candidates[..] {
            return Ok(alert.key.clone());
        }
        // A new occurrence of the plain key would inherit its snooze.
        let is_taken =
            |alert: Alert| alert.is_unresolved() || alert.snooze.is_some() && !is_own(&alert);
        Ok(if plain.is_some_and(is_taken) {
            own_variant
        } else {
            key
        })
    }

    /// Returns `true` if a message with these `headers` may be about an `alert` that another token
    /// of the sender's account has opened. `previous` is the sender's own latest occurrence.
    fn may_continue(
        &self,
        access: &AccessControl,
        alert: &Alert,
        headers: &Headers<'_>,
        previous: Option<&Alert>,
    ) -> bool {
        // Two senders differ if they have had an alert each at the same time, or name different sources.
        if previous.is_some_and(|previous| previous.resolved_at >= Some(alert.opened_at)) {
            return false;
        }
        let opening = alert.headers();
        let earlier = previous.map(Alert::headers).unwrap_or_default();
        if let Some(source) = headers.get(SOURCE).or(earlier.get(SOURCE))
            && let Some(other) = opening.get(SOURCE)
            && source != other
        {
            return false;
        }
        if has_lost_its_token(access, alert) {
            return true;
        }
        // Without a login, there is no token to replace.
        if matches!(self.principal, None | Some(Principal::Anonymous)) {
            return false;
        }
        // While both tokens exist, they are two senders as soon as they report different problems.
        let problem = |headers: &Headers<'_>| headers.get("title").map(Cow::into_owned);
        AlertState::from_headers(headers.as_json()) != Some(AlertState::Open)
            || problem(headers).is_some() && problem(headers) == problem(&opening)
    }
}

/// Returns the form in which a key is stored: the key itself if it is one short word, and otherwise
/// its hash.
pub(crate) fn normalize_key(key: &str) -> Cow<'_, str> {
    let is_word = !key.contains(|c: char| c.is_whitespace() || c.is_control());
    if is_word && key.len() <= MAX_KEY_BYTES {
        key.into()
    } else {
        digest(&[key]).into()
    }
}

/// Returns the variant of `key` for the sender with this `number`.
fn variant(key: &str, number: u64) -> String {
    format!("{}-{number:012}", &digest(&[key])[..16])
}

/// Returns `true` if the token that has opened an alert no longer exists, or there was none.
fn has_lost_its_token(access: &AccessControl, alert: &Alert) -> bool {
    !alert.token.starts_with(ROUTING_KEY_MARK) && access.cache().token(&alert.token).is_none()
}

/// Returns the latest occurrence that `token` has opened under one of `keys`.
fn latest_of_token(
    sql: &mut dyn Sql,
    channel: &str,
    keys: &[String],
    token: &str,
) -> Result<Option<Alert>, Error> {
    let select = "SELECT max(id) FROM alert WHERE channel = $1 AND key = ANY($2) AND token = $3";
    match sql.query_one(select, &[&channel, &keys, &token])? {
        Some(id) => db::get(sql, id),
        None => Ok(None),
    }
}

/// Returns the unresolved alerts that `tenant` has opened under variants of `key`, up to a bound.
fn unresolved_variants(
    sql: &mut dyn Sql,
    channel: &str,
    key: &str,
    tenant: Tenant,
) -> Result<Vec<Alert>, Error> {
    let select = "SELECT id FROM alert
        WHERE channel = $1 AND key BETWEEN $2 AND $3 AND tenant = $4 AND resolved_ms IS NULL
        ORDER BY id LIMIT $5";
    let [first, last] = [0, MAX_VARIANT].map(|number| variant(key, number));
    let tenant = tenant.to_string();
    let ids = sql.query(
        select,
        &[&channel, &first, &last, &tenant, &MAX_ALERT_SENDERS],
    )?;
    let alerts = ids.into_iter().map(|id| db::get(sql, id).transpose());
    alerts.flatten().collect()
}
