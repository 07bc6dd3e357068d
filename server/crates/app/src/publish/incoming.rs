//! Publishes the messages that applications insert into PostgreSQL with the SQL function
//! `hubbub_publish`. [`super::database_watcher`] detects them.
//!
//! One transaction locks the channels, removes the oldest messages from the `incoming` table and
//! appends them to the history. Each message is therefore published exactly once and in order, even
//! if a server crashes. No ACLs are checked, because PostgreSQL has already checked the
//! application's privileges.

use super::durable::{DurableBatch, InDoubtCommit};
use super::effects::{AlertAuthor, BatchEffects, EffectContext};
use super::submission::Submission;
use crate::paging::monitors::record::Source;
use hubbub_broker::quota::Tenant;
use hubbub_broker::{
    AcceptedBatch, Broker, Channel, DeliveryScope, Item, Principal, Publisher, Rfc3339, TurnContext,
};
use hubbub_net::logging::audit::Actor;
use hubbub_shared::clock;
use hubbub_shared::encoding::Payload;
use hubbub_shared::encoding::scan::Scanner;
use hubbub_shared::message::headers::{Headers, RESERVED};
use hubbub_shared::names::ClientName;
use hubbub_shared::protocol::error::ProtocolError;
use hubbub_store::WriteOp;
use hubbub_store::{Error, Record, Transaction, WriteIntent, take_incoming};
use std::sync::Arc;
use std::sync::mpsc::Sender;

/// Maximum bytes per transaction, chosen to be well below the size of a subscriber's outbox.
const MAX_BYTES: usize = 1 << 20;

/// A database operation that moves messages from the `incoming` table into the history.
pub(crate) struct PublishIncoming {
    context: Arc<EffectContext>,
    channels: Vec<Arc<Channel>>,
    batches: Vec<DurableBatch>,
    committed_tx: Sender<bool>,
}

impl PublishIncoming {
    /// Maximum messages per transaction. Delivering them takes roughly a millisecond.
    pub(crate) const MAX_MESSAGES: usize = 500;

    /// Creates an operation for the messages of `channels`. `committed_tx` receives `true` if the
    /// transaction was committed, and `false` otherwise.
    pub(crate) fn new(
        context: Arc<EffectContext>,
        channels: Vec<Arc<Channel>>,
        committed_tx: Sender<bool>,
    ) -> PublishIncoming {
        PublishIncoming {
            context,
            channels,
            batches: Vec::new(),
            committed_tx,
        }
    }
}

impl WriteOp for PublishIncoming {
    fn bytes(&self) -> usize {
        0
    }

    fn write_intents(&self) -> Vec<WriteIntent> {
        self.channels
            .iter()
            .map(|channel| WriteIntent::new(&channel.name))
            .collect()
    }

    fn write(&mut self, transaction: &mut dyn Transaction, broker: &Broker) -> Result<(), Error> {
        let channels = &self.channels;
        let names: Vec<&str> = channels.iter().map(|channel| &*channel.name).collect();
        let at = Rfc3339::new(clock::timestamp());
        self.batches.clear();
        let mut add_batch = |name: &str, record: Record<'_>| {
            let channel = channels.iter().find(|channel| *channel.name == *name);
            let (Some(channel), Ok(from)) = (channel, ClientName::parse(record.from)) else {
                log::warn!(channel = name; "dropping a message in hubbub.incoming: invalid sender");
                return;
            };
            let publisher = Publisher::named(from.as_str(), DeliveryScope::Cluster);
            // The application has committed, so it is too late to reject the message.
            let mut headers = Headers::trusted(record.headers);
            for name in RESERVED {
                headers.remove(name);
            }
            let items = [Item {
                headers: headers.as_json(),
                ..to_item(&record)
            }];
            let batch =
                Submission::new(channel, 1, Vec::new(), at).copy_messages(&publisher, &items);
            let effects = BatchEffects::new(&self.context, &batch, &items, Source::Program, || {
                author(&from)
            });
            self.batches.push(DurableBatch::new(batch, from, effects));
        };
        let max_messages = Self::MAX_MESSAGES;
        take_incoming(transaction, &names, max_messages, MAX_BYTES, &mut add_batch)?;
        self.batches
            .iter_mut()
            .try_for_each(|batch| batch.write(transaction, broker))
    }

    fn for_each_batch(&self, visit: &mut dyn FnMut(&AcceptedBatch<'_>)) {
        for batch in &self.batches {
            batch.for_each_batch(visit);
        }
    }

    fn in_doubt_check(&self) -> Option<Box<dyn WriteOp>> {
        Some(Box::new(InDoubtCommit(self.batches.clone())))
    }

    fn finish(
        self: Box<Self>,
        result: Result<(), ProtocolError>,
        broker: &Broker,
        turn: &mut TurnContext,
    ) {
        for batch in self.batches {
            Box::new(batch).finish(result.clone(), broker, turn);
        }
        let _ = self.committed_tx.send(result.is_ok());
    }
}

/// Returns the author of the alerts that an application publishes under the name `from`.
fn author(from: &ClientName) -> AlertAuthor {
    let actor = Actor {
        id: "$database".to_owned(),
        name: from.to_string(),
        principal: Principal::Operator,
        credential: "-".into(),
        addr: None,
    };
    AlertAuthor::publisher(Tenant::default(), Some(actor))
}

fn to_item<'a>(record: &Record<'a>) -> Item<'a> {
    let payload = match record.payload {
        // PostgreSQL allows more deeply nested JSON than clients can parse. Send such a payload as
        // text.
        Payload::Json(raw) if Scanner::new(&format!("[{raw}]")).value().is_err() => {
            Payload::Text(raw)
        }
        payload => payload,
    };
    Item {
        payload,
        ..record.item()
    }
}
