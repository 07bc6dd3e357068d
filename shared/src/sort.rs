//! Stable sorting that generates little code.
//!
//! Each call of [`slice::sort_by`] compiles its own copy of the algorithm, about 7 kB of machine
//! code. These functions share one copy, which sorts indices with a dynamically dispatched comparison.
//! They are meant for code outside the hot paths.

use std::cmp::Ordering;

/// Sorts `items` like [`slice::sort_by`]. Allocates one `usize` per item.
pub fn by<T>(items: &mut [T], compare: impl Fn(&T, &T) -> Ordering) {
    let order = sorted_indices(items.len(), &|a, b| compare(&items[a], &items[b]));
    permute(order, &mut |a, b| items.swap(a, b));
}

/// Sorts `items` like [`slice::sort_by_key`]. Allocates one `usize` per item.
pub fn by_key<T, K: Ord>(items: &mut [T], key: impl Fn(&T) -> K) {
    by(items, |a, b| key(a).cmp(&key(b)));
}

/// Returns the indices `0..len` in sorted order.
fn sorted_indices(len: usize, compare: &dyn Fn(usize, usize) -> Ordering) -> Vec<usize> {
    let mut order: Vec<usize> = (0..len).collect();
    order.sort_by(|a, b| compare(*a, *b));
    order
}

/// Moves the item at `order[i]` to position `i`, by following each cycle of the permutation.
fn permute(mut order: Vec<usize>, swap: &mut dyn FnMut(usize, usize)) {
    for start in 0..order.len() {
        let mut position = start;
        loop {
            let source = std::mem::replace(&mut order[position], position);
            if source == start {
                break;
            }
            swap(position, source);
            position = source;
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn agrees_with_the_stable_sort(keys in prop::collection::vec(0..20u8, 0..200)) {
            let mut actual: Vec<_> = keys.into_iter().enumerate().collect();
            let mut expected = actual.clone();
            super::by_key(&mut actual, |(_, key)| *key);
            expected.sort_by_key(|(_, key)| *key);
            prop_assert_eq!(actual, expected);
        }
    }
}
