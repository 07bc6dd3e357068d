//! Encoded messages that are shared between outboxes (the output queues of connections).

use bytes::Bytes;
use std::sync::Arc;

/// Blocks of at least this many bytes are queued by reference. For smaller ones, copying is assumed
/// to be cheaper than a reference count and an extra I/O slice.
pub const MIN_SHARED_LEN: usize = 1 << 10;

/// A byte sequence that can include large payloads by reference.
#[derive(Debug, Default)]
pub struct Block {
    bytes: Vec<u8>,
    /// Referenced payloads, each with its insertion offset in `bytes`.
    inserts: Vec<(usize, Bytes)>,
    inserted_len: usize,
}

impl From<Vec<u8>> for Block {
    fn from(bytes: Vec<u8>) -> Self {
        Block {
            bytes,
            inserts: Vec::new(),
            inserted_len: 0,
        }
    }
}

impl Block {
    pub fn buffer_mut(&mut self) -> &mut Vec<u8> {
        &mut self.bytes
    }

    /// Splices `bytes` in at `offset` without copying. Each call must use an offset at least as
    /// high as the previous one.
    pub fn insert(&mut self, offset: usize, bytes: Bytes) {
        self.inserted_len += bytes.len();
        self.inserts.push((offset, bytes));
    }

    /// Wraps the block in an `Arc`. Excess capacity is released first, because it would not count
    /// toward the size limit of an outbox.
    pub fn into_shared(mut self) -> Arc<Block> {
        if self.bytes.capacity() > 2 * self.bytes.len() {
            self.bytes.shrink_to_fit();
        }
        Arc::new(self)
    }

    /// Returns the length in bytes, including referenced payloads.
    pub fn len(&self) -> usize {
        self.bytes.len() + self.inserted_len
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the contents as a sequence of slices.
    pub fn slices(&self) -> impl Iterator<Item = &[u8]> {
        let starts = std::iter::once(0).chain(self.inserts.iter().map(|(offset, _)| *offset));
        let ends = self
            .inserts
            .iter()
            .map(|(offset, _)| *offset)
            .chain([self.bytes.len()]);
        let inserts = self
            .inserts
            .iter()
            .map(|(_, bytes)| &bytes[..])
            .chain([[].as_slice()]);
        starts
            .zip(ends)
            .zip(inserts)
            .flat_map(|((start, end), insert)| [&self.bytes[start..end], insert])
    }
}

/// A finished [`Block`], ready to be queued.
#[derive(Debug)]
pub enum EncodedBlock {
    /// Copied into each outbox.
    Small(Vec<u8>),
    /// Queued by reference.
    Shared(Arc<Block>),
}

impl EncodedBlock {
    pub fn new(block: Block) -> Self {
        if block.len() < MIN_SHARED_LEN && block.inserts.is_empty() {
            EncodedBlock::Small(block.bytes)
        } else {
            EncodedBlock::Shared(block.into_shared())
        }
    }

    #[inline]
    pub fn len(&self) -> usize {
        match self {
            EncodedBlock::Small(bytes) => bytes.len(),
            EncodedBlock::Shared(block) => block.len(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    #[inline]
    pub fn append_to(&self, out: &mut Vec<u8>) {
        match self {
            EncodedBlock::Small(bytes) => out.extend_from_slice(bytes),
            EncodedBlock::Shared(block) => block
                .slices()
                .for_each(|slice| out.extend_from_slice(slice)),
        }
    }

    /// Returns the underlying buffer, or `None` if an outbox still references it.
    pub fn into_buffer(self) -> Option<Vec<u8>> {
        match self {
            EncodedBlock::Small(bytes) => Some(bytes),
            EncodedBlock::Shared(block) => Arc::try_unwrap(block).ok().map(|block| block.bytes),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn payloads_are_inserted_at_offsets() {
        let mut block = Block::default();
        block.buffer_mut().extend(b"[a] \n");
        block.insert(4, Bytes::from_static(b"one"));
        block.buffer_mut().extend(b"[b] \n");
        block.insert(9, Bytes::from_static(b"two"));
        assert_eq!(
            block.slices().collect::<Vec<_>>().concat(),
            b"[a] one\n[b] two\n"
        );
        assert_eq!(block.len(), 16);
        let encoded = EncodedBlock::new(block);
        let mut out = b"-".to_vec();
        encoded.append_to(&mut out);
        assert_eq!(out, b"-[a] one\n[b] two\n");
        assert!(matches!(encoded, EncodedBlock::Shared(_)));
    }
}
