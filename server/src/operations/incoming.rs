//! Publishes what applications have left in the shared database with `hubbub_publish`. [`crate::watch`] finds it.
//!
//! One transaction locks the channels, removes the first of these messages and adds them to the history. So each is published
//! once and in its order, whichever server does it, and whenever that dies. PostgreSQL has checked the application's rights.

use super::durable::{Doubt, Durable};
use crate::store::Job;
use hubbub_hub::{Accepted, Batch, Channel, Hub, Item, Now, Publisher, Reach, Stamp};
use hubbub_shared::encoding::scan::Scanner;
use hubbub_shared::encoding::Payload;
use hubbub_shared::names::ClientName;
use hubbub_shared::refusal::Refusal;
use hubbub_store::{Adds, Error, Record, Transaction};
use std::sync::mpsc::Sender;
use std::sync::Arc;

/// Bytes that are taken at a time. A guess: well within a subscriber's queue.
const MAX_BYTES: usize = 1 << 20;

/// The next messages of applications, on their way into the history.
pub struct Incoming {
    channels: Vec<Arc<Channel>>,
    runs: Vec<Durable>,
    done: Sender<bool>,
}

impl Incoming {
    /// Messages that are taken at a time. A guess at a millisecond of delivering.
    pub const MOST: usize = 500;

    /// Takes those of these channels. `done` hears whether that was committed.
    pub fn new(channels: Vec<Arc<Channel>>, done: Sender<bool>) -> Incoming {
        Incoming { channels, runs: Vec::new(), done }
    }
}

impl Job for Incoming {
    fn bytes(&self) -> usize {
        0
    }

    fn adds(&self) -> Vec<Adds> {
        self.channels
            .iter()
            .map(|channel| Adds { channel: channel.name.to_string(), keys: Vec::new() })
            .collect()
    }

    fn write(&mut self, transaction: &mut dyn Transaction, hub: &Hub) -> Result<(), Error> {
        let Incoming { channels, runs, .. } = self;
        let names: Vec<&str> = channels.iter().map(|channel| &*channel.name).collect();
        let at = Stamp::of(Now::read().unix_ms);
        runs.clear();
        transaction.take_incoming(&names, Incoming::MOST, MAX_BYTES, &mut |name, record| {
            let channel = channels.iter().find(|channel| *channel.name == *name);
            let (Some(channel), Ok(from)) = (channel, ClientName::parse(record.from)) else {
                return log::warn!(channel = name; "a message in hubbub.incoming has no valid sender, and is dropped");
            };
            let publisher = Publisher::named(from.as_str(), Reach::Cluster);
            runs.push(Durable::new(channel, &publisher, &from, &[item(&record)], Vec::new(), at));
        })?;
        runs.iter_mut().try_for_each(|run| run.write(transaction, hub))
    }

    fn each_run(&self, each: &mut dyn FnMut(&Accepted<'_>)) {
        self.runs.iter().for_each(|run| run.each_run(each));
    }

    fn doubt(&self) -> Option<Box<dyn Job>> {
        Some(Box::new(Doubt(self.runs.clone())))
    }

    fn finish(self: Box<Self>, result: Result<(), Refusal>, hub: &Hub, batch: &mut Batch) {
        self.runs.into_iter().for_each(|run| Box::new(run).finish(result.clone(), hub, batch));
        let _ = self.done.send(result.is_ok());
    }
}

fn item<'a>(record: &Record<'a>) -> Item<'a> {
    let payload = match record.payload {
        // PostgreSQL nests deeper than clients can read.
        Payload::Json(raw) if Scanner::new(&format!("[{raw}]")).value().is_err() => Payload::Text(raw),
        payload => payload,
    };
    Item { payload, ..record.item() }
}
