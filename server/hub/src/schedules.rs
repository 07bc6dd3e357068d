//! Messages that are to be published later, in the order of their times. The server's operations add and remove them,
//! and its timer takes what is due. Whether they are on disk is not known here.

use crate::client::Owner;
use crate::memory;
use crate::principal::Principal;
use crate::quota::{exceeded, network, Tenant};
use hubbub_shared::encoding::Payload;
use hubbub_shared::limits::{MAX_SCHEDULED_BYTES, MAX_SCHEDULED_PER_TENANT};
use hubbub_shared::message_id::MessageId;
use hubbub_shared::refusal::{Code, Refusal};
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::ops::Bound;
use std::sync::Arc;

/// What each counts besides its texts. Measured: the entries of the three tables.
const ENTRY: usize = 256;
/// When to try again if a channel has no room, or the disk fails. A guess.
const RETRY_MS: i64 = 60_000;

/// A message that is to be published later.
#[derive(Debug, Clone, PartialEq)]
pub struct Scheduled {
    /// Its id, which is not that of the message: that gets one when it is published.
    pub id: MessageId,
    /// When to publish it, in milliseconds since 1970.
    pub due_ms: i64,
    /// When it was scheduled.
    pub created_ms: i64,
    /// The channel.
    pub channel: String,
    /// Who publishes it.
    pub from: String,
    /// The principal that scheduled it. `None` for schedules that predate this field.
    pub principal: Option<Principal>,
    /// The payload, as it was written.
    pub payload: String,
    /// Whether the payload is JSON.
    pub is_json: bool,
    /// Headers: a JSON object of strings.
    pub headers: Option<String>,
    /// The channel to reply to.
    pub reply: Option<String>,
    /// Where it came from. Not known after a restart of the server.
    pub ip: Option<IpAddr>,
}

impl Scheduled {
    /// The payload.
    pub fn payload(&self) -> Payload<'_> {
        if self.is_json {
            Payload::Json(&self.payload)
        } else {
            Payload::Text(&self.payload)
        }
    }

    /// Returns the sender's address if it was anonymous. The ban of an address affects no schedule of an account.
    pub fn anonymous_ip(&self) -> Option<IpAddr> {
        self.ip.filter(|_| self.principal == Some(Principal::Anonymous))
    }

    /// Returns the account or address whose quota it counts towards.
    fn owner(&self) -> Option<Owner> {
        match self.principal.as_ref().and_then(Principal::account) {
            Some(account) => Some(Owner::Account(account.name.as_ref().into())),
            None => self.ip.map(|ip| Owner::new(None, network(ip))),
        }
    }

    /// The same, to be published a little later, because that is not possible now.
    pub fn again_later(&self, now_ms: i64) -> Arc<Scheduled> {
        Arc::new(Scheduled { due_ms: now_ms + RETRY_MS, ..self.clone() })
    }

    /// What it counts towards the limits.
    pub fn bytes(&self) -> usize {
        let texts = [Some(&self.channel), Some(&self.from), self.headers.as_ref(), self.reply.as_ref()];
        ENTRY + self.payload.len() + texts.into_iter().flatten().map(String::len).sum::<usize>()
    }
}

/// The table of them.
#[derive(Debug, Default)]
pub struct Schedules {
    by_time: BTreeMap<(i64, MessageId), Arc<Scheduled>>,
    times: HashMap<MessageId, i64>,
    bytes: usize,
    by_owner: BTreeMap<Owner, usize>,
    /// The places of those that are gone, but still on disk, because it has failed or was late.
    pub left_on_disk: Vec<u64>,
}

impl Schedules {
    /// Reserves room for a new schedule of `tenant`. Then either [`Self::add`] or [`Self::release`] it.
    ///
    /// Fails with `too-many` if that exceeds the tenant's quota or the server's capacity.
    pub fn reserve(&mut self, new: &Scheduled, tenant: Tenant) -> Result<(), Refusal> {
        let too_many = |message: String| Err(Refusal::new(Code::TooMany, message));
        let bytes = new.bytes();
        let used = new.owner().and_then(|owner| self.by_owner.get(&owner).copied()).unwrap_or_default();
        if used + bytes > MAX_SCHEDULED_PER_TENANT {
            return too_many(format!(
                "one account or address may schedule {MAX_SCHEDULED_PER_TENANT} bytes; cancel some first, or wait"
            ));
        }
        if self.bytes + bytes > MAX_SCHEDULED_BYTES {
            return too_many(format!(
                "this server keeps {MAX_SCHEDULED_BYTES} bytes of schedules, and is full"
            ));
        }
        if !tenant.may_hold(used + bytes, self.bytes, MAX_SCHEDULED_BYTES) {
            return Err(exceeded("schedules"));
        }
        if !memory::may_hold(used + bytes) {
            return Err(memory::refusal());
        }
        self.count(new);
        Ok(())
    }

    fn count(&mut self, one: &Scheduled) {
        self.bytes += one.bytes();
        if let Some(owner) = one.owner() {
            *self.by_owner.entry(owner).or_default() += one.bytes();
        }
    }

    /// Gives back the room of one.
    pub fn release(&mut self, one: &Scheduled) {
        self.bytes -= one.bytes();
        let Some(owner) = one.owner() else { return };
        if let Entry::Occupied(mut used) = self.by_owner.entry(owner) {
            *used.get_mut() -= one.bytes();
            if *used.get() == 0 {
                used.remove();
            }
        }
    }

    /// Adds one that was accepted before.
    pub fn restore(&mut self, one: Arc<Scheduled>) {
        self.count(&one);
        self.add(one);
    }

    /// Adds one that has its room already.
    pub fn add(&mut self, one: Arc<Scheduled>) {
        self.times.insert(one.id, one.due_ms);
        self.by_time.insert((one.due_ms, one.id), one);
    }

    /// The one with this id.
    pub fn get(&self, id: MessageId) -> Option<&Arc<Scheduled>> {
        self.by_time.get(&(*self.times.get(&id)?, id))
    }

    /// Removes one.
    pub fn remove(&mut self, id: MessageId) -> Option<Arc<Scheduled>> {
        let one = self.by_time.remove(&(self.times.remove(&id)?, id))?;
        self.release(&one);
        Some(one)
    }

    /// Removes and returns the schedules that `is_revoked` selects, and marks their rows for deletion.
    pub fn revoke(&mut self, mut is_revoked: impl FnMut(&Scheduled) -> bool) -> Vec<Arc<Scheduled>> {
        let revoked: Vec<_> = self.by_time.values().filter(|one| is_revoked(one)).cloned().collect();
        for one in &revoked {
            self.remove(one.id);
            self.left_on_disk.push(one.id.place);
        }
        revoked
    }

    /// Removes the first one, if its time has come.
    pub fn take_due(&mut self, now_ms: i64) -> Option<Arc<Scheduled>> {
        let (due_ms, id) = *self.by_time.first_key_value()?.0;
        (due_ms <= now_ms).then(|| self.remove(id))?
    }

    /// When the first one is due.
    pub fn next_due(&self) -> Option<i64> {
        self.by_time.first_key_value().map(|((due_ms, _), _)| *due_ms)
    }

    /// The next ones after a time and an id.
    pub fn after(&self, last: (i64, MessageId), most: usize) -> Vec<Arc<Scheduled>> {
        let next = self.by_time.range((Bound::Excluded(last), Bound::Unbounded));
        next.take(most).map(|(_, one)| one.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::quota::Tier;

    fn one(place: u64, due_ms: i64, payload: &str) -> Arc<Scheduled> {
        Arc::new(Scheduled {
            id: MessageId { place, server: 7 },
            due_ms,
            created_ms: 0,
            channel: "ops".into(),
            from: "bob".into(),
            principal: None,
            payload: payload.into(),
            is_json: false,
            headers: None,
            reply: None,
            ip: Some(IpAddr::from([127, 0, 0, 1])),
        })
    }

    #[test]
    fn they_are_due_in_the_order_of_their_times() {
        let mut all = Schedules::default();
        for (place, due_ms) in [(1, 30), (2, 10), (3, 20), (4, 10)] {
            all.restore(one(place, due_ms, "x"));
        }
        assert_eq!(all.next_due(), Some(10));
        assert!(all.remove(MessageId { place: 3, server: 7 }).is_some());
        let mut places = Vec::new();
        while let Some(one) = all.take_due(29) {
            places.push(one.id.place);
        }
        assert_eq!((places, all.next_due()), (vec![2, 4], Some(30)));
    }

    #[test]
    fn an_address_has_a_share_of_the_room() {
        let mut all = Schedules::default();
        let long = "x".repeat(MAX_SCHEDULED_PER_TENANT / 4);
        let taken = (1..)
            .map(|place| one(place, 1, &long))
            .take_while(|new| all.reserve(new, Tenant::default()).is_ok());
        let taken: Vec<_> = taken.collect();
        assert_eq!(taken.len(), 3);
        // Nothing is published before it was added.
        assert_eq!(all.next_due(), None);
        all.add(taken[0].clone());
        assert!(all.remove(taken[0].id).is_some());
        assert!(all.reserve(&one(9, 1, &long), Tenant::default()).is_ok());
        assert!(all.reserve(&one(10, 1, &long), Tenant::default()).is_err());
        all.release(&taken[1]);
        assert!(all.reserve(&one(10, 1, &long), Tenant::default()).is_ok());
    }

    #[test]
    fn many_addresses_leave_room_for_accounts() {
        let mut all = Schedules::default();
        let payload = "x".repeat(1 << 20);
        let mut reserve = |host: u8, tier| {
            let new = Scheduled { ip: Some([10, 0, 0, host].into()), ..(*one(1, 1, &payload)).clone() };
            all.reserve(&new, Tenant { id: host.into(), tier }).is_ok()
        };
        for host in 1..100 {
            while reserve(host, Tier::Anonymous) {}
        }
        assert!(reserve(100, Tier::Account));
    }
}
