//! Delivers offline direct messages from an account's mailbox to one of its connections.
//!
//! The protocol does not acknowledge direct messages, so delivery is inferred from TCP: a client
//! that closes its socket with unread data resets the connection. After a message has been written,
//! it is deleted if the connection stays open for [`CONFIRMATION_DELAY`] or closes without a reset.
//! Until then the message is leased (reserved in the database for a limited time), so that no other
//! connection receives it.

use super::db::mailboxes::{self, OfflineEnvelope};
use crate::paging::delivery::job::priority;
use event_listener::Event;
use futures::future::{Either, select};
use hubbub_broker::{AccountId, Broker, Client, Rfc3339, TurnContext};
use hubbub_net::rt;
use hubbub_net::writer::SocketWriter;
use hubbub_shared::clock;
use hubbub_shared::encoding::DirectRef;
use hubbub_shared::message::notification::DEFAULT_PRIORITY;
use hubbub_shared::names::{HUB_SENDER, fold_case};
use hubbub_shared::protocol::error::ProtocolError;
use hubbub_store::Sql;
use hubbub_store::Store;
use hubbub_store::hints::{Hint, POLL_INTERVAL};
use hubbub_store::queue::consumer::ClaimOutcome;
use hubbub_store::queue::{self, ClaimLimits, Job, Lease, envelope};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// How long a connection must stay open after a write for the message to count as delivered.
const CONFIRMATION_DELAY: Duration = Duration::from_secs(5);
/// How long to wait for a TCP reset after a connection has closed. This is enough for a slow round
/// trip.
const RESET_GRACE: Duration = Duration::from_millis(500);
/// How long messages stay leased if their server crashes. Must exceed one renewal interval plus
/// [`CONFIRMATION_DELAY`].
const LEASE_DURATION: Duration = Duration::from_secs(15);
/// Polling interval for a connection with unconfirmed messages.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// Delay before retrying after a database error.
const RETRY_DELAY: Duration = Duration::from_secs(3);
/// Maximum number of messages leased at once. Encoding them takes roughly a millisecond.
const MAX_CLAIM: usize = 100;

/// Tracks the logged-in connections that may still have offline messages to receive.
#[derive(Default)]
pub(crate) struct Mailboxes {
    /// The connections of each account, in login order. An account has an entry while its delivery
    /// task is running or about to start.
    readers: Mutex<HashMap<AccountId, Readers>>,
    /// Accounts whose delivery task has not been spawned yet.
    new_accounts: Mutex<Vec<AccountId>>,
    account_added: Event,
}

#[derive(Default)]
struct Readers {
    clients: Vec<Weak<Client>>,
    /// Whether the mailbox must be read again, because a client has logged in or a message has been
    /// stored since the last read began.
    is_stale: bool,
}

impl Mailboxes {
    /// Schedules delivery of offline messages to `client`, if it is logged in to an account and
    /// accepts direct messages.
    pub(crate) fn deliver_to(&self, client: &Arc<Client>) {
        let principal = client.principal();
        let Some(account) = principal.account() else {
            return;
        };
        if !client.accepts_direct() {
            return;
        }

        let mut readers = self.readers.lock();
        let readers = readers.entry(account.clone()).or_insert_with(|| {
            self.new_accounts.lock().push(account.clone());
            self.account_added.notify(1);
            Readers::default()
        });
        let reader = Arc::downgrade(client);
        readers
            .clients
            .retain(|other| other.strong_count() > 0 && !other.ptr_eq(&reader));
        readers.clients.push(reader);
        readers.is_stale = true;
    }

    /// Starts a delivery task for each account that needs one. Never returns.
    pub(crate) async fn run(self: Arc<Self>, store: Arc<Store>, writer: Arc<SocketWriter>) {
        let hints = store
            .hints
            .subscribe(|hint| matches!(hint, Hint::Mailbox(_)));
        loop {
            let account_added = self.account_added.listen();
            for account in std::mem::take(&mut *self.new_accounts.lock()) {
                let this = self.clone();
                rt::spawn(this.deliver_all(account, store.clone(), writer.clone()));
            }

            // A mailbox hint is a notification that a message was stored. Its recipient may have
            // logged in during the commit, too early to find the message.
            if let Either::Left((hints, _)) = select(pin!(hints.next()), account_added).await {
                for hint in hints {
                    let Hint::Mailbox(name) = hint else {
                        continue;
                    };
                    let clients = writer.broker.clients.find(&name);
                    if let Some(client) = clients.iter().find(|client| client.accepts_direct()) {
                        self.deliver_to(client);
                    }
                }
            }
        }
    }

    /// Delivers messages until the mailbox is empty or the account has no local connection.
    async fn deliver_all(
        self: Arc<Self>,
        account: AccountId,
        store: Arc<Store>,
        writer: Arc<SocketWriter>,
    ) {
        let mut is_empty = false;
        while let Some(client) = self.next_reader(&account, is_empty) {
            let claimed = claim(&store, &account, &client).await;
            is_empty = matches!(claimed, Ok(ClaimOutcome::Empty));
            let pause = match claimed {
                Ok(ClaimOutcome::Empty) => continue,
                Ok(ClaimOutcome::Jobs(jobs)) => {
                    send(&store, &writer, &account, client, jobs).await;
                    continue;
                }
                // The messages are leased to another connection, which may still fail.
                Ok(ClaimOutcome::NotDue(_)) => POLL_INTERVAL,
                Err(_) => RETRY_DELAY,
            };
            drop(client);
            rt::sleep(pause).await;
        }
    }

    /// Returns the account's newest connection that can receive messages. If there is none, or the
    /// mailbox is empty, unregisters the account and returns `None`.
    fn next_reader(&self, account: &AccountId, is_empty: bool) -> Option<Arc<Client>> {
        let clients = {
            let mut accounts = self.readers.lock();
            let readers = accounts.get_mut(account)?;
            if !std::mem::take(&mut readers.is_stale) && is_empty {
                accounts.remove(account);
                return None;
            }
            readers.clients.clone()
        };
        let reader = clients
            .iter()
            .rev()
            .filter_map(Weak::upgrade)
            .find(|client| can_receive(client, account));
        reader.or_else(|| self.next_reader(account, true))
    }
}

fn can_receive(client: &Client, account: &AccountId) -> bool {
    client.outbox.is_open()
        && client.accepts_direct()
        && client.principal().account() == Some(account)
}

/// Leases as many messages as fit into the client's outbox.
async fn claim(
    store: &Arc<Store>,
    account: &AccountId,
    client: &Client,
) -> Result<ClaimOutcome, ProtocolError> {
    let name = fold_case(&account.name);
    let serial = account.serial;
    // JSON escaping can turn one byte into six.
    let claim = ClaimLimits {
        max_jobs: MAX_CLAIM,
        max_bytes: client.outbox.reply_capacity() / 6,
        lease_duration: LEASE_DURATION,
    };
    let find = move |sql: &mut dyn Sql| mailboxes::find(sql, &name, serial);
    let tenant = client.tenant().id;
    store.try_claim(tenant, find, claim, false).await
}

/// Writes messages to a client and spawns a task to confirm their delivery.
async fn send(
    store: &Arc<Store>,
    writer: &SocketWriter,
    account: &AccountId,
    client: Arc<Client>,
    jobs: Vec<Job>,
) {
    let mut turn = writer.turn();
    let mut is_queued = can_receive(&client, account);
    for job in &jobs {
        is_queued = is_queued && send_one(&writer.broker, account, &client, job, &mut turn);
    }
    turn.finish().await;

    let leases: Vec<Lease> = jobs.iter().map(|job| job.lease).collect();
    if is_queued && wait_until_written(store, &client, &leases).await {
        rt::spawn(confirm(store.clone(), client, leases));
    } else {
        // If the release fails, the messages return to the mailbox when their leases expire.
        let release = store.transact_without_fsync(move |sql| queue::release(sql, &leases));
        let _ = release.await;
    }
}

/// Queues one message for a client, and returns `false` if that fails. A corrupt message is logged
/// and counts as sent, so that it is deleted.
fn send_one(
    broker: &Broker,
    account: &AccountId,
    client: &Arc<Client>,
    job: &Job,
    turn: &mut TurnContext,
) -> bool {
    let (envelope, message) = match envelope::decode::<OfflineEnvelope>(job) {
        Ok(decoded) => decoded,
        Err(error) => {
            log::error!(account = &*account.name; "discarding an offline message: {error}");
            return true;
        }
    };
    let at = Rfc3339::new(envelope.at);
    let direct = DirectRef {
        from: &envelope.from,
        origin: &broker.origin,
        at: at.as_str(),
        payload: message.payload.get(),
        stored: envelope.stored.as_ref(),
        is_quiet: envelope.from == HUB_SENDER && priority(&message.headers) < DEFAULT_PRIORITY,
    };
    broker.send_direct(client, direct, turn).is_ok()
}

/// Waits until the client's outbox is empty, renewing the leases meanwhile. Returns `false` if any
/// output was discarded.
async fn wait_until_written(store: &Store, client: &Client, leases: &[Lease]) -> bool {
    let mut renewed_at = clock::now();
    while client.outbox.queued() > 0 {
        if clock::since(renewed_at) > LEASE_DURATION / 3 {
            let leases = leases.to_vec();
            drop(
                store
                    .transact_without_fsync(move |sql| queue::extend(sql, &leases, LEASE_DURATION)),
            );
            renewed_at = clock::now();
        }
        rt::sleep(CHECK_INTERVAL).await;
    }
    !client.outbox.has_discarded()
}

/// Deletes written messages, or returns them to the mailbox if the connection is reset.
async fn confirm(store: Arc<Store>, client: Arc<Client>, leases: Vec<Lease>) {
    let written_at = clock::now();
    let is_reset = loop {
        let is_reset = client.stream().is_some_and(|stream| stream.is_reset());
        let delay = if client.outbox.is_open() {
            CONFIRMATION_DELAY
        } else {
            RESET_GRACE
        };
        if is_reset || clock::since(written_at) >= delay {
            break is_reset;
        }
        rt::sleep(CHECK_INTERVAL).await;
    };

    // Keep the client, and with it the socket, alive until the first database write has finished. A
    // stopping server waits for open sockets, so it will not exit before that write.
    let mut client = Some(client);
    let complete = if is_reset { queue::release } else { queue::ack };
    loop {
        let leases = leases.clone();
        let write = store.transact_without_fsync(move |sql| complete(sql, &leases));
        if write.await.is_ok() {
            return;
        }
        drop(client.take());
        rt::sleep(RETRY_DELAY).await;
    }
}
