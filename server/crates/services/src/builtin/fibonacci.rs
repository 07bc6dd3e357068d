//! The `fibonacci` service: arbitrary-precision Fibonacci numbers, with F(0) = 0 and F(1) = 1.

use crate::builtin::task::{CancellationFlag, Cost, Task};
use hubbub_shared::protocol::error::{Code, ProtocolError};
use num_bigint::BigUint;

/// Indices up to this limit take at most about 10 µs, as measured in a release build.
const INLINE_LIMIT: u64 = 1_000;

/// Indices above this limit take more than 1 ms.
const SHORT_LIMIT: u64 = 50_000;

const USAGE: &str = "fibonacci requires a non-negative integer, such as 12";

pub(crate) fn cost(task: &Task<'_>) -> Cost {
    match parse(task) {
        Ok(n) if n > SHORT_LIMIT => Cost::Long,
        Ok(n) if n > INLINE_LIMIT => Cost::Short,
        Ok(_) | Err(_) => Cost::Inline,
    }
}

pub(crate) fn handle(task: &Task<'_>) -> Result<String, ProtocolError> {
    Ok(fibonacci(parse(task)?, task.cancellation)?.to_string())
}

fn parse(task: &Task<'_>) -> Result<u64, ProtocolError> {
    let max = task.limits.max_fibonacci;
    let n = task.digits(USAGE)?.parse().ok().filter(|n| *n <= max);
    n.ok_or_else(|| {
        ProtocolError::new(
            Code::TooLarge,
            format!("index too large: this hub computes Fibonacci numbers up to index {max}"),
        )
    })
}

/// Computes F(n) by fast doubling. With the Lucas numbers L, F(2k) = F(k) L(k) and
/// L(2k) = L(k)² ± 2.
///
/// Fails if canceled. Formatting the result takes longer than computing it, and cannot be canceled.
pub(crate) fn fibonacci(n: u64, cancellation: &CancellationFlag) -> Result<BigUint, ProtocolError> {
    let mut f = BigUint::ZERO;
    let mut l = BigUint::from(2_u8);
    let bits = u64::BITS - n.leading_zeros();
    for bit in (0..bits).rev() {
        cancellation.check()?;
        let is_last = bit == 0;
        let is_odd = n >> bit & 1 == 1;
        let f_2k = &f * &l;
        if is_last && !is_odd {
            return Ok(f_2k);
        }

        // The sign depends on the parity of k, which is the previously processed bit of `n`.
        let square = &l * &l;
        l = if n >> bit >> 1 & 1 == 1 {
            square + 2_u8
        } else {
            square - 2_u8
        };
        f = f_2k;
        if is_odd {
            // F(k + 1) = (F(k) + L(k)) / 2, and L(k + 1) = (5 F(k) + L(k)) / 2.
            let next: BigUint = (&f + &l) >> 1;
            l = (f * 5_u8 + l) >> 1;
            f = next;
        }
    }
    Ok(f)
}

#[cfg(test)]
mod tests {
    use super::*;
    use hubbub_shared::encoding::Payload;
    use hubbub_shared::protocol::limits::Limits;

    fn call(payload: Payload<'_>, max_fibonacci: u64) -> Result<String, ProtocolError> {
        handle(&Task::new(
            payload,
            &Limits {
                max_fibonacci,
                ..Limits::default()
            },
        ))
    }

    #[test]
    fn satisfies_recurrence() {
        let mut a = BigUint::ZERO;
        let mut b = BigUint::from(1_u8);
        for n in 0..2_000 {
            assert_eq!(
                fibonacci(n, &CancellationFlag::new()).as_ref(),
                Ok(&a),
                "{n}"
            );
            let sum = &a + &b;
            (a, b) = (b, sum);
        }
    }

    #[test]
    fn large_result_is_exact() {
        let digits = call(Payload::Json("121212"), 1_000_000).expect("a response");
        assert_eq!(digits.len(), 25_332);
        // Check the recurrence, and the last digit, which has a period of 60.
        let fib = |n| fibonacci(n, &CancellationFlag::new()).expect("not canceled");
        assert_eq!(fib(121_213), fib(121_212) + fib(121_211));
        assert_eq!(
            digits.bytes().last(),
            fib(121_212 % 60).to_string().bytes().last()
        );
    }

    #[test]
    fn accepts_only_indices_within_limit() {
        assert_eq!(call(Payload::Json("12"), 12).as_deref(), Ok("144"));
        assert_eq!(call(Payload::Text(" 0 "), 12).as_deref(), Ok("0"));
        assert_eq!(
            call(Payload::Json("\"12\""), 12).as_deref(),
            Ok("144"),
            "digits in a string"
        );
        for digits in [
            "13",
            "18446744073709551616",
            "99999999999999999999999999999999999999999999",
        ] {
            let error = call(Payload::Json(digits), 12).expect_err("index exceeds the limit");
            assert_eq!(
                (error.code, error.message.contains("up to index 12")),
                (Code::TooLarge, true)
            );
        }
        for payload in [
            Payload::Json("\"1,2\""),
            Payload::Json("12.5"),
            Payload::Json("-1"),
            Payload::Text("x"),
        ] {
            let error = call(payload, 12).expect_err("invalid input");
            assert_eq!(
                (error.code, error.message.as_ref()),
                (Code::BadArgument, USAGE)
            );
        }
    }

    #[test]
    fn stops_when_canceled() {
        let cancellation = CancellationFlag::new();
        cancellation.set();
        assert!(fibonacci(1_000_000, &cancellation).is_err());
    }
}
