//! Fetches and parses the response of a points server: 81 bytes of fixed text and random data,
//! which encodes two points.

use crate::connection::{RequestError, with_timeout};
use async_io::Async;
use futures::AsyncReadExt;
use hubbub_shared::legacy::points::{
    PREFIX, RANDOM_END, RANDOM_LEN, RANDOM_START, RESPONSE_LEN, SUFFIX, decode_points,
};
use std::fmt;
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

/// Two points with coordinates from -1 to 1.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct Points {
    pub a: [f64; 2],
    pub b: [f64; 2],
    /// The random bytes from which the coordinates were decoded.
    pub bytes: [u8; RANDOM_LEN],
}

/// Connects to a points server, reads until EOF and parses the response.
pub(super) async fn fetch_points(
    addr: SocketAddr,
    timeout: Duration,
) -> Result<Points, RequestError> {
    let receive = async {
        let stream = Async::<TcpStream>::connect(addr).await?;
        // Read at most one byte more than expected, which is enough to detect an oversized
        // response.
        let mut stream = stream.take(RESPONSE_LEN as u64 + 1);
        let mut bytes = Vec::with_capacity(RESPONSE_LEN + 1);
        stream.read_to_end(&mut bytes).await?;
        parse_response(&bytes)
    };
    with_timeout(timeout, receive).await
}

/// Validates and decodes all bytes received before EOF.
fn parse_response(bytes: &[u8]) -> Result<Points, RequestError> {
    let protocol_error = |message| Err(RequestError::Protocol(message));
    if bytes.is_empty() {
        return Err(RequestError::Closed);
    }

    for (index, byte) in bytes.iter().enumerate().take(RESPONSE_LEN) {
        let expected = match index {
            0..RANDOM_START => PREFIX[index],
            RANDOM_START..RANDOM_END => continue,
            _ => SUFFIX[index - RANDOM_END],
        };
        if *byte != expected {
            return protocol_error(format!(
                "not a points server: byte {index} is {byte:#04x}, not {expected:#04x}"
            ));
        }
    }
    match bytes.len() {
        RESPONSE_LEN => {}
        len @ ..RESPONSE_LEN => {
            return Err(RequestError::Truncated(format!(
                "connection closed after {len} of {RESPONSE_LEN} bytes"
            )));
        }
        _ => {
            return protocol_error(format!(
                "received more than the {RESPONSE_LEN} bytes of a points response"
            ));
        }
    }

    let mut random = [0; RANDOM_LEN];
    random.copy_from_slice(&bytes[RANDOM_START..RANDOM_END]);
    let [a, b] = decode_points(&random);
    Ok(Points {
        a,
        b,
        bytes: random,
    })
}

impl fmt::Display for Points {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [ax, ay] = self.a;
        let [bx, by] = self.b;
        writeln!(f, "First point:  A ( {ax:.12}, {ay:.12} )")?;
        writeln!(f, "Second point: B ( {bx:.12}, {by:.12} )")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hubbub_shared::legacy::points::encode_response;

    fn response_with(numbers: [u32; 4]) -> [u8; RESPONSE_LEN] {
        let mut random = [0; RANDOM_LEN];
        for (bytes, number) in random.as_chunks_mut().0.iter_mut().zip(numbers) {
            *bytes = number.to_le_bytes();
        }
        encode_response(&random)
    }

    #[test]
    fn documented_example_is_decoded() {
        let bytes = response_with([853_531_890, 3_646_191_456, 2_673_400_256, 1_713_150_221]);
        assert_eq!(
            parse_response(&bytes).expect("valid response").to_string(),
            "First point:  A ( -0.602543241252, 0.697890207567 )\n\
             Second point: B ( 0.244899004988, -0.202252262552 )\n"
        );
    }

    #[test]
    fn fixed_bytes_and_length_are_validated() {
        let valid = response_with([1, 2, 3, 4]);
        for index in 0..RESPONSE_LEN {
            let mut bytes = valid;
            bytes[index] ^= 0x20;
            assert_eq!(
                parse_response(&bytes).is_ok(),
                (RANDOM_START..RANDOM_END).contains(&index),
                "{index}"
            );
        }
        assert!(matches!(parse_response(&[]), Err(RequestError::Closed)));
        for len in 1..RESPONSE_LEN {
            let error = parse_response(&valid[..len]).expect_err("truncated response");
            assert!(
                matches!(
                    &error,
                    RequestError::Truncated(message) if message.contains("connection closed")
                ),
                "{error:?}"
            );
        }
        let assert_rejected = |bytes: &[u8], expected: &str| {
            let error = parse_response(bytes).expect_err("invalid response");
            assert!(
                matches!(&error, RequestError::Protocol(message) if message.contains(expected)),
                "{error:?}"
            );
        };
        assert_rejected(&[&valid[..], b"x"].concat(), "more than the 81 bytes");
        assert_rejected(b"ok 1 hubbub", "byte 0 is 0x6f, not 0x59");
    }
}
