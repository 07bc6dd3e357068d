//! The `factor` service: prime factorization of integers up to 64 bits.
//!
//! Small factors are found by trial division, and the rest by Pollard's rho algorithm. The worst
//! case, a product of two 32-bit primes, takes a few milliseconds, so cancellation is not checked.

use crate::builtin::task::{Cost, Task};
use hubbub_shared::protocol::error::{Code, ProtocolError};

/// The bound for trial division, beyond which Pollard's rho is expected to be faster.
const TRIAL_DIVISION_LIMIT: u64 = 256;
/// The number of rho steps between GCD computations. One GCD costs about as much as 30 steps.
const STEPS_PER_GCD: usize = 128;
/// Inputs below this limit take at most about 10 µs, as measured in a release build.
const INLINE_LIMIT: u64 = 1 << 40;

const USAGE: &str = "factor requires a positive integer, such as 75";

/// Estimates the cost from the size of the input. Invalid input counts as [`Cost::Inline`], because
/// rejecting it is cheap.
pub(crate) fn cost(task: &Task<'_>) -> Cost {
    match parse(task) {
        Ok(n) if n >= INLINE_LIMIT => Cost::Short,
        Ok(_) | Err(_) => Cost::Inline,
    }
}

pub(crate) fn handle(task: &Task<'_>) -> Result<String, ProtocolError> {
    let factors: Vec<String> = factorize(parse(task)?).iter().map(u64::to_string).collect();
    Ok(format!("[{}]", factors.join(",")))
}

fn parse(task: &Task<'_>) -> Result<u64, ProtocolError> {
    let bits = task.limits.max_factor_bits.clamp(1, 64);
    let largest = u64::MAX >> (64 - bits);
    match task.digits(USAGE)?.parse() {
        Ok(0) => Err(ProtocolError::bad_argument(
            "0 has no prime factorization; factor requires a positive integer",
        )),
        Ok(n) if n <= largest => Ok(n),
        // A string of digits can fail to parse only by overflowing.
        Ok(_) | Err(_) => Err(ProtocolError::new(
            Code::TooLarge,
            format!("number exceeds the limit of {bits} bits; the maximum is {largest}"),
        )),
    }
}

/// Returns the prime factors of `n` in ascending order, with multiplicity. The result is empty for
/// 0 and 1.
pub(crate) fn factorize(n: u64) -> Vec<u64> {
    let mut factors = Vec::new();
    let mut rest = n.max(1);
    for d in std::iter::once(2).chain((3..TRIAL_DIVISION_LIMIT).step_by(2)) {
        while rest.is_multiple_of(d) {
            rest /= d;
            factors.push(d);
        }
    }

    let mut pending = vec![rest];
    while let Some(n) = pending.pop() {
        if is_prime(n) {
            factors.push(n);
        } else if n > 1 {
            let divisor = find_divisor(n);
            pending.extend([divisor, n / divisor]);
        }
    }

    factors.sort_unstable();
    factors
}

/// Tests `n` for primality with the Miller–Rabin test. With the first twelve primes as bases, the
/// test is deterministic below 3·10^23 (Sorenson and Webster, 2015).
pub(crate) fn is_prime(n: u64) -> bool {
    const BASES: [u64; 12] = [2, 3, 5, 7, 11, 13, 17, 19, 23, 29, 31, 37];
    if n < 2 || BASES.iter().any(|base| n.is_multiple_of(*base)) {
        return BASES.contains(&n);
    }

    let mul = |a: u64, b: u64| (u128::from(a) * u128::from(b) % u128::from(n)) as u64;
    let twos = (n - 1).trailing_zeros();
    BASES.iter().all(|base| {
        let mut x = 1;
        let mut square = *base;
        let mut exponent = (n - 1) >> twos;
        while exponent > 0 {
            if exponent % 2 == 1 {
                x = mul(x, square);
            }
            square = mul(square, square);
            exponent /= 2;
        }
        // `n` passes if `x` is 1, or becomes -1 before the last squaring.
        x == 1
            || std::iter::successors(Some(x), |x| Some(mul(*x, *x)))
                .take(twos as usize)
                .any(|x| x == n - 1)
    })
}

/// Returns a nontrivial divisor of a composite number that has no factor below
/// [`TRIAL_DIVISION_LIMIT`].
fn find_divisor(n: u64) -> u64 {
    // An attempt fails if it finds all factors in the same step, and is then repeated with another
    // constant. Failures are rare, and occur mostly for small numbers.
    (1..n)
        .find_map(|constant| pollard_rho(n, constant))
        .expect("the number is composite")
}

/// Runs Brent's variant of Pollard's rho with the polynomial x² + `constant`. Returns `None` if it
/// finds only the trivial divisor `n`.
fn pollard_rho(n: u64, constant: u64) -> Option<u64> {
    // Montgomery multiplication computes a·b / 2^64 mod n without a division. The extra factor of
    // 2^-64 does not affect the algorithm.
    //
    // Compute n⁻¹ mod 2^64 by Newton's method. The initial value has 3 correct bits, and each round
    // doubles that number.
    let mut inverse = n;
    for _ in 0..5 {
        inverse = inverse.wrapping_mul(2_u64.wrapping_sub(n.wrapping_mul(inverse)));
    }
    let mul = |a: u64, b: u64| {
        let product = u128::from(a) * u128::from(b);
        let multiple = u128::from((product as u64).wrapping_mul(inverse)) * u128::from(n);
        let product_high = (product >> 64) as u64;
        let multiple_high = (multiple >> 64) as u64;
        if product_high >= multiple_high {
            product_high - multiple_high
        } else {
            product_high.wrapping_sub(multiple_high).wrapping_add(n)
        }
    };

    let step = |x: u64| {
        let square = mul(x, x);
        if square >= n - constant {
            square - (n - constant)
        } else {
            square + constant
        }
    };

    let mut x = 2;
    let mut length = 1;
    loop {
        let fixed = x;
        for start in (0..length).step_by(STEPS_PER_GCD) {
            let checkpoint = x;
            let mut product = 1;
            for _ in start..length.min(start + STEPS_PER_GCD) {
                x = step(x);
                product = mul(product, x.abs_diff(fixed));
            }

            let mut divisor = gcd(product, n);
            if divisor == n {
                // The accumulated product contains all factors, so backtrack and check each step.
                x = checkpoint;
                divisor = 1;
                while divisor == 1 {
                    x = step(x);
                    divisor = gcd(x.abs_diff(fixed), n);
                }
            }
            if divisor > 1 {
                return Some(divisor).filter(|divisor| *divisor < n);
            }
        }
        length *= 2;
    }
}

fn gcd(mut a: u64, mut b: u64) -> u64 {
    while b > 0 {
        (a, b) = (b, a % b);
    }
    a
}

#[cfg(test)]
mod tests {
    use super::*;
    use hubbub_shared::encoding::Payload;
    use hubbub_shared::protocol::limits::Limits;
    use proptest::prelude::*;

    fn call(payload: Payload<'_>, max_factor_bits: u32) -> Result<String, ProtocolError> {
        handle(&Task::new(
            payload,
            &Limits {
                max_factor_bits,
                ..Limits::default()
            },
        ))
    }

    #[test]
    fn agrees_with_trial_division() {
        // Small numbers, and numbers near the smallest input that reaches Pollard's rho.
        for n in (1..10_000_u64).chain(
            TRIAL_DIVISION_LIMIT * TRIAL_DIVISION_LIMIT
                ..TRIAL_DIVISION_LIMIT * TRIAL_DIVISION_LIMIT + 10_000,
        ) {
            let mut rest = n;
            let mut expected = Vec::new();
            let mut d = 2;
            while rest > 1 {
                while rest % d == 0 {
                    rest /= d;
                    expected.push(d);
                }
                d += 1;
            }
            assert_eq!(factorize(n), expected, "{n}");
            assert_eq!(is_prime(n), expected == [n], "{n}");
        }
    }

    #[test]
    fn factors_worst_case_inputs() {
        assert_eq!(factorize(u64::MAX), [3, 5, 17, 257, 641, 65_537, 6_700_417]);
        assert_eq!(factorize(1 << 63), [2; 63]);
        assert_eq!(
            factorize(u64::MAX - 58),
            [u64::MAX - 58],
            "the largest prime"
        );
        // The two largest 32-bit primes, and prime powers.
        assert_eq!(
            factorize(4_294_967_291 * 4_294_967_279),
            [4_294_967_279, 4_294_967_291]
        );
        for (prime, power) in [(4_294_967_291, 2), (2_097_143, 3), (65_521, 4), (257, 7)] {
            assert_eq!(
                factorize(u64::pow(prime, power)),
                vec![prime; power as usize]
            );
        }
        // A strong pseudoprime to the first nine prime bases.
        assert!(!is_prime(3_825_123_056_546_413_051));
    }

    #[test]
    fn accepts_only_positive_integers() {
        assert_eq!(call(Payload::Json("75"), 64).as_deref(), Ok("[3,5,5]"));
        assert_eq!(
            call(Payload::Text(" 75757575\n"), 64).as_deref(),
            Ok("[3,5,5,73,101,137]")
        );
        assert_eq!(call(Payload::Text("0012"), 64).as_deref(), Ok("[2,2,3]"));
        assert_eq!(call(Payload::Json("1"), 64).as_deref(), Ok("[]"));
        for payload in [
            Payload::Json("\"7 5\""),
            Payload::Json("75.0"),
            Payload::Json("1e3"),
            Payload::Json("-75"),
            Payload::Json("null"),
            Payload::Json("[75]"),
            Payload::Json("0"),
            Payload::Json("-0"),
            Payload::Text(""),
            Payload::Text("-1"),
            Payload::Text("+1"),
            Payload::Text("7 5"),
            Payload::Text("seven"),
            Payload::Text("٧"),
            Payload::Text("000"),
        ] {
            let error = call(payload, 64).expect_err("invalid input");
            assert_eq!(error.code, Code::BadArgument, "{payload:?}");
            assert!(error.message.contains("factor requires"), "{error}");
        }
    }

    #[test]
    fn rejects_input_over_bit_limit() {
        let code = |text: &str, bits| call(Payload::Json(text), bits).map_err(|error| error.code);
        assert_eq!(code("255", 8).as_deref(), Ok("[3,5,17]"));
        assert_eq!(code("256", 8), Err(Code::TooLarge));
        assert_eq!(code("1", 1).as_deref(), Ok("[]"));
        assert_eq!(code("2", 1), Err(Code::TooLarge));
        assert!(code(&u64::MAX.to_string(), 64).is_ok());
        assert_eq!(code("18446744073709551616", 64), Err(Code::TooLarge));
        assert_eq!(code(&"9".repeat(100_000), 64), Err(Code::TooLarge));
        let error = call(Payload::Json("256"), 8).expect_err("256 has nine bits");
        assert!(error.message.contains("the maximum is 255"), "{error}");
    }

    proptest! {
        #[test]
        fn factors_are_prime_and_multiply_to_input(n in 1..=u64::MAX, a: u32, b: u32) {
            for n in [n, u64::from(a.max(1)) * u64::from(b.max(1))] {
                let factors = factorize(n);
                prop_assert_eq!(factors.iter().product::<u64>(), n);
                prop_assert!(factors.iter().all(|p| is_prime(*p)), "{:?}", factors);
                prop_assert!(factors.is_sorted());
            }
        }
    }
}
