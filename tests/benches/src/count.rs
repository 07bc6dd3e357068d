//! Counts the messages received on a connection, and verifies a sample of them.
//!
//! Messages are counted without parsing where the framing allows it. The first complete message of
//! each read is verified, and occasionally a message that spans reads. Performs no I/O.

use anyhow::{Context, Result, ensure};
use memchr::{memchr, memchr_iter, memrchr};

/// The length of the stamp that begins every payload: publisher index, colon, sequence number.
pub(crate) const STAMP_LEN: usize = 16;

/// How messages are delimited on a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Framing {
    /// Every message has this length in bytes.
    Fixed(usize),
    /// Each message ends with a line feed.
    Lines,
    /// Each message has a four-byte length prefix.
    Frames,
    /// The protocol's parser splits the input into packets, each of which is a message or control
    /// traffic.
    Packets,
}

/// Message counts and verification state for one connection.
pub(crate) struct Counter {
    framing: Framing,
    /// The number of complete messages received.
    pub count: u64,
    /// The number of messages verified.
    pub samples: u64,
    /// Bytes left in the current message. For lines, 1 if a line is incomplete and 0 otherwise.
    remaining: usize,
    /// An incomplete length prefix.
    length_prefix: Vec<u8>,
    /// A message that is being reassembled from several reads.
    reassembly: Vec<u8>,
    /// The value of `count` when a message was last verified.
    sampled_at: u64,
    /// The lowest acceptable sequence number for each publisher.
    next_seq: Vec<u64>,
}

/// The message boundaries within one read.
struct Boundaries {
    /// The offset of the first message that starts in this read.
    first_start: usize,
    /// The end of that message, if it is complete.
    first_end: Option<usize>,
    /// The offset of the trailing incomplete message, or the read's length if there is none.
    tail_start: usize,
    /// The number of messages that end in this read.
    completed: u64,
}

impl Counter {
    pub(crate) fn new(framing: Framing, publishers: usize) -> Counter {
        Counter {
            framing,
            count: 0,
            samples: 0,
            remaining: 0,
            length_prefix: Vec::new(),
            reassembly: Vec::new(),
            sampled_at: 0,
            next_seq: vec![0; publishers],
        }
    }

    /// Processes received bytes and returns the number of messages that they complete.
    ///
    /// `packet_len` returns the length of the first packet in its input, and `payload` extracts a
    /// message's payload. `filler` is the expected payload after the stamp.
    pub(crate) fn feed(
        &mut self,
        bytes: &[u8],
        packet_len: impl Fn(&[u8]) -> Option<usize>,
        payload: impl Fn(&[u8]) -> Option<&[u8]>,
        filler: &[u8],
    ) -> Result<u64> {
        let boundaries = match self.framing {
            Framing::Packets => return self.scan_packets(bytes, packet_len, payload, filler),
            Framing::Fixed(length) => self.scan_fixed(bytes, length),
            Framing::Lines => self.scan_lines(bytes),
            Framing::Frames => self.scan_frames(bytes),
        };
        self.count += boundaries.completed;

        if !self.reassembly.is_empty() {
            self.reassembly
                .extend_from_slice(&bytes[..boundaries.first_start]);
            if boundaries.completed > 0 {
                let reassembly = std::mem::take(&mut self.reassembly);
                self.verify(&reassembly, &payload, filler)?;
            }
        }
        if let Some(end) = boundaries.first_end {
            self.verify(&bytes[boundaries.first_start..end], &payload, filler)?;
        } else if self.reassembly.is_empty()
            && boundaries.tail_start < bytes.len()
            && self.count >= self.sampled_at + 8
        {
            // This read has no complete message to verify, and none was verified recently. Collect
            // the trailing partial message, to verify it once it is complete.
            self.reassembly
                .extend_from_slice(&bytes[boundaries.tail_start..]);
        }
        Ok(boundaries.completed)
    }

    fn verify(
        &mut self,
        message: &[u8],
        payload: impl Fn(&[u8]) -> Option<&[u8]>,
        filler: &[u8],
    ) -> Result<()> {
        let preview = || String::from_utf8_lossy(&message[..message.len().min(120)]).into_owned();
        let payload =
            payload(message).with_context(|| format!("not a message: {:?}", preview()))?;
        let stamp = payload.first_chunk().and_then(read_stamp);
        let (publisher, seq) =
            stamp.with_context(|| format!("payload mismatch: {:?}", preview()))?;
        ensure!(
            payload[STAMP_LEN..] == *filler,
            "payload mismatch: {:?}",
            preview()
        );

        let next_seq = self
            .next_seq
            .get_mut(publisher)
            .context("no such publisher")?;
        ensure!(
            seq >= *next_seq,
            "out of order: {seq} of publisher {publisher} came after {}",
            *next_seq - 1
        );
        *next_seq = seq + 1;
        self.samples += 1;
        self.sampled_at = self.count;
        Ok(())
    }

    fn scan_packets(
        &mut self,
        bytes: &[u8],
        packet_len: impl Fn(&[u8]) -> Option<usize>,
        payload: impl Fn(&[u8]) -> Option<&[u8]>,
        filler: &[u8],
    ) -> Result<u64> {
        let mut reassembly = std::mem::take(&mut self.reassembly);
        let unread = if reassembly.is_empty() {
            bytes
        } else {
            reassembly.extend_from_slice(bytes);
            &reassembly
        };

        let count_before = self.count;
        let mut offset = 0;
        while let Some(length) = packet_len(&unread[offset..]) {
            let message = &unread[offset..offset + length];
            if payload(message).is_some() {
                self.count += 1;
                if self.count == count_before + 1 {
                    self.verify(message, &payload, filler)?;
                }
            }
            offset += length;
        }

        if reassembly.is_empty() {
            reassembly.extend_from_slice(&bytes[offset..]);
        } else {
            reassembly.drain(..offset);
        }
        self.reassembly = reassembly;
        Ok(self.count - count_before)
    }

    fn scan_fixed(&mut self, bytes: &[u8], length: usize) -> Boundaries {
        if bytes.len() < self.remaining {
            self.remaining -= bytes.len();
            return Boundaries {
                first_start: bytes.len(),
                first_end: None,
                tail_start: bytes.len(),
                completed: 0,
            };
        }
        let first_start = self.remaining;
        let rest = bytes.len() - first_start;
        let partial = rest % length;
        self.remaining = if partial == 0 { 0 } else { length - partial };
        Boundaries {
            first_start,
            first_end: (rest >= length).then_some(first_start + length),
            tail_start: bytes.len() - partial,
            completed: u64::from(first_start > 0) + (rest / length) as u64,
        }
    }

    fn scan_lines(&mut self, bytes: &[u8]) -> Boundaries {
        let completed = memchr_iter(b'\n', bytes).count() as u64;
        let tail_start = memrchr(b'\n', bytes).map_or(0, |offset| offset + 1);
        let first_start = match self.remaining {
            0 => 0,
            _ => memchr(b'\n', bytes).map_or(bytes.len(), |offset| offset + 1),
        };
        let first_end = memchr(b'\n', &bytes[first_start..]).map(|offset| first_start + offset + 1);
        if completed > 0 || self.remaining == 0 {
            self.remaining = usize::from(tail_start < bytes.len());
        }
        Boundaries {
            first_start,
            first_end,
            tail_start: tail_start.max(first_start),
            completed,
        }
    }

    fn scan_frames(&mut self, bytes: &[u8]) -> Boundaries {
        let mut offset = 0;
        let mut completed = 0;
        if !self.length_prefix.is_empty() {
            let len = (4 - self.length_prefix.len()).min(bytes.len());
            self.length_prefix.extend_from_slice(&bytes[..len]);
            offset = len;
            if let Some(length) = self.length_prefix.first_chunk::<4>() {
                self.remaining = u32::from_be_bytes(*length) as usize;
                self.length_prefix.clear();
            }
        }

        if self.remaining > 0 {
            let len = self.remaining.min(bytes.len() - offset);
            offset += len;
            self.remaining -= len;
            completed += u64::from(self.remaining == 0);
        }

        let first_start = offset;
        let mut tail_start = offset;
        let mut first_end = None;
        while offset < bytes.len() {
            tail_start = offset;
            let Some(length) = bytes[offset..].first_chunk::<4>() else {
                self.length_prefix.extend_from_slice(&bytes[offset..]);
                break;
            };
            let end = offset + 4 + u32::from_be_bytes(*length) as usize;
            if end > bytes.len() {
                self.remaining = end - bytes.len();
                break;
            }
            first_end.get_or_insert(end);
            (offset, tail_start) = (end, end);
            completed += 1;
        }
        Boundaries {
            first_start,
            first_end,
            tail_start,
            completed,
        }
    }
}

/// Writes a stamp such as `000:0123456789ab`: the publisher index and the hexadecimal sequence
/// number.
pub(crate) fn write_stamp(stamp: &mut [u8; STAMP_LEN], publisher: usize, seq: u64) {
    for (n, scale) in [100, 10, 1].into_iter().enumerate() {
        stamp[n] = b'0' + (publisher / scale % 10) as u8;
    }
    stamp[3] = b':';
    update_stamp_seq(stamp, seq);
}

/// Overwrites only the sequence number of a stamp.
#[inline]
pub(crate) fn update_stamp_seq(stamp: &mut [u8; STAMP_LEN], seq: u64) {
    for (n, digit) in stamp[4..].iter_mut().enumerate() {
        *digit = b"0123456789abcdef"[(seq >> (44 - 4 * n)) as usize & 15];
    }
}

/// Parses a stamp into the publisher index and the sequence number.
pub(crate) fn read_stamp(stamp: &[u8; STAMP_LEN]) -> Option<(usize, u64)> {
    let text = std::str::from_utf8(stamp).ok()?;
    let (publisher, seq) = text.split_once(':')?;
    Some((publisher.parse().ok()?, u64::from_str_radix(seq, 16).ok()?))
}
