//! Batched UTF-8 validation of many short slices of one buffer.

/// The number of bytes to validate ahead. One long pass is much cheaper than many short ones: in
/// benchmarks, a separate call for 130 bytes took as long as extending a long pass by 600 bytes.
const WINDOW: usize = 8 << 10;

/// Converts slices of a buffer to `str`. Validates 8 KiB at a time, so that later slices within
/// that window need no further validation.
#[derive(Debug, Default)]
pub struct Utf8Window<'a> {
    buffer: &'a [u8],
    /// The most recently validated window.
    valid: &'a str,
}

impl<'a> Utf8Window<'a> {
    /// Creates a window over `buffer`. Nothing is validated yet.
    pub fn new(buffer: &'a [u8]) -> Utf8Window<'a> {
        Utf8Window { buffer, valid: "" }
    }

    /// Returns `slice` as a `str`, or `None` if it is not UTF-8. Fastest when called with slices of
    /// the buffer in ascending order.
    #[inline]
    pub fn text(&mut self, slice: &'a [u8]) -> Option<&'a str> {
        self.get_from_window(slice)
            .or_else(|| self.advance_window(slice))
    }

    #[inline]
    fn get_from_window(&self, slice: &[u8]) -> Option<&'a str> {
        self.valid
            .get(offset(self.valid.as_bytes(), slice)..)?
            .get(..slice.len())
    }

    fn advance_window(&mut self, slice: &'a [u8]) -> Option<&'a str> {
        let rest = self
            .buffer
            .get(offset(self.buffer, slice)..)
            .unwrap_or_default();
        if slice.len() < rest.len().min(WINDOW) {
            // The window must not split a character, which has at most three continuation bytes.
            let is_boundary = |end: &usize| rest.get(*end).is_none_or(|byte| byte & 0xc0 != 0x80);
            let end = (WINDOW - 3..=WINDOW)
                .rfind(is_boundary)
                .unwrap_or(WINDOW)
                .min(rest.len());
            match simdutf8::basic::from_utf8(&rest[..end]) {
                Ok(valid) => self.valid = valid,
                // The buffer contains binary data, such as length prefixes, so stop validating
                // ahead.
                Err(_) => self.buffer = &[],
            }
        }
        self.get_from_window(slice)
            .or_else(|| simdutf8::basic::from_utf8(slice).ok())
    }
}

/// Returns the offset of `slice` in `buffer`. The result is out of bounds if `slice` starts outside
/// `buffer`.
#[inline]
pub(super) fn offset(buffer: &[u8], slice: &[u8]) -> usize {
    (slice.as_ptr() as usize).wrapping_sub(buffer.as_ptr() as usize)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn agrees_with_std(
            text in "[aü€😀]{0,6000}",
            invalid_byte_at in proptest::option::of(any::<prop::sample::Index>()),
            length in 1..300_usize,
        ) {
            let mut buffer = text.into_bytes();
            if let Some(index) = invalid_byte_at {
                buffer.insert(index.index(buffer.len() + 1), 0xff);
            }
            let mut window = Utf8Window::new(&buffer);
            for slice in buffer.chunks(length).chain([b"elsewhere".as_slice(), b"\xff"]) {
                prop_assert_eq!(window.text(slice), std::str::from_utf8(slice).ok());
            }
        }
    }
}
