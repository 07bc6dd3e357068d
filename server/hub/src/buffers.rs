//! Buffers for bytes on their way: each thread keeps spare ones for outboxes, and parts of a large read can be kept
//! without a copy.

use bytes::Bytes;
use std::cell::RefCell;

/// Texts of at least this size may be kept by reference. A guess: below it, a copy is cheaper.
const SHARE_FROM: usize = 16 << 10;
/// A text may keep a buffer of up to this many times its own length in memory.
pub const MAX_PINNED: usize = 6;
/// Bytes of spare buffers that a thread keeps, and the largest spare buffer. A guess: one turn of some hundred
/// receivers.
const SPARES: usize = 4 << 20;
const SPARE_CAPACITY: usize = 128 << 10;

/// What a connection received in a buffer of its own. Parts of it can be kept without a copy.
pub struct Received {
    bytes: Bytes,
    capacity: usize,
}

/// A part of what was received.
#[derive(Debug, Clone)]
pub struct Shared {
    /// The part.
    pub bytes: Bytes,
    /// Memory that it keeps allocated. If several parts of one buffer are kept, each counts the whole buffer.
    pub pinned: usize,
}

impl Received {
    /// Wraps a buffer.
    pub fn new(buffer: Vec<u8>) -> Self {
        Received { capacity: buffer.capacity(), bytes: buffer.into() }
    }

    /// All of it.
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Whether a text of this length may be kept by reference. It must be long, and a good part of the buffer,
    /// because it keeps the whole buffer in memory.
    #[inline]
    pub fn may_share(&self, length: usize) -> bool {
        length >= SHARE_FROM && length * MAX_PINNED >= self.capacity
    }

    /// A part that may be kept by reference, or `None` if it must be copied.
    #[inline]
    pub fn share(&self, part: &[u8]) -> Option<Shared> {
        self.may_share(part.len())
            .then(|| Shared { bytes: self.bytes.slice_ref(part), pinned: self.capacity })
    }

    /// The bytes after the first `used` ones. They stay in the same buffer unless a part of it was kept.
    pub fn into_rest(self, used: usize) -> Vec<u8> {
        match self.bytes.try_into_mut() {
            Ok(buffer) => {
                let mut buffer = Vec::from(buffer);
                buffer.drain(..used);
                buffer
            }
            Err(kept) => kept[used..].to_vec(),
        }
    }
}

thread_local! {
    static POOL: RefCell<Pool> = const { RefCell::new(Pool { spares: Vec::new(), bytes: 0 }) };
}

struct Pool {
    spares: Vec<Vec<u8>>,
    bytes: usize,
}

/// An empty buffer, possibly with spare capacity.
pub fn take() -> Vec<u8> {
    POOL.with_borrow_mut(|pool| {
        let buffer = pool.spares.pop().unwrap_or_default();
        pool.bytes -= buffer.capacity();
        buffer
    })
}

/// Gives a buffer back.
pub fn give(mut buffer: Vec<u8>) {
    let capacity = buffer.capacity();
    if capacity == 0 || capacity > SPARE_CAPACITY {
        return;
    }
    buffer.clear();
    POOL.with_borrow_mut(|pool| {
        if pool.bytes + capacity <= SPARES {
            pool.bytes += capacity;
            pool.spares.push(buffer);
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_large_parts_of_a_buffer_are_kept_by_reference() {
        let share = |capacity: usize, length: usize| {
            let mut buffer = Vec::with_capacity(capacity);
            buffer.resize(length + 10, b'x');
            let received = Received::new(buffer);
            received.share(&received.bytes()[..length]).map(|shared| (shared.bytes.len(), shared.pinned))
        };
        assert_eq!(share(SHARE_FROM + 10, SHARE_FROM), Some((SHARE_FROM, SHARE_FROM + 10)));
        assert_eq!(share(SHARE_FROM + 10, SHARE_FROM - 1), None);
        assert_eq!(share(7 * SHARE_FROM, SHARE_FROM), None);
    }

    #[test]
    fn the_rest_stays_in_its_buffer_unless_a_part_was_kept() {
        let buffer = || [vec![b'x'; SHARE_FROM], b"rest".to_vec()].concat();
        let (first, at) = (buffer(), |b: &Vec<u8>| b.as_ptr() as usize);
        let place = at(&first);
        let rest = Received::new(first).into_rest(SHARE_FROM);
        assert_eq!((rest.as_slice(), at(&rest)), (b"rest".as_slice(), place));
        let received = Received::new(buffer());
        let kept = received.share(&received.bytes()[..SHARE_FROM]);
        assert_eq!(received.into_rest(SHARE_FROM), b"rest");
        assert_eq!(kept.expect("large enough").bytes.len(), SHARE_FROM);
    }
}
