//! Creates the consumer groups named in `subscribe … ack=on`, so that the caller can join them.

use crate::auth::ownership::{already_owned, outranks};
use crate::context::{Outcome, RequestContext, Result, scatter_gather_then, spawn_then};
use hubbub_cluster::peers::hints::Hint;
use hubbub_cluster::rpc::PeerRequest;
use hubbub_engine::{Engine, FlushScope, POLL_INTERVAL};
use hubbub_hub::groups::{GroupDefinition, GroupKey};
use hubbub_hub::{Principal, PrivateChannels};
use hubbub_runtime::rt;
use hubbub_services::GatheredResponses;
use hubbub_shared::clock;
use hubbub_shared::message::id::MessageId;
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::limits::{MAX_CONSUMER_GROUPS, MAX_CONSUMER_GROUPS_PER_ACCOUNT};
use hubbub_store::repository::groups::{self, Backfill, Group};
use hubbub_store::{Error, Sql, repository};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The time within which every server loads a new group by polling the database.
const PROPAGATION_DELAY: Duration = POLL_INTERVAL.saturating_mul(2);
/// How long to wait before a new group is backfilled with history. In that time, peers load the
/// group and write their buffered non-durable messages to the database.
const BACKFILL_DELAY: Duration = Duration::from_secs(1);
/// Maximum number of attempts to write the groups. Only a concurrent change causes a retry.
const MAX_ATTEMPTS: usize = 3;

/// A callback that subscribes the caller once its groups exist.
pub(crate) type JoinFn = Box<dyn FnOnce(RequestContext<'_>) -> Result<Outcome> + Send + Sync>;

/// A pending `subscribe … ack=on`.
pub(crate) struct PendingJoin {
    pub keys: Vec<GroupKey>,
    /// The HLC value after which a new group is backfilled with history.
    pub backfill_after: Option<u64>,
    pub join: JoinFn,
}

/// The groups that one transaction creates or takes over.
struct CreateGroups {
    /// Each group, with the cached row that the caller was authorized against.
    groups: Vec<(GroupKey, Option<GroupDefinition>)>,
    owner: Option<String>,
    max_groups: usize,
    max_owned: usize,
    backfill_after: Option<u64>,
    /// How far the clock that generates message ids is ahead of the wall clock, in milliseconds.
    id_clock_offset_ms: i64,
}

/// The current rows of the groups in a [`CreateGroups`], and the backfills of the new ones.
type GroupRows = (Vec<Group>, Vec<Backfill>);

/// Converts a database row. An unparsable owner is replaced by the operator, so that no other
/// principal gains access.
pub fn group_definition(
    Group {
        queue,
        name,
        pattern,
        owner,
    }: Group,
) -> GroupDefinition {
    let owner = owner.map(|owner| serde_json::from_str(&owner).unwrap_or(Principal::Operator));
    GroupDefinition {
        id: queue,
        pattern,
        name,
        owner,
    }
}

impl PendingJoin {
    /// Authorizes the caller, creates any missing groups, and makes the caller the owner of those
    /// that have none, or whose owner it [`outranks`]. Then waits until all servers have loaded the
    /// groups, and joins them.
    ///
    /// # Errors
    /// `not-allowed` if the caller may not join a group, `too-many` if a quota is exceeded, and
    /// `storage` if the commit fails.
    pub(crate) fn run(self, ctx: RequestContext<'_>) -> Result<Outcome> {
        self.attempt(ctx, MAX_ATTEMPTS)
    }

    fn attempt(self, ctx: RequestContext<'_>, attempts_left: usize) -> Result<Outcome> {
        let server = ctx.server;
        let caller = ctx.caller;
        let access = &server.access;
        let login = caller.login.as_deref();
        server.require_shared_database()?;
        let engine = server.engine.clone();
        let has_accounts = access.has_accounts();

        let mut to_write = Vec::new();
        for key in &self.keys {
            let group = server.hub.groups.find(key);
            // An account needs only read access to create a group. Joining an existing group is
            // checked more strictly, even if it has lost its owner, because it exposes the group's
            // jobs.
            if group.is_some() || *caller.principal() == Principal::Anonymous {
                server.authorize_join(login, key)?;
            }
            let needs_owner = match server.group_owner(key) {
                None => has_accounts,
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
        if to_write.is_empty() {
            return self.propagate(ctx);
        }
        if attempts_left == 0 {
            return Err(ProtocolError::new(
                Code::Storage,
                "the group was modified concurrently; try again",
            ));
        }

        let is_limited = has_accounts && !access.is_admin(login);
        let owner = has_accounts.then(|| caller.principal().without_credential());
        let request = CreateGroups {
            groups: to_write,
            owner: owner.map(|owner| owner.to_json()),
            // The remaining capacity is reserved for admins.
            max_groups: if is_limited {
                MAX_CONSUMER_GROUPS - MAX_CONSUMER_GROUPS_PER_ACCOUNT
            } else {
                MAX_CONSUMER_GROUPS
            },
            max_owned: if is_limited {
                MAX_CONSUMER_GROUPS_PER_ACCOUNT
            } else {
                usize::MAX
            },
            backfill_after: self.backfill_after,
            id_clock_offset_ms: server.hub.channels.history.clock_ms(ctx.turn.now.unix_ms)
                - ctx.turn.now.unix_ms,
        };
        let tenant = server.tenant_of(caller).id;
        let committed = request.commit(engine, server.access.private.clone(), tenant);
        spawn_then(ctx, committed, move |ctx, rows| {
            let hub = &ctx.server.hub;
            for row in rows? {
                hub.groups
                    .add(group_definition(row), &hub.channels, ctx.turn)?;
            }
            self.attempt(ctx, attempts_left - 1)
        })
    }

    /// Sends recently created groups to the connected peers, and then joins. This ensures that
    /// every server enqueues jobs for later publishes.
    ///
    /// If a peer does not confirm, the join is delayed for long enough that the peer loads the
    /// groups by polling the database.
    fn propagate(self, ctx: RequestContext<'_>) -> Result<Outcome> {
        let server = ctx.server;
        let now = ctx.turn.now.instant;
        let groups = self
            .keys
            .iter()
            .filter_map(|key| server.hub.groups.find(key));
        let recent: Vec<_> = groups
            .filter(|group| now < group.added_at + PROPAGATION_DELAY)
            .collect();
        let targets = server.cluster.all_targets();
        let loaded_by = recent
            .iter()
            .map(|group| group.added_at + PROPAGATION_DELAY)
            .max();
        let Some(loaded_by) =
            loaded_by.filter(|_| !targets.servers.is_empty() || !targets.missing.is_empty())
        else {
            return (self.join)(ctx);
        };
        if !targets.missing.is_empty() {
            return join_at(loaded_by, self.join, ctx);
        }

        let request =
            PeerRequest::AddGroups(recent.iter().map(|group| group.definition()).collect());
        let collect = |gathered: GatheredResponses<'_>| {
            gathered.missing.is_empty() && gathered.responses.iter().all(Result::is_ok)
        };
        scatter_gather_then(
            ctx,
            &request,
            targets,
            PROPAGATION_DELAY,
            collect,
            move |ctx, is_confirmed| {
                if is_confirmed {
                    (self.join)(ctx)
                } else {
                    join_at(loaded_by, self.join, ctx)
                }
            },
        )
    }
}

fn join_at(deadline: Instant, join: JoinFn, ctx: RequestContext<'_>) -> Result<Outcome> {
    spawn_then(
        ctx,
        rt::sleep(deadline.saturating_duration_since(clock::now())),
        move |ctx, ()| join(ctx),
    )
}

impl CreateGroups {
    /// Commits the groups and returns their current rows. If `backfill_after` is set, each new
    /// group receives its first page of history, so that its members start with the oldest
    /// messages.
    async fn commit(
        self,
        engine: Engine,
        private: Arc<PrivateChannels>,
        tenant: u64,
    ) -> Result<Vec<Group>> {
        let (rows, backfills) = engine.store.transact(move |sql| self.write(sql)).await??;
        engine.hints.broadcast(Hint::Groups);

        if !backfills.is_empty() {
            rt::sleep(BACKFILL_DELAY).await;
            engine.store.flush(&FlushScope::All).await;
        }
        for backfill in backfills {
            // If this fails, the maintenance task of any server resumes the backfill.
            let _ = engine.advance_backfill(backfill, &private, tenant).await;
        }
        Ok(rows)
    }

    fn write(&self, sql: &mut dyn Sql) -> std::result::Result<Result<GroupRows>, Error> {
        repository::lock_hub(sql)?;
        let mut rows = Vec::new();
        let mut absent = Vec::new();
        let mut ownerless = Vec::new();
        for (key, cached) in &self.groups {
            let Some(row) = groups::find(sql, &key.1, key.0.as_str())? else {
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

        let owner = self.owner.as_deref();
        let (total, owned) = groups::count(sql, owner)?;
        if !absent.is_empty() && total + absent.len() > self.max_groups {
            let message = format!(
                "the hub already has {total} groups with ack=on; an admin can remove one with \
                 group delete"
            );
            return Ok(Err(ProtocolError::new(Code::TooMany, message)));
        }
        if absent.len() + ownerless.len() > self.max_owned.saturating_sub(owned) {
            let message = format!(
                "an account may own at most {} groups with ack=on; reuse or delete one of yours",
                self.max_owned
            );
            return Ok(Err(ProtocolError::new(Code::TooMany, message)));
        }

        for row in ownerless {
            groups::set_owner(sql, row.queue, owner)?;
            rows.push(Group {
                owner: self.owner.clone(),
                ..row
            });
        }

        let now_ms = clock::unix_ms() + self.id_clock_offset_ms;
        let mut backfills = Vec::new();
        for (pattern, name) in absent {
            let row = groups::create(
                sql,
                name,
                pattern.as_str(),
                owner,
                MessageId::hlc_at(now_ms),
            )?;
            if let Some(after) = self.backfill_after {
                // Extend the backfill past the present, to cover messages that other servers accept
                // before they have loaded the group.
                let until = MessageId::hlc_at(now_ms + BACKFILL_DELAY.as_millis() as i64);
                backfills.push(groups::add_backfill(sql, &row, after, until)?);
            }
            rows.push(row);
        }
        Ok(Ok((rows, backfills)))
    }
}
