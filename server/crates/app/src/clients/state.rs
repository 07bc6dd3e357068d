//! The state that a server holds for its clients.

use hubbub_broker::Client;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Weak;

/// The clients that have sent `watch`, by key, each with the kinds of change that it has named.
pub(crate) type Watchers = Mutex<BTreeMap<u64, (Weak<Client>, Vec<&'static str>)>>;
