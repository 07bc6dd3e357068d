//! Publishes that are answered when the message is stored. Each of many clients waits for its answer before it sends the
//! next message, so a server is faster the more of them it stores at once.

use super::latency::percentile;
use super::{filler, Bench, Sample, Span, PATIENCE, PAYLOAD};
use crate::count::{write_stamp, STAMP};
use crate::peers::{Sessions, Stores, SESSION, STORED};
use anyhow::{ensure, Result};
use std::time::{Duration, Instant};

/// Each client publishes to all of them in turn.
const CHANNELS: usize = 100;

/// The prefix of the channels to which the persistent session subscribes. They are not durable.
const LIVE: &str = "live.";

/// Messages of one run at the most, so that a long one does not fill the disk: some hundred megabytes.
const MAX_MESSAGES: usize = 1_000_000;

/// The clients, and what they have waited for.
#[derive(Default)]
struct Waits<'a> {
    /// When each client sent its message, if that is not stored yet.
    open: Vec<Option<Instant>>,
    /// Microseconds until each message was stored.
    micros: Vec<f64>,
    /// Messages sent since the server started.
    sent: usize,
    /// The persistent session that receives them, if any, and how many it has acknowledged.
    session: Option<&'a dyn Sessions>,
    delivered: usize,
}

impl Waits<'_> {
    /// Returns how many messages the session has yet to receive.
    fn backlog(&self) -> usize {
        self.session.map_or(0, |_| self.sent - self.delivered)
    }
}

impl Bench<'_> {
    /// The rate, and the median and the 99th percentile of the waits.
    pub fn stored(mut self, stores: &dyn Stores, clients: usize) -> Result<Vec<Sample>> {
        ensure!(
            !self.field.first().is_in_memory()?,
            "the folder for temporary files is in memory: set TMPDIR to one on a disk"
        );
        let name = |n| format!("w{n:03}");
        self.connect(self.here(), clients, clients, name, |n, out| stores.prepare(n, out))?;
        let mut waits = Waits { open: vec![None; clients], ..Waits::default() };
        let mut create = Vec::new();
        stores.create(&mut create);
        if !create.is_empty() {
            self.net.conns[0].post(&create)?;
            waits.open[0] = Some(Instant::now());
            self.store(stores, &mut waits, Duration::ZERO)?;
        }
        self.store(stores, &mut waits, Duration::from_secs_f64(self.seconds / 5.0))?;
        waits.micros.clear();
        let span = Span::start(self.field)?;
        self.store(stores, &mut waits, Duration::from_secs_f64(self.seconds))?;
        let Waits { mut micros, sent, .. } = waits;
        let (wall, sample) = span.end(self.field, micros.len() as u64)?;
        let (bytes, least) = (self.field.first().bytes_on_disk()?, (sent * PAYLOAD) as u64);
        ensure!(bytes >= least, "{sent} messages are said to be stored, in {bytes} bytes");
        let values =
            [micros.len() as f64 / wall, percentile(&mut micros, 0.5), percentile(&mut micros, 0.99)];
        Ok(values.map(|value| Sample { value, ..sample }).to_vec())
    }

    /// The rate at which messages are acknowledged to their publishers, and by the session.
    pub fn session(mut self, sessions: &dyn Sessions, clients: usize) -> Result<Sample> {
        self.connect(self.here(), clients, clients, |n| format!("w{n:03}"), |_, _| {})?;
        self.connect(self.there(), 1, 1, |_| SESSION.into(), |_, out| sessions.subscribe_below(LIVE, out))?;
        let mut waits = Waits { open: vec![None; clients], session: Some(sessions), ..Waits::default() };
        self.store(sessions, &mut waits, Duration::from_secs_f64(self.seconds / 5.0))?;

        let (span, before) = (Span::start(self.field)?, waits.sent);
        self.store(sessions, &mut waits, Duration::from_secs_f64(self.seconds))?;
        let messages = waits.sent - before;
        let (wall, sample) = span.end(self.field, messages as u64)?;
        Ok(Sample { value: messages as f64 / wall, ..sample })
    }

    /// Lets all clients publish for so long, then waits for the last answers and deliveries.
    fn store(&mut self, stores: &dyn Stores, waits: &mut Waits<'_>, time: Duration) -> Result<()> {
        let protocol = self.protocol;
        let mut payload = [&[0; STAMP][..], &filler(PAYLOAD)].concat();
        let mut publish = Vec::new();
        let mut other = String::new();
        let prefix = if waits.session.is_some() { LIVE } else { STORED };
        let start = Instant::now();
        // Those that may publish, and how many others there are.
        let mut free: Vec<usize> = (0..waits.open.len()).filter(|n| waits.open[*n].is_none()).collect();
        let mut waiting = waits.open.len() - free.len();
        loop {
            let elapsed = start.elapsed();
            if elapsed < time && waits.sent < MAX_MESSAGES {
                // A server would drop messages if the session fell far behind.
                let room = (2 * waits.open.len()).saturating_sub(waits.backlog());
                for client in free.drain(..room.min(free.len())) {
                    let stamp = payload.first_chunk_mut().expect("a payload starts with its stamp");
                    write_stamp(stamp, client, waits.sent as u64);
                    let channel = format!("{prefix}{:03}", waits.sent % CHANNELS);
                    publish.clear();
                    stores.store(client, &channel, &payload, &mut publish);
                    waits.open[client] = Some(Instant::now());
                    self.net.conns[client].post(&publish)?;
                    waits.sent += 1;
                    waiting += 1;
                }
            } else if waiting == 0 && waits.backlog() == 0 {
                return Ok(());
            }
            ensure!(
                elapsed < time + PATIENCE,
                "{waiting} of {} messages are not stored; the clients were told: {other:?}",
                waits.sent
            );
            self.net.wait(Some(Duration::from_millis(50)))?;
            self.net.take(&mut self.buffer, |client, conn, new| {
                let mut acks = Vec::new();
                super::units(protocol, conn, new, |_, unit| {
                    if waits.session.is_some_and(|session| session.acknowledge(unit, &mut acks)) {
                        waits.delivered += 1;
                        ensure!(waits.delivered <= waits.sent, "a message was delivered twice");
                        return Ok(());
                    }
                    if !stores.is_stored(unit) {
                        other = String::from_utf8_lossy(unit).trim_end().to_owned();
                        return Ok(());
                    }
                    let Some(sent) = waits.open[client].take() else {
                        anyhow::bail!("an answer to nothing: {:?}", String::from_utf8_lossy(unit));
                    };
                    waits.micros.push(sent.elapsed().as_secs_f64() * 1e6);
                    free.push(client);
                    waiting -= 1;
                    Ok(())
                })?;
                if !acks.is_empty() {
                    conn.post(&acks)?;
                }
                Ok(())
            })?;
        }
    }
}
