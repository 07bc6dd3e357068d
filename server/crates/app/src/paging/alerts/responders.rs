//! Who may respond to an alert, and the record of those whom its escalation has skipped.

use super::db::{self, Alert, AlertId};
use hubbub_auth::AccessControl;
use hubbub_broker::Login;
use hubbub_shared::Timestamp;
use hubbub_shared::names::{fold_case, is_system_alert_channel};
use hubbub_shared::protocol::access::{Permission, SubjectKind};
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::oncall::Obstacle;
use hubbub_store::{Error, Sql};
use serde::{Deserialize, Serialize};

/// The number of skipped recipients that an alert remembers in each round. Further ones are neither
/// listed nor paged in their open clients. It remembers as many from earlier rounds.
const MAX_SKIPS: usize = 50;

/// A recipient that could not be paged: an element of [`Alert::skipped`].
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Skip {
    /// An account, or else the recipient as its policy names it.
    pub recipient: String,
    pub obstacle: Obstacle,
    /// The alert's [`Alert::round`].
    pub round: i64,
    #[serde(rename = "at_ms")]
    pub at: Timestamp,
}

impl Skip {
    /// Returns the recipients that an alert's escalations have skipped, oldest first.
    pub fn all(alert: &Alert) -> Vec<Skip> {
        Skip::parse_all(&alert.skipped)
    }

    fn parse_all(skipped: &str) -> Vec<Skip> {
        serde_json::from_str(skipped).unwrap_or_default()
    }

    /// Returns `true` if the recipient may read the alert, and is still paged in open clients.
    pub(crate) fn rings(&self) -> bool {
        !matches!(
            self.obstacle,
            Obstacle::Deleted | Obstacle::Banned | Obstacle::CannotRead | Obstacle::Silenced
        )
    }

    /// Adds the skip to an alert, which the caller must store. Returns `false` if it is already
    /// recorded, or the list is full.
    pub(crate) fn record(self, alert: &mut Alert) -> bool {
        let mut skips = Skip::all(alert);
        let mut current = skips.iter().filter(|old| old.round == self.round);
        if current.clone().count() >= MAX_SKIPS
            || current.any(|old| old.recipient == self.recipient && old.obstacle == self.obstacle)
        {
            return false;
        }
        if skips.len() >= 2 * MAX_SKIPS {
            skips.remove(0);
        }
        skips.push(self);
        alert.skipped = serde_json::to_string(&skips).expect("skips serialize to JSON");
        true
    }
}

/// Returns the permission on `channel` that it takes to acknowledge, resolve or silence its alerts.
pub fn respond_permission(channel: &str) -> Permission {
    if is_system_alert_channel(channel) {
        Permission::Read
    } else {
        Permission::Write
    }
}

/// Returns the error for a change to another's alert in a channel that the caller cannot read.
pub(crate) fn unseen_alert(channel: &str) -> ProtocolError {
    let message = format!(
        "another sender has reported this alert; to acknowledge or resolve it, you need read \
         access to {channel}"
    );
    ProtocolError::new(Code::NotAllowed, message)
}

/// Returns why `login` may not acknowledge an alert, or `None` if it may.
///
/// It may if it can respond in the alert's channel, or if it can read the channel and the alert's
/// policy has paged its account, if only in open clients.
pub fn ack_denial(
    sql: &mut dyn Sql,
    access: &AccessControl,
    login: Option<&Login>,
    alert: &Alert,
) -> Result<Option<ProtocolError>, Error> {
    let channel = &alert.channel;
    let authorize =
        |permission| access.authorize(login, None, permission, SubjectKind::Channel, channel);
    let denial = authorize(respond_permission(channel)).err();
    if denial.is_some()
        && authorize(Permission::Read).is_ok()
        && let Some(name) = login.and_then(Login::account)
        && !paged_among(sql, access, name, &[(alert.id, &alert.skipped)])?.is_empty()
    {
        return Ok(None);
    }
    Ok(denial)
}

/// Returns the ids of the `alerts` that have paged the account `name`, if only in open clients.
/// Each is given by its id and its [`Alert::skipped`].
pub(super) fn paged_among(
    sql: &mut dyn Sql,
    access: &AccessControl,
    name: &str,
    alerts: &[(AlertId, &str)],
) -> Result<Vec<AlertId>, Error> {
    // Earlier pages were for a deleted account of the same name.
    let reused_at = access.cache().account(name).map(|it| it.name_reused_at);
    let since = reused_at.flatten().unwrap_or(Timestamp::EPOCH);
    let ids = Vec::from_iter(alerts.iter().map(|(id, _)| *id));
    let mut paged = db::paged_among(sql, &ids, &fold_case(name), since)?;

    for (id, skipped) in alerts {
        let mut skips = Skip::parse_all(skipped).into_iter();
        if skips.any(|skip| skip.recipient == *name && skip.rings() && skip.at > since) {
            paged.push(*id);
        }
    }
    Ok(paged)
}
