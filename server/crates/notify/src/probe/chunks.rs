//! Repairs a chunked body whose lines end with a line feed alone. Browsers tolerate that, and hyper
//! has no option for it.

/// A position in a chunked body (RFC 9112, section 7.1).
pub(super) enum ChunkRepair {
    /// In the digits at the start of a line, which have this value so far.
    Size(usize),
    /// In the rest of a line, after which `size` bytes of data follow.
    Line { size: usize, last_byte: u8 },
    /// In a chunk's data, of which this many bytes are left.
    Data(usize),
}

impl ChunkRepair {
    pub(super) fn new() -> ChunkRepair {
        ChunkRepair::Size(0)
    }

    /// Copies the next `input` to `output`, with a carriage return before each line feed of the
    /// framing. Any other fault is left for hyper to find.
    pub(super) fn copy(&mut self, mut input: &[u8], output: &mut Vec<u8>) {
        while let Some(&byte) = input.first() {
            let mut len = 1;
            *self = match (&*self, char::from(byte).to_digit(16)) {
                (&Self::Data(left), _) => {
                    len = left.min(input.len());
                    Self::before_data(left - len)
                }
                (&Self::Size(size), Some(digit)) => {
                    Self::Size(size.saturating_mul(16) | digit as usize)
                }
                (&(Self::Size(size) | Self::Line { size, .. }), _) if byte == b'\n' => {
                    if !matches!(
                        self,
                        Self::Line {
                            last_byte: b'\r',
                            ..
                        }
                    ) {
                        output.push(b'\r');
                    }
                    Self::before_data(size)
                }
                (&(Self::Size(size) | Self::Line { size, .. }), _) => Self::Line {
                    size,
                    last_byte: byte,
                },
            };
            output.extend_from_slice(&input[..len]);
            input = &input[len..];
        }
    }

    fn before_data(len: usize) -> ChunkRepair {
        match len {
            0 => ChunkRepair::Size(0),
            _ => ChunkRepair::Data(len),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_framing_gets_carriage_returns_however_it_arrives() {
        let repaired = "3;a=b\r\n1\n\r\r\nA\r\n\n23456789\n\r\n0\r\nX: y\r\n\r\n";
        for body in [repaired, "3;a=b\n1\n\r\nA\n\n23456789\n\n0\nX: y\n\n"] {
            for len in 1..=body.len() {
                let (mut repair, mut output) = (ChunkRepair::new(), Vec::new());
                for part in body.as_bytes().chunks(len) {
                    repair.copy(part, &mut output);
                }
                assert_eq!(output, repaired.as_bytes(), "parts of {len} bytes");
            }
        }
    }
}
