//! A pre-encoded sequence of publishes, which a publisher sends in a loop.
//!
//! One pass through the loop is a *lap*. Each payload begins with a *stamp*, which holds the
//! publisher's index and a sequence number. Only the sequence numbers change between laps, so a
//! publish costs the load generator a few nanoseconds plus the kernel's copy.

use crate::count::{STAMP_LEN, update_stamp_seq, write_stamp};
use crate::net::Conn;
use crate::peers::Protocol;
use std::io;

/// The size of one write, typical of a busy pipelining client.
const SEND_BYTES: usize = 64 << 10;

/// A short lap is repeated until it has about this many messages, to avoid small writes.
const LAP_MESSAGES: usize = 1024;
/// The maximum total payload size of such a repeated lap.
const LAP_BYTES: usize = 256 << 10;

/// A publisher's encoded lap and its position in it.
pub(crate) struct Script {
    lap: Vec<u8>,
    /// The offsets of each message and of its stamp, followed by a sentinel for the end of the lap.
    offsets: Vec<(u32, u32)>,
    /// The number of bytes of this lap that have been sent.
    sent: usize,
    /// The number of messages of this lap whose sequence number is up to date.
    stamped: usize,
    /// The total number of messages stamped, whether sent or about to be.
    pub issued: u64,
}

impl Script {
    /// Encodes one publish per channel, in order, and repeats the sequence if it is short.
    pub(crate) fn new(
        protocol: &dyn Protocol,
        publisher: usize,
        filler: &[u8],
        channels: impl ExactSizeIterator<Item = String> + Clone,
    ) -> Script {
        let mut payload = vec![0; STAMP_LEN];
        payload.extend_from_slice(filler);
        let (stamp, _) = payload
            .split_first_chunk_mut()
            .expect("payload is shorter than its stamp");
        write_stamp(stamp, publisher, 0);

        let repeats = (LAP_MESSAGES / channels.len())
            .min(LAP_BYTES / payload.len() / channels.len())
            .max(1);
        let mut lap = Vec::new();
        let mut offsets = Vec::new();
        for channel in std::iter::repeat_n(channels, repeats).flatten() {
            let start = lap.len();
            protocol.publish(&channel, &payload, &mut lap);
            let stamp = memchr::memmem::rfind(&lap[start..], &payload)
                .expect("encoded publish lacks its payload");
            offsets.push((start as u32, (start + stamp) as u32));
        }
        offsets.push((lap.len() as u32, 0));
        Script {
            lap,
            offsets,
            sent: 0,
            stamped: 0,
            issued: 0,
        }
    }

    /// Returns the number of messages in a lap.
    pub(crate) fn lap_len(&self) -> usize {
        self.offsets.len() - 1
    }

    /// Sends up to `budget` more messages without blocking, and returns the number issued.
    ///
    /// The next call first completes any partial write.
    pub(crate) fn send(&mut self, conn: &mut Conn, budget: u64) -> io::Result<u64> {
        let issued_before = self.issued;
        while conn.writable {
            if self.sent == self.lap.len() {
                (self.sent, self.stamped) = (0, 0);
            }
            let remaining = budget - (self.issued - issued_before);
            while self.stamped < self.lap_len()
                && ((self.stamped_bytes() - self.sent) < SEND_BYTES)
                && self.issued - issued_before < budget
            {
                let stamp = self.offsets[self.stamped].1 as usize;
                let stamp = self.lap[stamp..]
                    .first_chunk_mut()
                    .expect("encoded publish lacks its stamp");
                update_stamp_seq(stamp, self.issued);
                self.stamped += 1;
                self.issued += 1;
            }
            let end = self.stamped_bytes();
            if end == self.sent && remaining == 0 {
                break;
            }
            self.sent += conn.send(&self.lap[self.sent..end])?;
        }
        Ok(self.issued - issued_before)
    }

    /// Returns `true` if all issued messages have been written to the socket.
    pub(crate) fn is_sent(&self) -> bool {
        self.sent == self.stamped_bytes()
    }

    fn stamped_bytes(&self) -> usize {
        self.offsets[self.stamped].0 as usize
    }
}
