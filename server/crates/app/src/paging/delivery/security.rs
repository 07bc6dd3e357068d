//! Notices about the security of an account, which a thief who is logged in to it cannot hide.
//!
//! The transaction of a change queues its notice for the person's contact methods, whatever their
//! conditions, and in [`STORE_QUEUE`]. From there it is published to the person's conversation with
//! the hub, from which nobody can delete it.

use super::db::destinations::DestinationId;
use super::destination::Destination;
use super::enqueue;
use super::job::{DeliveryJob, JobSubject};
use super::table::DeliveryTable;
use super::wakeups::Wakeups;
use async_lock::Semaphore;
use hubbub_auth::digest;
use hubbub_broker::{AccountId, Credential, Item, Principal};
use hubbub_notify::VapidKey;
use hubbub_shared::encoding::Payload;
use hubbub_shared::names::fold_case;
use hubbub_shared::protocol::limits::MAX_CONTACTS_PER_PERSON;
use hubbub_store::queue::{self, NewJob};
use hubbub_store::{Error, HubLock, Transaction};
use parking_lot::Mutex;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

/// The name of the queue of notices that are not in their conversation yet. A job's metadata is the
/// [`Principal`] of the account, and its payload is the text.
pub(crate) const STORE_QUEUE: &str = "security-notices";

/// How many [`RemovalNotice`]s a server sends at once.
const MAX_REMOVAL_THREADS: usize = 16;

/// A notice to the owner of an account.
pub(crate) struct SecurityNotice {
    pub account: AccountId,
    pub text: String,
}

/// The last notification to a contact method that has been deleted, and so has no queue.
pub(crate) struct RemovalNotice {
    pub contact: Arc<Destination>,
    pub text: String,
    /// Whether the person's own account has removed it, so that they are awake or must be warned.
    pub is_own: bool,
    /// The key to which a device has subscribed, which the hub may have replaced since.
    pub vapid_key: Option<Arc<VapidKey>>,
}

/// The removal notices that a server has yet to send.
pub(super) struct Removals {
    /// By person and contact method. A person has an entry while a task sends their notices.
    pending: Mutex<HashMap<String, BTreeMap<DestinationId, RemovalNotice>>>,
    /// Keeps slow targets from occupying the threads that pages need.
    pub threads: Semaphore,
}

impl SecurityNotice {
    /// Stores the notice, and queues it for the person's contact methods. It becomes a text
    /// message only if there is no free way.
    ///
    /// A notice about an `added` contact method does not go there. Nor is it a text message if that
    /// method is a phone number or an admin has added it, as when somebody is being set up.
    pub(crate) fn send(
        &self,
        sql: &mut dyn HubLock,
        table: &DeliveryTable,
        added: Option<&Destination>,
        wakeups: &mut Wakeups,
    ) -> Result<(), Error> {
        self.store(sql, wakeups)?;

        let mut contacts = table.contacts_of(&fold_case(&self.account.name)).to_vec();
        contacts.retain(|it| {
            added.is_none_or(|added| added.id != it.id) && it.takes_security_notices()
        });
        let is_setup = added.is_some_and(|it| it.target.is_paid() || !it.is_own());
        if is_setup || contacts.iter().any(|it| !it.target.is_paid()) {
            contacts.retain(|it| !it.target.is_paid());
        }
        let at = hubbub_store::now(sql)?;
        let id = format!("msg_{}", digest(&[&self.text, &at.unix_ms().to_string()]));
        let delivery = DeliveryJob::from_hub(id, JobSubject::Security, at);
        let item = Item {
            headers: Some(r#"{"title":"a security notice"}"#),
            ..Item::new(Payload::Text(&self.text))
        };
        for contact in contacts {
            let job = delivery.encode(None, item.clone());
            enqueue::write(sql, contact.id, &[job], wakeups)?;
        }
        Ok(())
    }

    /// Queues the notice for the person's conversation only.
    pub(crate) fn store(
        &self,
        sql: &mut dyn Transaction,
        wakeups: &mut Wakeups,
    ) -> Result<(), Error> {
        let owner = Principal::Account(self.account.clone(), Credential::External);
        let job = NewJob {
            owner: Some(&owner.namespace()),
            metadata: &owner.to_json(),
            payload: self.text.as_bytes(),
            ..NewJob::default()
        };
        let queue = queue::open(sql, STORE_QUEUE)?;
        wakeups.add_queue(STORE_QUEUE);
        queue::enqueue(sql, queue, &[job])
    }
}

impl RemovalNotice {
    /// Announces that `author` removes `contact` from `table`. `cause` completes the sentence that it
    /// was removed, as in ` by ann`, or is empty.
    pub(crate) fn new(
        table: &DeliveryTable,
        contact: &Arc<Destination>,
        author: &Principal,
        cause: &str,
    ) -> RemovalNotice {
        let person = contact.person().unwrap_or_default();
        let name = contact.describe();
        let mut text = format!(
            "The {name} was removed from the account {person}{cause}, and gets no more alerts."
        );
        if contact.definition.is_device {
            text += " To get them again, open Hubbub there.";
        }
        text += " If you did not expect that, ask an admin.";
        RemovalNotice {
            contact: contact.clone(),
            text,
            is_own: author.has_account_name(person),
            vapid_key: table.vapid_key.clone(),
        }
    }
}

impl Removals {
    pub(super) fn new() -> Removals {
        Removals {
            pending: Mutex::default(),
            threads: Semaphore::new(MAX_REMOVAL_THREADS),
        }
    }

    /// Adds a notice for `person`. Returns `true` if no task is sending their notices.
    ///
    /// Older contact methods come first, so that a thief cannot crowd them out with new ones.
    pub(super) fn push(&self, person: &str, notice: RemovalNotice) -> bool {
        let mut pending = self.pending.lock();
        let is_idle = !pending.contains_key(person);
        let notices = pending.entry(person.to_owned()).or_default();
        notices.insert(notice.contact.id, notice);
        if notices.len() > MAX_CONTACTS_PER_PERSON {
            notices.pop_last();
        }
        is_idle
    }

    /// Returns the next notice for `person`. After `None`, their task must end.
    pub(super) fn pop(&self, person: &str) -> Option<RemovalNotice> {
        let mut pending = self.pending.lock();
        let next = pending.get_mut(person)?.pop_first();
        if next.is_none() {
            pending.remove(person);
        }
        next.map(|(_, notice)| notice)
    }
}
