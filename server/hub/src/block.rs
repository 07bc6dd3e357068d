//! Encoded messages on their way to all their subscribers.

use bytes::Bytes;
use std::sync::Arc;

/// Blocks of at least this size are queued by reference, smaller ones are copied. A guess at where a copy starts to
/// cost more than a reference count and one more slice to write.
pub const MIN_SHARED_LEN: usize = 1 << 10;

/// Bytes that several receivers share. Large payloads are included by reference.
#[derive(Debug, Default)]
pub struct Block {
    bytes: Vec<u8>,
    /// The payloads, and their offsets in `bytes`.
    inserts: Vec<(usize, Bytes)>,
    inserted_len: usize,
}

impl From<Vec<u8>> for Block {
    fn from(bytes: Vec<u8>) -> Self {
        Block { bytes, inserts: Vec::new(), inserted_len: 0 }
    }
}

impl Block {
    /// The buffer to append to.
    pub fn buffer_mut(&mut self) -> &mut Vec<u8> {
        &mut self.bytes
    }

    /// Inserts bytes at the offset `at` of what has been appended. Call it in the order of the offsets.
    pub fn insert(&mut self, offset: usize, bytes: Bytes) {
        self.inserted_len += bytes.len();
        self.inserts.push((offset, bytes));
    }

    /// Makes the block shareable. Much spare capacity is freed first, because queues count only the length.
    pub fn into_shared(mut self) -> Arc<Block> {
        if self.bytes.capacity() > 2 * self.bytes.len() {
            self.bytes.shrink_to_fit();
        }
        Arc::new(self)
    }

    /// Its length in bytes.
    pub fn len(&self) -> usize {
        self.bytes.len() + self.inserted_len
    }

    /// Whether it is empty.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The bytes, piece by piece.
    pub fn slices(&self) -> impl Iterator<Item = &[u8]> {
        let starts = std::iter::once(0).chain(self.inserts.iter().map(|(offset, _)| *offset));
        let ends = self.inserts.iter().map(|(offset, _)| *offset).chain([self.bytes.len()]);
        let inserts = self.inserts.iter().map(|(_, bytes)| &bytes[..]).chain([[].as_slice()]);
        starts.zip(ends).zip(inserts).flat_map(|((start, end), insert)| [&self.bytes[start..end], insert])
    }
}

/// Encoded messages. Their length decides how they are queued.
#[derive(Debug)]
pub enum EncodedBlock {
    /// A short one: each receiver gets a copy.
    Small(Vec<u8>),
    /// A long one: queued by reference.
    Shared(Arc<Block>),
}

impl EncodedBlock {
    /// Chooses by the length.
    pub fn new(block: Block) -> Self {
        if block.len() < MIN_SHARED_LEN && block.inserts.is_empty() {
            EncodedBlock::Small(block.bytes)
        } else {
            EncodedBlock::Shared(block.into_shared())
        }
    }

    /// The length in bytes.
    #[inline]
    pub fn len(&self) -> usize {
        match self {
            EncodedBlock::Small(bytes) => bytes.len(),
            EncodedBlock::Shared(block) => block.len(),
        }
    }

    /// Whether there are no bytes.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Appends a copy.
    #[inline]
    pub fn append_to(&self, out: &mut Vec<u8>) {
        match self {
            EncodedBlock::Small(bytes) => out.extend_from_slice(bytes),
            EncodedBlock::Shared(block) => block.slices().for_each(|slice| out.extend_from_slice(slice)),
        }
    }

    /// The buffer, unless a receiver still holds the block.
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
        assert_eq!(block.slices().collect::<Vec<_>>().concat(), b"[a] one\n[b] two\n");
        assert_eq!(block.len(), 16);
        let encoded = EncodedBlock::new(block);
        let mut out = b"-".to_vec();
        encoded.append_to(&mut out);
        assert_eq!(out, b"-[a] one\n[b] two\n");
        assert!(matches!(encoded, EncodedBlock::Shared(_)));
    }
}
