//! The points system: the 81 bytes that the server sends, and the two points that its random bytes encode.
//! Protocol.

/// Length of a response. Exactly this many bytes.
pub const RESPONSE_LEN: usize = 81;
/// How many of them are random.
pub const RANDOM_LEN: usize = 16;
/// The text before the random bytes.
pub const PREFIX: &[u8; 34] = b"You requested some random bytes:\n\n";
/// The text after the random bytes.
pub const SUFFIX: &[u8; 31] = b"  \n\nYou want fries with that?\n\n";
/// Where the random bytes start.
pub const RANDOM_START: usize = PREFIX.len();
/// Where the random bytes end.
pub const RANDOM_END: usize = RANDOM_START + RANDOM_LEN;

/// The response with these random bytes.
pub fn encode_response(random: &[u8; RANDOM_LEN]) -> [u8; RESPONSE_LEN] {
    let mut bytes = [0; RESPONSE_LEN];
    bytes[..RANDOM_START].copy_from_slice(PREFIX);
    bytes[RANDOM_START..RANDOM_END].copy_from_slice(random);
    bytes[RANDOM_END..].copy_from_slice(SUFFIX);
    bytes
}

/// The two points that random bytes encode: four unsigned 32-bit little-endian integers, each mapped linearly onto
/// [-1, 1].
pub fn decode_points(random: &[u8; RANDOM_LEN]) -> [[f64; 2]; 2] {
    let coordinate = |offset: usize| {
        let integer = u32::from_le_bytes([random[offset], random[offset + 1], random[offset + 2], random[offset + 3]]);
        f64::from(integer) / f64::from(u32::MAX) * 2.0 - 1.0
    };
    [[coordinate(0), coordinate(4)], [coordinate(8), coordinate(12)]]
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
        bytes[8..12].copy_from_slice(&[0, 0, 0, 128]); // a little above the middle
        bytes[12..16].copy_from_slice(&[255, 255, 255, 127]); // a little below
        let [[x0, y0], [x1, y1]] = decode_points(&bytes);
        assert_eq!((x0, y0), (-1.0, 1.0));
        assert!(x1 > 0.0 && x1 < 1e-9 && y1 < 0.0 && y1 > -1e-9, "{x1} {y1}");
    }
}
