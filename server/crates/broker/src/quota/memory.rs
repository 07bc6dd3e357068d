//! Process-wide memory accounting, based on a counting allocator.
//!
//! A *consumer* is anything that holds memory for a client, such as an output queue or an input
//! buffer. Each consumer may hold only a fraction of the memory that is still free. Heavy consumers
//! therefore reach their limit first, light ones can always be served, and no limit depends on the
//! number of clients.

use hubbub_shared::protocol::error::{Code, ProtocolError};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Reads the number of allocated bytes from the global allocator, which the binary installs.
static ALLOCATED: OnceLock<fn() -> usize> = OnceLock::new();

/// The allocation limit in bytes. Unlimited until [`init`] is called.
static LIMIT: AtomicUsize = AtomicUsize::new(usize::MAX);

/// The allocated bytes that occupy no memory: the spare capacity in [`with_scratch`].
static UNTOUCHED: AtomicUsize = AtomicUsize::new(0);

/// glibc's malloc always maps and unmaps a block of this size separately. See
/// `DEFAULT_MMAP_THRESHOLD_MAX` in mallopt(3).
const ALWAYS_MAPPED_BYTES: usize = 32 << 20;
/// Measured footprint of an idle process: code and thread stacks.
const BASELINE_BYTES: usize = 16 << 20;
/// How many eighths of the memory above the baseline may be allocated. The rest is a margin for
/// fragmentation, which in measurements increased memory use by as much as two thirds.
const USABLE_EIGHTHS: usize = 5;
/// One consumer may hold at most the free memory divided by this number.
const FAIR_SHARE_DIVISOR: usize = 8;
/// Caches shrink when the free memory falls below the limit divided by this number. That leaves
/// room for a maximum-size frame.
const LOW_MEMORY_DIVISOR: usize = 4;
/// Consumers that hold at most this many bytes may use the reserve (see [`RESERVE_DIVISOR`]). One
/// idle connection needs roughly this much.
const SMALL_USAGE_BYTES: usize = 4 << 10;
/// The size of the reserve is the limit divided by this number. Only consumers that hold at most
/// [`SMALL_USAGE_BYTES`] may use it.
const RESERVE_DIVISOR: usize = 16;
/// The limit divided by this number is withheld from all consumers, so that alerts, and
/// connections without buffered data, can still be served.
const EMERGENCY_RESERVE_DIVISOR: usize = 32;
/// Provisional connections together may hold the limit divided by this number.
const PROVISIONAL_DIVISOR: usize = 8;
/// New clients are rejected when fewer bytes than this are free.
const MIN_FREE_BYTES: usize = 256 << 10;

/// Limits the whole process to `bytes` of memory.
///
/// `allocated` must return the number of bytes currently allocated on the heap.
pub fn init(bytes: usize, allocated: fn() -> usize) {
    ALLOCATED.get_or_init(|| allocated);
    LIMIT.store(
        bytes.saturating_sub(BASELINE_BYTES) / 8 * USABLE_EIGHTHS,
        Ordering::Relaxed,
    );
}

/// Returns the number of bytes currently allocated, or 0 before [`init`].
pub fn used() -> usize {
    let allocated = ALLOCATED.get().map_or(0, |allocated| allocated());
    allocated.saturating_sub(UNTOUCHED.load(Ordering::Relaxed))
}

/// Runs `work` on a temporary buffer of `len` default values, and then returns the buffer's memory
/// to the operating system. For buffers of many megabytes.
///
/// glibc serves such a buffer from its heap once it has seen one of that size. Small allocations
/// then split the freed buffer, so that the next one extends the heap again. To prevent that, the
/// buffer has enough spare capacity to be mapped separately.
pub fn with_scratch<T: Clone + Default, R>(len: usize, work: impl FnOnce(&mut [T]) -> R) -> R {
    let capacity = len.max(ALWAYS_MAPPED_BYTES.div_ceil(size_of::<T>()));
    let spare_bytes = (capacity - len) * size_of::<T>();
    UNTOUCHED.fetch_add(spare_bytes, Ordering::Relaxed);
    let mut buffer = Vec::with_capacity(capacity);
    buffer.resize(len, T::default());

    let result = work(&mut buffer);
    drop(buffer);
    UNTOUCHED.fetch_sub(spare_bytes, Ordering::Relaxed);
    result
}

fn free() -> usize {
    LIMIT.load(Ordering::Relaxed).saturating_sub(used())
}

/// Returns `true` if idle channels and history should be evicted to free memory.
pub fn is_low() -> bool {
    free() < LIMIT.load(Ordering::Relaxed) / LOW_MEMORY_DIVISOR
}

/// Returns `true` if less than half as much memory is free as at [`is_low`]. Anonymous connections
/// then stay provisional.
pub fn is_scarce() -> bool {
    free() < LIMIT.load(Ordering::Relaxed) / LOW_MEMORY_DIVISOR / 2
}

/// Returns the number of bytes that one consumer may currently hold.
pub fn fair_share() -> usize {
    free().saturating_sub(LIMIT.load(Ordering::Relaxed) / RESERVE_DIVISOR) / FAIR_SHARE_DIVISOR
}

/// Returns `true` if one consumer may hold a total of `bytes`.
#[inline]
pub fn may_hold(bytes: usize) -> bool {
    bytes <= SMALL_USAGE_BYTES && free() > LIMIT.load(Ordering::Relaxed) / EMERGENCY_RESERVE_DIVISOR
        || bytes <= fair_share()
}

/// Returns `true` if a queue of `bytes` may take an alert, a ping or the message of a timer. These may
/// use the memory that is withheld from all other consumers.
pub fn may_hold_alerts(bytes: usize) -> bool {
    bytes <= fair_share() + LIMIT.load(Ordering::Relaxed) / EMERGENCY_RESERVE_DIVISOR
}

/// Returns the number of bytes that all provisional connections together may currently hold.
pub fn provisional_share() -> usize {
    let share = LIMIT.load(Ordering::Relaxed) / PROVISIONAL_DIVISOR;
    if is_low() { share / 4 } else { share }
}

/// Returns `true` if too little memory is free to accept another client.
pub fn is_exhausted() -> bool {
    free() < MIN_FREE_BYTES
}

/// Returns the error for a request that is rejected for lack of memory.
pub fn exhausted_error() -> ProtocolError {
    ProtocolError::new(
        Code::TooMany,
        "this server is low on memory; reduce your usage or try again later",
    )
}
