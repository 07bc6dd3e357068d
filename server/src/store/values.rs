//! Keeps the hub's [`hubbub_hub::Values`] on disk. They are in the table of accounts and rules, which has the same shape,
//! under keys of their own.

use super::{Job, Store, Then};
use crate::rt;
use hubbub_hub::{Batch, Hub, Value};
use hubbub_shared::refusal::Refusal;
use hubbub_store::{Error, Reader, Transaction};
use std::sync::Arc;
use std::time::Duration;

/// What their keys begin with on disk.
pub const PREFIX: &str = "value/";
/// The pause after a save, as for recent channels.
const EVERY: Duration = Duration::from_millis(200);

/// Gives the hub the values of earlier runs.
pub fn restore(reader: &dyn Reader, hub: &Hub) -> Result<(), Error> {
    reader.access(&mut |key, at_ms, text| {
        if let Some(key) = key.strip_prefix(PREFIX) {
            hub.values.restore(key, Value { at_ms, text: text.map(Arc::from) });
        }
    })
}

/// Saves the values that change, as long as the server runs.
pub async fn keep_values(hub: Arc<Hub>, store: Option<Arc<Store>>) {
    loop {
        let changed = hub.values.to_save.listen();
        if !hub.values.has_unsaved() {
            changed.await;
        }
        match &store {
            Some(store) => store.save_values(None),
            None => drop(hub.values.take_unsaved()),
        }
        rt::sleep(EVERY).await;
    }
}

impl Store {
    /// Saves all values that have changed until now. `then` follows even if the disk fails: they stay in memory then, and
    /// are tried again.
    pub fn save_values(&self, then: Option<Then>) {
        self.write(Box::new(Save { values: Vec::new(), then }));
    }
}

struct Save {
    values: Vec<(Arc<str>, Option<Value>)>,
    then: Option<Then>,
}

impl Job for Save {
    fn bytes(&self) -> usize {
        0
    }

    fn write(&mut self, transaction: &mut dyn Transaction, hub: &Hub) -> Result<(), Error> {
        // This may be the second try.
        self.values.extend(hub.values.take_unsaved());
        self.values.iter().try_for_each(|(key, value)| {
            let key = format!("{PREFIX}{key}");
            match value {
                Some(Value { at_ms, text }) => transaction.set_access(&key, *at_ms, text.as_deref()),
                None => transaction.forget_access(&key),
            }
        })
    }

    fn finish(self: Box<Self>, result: Result<(), Refusal>, hub: &Hub, batch: &mut Batch) {
        if result.is_err() {
            hub.values.not_saved(self.values.into_iter().map(|(key, _)| key));
        }
        self.then.into_iter().for_each(|then| then(hub, batch));
    }
}
