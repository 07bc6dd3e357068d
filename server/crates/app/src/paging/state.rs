//! The state that a server holds for the commands and tasks of paging.

use super::health::status::PagingHealth;
use super::health::unchecked::UncheckedProbes;
use super::monitors::readings::Readings;
use event_listener::Event;
use futures::channel::oneshot;
use hubbub_broker::quota::WindowQuota;
use hubbub_shared::duration::{DAY, HOUR};
use hubbub_shared::protocol::error::ProtocolError;
use hubbub_shared::protocol::limits::{
    MAX_ADDRESS_CODES_PER_HOUR, MAX_CONTACT_TESTS_PER_HOUR, MAX_NEW_CONTACTS_PER_DAY,
    MAX_NOTE_BYTES_PER_DAY, MAX_PAID_TESTS_PER_DAY, MAX_READER_SNOOZE_BYTES_PER_DAY,
    MAX_VERIFICATION_CODES_PER_HOUR,
};
use hubbub_shared::protocol::uptime::StatusPage;
use hubbub_shared::tenant::Tenant;
use parking_lot::Mutex;
use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Instant;

/// The result of the self-check, the activity of devices, and the limits on tests, verifications,
/// snoozes and notes.
pub(crate) struct PagingState {
    /// The result of the latest self-check. See [`crate::Server::paging_health`].
    pub health: Mutex<PagingHealth>,
    /// The space for attachments in bytes, which the self-check watches.
    pub file_budget: OnceLock<u64>,
    pub activity: Activity,
    pub unchecked: UncheckedProbes,
    /// The content of the status page, and when it was read.
    pub status_page: Mutex<Option<(Instant, Arc<StatusPage>)>>,
    /// The tenant of each command that is sending tests or verification codes. Each of its threads
    /// holds a strong reference, so the reference count is the number of threads.
    pub test_threads: Mutex<Vec<Weak<Tenant>>>,
    /// Limits the number of `contact test` commands that each non-admin account runs per hour.
    pub contact_test_quota: WindowQuota,
    /// Limits the calls and text messages that each non-admin account causes per day.
    pub paid_test_quota: WindowQuota,
    /// Limits the contact methods that each account adds.
    pub new_contact_quota: WindowQuota,
    /// Limits the number of verification codes per hour, by account and by address.
    pub verification_quota: WindowQuota,
    pub address_verification_quota: WindowQuota,
    /// Limits the bytes that each account's snoozes add per day to channels that it may only read.
    pub snooze_quota: WindowQuota,
    /// Limits the bytes of the notes that each non-admin account adds to alerts per day.
    pub note_quota: WindowQuota,
}

impl Default for PagingState {
    fn default() -> PagingState {
        PagingState {
            health: Mutex::new(Err("the server is starting")),
            file_budget: OnceLock::new(),
            activity: Activity::default(),
            unchecked: UncheckedProbes::default(),
            status_page: Mutex::default(),
            test_threads: Mutex::default(),
            contact_test_quota: WindowQuota::new(MAX_CONTACT_TESTS_PER_HOUR, HOUR),
            paid_test_quota: WindowQuota::new(MAX_PAID_TESTS_PER_DAY, DAY),
            new_contact_quota: WindowQuota::new(MAX_NEW_CONTACTS_PER_DAY, DAY),
            verification_quota: WindowQuota::new(MAX_VERIFICATION_CODES_PER_HOUR, HOUR),
            address_verification_quota: WindowQuota::new(MAX_ADDRESS_CODES_PER_HOUR, HOUR),
            snooze_quota: WindowQuota::new(MAX_READER_SNOOZE_BYTES_PER_DAY, DAY),
            note_quota: WindowQuota::new(MAX_NOTE_BYTES_PER_DAY, DAY),
        }
    }
}

/// The recent readings that have arrived through this server on monitored channels.
#[derive(Default)]
pub(crate) struct Activity {
    /// The readings that the saving task has not taken yet, by channel.
    pub unsaved: Mutex<BTreeMap<Arc<str>, Readings>>,
    pub recent: Mutex<HashMap<Arc<str>, LastReading>>,
    /// Those who wait for the next save.
    pub waiters: Mutex<Vec<oneshot::Sender<Result<(), ProtocolError>>>>,
    /// Notified when the readings must be saved at once.
    pub urgent: Event,
}

#[derive(Clone, Copy)]
pub(crate) struct LastReading {
    pub at: Instant,
    /// The number of conditions that it has broken.
    pub faults: usize,
}
