//! Generates the history of a busy hub, and writes it directly to the database.

use anyhow::Result;
use hubbub_shared::message::Seq;
use hubbub_shared::message::id::MessageId;
use hubbub_shared::{Retention, Timestamp};
use hubbub_store::messages::channels;
use hubbub_store::{Database, Durability, Payload, Record, WriteIntent, now};

/// The number of channels that the reader follows.
pub(crate) const CHANNELS: usize = 100;
/// A channel and a sender that each have one message in 5,000.
pub(crate) const QUIET_CHANNEL: &str = "quiet";
pub(crate) const QUIET_SENDER: &str = "visitor";
/// The account that one message in 200 mentions.
pub(crate) const READER: &str = "ann";

const DURATION_MS: i64 = 365 * 86_400_000;
const VOCABULARY: f64 = 50_000.0;
const MESSAGES_PER_COMMIT: usize = 10_000;

/// The ids of the stored messages.
pub(crate) struct History {
    start: Timestamp,
    messages: usize,
}

impl History {
    /// Stores a year of messages, in durable channels.
    pub(crate) fn load(database: &mut dyn Database, messages: usize) -> Result<History> {
        let history = History {
            start: now(&mut *database.reader()?)?.sub_ms(DURATION_MS),
            messages,
        };
        let names = (0..CHANNELS).map(channel).chain([QUIET_CHANNEL.to_owned()]);
        let keys = Vec::new;
        let intents: Vec<_> = names
            .map(|channel| WriteIntent {
                channel,
                keys: keys(),
            })
            .collect();

        let mut transaction = database.begin(Durability::Sync, &intents)?;
        let metadata = channels::StoredMetadata {
            retention: Some(Retention::default()),
            ..Default::default()
        };
        for intent in &intents {
            channels::put(&mut *transaction, &intent.channel, &metadata)?;
        }
        transaction.commit()?;

        let origin = database.origin().to_owned();
        let mut rng = fastrand::Rng::with_seed(1);
        for first in (0..messages).step_by(MESSAGES_PER_COMMIT) {
            let mut transaction = database.begin(Durability::Sync, &intents)?;
            for n in first..messages.min(first + MESSAGES_PER_COMMIT) {
                let id = history.id(n);
                let text = history.text(n, &mut rng);
                let from = match n % 5_000 {
                    1 => QUIET_SENDER.to_owned(),
                    _ => format!("user{}", zipf(50.0, &mut rng)),
                };
                let record = Record {
                    hlc: id.hlc,
                    server: Some(id.server),
                    origin: &origin,
                    at: id.timestamp(),
                    from: &from,
                    payload: Payload::Text(&text),
                    ..Record::default()
                };
                let index = match n % 5_000 {
                    0 => CHANNELS,
                    _ => zipf(CHANNELS as f64, &mut rng),
                };
                transaction.append(&intents[index].channel, Seq::ZERO, &record)?;
            }
            transaction.commit()?;
        }
        database.finish()?;
        Ok(history)
    }

    /// Returns the id of message `n`.
    pub(crate) fn id(&self, n: usize) -> MessageId {
        let offset_ms = DURATION_MS / self.messages as i64 * n as i64;
        MessageId::first_at(self.start.add_ms(offset_ms))
    }

    /// Returns 4 to 20 words, of which `w0` is the most frequent. Every message has either
    /// `passed` or `failed`, and those of the first quarter have `legacy`.
    fn text(&self, n: usize, rng: &mut fastrand::Rng) -> String {
        let mut text = String::from(if rng.bool() { "passed" } else { "failed" });
        for _ in 0..rng.usize(3..20) {
            text += &format!(" w{}", zipf(VOCABULARY, rng));
        }
        if rng.u8(..10) == 0 {
            text += &format!(" {:x}", rng.u64(..));
        }
        if rng.u8(..200) == 0 {
            text += &format!(" @{READER}");
        }
        if n < self.messages / 4 {
            text += " legacy";
        }
        text
    }
}

/// Returns the name of a channel. The first is the busiest.
pub(crate) fn channel(index: usize) -> String {
    format!("team.{index}")
}

/// Returns a rank below `count`, with a probability that is inversely proportional to it.
fn zipf(count: f64, rng: &mut fastrand::Rng) -> usize {
    (count + 1.0).powf(rng.f64()) as usize - 1
}
