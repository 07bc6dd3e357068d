//! The legacy *points* protocol. The server sends an 81-byte response, in which 16 random bytes
//! encode the coordinates of two points.

/// The exact length of a response, in bytes.
pub const RESPONSE_LEN: usize = 81;
/// The number of random bytes in a response.
pub const RANDOM_LEN: usize = 16;
/// The text before the random bytes.
pub const PREFIX: &[u8; 34] = b"You requested some random bytes:\n\n";
/// The text after the random bytes.
pub const SUFFIX: &[u8; 31] = b"  \n\nYou want fries with that?\n\n";
/// The offset of the first random byte.
pub const RANDOM_START: usize = PREFIX.len();
/// The offset just past the last random byte.
pub const RANDOM_END: usize = RANDOM_START + RANDOM_LEN;

/// Builds the response that carries `random`.
pub fn encode_response(random: &[u8; RANDOM_LEN]) -> [u8; RESPONSE_LEN] {
    let mut bytes = [0; RESPONSE_LEN];
    bytes[..RANDOM_START].copy_from_slice(PREFIX);
    bytes[RANDOM_START..RANDOM_END].copy_from_slice(random);
    bytes[RANDOM_END..].copy_from_slice(SUFFIX);
    bytes
}

/// Decodes two points from four little-endian `u32` values, each mapped linearly onto [-1, 1].
pub fn decode_points(random: &[u8; RANDOM_LEN]) -> [[f64; 2]; 2] {
    let (words, _) = random.as_chunks::<4>();
    let coordinate = |index: usize| {
        let integer = u32::from_le_bytes(words[index]);
        f64::from(integer) / f64::from(u32::MAX) * 2.0 - 1.0
    };
    [
        [coordinate(0), coordinate(1)],
        [coordinate(2), coordinate(3)],
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn random_bytes_start_at_offset_34() {
        let random = std::array::from_fn(|n| n as u8);
        let bytes = encode_response(&random);
        assert_eq!((bytes.len(), &bytes[34..50]), (81, &random[..]));
        assert!(bytes.starts_with(b"You requested some random bytes:\n\n"));
        assert!(bytes.ends_with(b"  \n\nYou want fries with that?\n\n"));
    }

    #[test]
    fn coordinates_range_from_minus_one_to_one() {
        let mut bytes = [0; RANDOM_LEN];
        bytes[4..8].fill(255);
        bytes[8..12].copy_from_slice(&[0, 0, 0, 128]); // just above the midpoint
        bytes[12..16].copy_from_slice(&[255, 255, 255, 127]); // just below the midpoint
        let [[x0, y0], [x1, y1]] = decode_points(&bytes);
        assert_eq!((x0, y0), (-1.0, 1.0));
        assert!(x1 > 0.0 && x1 < 1e-9 && y1 < 0.0 && y1 > -1e-9, "{x1} {y1}");
    }
}
