//! Creates the consumer groups named in `subscribe … ack=on`, so that the caller can join them.

use super::db::{self, Backfill, GroupRow};
use super::{ADD_GROUPS, backfill};
use crate::accounts::ownership::{already_owned, outranks};
use crate::context::{OwnedCall, Result, SqlResult};
use hubbub_broker::groups::{GroupDefinition, GroupKey};
use hubbub_net::rt;
use hubbub_shared::clock;
use hubbub_shared::message::id::Hlc;
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::limits::{MAX_CONSUMER_GROUPS, MAX_CONSUMER_GROUPS_PER_ACCOUNT};
use hubbub_store::hints::{Hint, POLL_INTERVAL};
use hubbub_store::{ALL_CHANNELS, Transaction};
use std::sync::Arc;
use std::time::Duration;

/// The time within which every server loads a new group by polling the database.
const PROPAGATION_DELAY: Duration = POLL_INTERVAL.saturating_mul(2);
/// How long to wait before a new group is backfilled with history. In that time, peers load the
/// group and write their buffered non-durable messages to the database.
const BACKFILL_DELAY: Duration = Duration::from_secs(1);
/// Maximum number of attempts to write the groups. Only a concurrent change causes a retry.
const MAX_ATTEMPTS: usize = 3;

/// The groups that one transaction creates or takes over.
struct CreateGroups {
    /// Each group, with the cached row that the caller was authorized against.
    groups: Vec<(GroupKey, Option<GroupDefinition>)>,
    backfill_after: Option<Hlc>,
}

/// The current rows of the groups in a [`CreateGroups`], and the backfills of the new ones.
type GroupRows = (Vec<GroupRow>, Vec<Backfill>);

pub(crate) fn group_definition(row: GroupRow) -> GroupDefinition {
    GroupDefinition {
        id: row.queue,
        pattern: row.pattern,
        name: row.name,
        owner: row.owner,
    }
}

/// Authorizes the caller, creates any missing groups, and makes the caller the owner of those that
/// have none, or whose owner it [`outranks`]. Then waits until all servers have loaded the groups.
/// A new group is backfilled with the history after the HLC value `backfill_after`.
///
/// # Errors
/// `not-allowed` if the caller may not join a group, `too-many` if a quota is exceeded, and
/// `storage` if the commit fails.
pub(super) async fn ensure_groups(
    call: Arc<OwnedCall>,
    keys: Vec<GroupKey>,
    backfill_after: Option<Hlc>,
) -> Result<()> {
    call.server.require_shared_database()?;
    let broker = &call.server.broker;
    for attempt in 0.. {
        let groups = groups_to_write(&call, &keys)?;
        if groups.is_empty() {
            break;
        }
        if attempt == MAX_ATTEMPTS {
            let message = "the group was modified concurrently; try again";
            return Err(ProtocolError::new(Code::Storage, message));
        }
        let request = CreateGroups {
            groups,
            backfill_after,
        };
        for row in request.commit(&call).await? {
            call.turn(|turn| {
                broker
                    .groups
                    .add(group_definition(row), &broker.channels, turn)
            })?;
        }
    }
    propagate(&call, &keys).await
}

/// Authorizes the caller, and returns the groups that it must create or take over.
fn groups_to_write(
    call: &OwnedCall,
    keys: &[GroupKey],
) -> Result<Vec<(GroupKey, Option<GroupDefinition>)>> {
    let OwnedCall { server, caller, .. } = call;
    let access = &server.access;
    let login = call.login();

    let mut to_write = Vec::new();
    for key in keys {
        let group = server.broker.groups.find(key);
        // An account needs only read access to create a group. Joining an existing group is
        // checked more strictly, even if it has lost its owner, because it exposes the group's
        // jobs.
        if group.is_some() || !caller.is_authenticated() {
            server.authorize_join(login, key)?;
        }
        let needs_owner = match server.group_owner(key) {
            None => access.has_accounts(),
            Some(owner) if !outranks(access, login, &owner) => false,
            Some(owner) if server.can_write(&owner, &key.0) => true,
            // A reader's workers must not take the jobs of the admin's.
            Some(owner) => {
                let what = format!("the group {}", key.1);
                let remedy = "choose another name, or use group delete first";
                return Err(already_owned(&what, &owner.to_string(), remedy));
            }
        };
        if group.is_none() || needs_owner {
            to_write.push((key.clone(), group.map(|group| group.definition())));
        }
    }
    Ok(to_write)
}

/// Sends recently created groups to the peers, so that every server enqueues jobs for later
/// publishes. If a peer does not confirm, waits until it has loaded them by polling the database.
async fn propagate(call: &OwnedCall, keys: &[GroupKey]) -> Result<()> {
    let recent: Vec<_> = keys
        .iter()
        .filter_map(|key| call.server.broker.groups.find(key))
        .filter(|group| clock::since(group.added_at) < PROPAGATION_DELAY)
        .collect();
    let Some(added_at) = recent.iter().map(|group| group.added_at).max() else {
        return Ok(());
    };

    let groups = recent.iter().map(|group| group.definition()).collect();
    let added = call.wait_for_peers(&ADD_GROUPS, &groups, PROPAGATION_DELAY);
    if !added.await?.missing.is_empty() {
        rt::sleep(PROPAGATION_DELAY.saturating_sub(clock::since(added_at))).await;
    }
    Ok(())
}

impl CreateGroups {
    /// Commits the groups and returns their current rows. If `backfill_after` is set, each new
    /// group receives its first page of history, so that its members start with the oldest
    /// messages.
    async fn commit(self, call: &Arc<OwnedCall>) -> Result<Vec<GroupRow>> {
        let store = &call.server.store;
        let private = &call.server.access.private;
        let tenant = call.tenant().id;
        let write = call.transact(move |sql, call| self.write(sql, call));
        let (rows, backfills) = write.await?;
        store.hints.broadcast(Hint::Groups);

        if !backfills.is_empty() {
            rt::sleep(BACKFILL_DELAY).await;
            store.flush(&[ALL_CHANNELS.into()]).await;
        }
        for backfill in backfills {
            // If this fails, the maintenance task of any server resumes the backfill.
            let _ = backfill::advance(store, backfill, private, tenant).await;
        }
        Ok(rows)
    }

    fn write(&self, sql: &mut dyn Transaction, call: &OwnedCall) -> SqlResult<GroupRows> {
        let sql = call.lock_hub(sql)?;
        let mut rows = Vec::new();
        let mut absent = Vec::new();
        let mut ownerless = Vec::new();
        for (key, cached) in &self.groups {
            let Some(row) = db::find(sql, &key.1, key.0.as_str())? else {
                absent.push(key);
                continue;
            };
            let stored = group_definition(row.clone());
            if cached
                .as_ref()
                .is_some_and(|cached| cached.id == stored.id && cached.owner == stored.owner)
            {
                ownerless.push(row);
            } else {
                // The row differs from the cached one. Return it unchanged, so that the next
                // attempt authorizes the caller against it.
                rows.push(row);
            }
        }

        let has_accounts = call.server.access.has_accounts();
        let (max_groups, max_owned) = if has_accounts && !call.is_admin() {
            // The remaining capacity is reserved for admins.
            let max_owned = MAX_CONSUMER_GROUPS_PER_ACCOUNT;
            (MAX_CONSUMER_GROUPS - max_owned, max_owned)
        } else {
            (MAX_CONSUMER_GROUPS, usize::MAX)
        };
        let principal = call.caller.principal().without_credential();
        let owner = has_accounts.then_some(&principal);
        let (total, owned) = db::count(sql, owner)?;
        if !absent.is_empty() && total + absent.len() > max_groups {
            let message = format!(
                "the hub already has {total} groups with ack=on; an admin can remove one with \
                 group delete"
            );
            return Err(ProtocolError::new(Code::TooMany, message).into());
        }
        if absent.len() + ownerless.len() > max_owned.saturating_sub(owned) {
            let message = format!(
                "an account may own at most {max_owned} groups with ack=on; reuse or delete one of \
                 yours"
            );
            return Err(ProtocolError::new(Code::TooMany, message).into());
        }

        for row in ownerless {
            db::set_owner(sql, row.queue, owner)?;
            rows.push(GroupRow {
                owner: owner.cloned(),
                ..row
            });
        }

        let now = call
            .server
            .broker
            .channels
            .history
            .clock_at(clock::timestamp());
        let mut backfills = Vec::new();
        for (pattern, name) in absent {
            let row = db::create(sql, name, pattern.as_str(), owner, Hlc::at(now))?;
            if let Some(after) = self.backfill_after {
                // Extend the backfill past the present, to cover messages that other servers accept
                // before they have loaded the group.
                let until = Hlc::at(now + BACKFILL_DELAY);
                backfills.push(db::add_backfill(sql, &row, after, until)?);
            }
            rows.push(row);
        }
        Ok((rows, backfills))
    }
}
