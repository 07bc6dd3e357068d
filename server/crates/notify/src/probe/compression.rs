//! The content codings of HTTP (RFC 9110, section 8.4.1).

use brotli_decompressor::BrotliDecoderParameter::BROTLI_DECODER_PARAM_LARGE_WINDOW;
use brotli_decompressor::Decompressor;
use flate2::bufread::{DeflateDecoder, GzDecoder, ZlibDecoder};
use hyper::HeaderMap;
use hyper::header::CONTENT_ENCODING;
use ruzstd::decoding::StreamingDecoder;
use std::io::{self, BufRead, BufReader, Read};

/// The coding that a check asks for. The decoders of Brotli and Zstandard need megabytes, so those
/// are only for servers that use them unasked.
pub(super) const ACCEPTED: &str = "gzip";

/// How often a body is decompressed at most. Twice happens behind a misconfigured proxy.
const MAX_LAYERS: usize = 2;
/// The largest window of Brotli (RFC 7932, section 9.1).
const BROTLI_WINDOW_BYTES: usize = 16 << 20;
/// The largest window of Zstandard in HTTP (RFC 9659).
const ZSTD_WINDOW_BYTES: usize = 8 << 20;

#[derive(Clone, Copy)]
pub(super) enum Coding {
    Gzip,
    Deflate,
    Brotli,
    Zstd,
}

impl Coding {
    /// Returns the codings of a response, the outermost first. Like browsers, it ignores unknown
    /// ones, such as `UTF-8`.
    pub(super) fn all_of(headers: &HeaderMap) -> Vec<Coding> {
        let values = headers.get_all(CONTENT_ENCODING).iter();
        let names = values.flat_map(|value| value.to_str().unwrap_or_default().split(','));
        let codings = names.filter_map(Coding::from_name);
        codings.rev().take(MAX_LAYERS).collect()
    }

    fn from_name(name: &str) -> Option<Coding> {
        match name.trim().to_ascii_lowercase().as_str() {
            "gzip" | "x-gzip" => Some(Coding::Gzip),
            "deflate" => Some(Coding::Deflate),
            "br" => Some(Coding::Brotli),
            "zstd" => Some(Coding::Zstd),
            _ => None,
        }
    }

    /// Returns how many bytes a server can make the decoder hold, if that is significant.
    pub(super) fn window_bytes(self) -> usize {
        match self {
            Coding::Gzip | Coding::Deflate => 0,
            Coding::Brotli => BROTLI_WINDOW_BYTES,
            // The decoder's buffer doubles once the window is full.
            Coding::Zstd => 2 * ZSTD_WINDOW_BYTES,
        }
    }

    /// Returns a reader that decompresses `input`. Waits for the first bytes.
    pub(super) fn decode(self, input: impl Read + 'static) -> io::Result<Box<dyn Read>> {
        let mut input = BufReader::new(input);
        let Some(&first) = input.fill_buf()?.first() else {
            return Ok(Box::new(io::empty()));
        };
        Ok(match self {
            Coding::Gzip => Box::new(GzDecoder::new(input)),
            // Some servers omit zlib's header, which starts with the method 8 (RFC 1950).
            Coding::Deflate if first & 0x0f == 8 => Box::new(ZlibDecoder::new(input)),
            Coding::Deflate => Box::new(DeflateDecoder::new(input)),
            Coding::Brotli => {
                let mut decoder = Decompressor::new(input, 4096);
                // This extension would let a server ask for a gibibyte.
                decoder.set_parameter(BROTLI_DECODER_PARAM_LARGE_WINDOW, 0);
                Box::new(decoder)
            }
            Coding::Zstd => {
                let window = ZSTD_WINDOW_BYTES as u64;
                let decoder = StreamingDecoder::new_with_max_window_size(input, window);
                Box::new(decoder.map_err(io::Error::other)?)
            }
        })
    }
}
