//! How much memory the process uses, and how much of the rest one holder may take. Every allocation is counted, so
//! nothing that clients make the server keep can be forgotten.
//!
//! Nobody may hold more than a part of what is free. So the first who take much are refused more, there is always
//! room for those who need little, and no limit has to be divided by the number of clients.

use cap::Cap;
use hubbub_shared::refusal::{Code, ProtocolError};
use std::alloc::System;
use std::sync::atomic::{AtomicUsize, Ordering};

#[global_allocator]
static ALLOCATOR: Cap<System> = Cap::new(System, usize::MAX);

/// What may be allocated. There is no limit until [`set_limit`].
static LIMIT: AtomicUsize = AtomicUsize::new(usize::MAX);

/// What the process needs before the first client comes: its code and the stacks of its threads. Measured.
const BASELINE_BYTES: usize = 16 << 20;
/// Part of the rest that may be allocated, in eighths. Measured: memory that is free but in pieces adds up to two thirds.
const USABLE_EIGHTHS: usize = 5;
/// A holder may have this part of what is free. A guess: ten greedy ones leave half of it.
const FAIR_SHARE_DIVISOR: usize = 8;
/// With less than this part of the limit left, caches shrink. A guess: a client can then still send the longest frame.
const LOW_MEMORY_DIVISOR: usize = 4;
/// Who holds less than this is never refused for lack of memory. A guess: what a connection needs anyway.
const SMALL_USAGE_BYTES: usize = 4 << 10;
/// This part of the limit is only for those.
const RESERVE_DIVISOR: usize = 16;
/// This part of the limit is only for connections that hold nothing.
const EMERGENCY_RESERVE_DIVISOR: usize = 32;
/// With less left, no new clients are accepted. A guess.
const MIN_FREE_BYTES: usize = 256 << 10;

/// Sets how much memory the process may use.
pub fn set_limit(bytes: usize) {
    LIMIT.store(bytes.saturating_sub(BASELINE_BYTES) / 8 * USABLE_EIGHTHS, Ordering::Relaxed);
}

/// Bytes allocated now.
pub fn used() -> usize {
    ALLOCATOR.allocated()
}

fn free() -> usize {
    LIMIT.load(Ordering::Relaxed).saturating_sub(used())
}

/// Whether caches should shrink: unused channels and histories.
pub fn is_low() -> bool {
    free() < LIMIT.load(Ordering::Relaxed) / LOW_MEMORY_DIVISOR
}

/// How many bytes somebody may hold now.
pub fn fair_share() -> usize {
    free().saturating_sub(LIMIT.load(Ordering::Relaxed) / RESERVE_DIVISOR) / FAIR_SHARE_DIVISOR
}

/// Whether somebody may hold so many bytes in total. At the very end, nobody may hold anything.
#[inline]
pub fn may_hold(bytes: usize) -> bool {
    bytes <= SMALL_USAGE_BYTES && free() > LIMIT.load(Ordering::Relaxed) / EMERGENCY_RESERVE_DIVISOR || bytes <= fair_share()
}

/// Whether there is no room for another client.
pub fn is_exhausted() -> bool {
    free() < MIN_FREE_BYTES
}

/// The refusal for lack of memory.
pub fn exhausted_error() -> ProtocolError {
    ProtocolError::new(Code::TooMany, "this server is short of memory; use less of it, or try again later")
}
