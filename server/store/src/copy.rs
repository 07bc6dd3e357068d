//! Copies all that one database has for a server into another, for `hubbubd migrate`. It never changes the source. What the
//! target has already is not added again, so a copy that was cut off can be repeated.

use crate::repository::schedule;
use crate::{Adds, Channel, Database, Durability, Error, Reader, Record};

/// Messages or jobs in one transaction, and their bytes. A guess: hubs that share the target wait some 50 ms for it.
const PAGE: usize = 5_000;
const PAGE_BYTES: usize = 8 << 20;

/// How much was copied.
#[derive(Debug, Clone, Copy, Default)]
pub struct Copied {
    /// Channels.
    pub channels: u64,
    /// Their messages.
    pub messages: u64,
    /// Messages that are to be published later.
    pub schedules: u64,
    /// What groups still have to do.
    pub jobs: u64,
    /// Accounts, tokens and rules, and what protocols store.
    pub access: u64,
}

/// Copies everything. Messages keep their ids. `progress` hears how many are done, and how many there are.
pub fn copy(
    from: &dyn Database,
    to: &mut dyn Database,
    progress: &mut dyn FnMut(u64, u64),
) -> Result<Copied, Error> {
    // One lists while the other reads.
    let (mut lists, reader) = (from.reader()?, from.reader()?);
    let total = reader.messages()?;
    let mut copying = Copying { reader, server: from.server(), to, copied: Copied::default() };
    let mut failure = None;
    let mut attempt = |step: &mut dyn FnMut() -> Result<(), Error>| {
        failure = failure.take().or_else(|| step().err());
    };
    let mut last = None;
    lists.channels(&mut |channel| {
        last = Some(adds(channel.name));
        attempt(&mut || copying.channel(&channel, &mut |done| progress(done, total.max(done))));
    })?;
    let Copying { to, mut copied, .. } = copying;
    // With a channel, this writes something in any case, and takes all before it to the disks.
    let mut transaction = to.begin(Durability::Disk, last.as_slice())?;
    copied.schedules = schedule::copy(&mut *lists, &mut *transaction)?;
    lists.access(&mut |key, at_ms, entry| {
        copied.access += u64::from(entry.is_some());
        attempt(&mut || transaction.set_access(key, at_ms, entry));
    })?;
    failure.map_or(Ok(()), Err)?;
    transaction.commit()?;
    to.sync()?;
    to.finish()?;
    Ok(copied)
}

struct Copying<'a> {
    reader: Box<dyn Reader>,
    /// The number of the server in the source.
    server: u16,
    to: &'a mut dyn Database,
    copied: Copied,
}

impl Copying<'_> {
    fn channel(&mut self, channel: &Channel<'_>, progress: &mut dyn FnMut(u64)) -> Result<(), Error> {
        let (name, own) = (channel.name, self.to.server());
        let mut next = Some(0);
        while let Some(after) = next {
            let page = self.reader.replay(after, Some(&[name]), &mut |_| true, PAGE, PAGE_BYTES)?;
            next = page.iter().next_back().filter(|_| page.has_more()).map(|(_, last)| last.place);
            let mut transaction = self.to.begin(Durability::Soon, &[adds(name)])?;
            for (_, record) in page.iter() {
                let server = record.server.or(Some(self.server)).filter(|server| *server != own);
                transaction.save(name, &Record { server, ..record })?;
            }
            transaction.set_channel(channel)?;
            if next.is_none() && channel.keep.is_some() {
                transaction.continue_after(name, channel.last_seq)?;
            }
            transaction.commit()?;
            self.copied.messages += page.len() as u64;
            progress(self.copied.messages);
        }
        self.copied.channels += 1;
        Ok(())
    }
}

fn adds(channel: &str) -> Adds {
    Adds { channel: channel.to_owned(), keys: Vec::new() }
}
