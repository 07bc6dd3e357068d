//! Worst-case benchmarks of the CPU-bound services. Run with `cargo bench -p hubbub-builtin`.

use divan::{Bencher, black_box};
use hubbub_builtin::CancellationFlag;
use hubbub_builtin::factor::{factorize, is_prime};
use hubbub_builtin::fibonacci::fibonacci;
use hubbub_builtin::text::{is_palindrome, reversed};
use std::cell::RefCell;

fn main() {
    divan::main();
}

/// Returns a random prime with exactly `bits` bits.
fn random_prime(rng: &mut fastrand::Rng, bits: u32) -> u64 {
    loop {
        let n = rng.u64(..) >> (64 - bits) | 1 << (bits - 1) | 1;
        if is_prime(n) {
            return n;
        }
    }
}

/// Factors a different product of two `bits`-bit primes in each sample, using a fixed seed.
#[divan::bench(args = [16, 20, 24, 28, 32], sample_count = 100, sample_size = 1)]
fn factor_semiprime(bencher: Bencher<'_, '_>, bits: u32) {
    let rng = RefCell::new(fastrand::Rng::with_seed(7));
    bencher
        .with_inputs(|| {
            let mut rng = rng.borrow_mut();
            random_prime(&mut rng, bits) * random_prime(&mut rng, bits)
        })
        .bench_local_values(factorize);
}

#[divan::bench(sample_count = 1000, sample_size = 1)]
fn factor_any_u64(bencher: Bencher<'_, '_>) {
    let rng = RefCell::new(fastrand::Rng::with_seed(7));
    bencher
        .with_inputs(|| rng.borrow_mut().u64(..))
        .bench_local_values(factorize);
}

#[divan::bench(args = [12, 100, 1_000, 2_000, 10_000, 121_212, 1_000_000])]
fn fibonacci_to_string(n: u64) -> usize {
    fibonacci(black_box(n), &CancellationFlag::new()).map_or(0, |number| number.to_string().len())
}

#[divan::bench(args = [128, 512, 4096])]
fn reverse_bytes(bencher: Bencher<'_, '_>, bytes: usize) {
    let text = "e\u{301}🇩🇪".repeat(bytes / 11);
    bencher.bench(|| reversed(black_box(&text)));
}

#[divan::bench(args = [4096])]
fn palindrome_bytes(bencher: Bencher<'_, '_>, bytes: usize) {
    let text = "é".repeat(bytes / 2);
    bencher.bench(|| is_palindrome(black_box(&text)));
}
