//! Counts the messages in a connection's bytes without looking at each of them where their length
//! is known, and checks samples: every stretch of bytes received is sampled where it holds a whole
//! message, and a message that comes in pieces is put together now and then. Pure.

use anyhow::{ensure, Context, Result};
use memchr::{memchr, memchr_iter, memrchr};

/// Bytes that every payload starts with: publisher, colon, sequence number.
pub const STAMP_LEN: usize = 16;

/// How messages follow each other on a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Framing {
    /// All have so many bytes.
    Fixed(usize),
    /// Each ends in a line feed.
    Lines,
    /// Each starts with its length in four bytes.
    Frames,
    /// Only the protocol knows, and something else may come in between.
    Units,
}

/// The count of one connection.
pub struct Counter {
    framing: Framing,
    /// Whole messages so far.
    pub count: u64,
    /// Messages whose content was compared.
    pub samples: u64,
    /// Bytes until the message in progress ends; of lines only whether one is in progress.
    remaining: usize,
    /// The bytes of a length that was cut.
    length_prefix: Vec<u8>,
    /// A message that is being put together for a sample.
    reassembly: Vec<u8>,
    sampled_at: u64,
    /// The last sequence number seen of each publisher, plus one.
    next_seq: Vec<u64>,
}

/// Where the messages of a stretch of bytes are.
struct Boundaries {
    /// Where the first one starts that starts here.
    first_start: usize,
    /// That one's end, when it is whole.
    first_end: Option<usize>,
    /// Where the one starts that is not whole; the end when all are.
    tail_start: usize,
    /// Messages that end here.
    completed: u64,
}

impl Counter {
    pub fn new(framing: Framing, publishers: usize) -> Counter {
        let (reassembly, length_prefix, next_seq) = (Vec::new(), Vec::new(), vec![0; publishers]);
        Counter { framing, count: 0, samples: 0, remaining: 0, length_prefix, reassembly, sampled_at: 0, next_seq }
    }

    /// Takes in what was received and returns how many messages ended there. `unit` is the length
    /// of the first unit, `payload` finds it in a message, `filler` is what follows its stamp.
    pub fn feed(
        &mut self,
        bytes: &[u8],
        unit_len: impl Fn(&[u8]) -> Option<usize>,
        payload: impl Fn(&[u8]) -> Option<&[u8]>,
        filler: &[u8],
    ) -> Result<u64> {
        let boundaries = match self.framing {
            Framing::Units => return self.scan_units(bytes, unit_len, payload, filler),
            Framing::Fixed(length) => self.scan_fixed(bytes, length),
            Framing::Lines => self.scan_lines(bytes),
            Framing::Frames => self.scan_frames(bytes),
        };
        self.count += boundaries.completed;
        if !self.reassembly.is_empty() {
            self.reassembly.extend_from_slice(&bytes[..boundaries.first_start]);
            if boundaries.completed > 0 {
                let reassembly = std::mem::take(&mut self.reassembly);
                self.verify(&reassembly, &payload, filler)?;
            }
        }
        if let Some(end) = boundaries.first_end {
            self.verify(&bytes[boundaries.first_start..end], &payload, filler)?;
        } else if self.reassembly.is_empty() && boundaries.tail_start < bytes.len() && self.count >= self.sampled_at + 8 {
            self.reassembly.extend_from_slice(&bytes[boundaries.tail_start..]);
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
        let payload = payload(message).with_context(|| format!("not a message: {:?}", preview()))?;
        let stamp = payload.first_chunk().and_then(read_stamp);
        let (publisher, seq) = stamp.with_context(|| format!("not the payload sent: {:?}", preview()))?;
        ensure!(payload[STAMP_LEN..] == *filler, "not the payload sent: {:?}", preview());
        let next_seq = self.next_seq.get_mut(publisher).context("no such publisher")?;
        ensure!(seq >= *next_seq, "out of order: {seq} of publisher {publisher} came after {}", *next_seq - 1);
        *next_seq = seq + 1;
        self.samples += 1;
        self.sampled_at = self.count;
        Ok(())
    }

    fn scan_units(
        &mut self,
        bytes: &[u8],
        unit_len: impl Fn(&[u8]) -> Option<usize>,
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
        let (count_before, mut offset) = (self.count, 0);
        while let Some(length) = unit_len(&unread[offset..]) {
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
            return Boundaries { first_start: bytes.len(), first_end: None, tail_start: bytes.len(), completed: 0 };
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
        Boundaries { first_start, first_end, tail_start: tail_start.max(first_start), completed }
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
        let (first_start, mut tail_start, mut first_end) = (offset, offset, None);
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
        Boundaries { first_start, first_end, tail_start, completed }
    }
}

/// Writes who sent a payload and which of theirs it is: `000:0123456789ab`.
pub fn write_stamp(stamp: &mut [u8; STAMP_LEN], publisher: usize, seq: u64) {
    for (n, scale) in [100, 10, 1].into_iter().enumerate() {
        stamp[n] = b'0' + (publisher / scale % 10) as u8;
    }
    stamp[3] = b':';
    update_stamp_seq(stamp, seq);
}

/// Renews only the sequence number.
#[inline]
pub fn update_stamp_seq(stamp: &mut [u8; STAMP_LEN], seq: u64) {
    for (n, digit) in stamp[4..].iter_mut().enumerate() {
        *digit = b"0123456789abcdef"[(seq >> (44 - 4 * n)) as usize & 15];
    }
}

/// Who sent a payload, and which of theirs it is.
pub fn read_stamp(stamp: &[u8; STAMP_LEN]) -> Option<(usize, u64)> {
    let text = std::str::from_utf8(stamp).ok()?;
    let (publisher, seq) = text.split_once(':')?;
    Some((publisher.parse().ok()?, u64::from_str_radix(seq, 16).ok()?))
}
