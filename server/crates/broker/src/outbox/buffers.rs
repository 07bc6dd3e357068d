//! Zero-copy slices of receive buffers, and a thread-local pool of buffers for output queues.

use bytes::Bytes;
use std::cell::RefCell;

/// Slices shorter than this many bytes are copied instead of shared.
const MIN_SHARED_LEN: usize = 16 << 10;
/// A shared slice keeps its whole buffer alive ("pins" it). The buffer may be at most this many
/// times as large as the slice.
pub const MAX_PINNED_RATIO: usize = 6;
/// Total capacity of one thread's pool, in bytes. Sized for a fan-out to a few hundred receivers.
const MAX_POOL_BYTES: usize = 4 << 20;
const MAX_POOLED_CAPACITY: usize = 128 << 10;

/// An owned input buffer from which large payloads can be retained without copying.
pub struct ReceiveBuffer {
    bytes: Bytes,
    capacity: usize,
}

/// A reference-counted slice of a [`ReceiveBuffer`].
#[derive(Debug, Clone)]
pub struct SharedSlice {
    pub bytes: Bytes,
    /// Capacity of the buffer that this slice keeps alive, in bytes. If a buffer has several
    /// slices, each reports the full capacity.
    pub pinned: usize,
}

impl ReceiveBuffer {
    pub fn new(buffer: Vec<u8>) -> Self {
        ReceiveBuffer {
            capacity: buffer.capacity(),
            bytes: buffer.into(),
        }
    }

    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Returns `true` if a slice of `length` bytes is large enough to justify pinning the whole
    /// buffer.
    #[inline]
    pub fn should_share(&self, length: usize) -> bool {
        length >= MIN_SHARED_LEN && length * MAX_PINNED_RATIO >= self.capacity
    }

    /// Returns a shared reference to `slice`, or `None` if it should be copied instead.
    #[inline]
    pub fn share(&self, slice: &[u8]) -> Option<SharedSlice> {
        self.should_share(slice.len()).then(|| SharedSlice {
            bytes: self.bytes.slice_ref(slice),
            pinned: self.capacity,
        })
    }

    /// Returns the bytes after the first `consumed`, reusing the allocation unless a slice of it is
    /// still shared.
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
    static POOL: RefCell<BufferPool> = const { RefCell::new(BufferPool { buffers: Vec::new(), bytes: 0 }) };
}

struct BufferPool {
    buffers: Vec<Vec<u8>>,
    bytes: usize,
}

/// Returns an empty buffer, from the pool if possible.
pub fn acquire() -> Vec<u8> {
    POOL.with_borrow_mut(|pool| {
        let buffer = pool.buffers.pop().unwrap_or_default();
        pool.bytes -= buffer.capacity();
        buffer
    })
}

/// Returns a buffer to the pool, or frees it if it is too large or the pool is full.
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
            received
                .share(&received.bytes()[..length])
                .map(|shared| (shared.bytes.len(), shared.pinned))
        };
        assert_eq!(
            share(MIN_SHARED_LEN + 10, MIN_SHARED_LEN),
            Some((MIN_SHARED_LEN, MIN_SHARED_LEN + 10))
        );
        assert_eq!(share(MIN_SHARED_LEN + 10, MIN_SHARED_LEN - 1), None);
        assert_eq!(share(7 * MIN_SHARED_LEN, MIN_SHARED_LEN), None);
    }

    #[test]
    fn remainder_reuses_buffer_unless_shared() {
        let buffer = || [vec![b'x'; MIN_SHARED_LEN], b"rest".to_vec()].concat();
        let first = buffer();
        let address_of = |b: &Vec<u8>| b.as_ptr() as usize;
        let address = address_of(&first);
        let rest = ReceiveBuffer::new(first).into_remainder(MIN_SHARED_LEN);
        assert_eq!(
            (rest.as_slice(), address_of(&rest)),
            (b"rest".as_slice(), address)
        );
        let received = ReceiveBuffer::new(buffer());
        let shared = received.share(&received.bytes()[..MIN_SHARED_LEN]);
        assert_eq!(received.into_remainder(MIN_SHARED_LEN), b"rest");
        assert_eq!(shared.expect("large enough").bytes.len(), MIN_SHARED_LEN);
    }
}
