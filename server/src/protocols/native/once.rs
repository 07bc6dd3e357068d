//! Publishes that carry a key, because they may come again: adds their keys to the run, and has the client wait while the
//! other servers are asked what they know of a repeated one. What was taken before is known by [`hubbub_hub::once`].

use super::{Run, Session};
use crate::operations::{Grant, Server};
use hubbub_hub::once::Keys;
use hubbub_hub::{Batch, Item};
use hubbub_shared::command::Command;
use hubbub_shared::encoding::Head;
use hubbub_shared::refusal::Refusal;

/// Keys of one run, if they do not count up. A guess: each new key is compared with all of them.
const MAX_KEYS: usize = 32;
/// Questions to the other servers that are remembered. A guess: a client repeats what it sent to a few channels.
const MAX_ASKED: usize = 64;

/// What is known of a client that publishes with keys.
#[derive(Default)]
pub(super) struct Keyed {
    /// The bytes around the last key, if the payload came last.
    pub head: Head,
    /// The channels, the stems of keys and the first numbers that the other servers were asked about.
    asked: Vec<(Box<str>, Box<str>, u64)>,
    /// Whether they have not answered yet. The client's commands wait.
    is_asking: bool,
}

impl Session {
    /// Adds the key of the next message to the run. Returns false if the message may have been taken by another server:
    /// the command runs again when they have answered.
    pub(super) fn check_once<'b>(
        &mut self,
        command: &Command<'b>,
        run: &mut Run<'b>,
        server: &Server,
        batch: &mut Batch,
    ) -> Result<bool, Refusal> {
        let (Some(key), Some(grant)) = (command.text("once")?, run.grant.clone()) else { return Ok(true) };
        let keys = Keys::new(key, run.items.len())?;
        let keyed = self.keyed.get_or_insert_default();
        if command.flag("repeat")?.unwrap_or(false) {
            let is_asked = keyed.asked.iter().any(|(channel, stem, from)| {
                **channel == *grant.name() && **stem == *keys.stem && *from <= keys.number
            });
            if !is_asked {
                keyed.asked.truncate(MAX_ASKED - 1);
                keyed.asked.insert(0, (grant.name().into(), (&*keys.stem).into(), keys.number));
                keyed.is_asking = server.ask_who_took(&self.caller, &grant, &keys, batch);
                if keyed.is_asking {
                    return Ok(false);
                }
            }
        }
        self.add_key(keys, grant, run, server, batch);
        Ok(true)
    }

    /// Adds the key of the next message to the run, which is published first if it has the same key, or too many.
    fn add_key<'b>(
        &mut self,
        mut keys: Keys<'b>,
        grant: Grant,
        run: &mut Run<'b>,
        server: &Server,
        batch: &mut Batch,
    ) {
        let is_twice = run.once.iter().any(|other| other.overlaps(&keys));
        if !is_twice && run.once.last_mut().is_some_and(|last| last.extend(&keys)) {
            return;
        }
        if is_twice || run.once.len() == MAX_KEYS {
            self.flush_run(run, server, batch);
            run.begin(grant, server);
            keys.at = 0;
        }
        run.once.push(keys);
    }

    /// Fast path for a publish that looks like the last one, except for its key. Returns whether it applied.
    pub(super) fn publish_next_key<'b>(
        &mut self,
        unit: &'b str,
        run: &mut Run<'b>,
        server: &Server,
        batch: &mut Batch,
    ) -> bool {
        let (Some(keyed), Some(last)) = (&self.keyed, &self.last_grant) else { return false };
        // An escaped key takes the long way.
        let key = |key: &'b str| Keys::new(key.into(), run.items.len()).ok().filter(|_| !key.contains('\\'));
        let Some((payload, mut keys)) = keyed.head.payload_elsewhere(self.encoding(), unit, key) else {
            return false;
        };
        let grant = last.clone();
        if !run.grant.as_ref().is_some_and(|current| current.is_for(&grant)) {
            self.flush_run(run, server, batch);
            run.begin(grant.clone(), server);
            keys.at = 0;
        }
        self.add_key(keys, grant, run, server, batch);
        self.add(Item::new(payload), run, server, batch);
        true
    }

    /// A command runs, so they have answered. It may fail before it asks again.
    pub(super) fn stops_asking(&mut self) {
        if let Some(keyed) = &mut self.keyed {
            keyed.is_asking = false;
        }
    }

    /// Whether the other servers have not answered yet.
    pub(super) fn is_asking(&self) -> bool {
        self.keyed.as_ref().is_some_and(|keyed| keyed.is_asking)
    }
}
