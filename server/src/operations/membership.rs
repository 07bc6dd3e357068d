//! Creates the consumer groups that a `subscribe … ack=on` names, before its caller joins them.

use super::context::{ask_then, later, Asker, Outcome, Result};
use crate::cluster::hints::Hint;
use crate::cluster::questions::Question;
use crate::engine::{Engine, POLL_INTERVAL};
use crate::rt;
use crate::services::Answers;
use hubbub_hub::groups::{GroupDefinition, Key};
use hubbub_hub::{Now, Principal};
use hubbub_shared::limits::{MAX_QUEUES, MAX_QUEUES_PER_ACCOUNT};
use hubbub_shared::message_id::MessageId;
use hubbub_shared::refusal::{Code, Refusal};
use hubbub_store::repository::groups::{self, Backfill, Group};
use hubbub_store::{repository, Error, Sql};
use std::time::{Duration, Instant};

/// The time after which every server that reaches the database has loaded a new group.
const PROPAGATION: Duration = POLL_INTERVAL.saturating_mul(2);
/// The time that other servers get to load a new group, and to flush their non-durable messages for its backfill.
const BACKFILL_DELAY: Duration = Duration::from_secs(1);
/// How often the groups are written before a command gives up. Each repetition needs a concurrent change.
const MAX_TRIES: usize = 3;

/// Subscribes the caller once its groups exist.
pub(super) type Join = Box<dyn FnOnce(Asker<'_>) -> Result<Outcome> + Send + Sync>;

/// A pending `subscribe … ack=on`.
pub(super) struct Opening {
    pub keys: Vec<Key>,
    /// The time from which a new group gets the history, in milliseconds since the Unix epoch.
    pub since_ms: Option<i64>,
    pub join: Join,
}

/// The groups that one transaction creates or takes over.
struct Request {
    /// Each group, with the cached row that the caller was authorized against.
    groups: Vec<(Key, Option<GroupDefinition>)>,
    owner: Option<String>,
    max_groups: usize,
    max_owned: usize,
    since_ms: Option<i64>,
    /// How far the id clock is ahead of the wall clock, in milliseconds.
    id_lead_ms: i64,
}

/// The current rows of a [`Request`], and the backfills of its new groups.
type Written = (Vec<Group>, Vec<Backfill>);

/// Converts a row of the database. An unreadable owner is replaced by the operator, which grants nothing to others.
pub fn group_definition(Group { queue, name, pattern, owner }: Group) -> GroupDefinition {
    let owner = owner.map(|owner| serde_json::from_str(&owner).unwrap_or(Principal::Operator));
    GroupDefinition { id: queue, pattern, name, owner }
}

impl Opening {
    /// Authorizes the caller, commits the missing groups and owners, waits until all servers have them, and joins.
    ///
    /// # Errors
    /// `not-allowed` if the caller may not join a group, `too-many` beyond a quota, and `storage`.
    pub fn run(self, asker: Asker<'_>) -> Result<Outcome> {
        self.open(asker, MAX_TRIES)
    }

    fn open(self, asker: Asker<'_>, tries: usize) -> Result<Outcome> {
        let (server, caller) = (asker.server, asker.caller);
        let (access, login) = (&server.access, caller.login.as_deref());
        let (engine, has_accounts) = (server.engine()?.clone(), access.has_accounts());

        let mut missing = Vec::new();
        for key in &self.keys {
            let group = server.hub.groups.find(key);
            // Read access suffices to create a group, but not to take over the jobs of one that has lost its owner.
            if group.is_some() || *caller.principal() == Principal::Anonymous {
                server.may_join(login, key)?;
            }
            if group.is_none() || has_accounts && server.group_owner(key).is_none() {
                missing.push((key.clone(), group.map(|group| group.definition())));
            }
        }
        if missing.is_empty() {
            return self.propagate(asker);
        }
        if tries == 0 {
            return Err(Refusal::new(Code::Storage, "the group is being changed by others; try again"));
        }

        let is_limited = has_accounts && !access.is_admin(login);
        let owner = has_accounts.then(|| caller.principal().without_credential());
        let request = Request {
            groups: missing,
            owner: owner.map(|owner| owner.to_json()),
            // The rest is reserved for admins.
            max_groups: if is_limited { MAX_QUEUES - MAX_QUEUES_PER_ACCOUNT } else { MAX_QUEUES },
            max_owned: if is_limited { MAX_QUEUES_PER_ACCOUNT } else { usize::MAX },
            since_ms: self.since_ms,
            id_lead_ms: server.hub.channels.history.clock_ms(asker.batch.now.unix_ms)
                - asker.batch.now.unix_ms,
        };
        let tenant = server.tenant_of(caller).id;
        later(asker, request.commit(engine, tenant), move |asker, rows| {
            let hub = &asker.server.hub;
            for row in rows? {
                hub.groups.add(group_definition(row), &hub.channels, asker.batch)?;
            }
            self.open(asker, tries - 1)
        })
    }

    /// Sends recently created groups to the linked servers, so that no later publish misses them. If a server does not
    /// confirm, waits until it has polled the database.
    fn propagate(self, asker: Asker<'_>) -> Result<Outcome> {
        let (server, now) = (asker.server, asker.batch.now.instant);
        let groups = self.keys.iter().filter_map(|key| server.hub.groups.find(key));
        let recent: Vec<_> = groups.filter(|group| now < group.added + PROPAGATION).collect();
        let to = server.cluster.everyone();
        let polled_at = recent.iter().map(|group| group.added + PROPAGATION).max();
        let Some(polled_at) = polled_at.filter(|_| !to.servers.is_empty() || !to.missing.is_empty()) else {
            return (self.join)(asker);
        };
        if !to.missing.is_empty() {
            return join_at(polled_at, self.join, asker);
        }

        let question = Question::AddGroups(recent.iter().map(|group| group.definition()).collect());
        let collect = |from: Answers<'_>| from.missing.is_empty() && from.answers.iter().all(Result::is_ok);
        ask_then(asker, &question, to, PROPAGATION, collect, move |asker, is_confirmed| {
            if is_confirmed {
                (self.join)(asker)
            } else {
                join_at(polled_at, self.join, asker)
            }
        })
    }
}

fn join_at(time: Instant, join: Join, asker: Asker<'_>) -> Result<Outcome> {
    later(asker, rt::sleep(time.saturating_duration_since(Instant::now())), move |asker, ()| join(asker))
}

impl Request {
    /// Commits the request, and returns the current rows. A new group with `since` gets its first page of history, so
    /// that its members begin with the oldest messages.
    async fn commit(self, engine: Engine, tenant: u64) -> Result<Vec<Group>> {
        let (rows, backfills) = engine.store.transact(move |sql| self.write(sql)).await??;
        engine.hints.announce(Hint::Groups);

        if !backfills.is_empty() {
            rt::sleep(BACKFILL_DELAY).await;
            engine.store.flush().await;
        }
        for backfill in backfills {
            // After an error, the maintenance task of any server resumes it.
            let _ = engine.advance_backfill(backfill, tenant).await;
        }
        Ok(rows)
    }

    fn write(&self, sql: &mut dyn Sql) -> std::result::Result<Result<Written>, Error> {
        repository::lock_hub(sql)?;
        let (mut rows, mut absent, mut ownerless) = (Vec::new(), Vec::new(), Vec::new());
        for (key, cached) in &self.groups {
            let Some(row) = groups::find(sql, &key.1, key.0.as_str())? else {
                absent.push(key);
                continue;
            };
            let stored = group_definition(row.clone());
            if cached.as_ref().is_some_and(|cached| cached.id == stored.id && cached.owner == stored.owner) {
                ownerless.push(row);
            } else {
                // The caller must be authorized against this row first.
                rows.push(row);
            }
        }

        let owner = self.owner.as_deref();
        let (all, owned) = groups::count(sql, owner)?;
        if !absent.is_empty() && all + absent.len() > self.max_groups {
            let message =
                format!("the hub has {all} groups with ack=on; an admin can make room with group delete");
            return Ok(Err(Refusal::new(Code::TooMany, message)));
        }
        if absent.len() + ownerless.len() > self.max_owned.saturating_sub(owned) {
            let message = format!(
                "an account may own {} groups with ack=on; reuse or delete one of yours",
                self.max_owned
            );
            return Ok(Err(Refusal::new(Code::TooMany, message)));
        }

        for row in ownerless {
            groups::set_owner(sql, row.queue, owner)?;
            rows.push(Group { owner: self.owner.clone(), ..row });
        }
        let (now_ms, mut backfills) = (Now::read().unix_ms + self.id_lead_ms, Vec::new());
        for (pattern, name) in absent {
            let row = groups::create(sql, name, pattern.as_str(), owner, MessageId::place_at(now_ms))?;
            if let Some(since_ms) = self.since_ms {
                // The range includes the time that the other servers need to load the group.
                let until = MessageId::place_at(now_ms + BACKFILL_DELAY.as_millis() as i64);
                backfills.push(groups::add_backfill(
                    sql,
                    &row,
                    None,
                    MessageId::before(since_ms).place,
                    until,
                )?);
            }
            rows.push(row);
        }
        Ok(Ok((rows, backfills)))
    }
}
