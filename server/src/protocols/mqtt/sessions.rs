//! All sessions of a server: who takes over which, when they end, and their wills.
//!
//! Every server has the records and queues of all persistent sessions, so a client may come back to any. The server that
//! had its last connection collects its messages. While that one is gone, all others do, under the same keys.

use super::message::{self, format, Terms};
use super::record::{self, check_room, Key, Record, Will, ALL, QUEUES, SESSIONS};
use super::retained::RetainedStore;
use super::session::{Link, Session, STORED};
use super::write::Wire;
use crate::net::writer::Writer;
use crate::operations::{Caller, Messages, Server};
use crate::rt;
use event_listener::Event;
use futures::future::select_all;
use hubbub_hub::{Batch, Client, Farewell, LogLimit, Now, Principal, Values};
use hubbub_shared::access::Kind;
use hubbub_shared::names::ClientName;
use hubbub_shared::refusal::{Code, Refusal};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How often persistent sessions are looked at. A crash loses no more, as with recent channels.
const TICK: Duration = Duration::from_millis(200);
/// When a session moves, both servers collect for so long: the others must hear of it first. A guess at some round trips on a
/// busy machine.
const OVERLAP: Duration = Duration::from_millis(500);
/// The work of such a look, in the batch's unit. A guess.
const LOOK: usize = 64;

/// What all MQTT connections share.
pub struct Mqtt {
    pub(super) server: Arc<Server>,
    pub(super) retained: Arc<RetainedStore>,
    /// Held while a session begins, moves or ends. It is taken before all other locks.
    table: Mutex<Table>,
    /// Notified when there is a new persistent session.
    more: Event,
    log_limit: Mutex<LogLimit>,
}

/// The sessions that have their subscriptions on this server.
#[derive(Default)]
struct Table {
    /// Those that end with their connection.
    passing: HashMap<Key, Arc<Session>>,
    persistent: HashMap<Key, Arc<Session>>,
}

impl Table {
    fn of(&mut self, session: &Session) -> &mut HashMap<Key, Arc<Session>> {
        if session.is_persistent {
            &mut self.persistent
        } else {
            &mut self.passing
        }
    }
}

/// What a client that connects asks for.
pub struct Wish {
    /// The session.
    pub key: Key,
    /// Whether an earlier one is discarded.
    pub is_clean: bool,
    /// For how many seconds it outlives the connection.
    pub expiry_s: u32,
    /// The will.
    pub will: Option<Box<Will>>,
}

impl Mqtt {
    /// Without sessions.
    pub fn new(server: &Arc<Server>) -> Arc<Mqtt> {
        Arc::new(Mqtt {
            server: server.clone(),
            retained: RetainedStore::new(server),
            table: Mutex::default(),
            more: Event::new(),
            log_limit: Mutex::default(),
        })
    }

    /// Resumes the stored sessions, and starts the task that looks after them. Call it before any client comes.
    pub async fn start(self: &Arc<Self>, writer: &Arc<Writer>) -> Result<(), Refusal> {
        self.retained.start(writer).await?;
        let mut batch = Batch::new(Now::read());
        self.stored().into_iter().for_each(|key| self.follow(key, &[], &mut batch));
        rt::spawn(self.clone().keep(writer.clone(), batch));
        Ok(())
    }

    /// Saves what is written behind.
    pub async fn flush(&self) {
        self.retained.flush().await;
    }

    /// Asks the other servers to collect the messages of all sessions, because this one is about to stop.
    pub async fn hand_over(&self, writer: &Writer) {
        let (mut batch, sessions) = (Batch::new(Now::read()), self.held());
        if sessions.is_empty() || !self.server.cluster.peers.any() {
            return;
        }
        for session in sessions {
            if *session.state.lock().record.server == *self.server.hub.name {
                session.state.lock().record.server = "".into();
                session.save(&mut batch);
            }
        }
        writer.finish(batch).await;
        rt::sleep(OVERLAP).await;
    }

    fn held(&self) -> Vec<Arc<Session>> {
        self.table.lock().persistent.values().cloned().collect()
    }

    /// Logs a refusal. Clients before version 5 are not told why, so their operator needs this.
    pub(super) fn log(&self, client: &Client, refusal: &Refusal, batch: &mut Batch) {
        batch.worked(STORED);
        self.server.hub.counters.refusals.add(1);
        if let Some(left_out) = self.log_limit.lock().one_more(batch.now.instant) {
            log::info!(client:% = client.name(), reason:% = refusal, left_out; "refused an MQTT client's packet");
        }
    }

    /// Gives a connection its session. `accept` hears whether that was there before, ahead of the first message.
    pub(super) fn connect(
        &self,
        wish: Wish,
        mut link: Link,
        accept: impl FnOnce(bool, &mut Batch),
        batch: &mut Batch,
    ) -> Result<Arc<Session>, Refusal> {
        let (Wish { key, is_clean, expiry_s, will }, hub) = (wish, &self.server.hub);
        let (table, client, now_ms) = (&mut *self.table.lock(), link.client.clone(), batch.now.unix_ms);
        self.check_takeover(table, key, &client)?;
        if expiry_s > 0 {
            let bytes = will.as_ref().map_or(1, |will| will.draft.bytes());
            check_room(&hub.values, client.tenant(), &key.below(SESSIONS), bytes, 100)?;
            if will.is_some() {
                record::check_growth(&hub.values, client.tenant(), bytes)?;
            }
        }
        if let Some(old) = table.passing.get(&key).or(table.persistent.get(&key)).cloned() {
            self.send_away(&old, batch);
            self.leave(table, &old, batch);
        }
        let mut earlier =
            table.persistent.get(&key).cloned().or_else(|| self.hold(table, key, self.record(key)?, batch));
        if let Some(over) = earlier.take_if(|old| {
            is_clean || self.is_revoked(old, now_ms) || old.state.lock().record.ends_ms(now_ms) <= now_ms
        }) {
            over.state.lock().record.since_ms = now_ms;
            self.end(table, &over, batch);
        }
        accept(earlier.is_some(), batch);
        let session = match earlier {
            Some(session) => session,
            None if expiry_s == 0 => self.add(table, key, client.clone(), false),
            None => {
                // Other servers may have added to the queue of an earlier one before they heard of its end.
                self.clear_queue(key, batch);
                self.add(table, key, self.detached(client.name(), batch), true)
            }
        };
        let (name, login) = (client.name(), client.login());
        let mut state = session.state.lock();
        let record = &mut state.record;
        (record.expiry_s, record.will, record.left_ms) = (expiry_s, will, None);
        if !session.is_persistent {
            state.link = Some(link);
            return Ok(session.clone());
        }
        (record.name, record.server) = (name.as_str().into(), hub.name.as_str().into());
        record.since_ms = now_ms.max(record.since_ms + 1);
        record.principal = client.principal();
        drop(state);
        // This login may have fewer rights than the last one. Until they count, messages are stored, and checked below.
        session.subscriber.set_name(name);
        session.subscriber.set_ip(client.ip());
        session.subscriber.admission.lock().quota = client.quota();
        session
            .subscriber
            .set_login(login.unwrap_or_else(|| self.server.access.login(Principal::Anonymous).into()));
        session.route_all(batch);
        session.save(batch);
        let mut state = session.state.lock();
        session.load(&mut link, hub.values.all(&key.below(QUEUES)).iter().map(|(_, text)| &**text), batch);
        (state.link, state.stored, state.has_warned, state.lingers_until) = (Some(link), None, false, None);
        Ok(session.clone())
    }

    /// Refuses a narrow token the session of another credential, unless it may read all of its filters. Taking the
    /// session over would discard messages that the token has no rights to.
    fn check_takeover(&self, table: &Table, key: Key, client: &Client) -> Result<(), Refusal> {
        let (access, login) = (&self.server.access, client.login());
        if !access.is_narrow(login.as_deref()) {
            return Ok(());
        }
        let (owner, filters) = match table.passing.get(&key).or(table.persistent.get(&key)) {
            Some(session) => (session.subscriber.principal(), session.state.lock().record.filters.clone()),
            None => self.record(key).map(|record| (record.principal, record.filters)).unwrap_or_default(),
        };

        let mut patterns = filters.iter().filter_map(|filter| Some(filter.parse().ok()?.pattern));
        if owner == client.principal()
            || patterns.all(|pattern| access.may_see(login.as_deref(), Kind::Channel, pattern.as_str()))
        {
            return Ok(());
        }
        let message = "this client id has a session that your token may not read; choose another client id";
        Err(Refusal::new(Code::NotAllowed, message))
    }

    fn is_revoked(&self, session: &Session, now_ms: i64) -> bool {
        self.server.access.check_not_revoked(&session.subscriber.principal(), now_ms).is_err()
    }

    /// Ends a session whose principal was revoked. Only its own server does: another may not know the principal yet.
    fn end_if_revoked(&self, key: Key, batch: &mut Batch) {
        let table = &mut *self.table.lock();
        let Some(session) = table.persistent.get(&key).cloned() else { return };
        let is_ours = *session.state.lock().record.server == *self.server.hub.name;
        if is_ours && self.is_revoked(&session, batch.now.unix_ms) {
            let link = session.state.lock().link.take();
            if let Some(link) = link {
                self.server.enforce(&link.client, batch);
            }
            self.end(table, &session, batch);
        }
    }

    /// A connection has ended. Its session may have another one by now.
    pub(super) fn disconnect(&self, session: &Arc<Session>, client: &Client, batch: &mut Batch) {
        let table = &mut self.table.lock();
        if session.state.lock().link.as_ref().is_some_and(|link| link.client.key == client.key) {
            self.leave(table, session, batch);
        }
    }

    fn send_away(&self, session: &Session, batch: &mut Batch) {
        let client = session.state.lock().link.as_ref().map(|link| link.client.clone());
        if let Some(client) = client {
            let refusal = Refusal::new(Code::NameTaken, "another connection has the same client id");
            self.server.hub.close(&client, Farewell::Sent(refusal), batch);
        }
    }

    /// Takes the connection from a session.
    fn leave(&self, table: &mut Table, session: &Arc<Session>, batch: &mut Batch) {
        let mut state = session.state.lock();
        let Some(mut link) = state.link.take() else { return };
        state.record.left_ms = Some(batch.now.unix_ms);
        if state.record.expiry_s == 0 {
            drop(state);
            return self.end(table, session, batch);
        }
        if !session.store_queue(&mut link, batch) {
            state.warn();
        }
        let will = state.record.will.take_if(|will| will.delay_s == 0);
        drop(state);
        session.save(batch);
        session.mind_groups(batch);
        self.publish(will, session, batch);
    }

    /// Ends a session on all servers.
    fn end(&self, table: &mut Table, session: &Arc<Session>, batch: &mut Batch) {
        self.release(table, session, batch);
        let Record { will, since_ms, left_ms, .. } = std::mem::take(&mut session.state.lock().record);
        if session.is_persistent {
            self.server.hub.values.set(&session.key.below(SESSIONS), None, since_ms);
            self.clear_queue(session.key, batch);
        }
        self.publish(will.filter(|_| left_ms.is_some()), session, batch);
    }

    fn clear_queue(&self, key: Key, batch: &mut Batch) {
        let values = &self.server.hub.values;
        for (key, _) in values.all(&key.below(QUEUES)) {
            batch.worked(STORED);
            values.set(&key, None, batch.now.unix_ms);
        }
    }

    /// Publishes a will, if its client still may.
    fn publish(&self, will: Option<Box<Will>>, session: &Session, batch: &mut Batch) {
        let Some(Will { channel, mut draft, expiry_s, .. }) = will.map(|will| *will) else { return };
        let (server, now) = (&self.server, batch.now);
        let login =
            session.subscriber.login().unwrap_or_else(|| server.access.login(Principal::Anonymous).into());
        message::expire(&mut draft, expiry_s, now.unix_ms);
        let mut publish = || {
            server.access.standing(&login, Some(session.subscriber.ip()), now.unix_ms)?;
            let caller =
                Caller::deferred(session.subscriber.name(), login.clone(), &server.access, now.unix_ms)?;
            let grant = server.authorize(&caller, &channel, now)?;
            server.publish(&caller, &grant, Messages::new(&[draft.item()]), Vec::new, batch)
        };
        let owner = session.subscriber.tenant();
        let published = if Terms::of(draft.headers.as_deref()).retain {
            let published = self.retained.check(owner, &channel, &draft).and_then(|()| publish());
            published.inspect(|_| self.retained.set(owner, &channel, draft.clone(), None))
        } else {
            publish()
        };
        published.err().inspect(|refusal| self.log(&session.subscriber, refusal, batch));
    }

    fn detached(&self, name: ClientName, batch: &Batch) -> Arc<Client> {
        self.server.hub.clients.detached(name, format(Wire::default()), batch.now)
    }

    fn add(&self, table: &mut Table, key: Key, subscriber: Arc<Client>, is_persistent: bool) -> Arc<Session> {
        let session = Arc::new(Session {
            key,
            server: self.server.clone(),
            subscriber,
            is_persistent,
            is_scanning: Default::default(),
            state: Mutex::default(),
        });
        table.of(&session).insert(key, session.clone());
        self.more.notify(usize::from(is_persistent));
        session
    }

    /// Begins to collect the messages of a stored session.
    fn hold(
        &self,
        table: &mut Table,
        key: Key,
        mut record: Record,
        batch: &mut Batch,
    ) -> Option<Arc<Session>> {
        let session = self.add(table, key, self.detached(ClientName::parse(&record.name).ok()?, batch), true);
        session.subscriber.set_login(self.server.access.login(record.principal.clone()).into());
        let owner =
            self.server.hub.values.get(&key.below(SESSIONS)).and_then(|text| Values::tenant_of(&text));
        session.subscriber.admission.lock().quota =
            owner.map(|owner| self.server.quotas.of(owner, batch.now.instant));
        if record.left_ms.is_none() && *record.server == *self.server.hub.name {
            // This server was killed. The client has not failed, and may be on another one by now.
            (record.left_ms, record.will) = (Some(batch.now.unix_ms), None);
        }
        session.state.lock().record = record;
        session.route_all(batch);
        session.mind_groups(batch);
        Some(session)
    }

    /// Ends the subscriptions of a session on this server.
    fn release(&self, table: &mut Table, session: &Session, batch: &mut Batch) {
        table.of(session).remove(&session.key);
        let gone = session.is_persistent.then(|| session.subscriber.leave()).flatten();
        for subscription in gone.iter().flat_map(|gone| &gone.subscriptions) {
            batch.worked(STORED);
            self.server.hub.channels.leave(&session.subscriber, subscription);
        }
    }

    fn record(&self, key: Key) -> Option<Record> {
        serde_json::from_str(&self.server.hub.values.get(&key.below(SESSIONS))?).ok()
    }

    fn stored(&self) -> Vec<Key> {
        self.server
            .hub
            .values
            .all(SESSIONS)
            .iter()
            .filter_map(|(key, _)| Key::within(key, SESSIONS))
            .collect()
    }

    /// Does what the stored record of a session says, after it or the other servers have changed.
    fn follow(&self, key: Key, others: &[Arc<str>], batch: &mut Batch) {
        let (table, record) = (&mut *self.table.lock(), self.record(key));
        batch.worked(STORED * (1 + record.as_ref().map_or(0, |record| record.filters.len())));
        // If another server collects for it, this one only finishes what it has begun.
        let mut lingers_until = None;
        if let Some(old) = table.persistent.get(&key).cloned() {
            let state = old.state.lock();
            lingers_until = state.lingers_until.or(Some(batch.now.instant + OVERLAP));
            let is_ours = record.as_ref().is_some_and(|new| new.since_ms <= state.record.since_ms);
            if is_ours && (state.link.is_some() || *state.record.server == *self.server.hub.name) {
                let is_overwritten = record.is_some_and(|new| new.since_ms < state.record.since_ms);
                drop(state);
                if is_overwritten {
                    old.save(batch);
                }
                return;
            }
            drop(state);
            // There is no will: the client lives, and may have said so already.
            self.send_away(&old, batch);
            self.release(table, &old, batch);
            let link = old.state.lock().link.take();
            if link.filter(|_| record.is_some()).is_some_and(|mut link| !old.store_queue(&mut link, batch)) {
                old.state.lock().warn();
            }
        }
        match record {
            Some(record) if others.iter().any(|other| **other == *record.server) => {
                let session = lingers_until.and_then(|_| self.hold(table, key, record, batch));
                session.inspect(|session| session.state.lock().lingers_until = lingers_until);
            }
            Some(record) => drop(self.hold(table, key, record, batch)),
            None => self.clear_queue(key, batch),
        }
    }

    /// Another server has stored a message. Its client may be here by now.
    fn hear_entry(&self, session: Key, key: &str, batch: &mut Batch) {
        let session = self.table.lock().persistent.get(&session).cloned();
        let Some(session) = session else { return };
        if let Some(link) = &mut session.state.lock().link {
            session.load(link, self.server.hub.values.get(key).as_deref().into_iter(), batch);
        };
    }

    /// Stores what a session has in flight, or ends what is due. If several servers hold it, the first by name does that.
    fn look_after(&self, key: Key, is_first: bool, batch: &mut Batch) {
        let table = &mut *self.table.lock();
        let Some(session) = table.persistent.get(&key).cloned() else { return };
        if let Some(link) = &mut session.state.lock().link {
            session.store_queue(link, batch);
            return;
        }
        let lingers_until = session.state.lock().lingers_until;
        match lingers_until {
            Some(until) if until <= batch.now.instant => return self.release(table, &session, batch),
            Some(_) => return,
            None => session.mind_groups(batch),
        }
        let (mut state, now_ms) = (session.state.lock(), batch.now.unix_ms);
        let record = &mut state.record;
        if !is_first && *record.server != *self.server.hub.name {
            return;
        }
        if record.ends_ms(session.subscriber.connected.unix_ms) <= now_ms {
            drop(state);
            return self.end(table, &session, batch);
        }
        let away_ms = record.left_ms.map(|left_ms| now_ms - left_ms);
        if let Some(will) = record.will.take_if(|will| away_ms >= Some(1000 * i64::from(will.delay_s))) {
            drop(state);
            session.save(batch);
            self.publish(Some(will), &session, batch);
        }
    }

    /// Follows other servers, rights and the clock, as long as the server runs.
    async fn keep(self: Arc<Self>, writer: Arc<Writer>, first: Batch) {
        /// A server that starts ends nothing for so long: others may know that a client has come back. A guess.
        const LINKING: Duration = Duration::from_secs(2);
        let Server { hub, cluster, access, .. } = &*self.server;
        let (mut others, mut stamp) = (Vec::new(), access.stamp(None));
        let mut next_tick =
            Instant::now() + if self.table.lock().persistent.is_empty() { TICK } else { LINKING };
        // A crash may have come between a revocation and its cleanup, so the first tick enforces too.
        let mut is_first_tick = true;
        writer.finish(first).await;
        loop {
            let changed = select_all(
                [&hub.values.heard, &cluster.peers.changed, &access.changed, &self.more].map(Event::listen),
            );
            let mut batch = Batch::new(Now::read());
            let is_catching_up = next_tick <= batch.now.instant && std::mem::take(&mut is_first_tick);
            if std::mem::replace(&mut stamp, access.stamp(None)) != stamp || is_catching_up {
                for session in self.held() {
                    batch.worked(STORED * session.subscriber.subscription_count());
                    self.end_if_revoked(session.key, &mut batch);
                    self.server.enforce_subscriptions(&session.subscriber, &mut batch);
                    writer.pace(&mut batch).await;
                }
            }
            if std::mem::replace(&mut others, cluster.serving()) != others {
                for key in self.stored() {
                    self.follow(key, &others, &mut batch);
                    writer.pace(&mut batch).await;
                }
            }
            while let Some(key) = hub.values.take_heard(ALL) {
                batch.worked(LOOK);
                Key::within(&key, SESSIONS).inspect(|session| self.follow(*session, &others, &mut batch));
                Key::within(&key, QUEUES).inspect(|session| self.hear_entry(*session, &key, &mut batch));
                writer.pace(&mut batch).await;
            }
            if next_tick <= batch.now.instant {
                next_tick = batch.now.instant + TICK;
                let is_first = others.iter().all(|other| **other > *hub.name);
                for session in self.held() {
                    batch.worked(LOOK);
                    self.look_after(session.key, is_first, &mut batch);
                    writer.pace(&mut batch).await;
                }
            }
            writer.finish(batch).await;
            let is_idle = self.table.lock().persistent.is_empty();
            match is_idle {
                true => drop(changed.await),
                false => drop(rt::before(next_tick, changed).await),
            }
        }
    }
}
