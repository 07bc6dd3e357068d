//! Buffers for bytes on their way: each thread keeps spare ones for outboxes, and parts of a large read can be kept
//! without a copy.

use bytes::Bytes;
use std::cell::RefCell;

/// Texts of at least this size may be kept by reference. A guess: below it, a copy is cheaper.
const MIN_SHARED_LEN: usize = 16 << 10;
/// A text may keep a buffer of up to this many times its own length in memory.
pub const MAX_PINNED_RATIO: usize = 6;
/// Bytes of spare buffers that a thread keeps, and the largest spare buffer. A guess: one turn of some hundred
/// receivers.
const MAX_POOL_BYTES: usize = 4 << 20;
const MAX_POOLED_CAPACITY: usize = 128 << 10;

/// What a connection received in a buffer of its own. Parts of it can be kept without a copy.
pub struct ReceiveBuffer {
    bytes: Bytes,
    capacity: usize,
}

/// A part of what was received.
#[derive(Debug, Clone)]
pub struct SharedSlice {
    /// The part.
    pub bytes: Bytes,
    /// Memory that it keeps allocated. If several parts of one buffer are kept, each counts the whole buffer.
    pub pinned: usize,
}

impl ReceiveBuffer {
    /// Wraps a buffer.
    pub fn new(buffer: Vec<u8>) -> Self {
        ReceiveBuffer { capacity: buffer.capacity(), bytes: buffer.into() }
    }

    /// All of it.
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Whether a text of this length may be kept by reference. It must be long, and a good part of the buffer,
    /// because it keeps the whole buffer in memory.
    #[inline]
    pub fn should_share(&self, length: usize) -> bool {
        length >= MIN_SHARED_LEN && length * MAX_PINNED_RATIO >= self.capacity
    }

    /// A part that may be kept by reference, or `None` if it must be copied.
    #[inline]
    pub fn share(&self, slice: &[u8]) -> Option<SharedSlice> {
        self.should_share(slice.len())
            .then(|| SharedSlice { bytes: self.bytes.slice_ref(slice), pinned: self.capacity })
    }

    /// The bytes after the first `used` ones. They stay in the same buffer unless a part of it was kept.
    pub fn into_remainder(self, consumed: usize) -> Vec<u8> {
        match self.bytes.try_into_mut() {
            Ok(buffer) => {
                let mut buffer = Vec::from(buffer);
                buffer.drain(..consumed);
                buffer
            }
            Err(shared) => shared[consumed..].to_vec(),
        }
    }
}

thread_local! {
    static POOL: RefCell<Pool> = const { RefCell::new(Pool { buffers: Vec::new(), bytes: 0 }) };
}

struct Pool {
    buffers: Vec<Vec<u8>>,
    bytes: usize,
}

/// An empty buffer, possibly with spare capacity.
pub fn acquire() -> Vec<u8> {
    POOL.with_borrow_mut(|pool| {
        let buffer = pool.buffers.pop().unwrap_or_default();
        pool.bytes -= buffer.capacity();
        buffer
    })
}

/// Gives a buffer back.
pub fn release(mut buffer: Vec<u8>) {
    let capacity = buffer.capacity();
    if capacity == 0 || capacity > MAX_POOLED_CAPACITY {
        return;
    }
    buffer.clear();
    POOL.with_borrow_mut(|pool| {
        if pool.bytes + capacity <= MAX_POOL_BYTES {
            pool.bytes += capacity;
            pool.buffers.push(buffer);
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_large_slices_are_shared() {
        let share = |capacity: usize, length: usize| {
            let mut buffer = Vec::with_capacity(capacity);
            buffer.resize(length + 10, b'x');
            let received = ReceiveBuffer::new(buffer);
            received.share(&received.bytes()[..length]).map(|shared| (shared.bytes.len(), shared.pinned))
        };
        assert_eq!(share(MIN_SHARED_LEN + 10, MIN_SHARED_LEN), Some((MIN_SHARED_LEN, MIN_SHARED_LEN + 10)));
        assert_eq!(share(MIN_SHARED_LEN + 10, MIN_SHARED_LEN - 1), None);
        assert_eq!(share(7 * MIN_SHARED_LEN, MIN_SHARED_LEN), None);
    }

    #[test]
    fn remainder_reuses_buffer_unless_shared() {
        let buffer = || [vec![b'x'; MIN_SHARED_LEN], b"rest".to_vec()].concat();
        let (first, address_of) = (buffer(), |b: &Vec<u8>| b.as_ptr() as usize);
        let address = address_of(&first);
        let rest = ReceiveBuffer::new(first).into_remainder(MIN_SHARED_LEN);
        assert_eq!((rest.as_slice(), address_of(&rest)), (b"rest".as_slice(), address));
        let received = ReceiveBuffer::new(buffer());
        let shared = received.share(&received.bytes()[..MIN_SHARED_LEN]);
        assert_eq!(received.into_remainder(MIN_SHARED_LEN), b"rest");
        assert_eq!(shared.expect("large enough").bytes.len(), MIN_SHARED_LEN);
    }
}
