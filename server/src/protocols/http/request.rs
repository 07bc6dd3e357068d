//! Reads HTTP/1.1 requests: where one ends, its path, and the parameters in its headers and its query. Pure.

use super::problem::Problem;
use base64::prelude::{Engine, BASE64_STANDARD};
use hubbub_shared::encoding::json::Strings;
use hubbub_shared::encoding::lossy;
use smallvec::SmallVec;
use std::borrow::Cow;

/// The longest head: the request line and the headers. Browsers and proxies send less than half of it.
pub const MAX_HEAD: usize = 16 << 10;
const MAX_HEADERS: usize = 64;
/// Parameters of a query. Each lookup reads all of them.
const MAX_PARAMETERS: usize = 64;
/// Bytes of memory for the tree of a parsed JSON body: about 2,000 alerts of Alertmanager.
const MAX_JSON_TREE: usize = 8 << 20;

/// A request whose head has arrived.
#[derive(Debug)]
pub struct Request<'a> {
    /// The method, in upper case.
    pub method: &'a str,
    /// The decoded parts of the path between its slashes.
    pub path: SmallVec<[Cow<'a, str>; 4]>,
    query: &'a str,
    headers: SmallVec<[(&'a str, &'a [u8]); 16]>,
    /// Whether the client keeps the connection for its next request.
    pub keeps_alive: bool,
    /// How many bytes the head has.
    pub head: usize,
    /// How its body ends.
    pub length: Length,
}

/// How a body ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Length {
    /// After so many bytes.
    Known(usize),
    /// With an empty chunk.
    Chunked,
}

/// A body, and where it ends.
type Body<'a> = (Cow<'a, [u8]>, usize);

/// How far an incomplete chunked body has been validated, so that each read parses only the new chunks.
#[derive(Debug, Default, Clone, Copy)]
pub struct ChunkCursor {
    /// The offset of the next chunk in the body.
    at: usize,
    /// Payload bytes before it.
    length: usize,
}

impl<'a> Request<'a> {
    /// Reads the head of a request. `None` if it is not complete.
    pub fn read(bytes: &'a [u8]) -> Result<Option<Request<'a>>, Problem> {
        let mut headers = [httparse::EMPTY_HEADER; MAX_HEADERS];
        let mut parsed = httparse::Request::new(&mut headers);
        let head = match parsed.parse(bytes) {
            Ok(httparse::Status::Complete(head)) if head <= MAX_HEAD => head,
            Ok(httparse::Status::Partial) if bytes.len() <= MAX_HEAD => return Ok(None),
            Ok(_) => return Err(Problem::new(43100, "the headers are too long")),
            Err(httparse::Error::TooManyHeaders) => return Err(Problem::new(43100, "too many headers")),
            Err(error) => return Err(Problem::new(40000, format!("this is not an HTTP request: {error}"))),
        };
        let (Some(method), Some(target)) = (parsed.method, parsed.path) else { return Ok(None) };
        let headers: SmallVec<[_; 16]> = parsed.headers.iter().map(|h| (h.name, h.value)).collect();
        // A proxy sends the whole address. Only the path counts.
        let target = match target.split_once("://") {
            Some((_, rest)) if !target.starts_with('/') => rest.find('/').map_or("/", |at| &rest[at..]),
            _ => target,
        };
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        if query.split('&').nth(MAX_PARAMETERS).is_some() {
            return Err(Problem::new(40000, format!("a query may have at most {MAX_PARAMETERS} parameters")));
        }
        let decode = |part: &'a str| percent_encoding::percent_decode_str(part).decode_utf8_lossy();
        let path = path.split('/').filter(|part| !part.is_empty()).map(decode).collect();
        let mut request =
            Request { method, path, query, headers, keeps_alive: true, head, length: Length::Known(0) };
        request.length = request.body_length()?;
        let connection = request.header("connection").unwrap_or_default().to_ascii_lowercase();
        request.keeps_alive = match parsed.version {
            Some(1) => !connection.contains("close"),
            _ => connection.contains("keep-alive"),
        };
        Ok(Some(request))
    }

    /// A request that a proxy could understand in another way is refused.
    fn body_length(&self) -> Result<Length, Problem> {
        let all = |name: &'static str| {
            self.headers.iter().filter(move |(known, _)| known.eq_ignore_ascii_case(name)).map(|(_, v)| *v)
        };
        let (mut lengths, mut codings) = (all("content-length"), all("transfer-encoding"));
        match (lengths.next(), codings.next()) {
            (None, None) => Ok(Length::Known(0)),
            (None, Some(coding)) if coding.eq_ignore_ascii_case(b"chunked") && codings.next().is_none() => {
                Ok(Length::Chunked)
            }
            (Some(length), None) if lengths.all(|other| other == length) => {
                let digits = std::str::from_utf8(length).ok().filter(|text| !text.starts_with('+'));
                let length = digits.and_then(|digits| digits.parse().ok());
                length
                    .map(Length::Known)
                    .ok_or_else(|| Problem::new(40000, "Content-Length must be a number"))
            }
            _ => Err(Problem::new(40000, "send either Content-Length or Transfer-Encoding: chunked")),
        }
    }

    /// Whether it is the handshake of a WebSocket.
    pub fn wants_websocket(&self) -> bool {
        self.header("upgrade").is_some_and(|text| text.eq_ignore_ascii_case("websocket"))
    }

    /// Whether it is `PUT /v1/file`, which stores a file without publishing a message.
    pub fn is_upload(&self) -> bool {
        self.method == "PUT" && self.path[..] == ["v1", "file"]
    }

    /// A header as it was sent, if it is ASCII.
    pub fn header(&self, name: &str) -> Option<&'a str> {
        let (_, value) = self.headers.iter().find(|(known, _)| known.eq_ignore_ascii_case(name))?;
        std::str::from_utf8(value).ok().map(str::trim)
    }

    /// The last of several headers with the same name.
    pub fn last_header(&self, name: &str) -> Option<&'a str> {
        let (_, value) = self.headers.iter().rfind(|(known, _)| known.eq_ignore_ascii_case(name))?;
        std::str::from_utf8(value).ok().map(str::trim)
    }

    /// A parameter with any of these names: as a header, or else in the query. Empty ones count as absent.
    pub fn parameter(&self, names: &[&str]) -> Option<Cow<'a, str>> {
        let header = |name: &&str| {
            let (_, value) = self.headers.iter().find(|(known, _)| known.eq_ignore_ascii_case(name))?;
            Some(header_text(value)).filter(|text| !text.is_empty())
        };
        names.iter().find_map(header).or_else(|| self.in_query(names))
    }

    /// The parameter for the priority. Browsers and proxies send a header of the same name, which means something else
    /// (RFC 9218).
    pub fn priority(&self) -> Option<Cow<'a, str>> {
        let is_other = |text: &Cow<'_, str>| text.contains("u=") || text.trim() == "i";
        let names = ["x-priority", "priority", "prio", "p"];
        let in_header = names.iter().find_map(|name| {
            let (_, value) = self.headers.iter().find(|(known, _)| known.eq_ignore_ascii_case(name))?;
            Some(header_text(value)).filter(|text| !text.is_empty() && !is_other(text))
        });
        in_header.or_else(|| self.in_query(&names))
    }

    /// A parameter in the query alone.
    pub fn in_query(&self, names: &[&str]) -> Option<Cow<'a, str>> {
        if self.query.is_empty() {
            return None;
        }
        let value = |name: &&str| {
            let mut pairs = self.pairs();
            pairs.find(|(key, value)| key.eq_ignore_ascii_case(name) && !value.is_empty())
        };
        names.iter().find_map(value).map(|(_, value)| value)
    }

    /// All parameters of the query.
    pub fn pairs(&self) -> impl Iterator<Item = (Cow<'a, str>, Cow<'a, str>)> {
        form_urlencoded::parse(self.query.as_bytes())
    }

    /// A parameter that says yes or no.
    pub fn is_on(&self, names: &[&str]) -> bool {
        self.parameter(names).is_some_and(|text| is_yes(&text))
    }

    /// The body, and how many bytes of the request it ends after. `None` if it is not complete.
    pub fn body<'b>(
        &self,
        bytes: &'b [u8],
        max: usize,
        cursor: &mut ChunkCursor,
    ) -> Result<Option<Body<'b>>, Problem> {
        let body = &bytes[self.head..];
        let too_long = || Problem::new(41301, format!("a body may have at most {max} bytes"));
        match self.length {
            Length::Known(length) if length > max => Err(too_long()),
            Length::Known(length) => {
                Ok(body.get(..length).map(|body| (Cow::Borrowed(body), self.head + length)))
            }
            Length::Chunked => {
                let problem = |why: Option<Problem>| why.unwrap_or_else(too_long);
                let Some(end) = chunks(body, max, cursor, |_| {}).map_err(problem)? else { return Ok(None) };
                let mut whole = Vec::with_capacity(std::mem::take(cursor).length);
                chunks(body, max, &mut ChunkCursor::default(), |chunk| whole.extend_from_slice(chunk))
                    .map_err(problem)?;
                Ok(Some((Cow::Owned(whole), self.head + end)))
            }
        }
    }
}

/// Visits the chunks after `cursor`, and returns the end of the body if it is complete. The error is `None` if the
/// chunks are too long.
fn chunks(
    body: &[u8],
    max: usize,
    cursor: &mut ChunkCursor,
    mut visit: impl FnMut(&[u8]),
) -> Result<Option<usize>, Option<Problem>> {
    let wrong = || Some(Problem::new(40000, "the chunks of the body are malformed"));
    loop {
        let ChunkCursor { at, mut length } = *cursor;
        // Nobody sends extensions, and proxies read them in different ways.
        let line = body[at..].split(|byte| *byte == b'\r').next().unwrap_or_default();
        if !line.iter().all(u8::is_ascii_hexdigit) || line.is_empty() && body.len() > at {
            return Err(wrong());
        }
        // What surrounds the chunks is small, or somebody wants to keep the server busy.
        if at > length + length / 8 + MAX_HEAD {
            return Err(Some(Problem::new(40000, "the chunks of the body are too small")));
        }
        let (start, size) = match httparse::parse_chunk_size(&body[at..]) {
            Ok(httparse::Status::Complete((start, size))) => (at + start, size),
            Ok(httparse::Status::Partial) if body.len() - at <= MAX_HEAD => return Ok(None),
            _ => return Err(wrong()),
        };
        if size == 0 {
            // Headers may follow. Nobody needs them.
            let mut trailers = [httparse::EMPTY_HEADER; MAX_HEADERS];
            return match httparse::parse_headers(&body[start..], &mut trailers) {
                Ok(httparse::Status::Complete((end, _))) => Ok(Some(start + end)),
                Ok(httparse::Status::Partial) if body.len() - start <= MAX_HEAD => Ok(None),
                _ => Err(wrong()),
            };
        }
        length = usize::try_from(size).ok().and_then(|size| size.checked_add(length)).ok_or(None)?;
        if length > max {
            return Err(None);
        }
        let end = start + size as usize;
        match body.get(end..end + 2) {
            Some(b"\r\n") => visit(&body[start..end]),
            Some(_) => return Err(wrong()),
            None => return Ok(None),
        }
        *cursor = ChunkCursor { at: end + 2, length };
    }
}

/// Refuses a body whose [`serde_json::Value`] would take too much memory: up to 90 times its length.
pub fn check_json_size(body: &[u8]) -> Result<(), Problem> {
    let mut strings = Strings::default();
    let cost = |byte: &u8| match byte {
        _ if strings.take(*byte) => 0,
        // A B-tree node.
        b'{' => 640,
        b'[' | b',' => 128,
        _ => 0,
    };
    if body.iter().map(cost).sum::<usize>() > MAX_JSON_TREE {
        return Err(Problem::new(41303, "the JSON body has too many values; send fewer at a time"));
    }
    Ok(())
}

/// Whether a text means yes.
pub fn is_yes(text: &str) -> bool {
    ["1", "yes", "true", "on"].iter().any(|yes| text.eq_ignore_ascii_case(yes))
}

/// The text of a header. Some clients send UTF-8, some Latin-1, and some encoded words (RFC 2047).
fn header_text(value: &[u8]) -> Cow<'_, str> {
    let text = lossy::decode(value.trim_ascii());
    if !text.contains("=?") {
        return text;
    }
    let mut decoded = String::new();
    let mut rest = &*text;
    let mut follows_word = false;
    while let Some(at) = rest.find("=?") {
        let Some((word, length)) = encoded_word(&rest[at..]) else {
            decoded.push_str(&rest[..at + 2]);
            (rest, follows_word) = (&rest[at + 2..], false);
            continue;
        };
        // White space between two encoded words is not part of the text.
        if !follows_word || !rest[..at].trim().is_empty() {
            decoded.push_str(&rest[..at]);
        }
        decoded.push_str(&word);
        (rest, follows_word) = (&rest[at + length..], true);
    }
    Cow::Owned(decoded + rest)
}

/// The text of `=?CHARSET?B|Q?TEXT?=` at the start, and its length.
fn encoded_word(text: &str) -> Option<(String, usize)> {
    let mut parts = text[2..].splitn(3, '?');
    let (charset, coding, rest) = (parts.next()?, parts.next()?, parts.next()?);
    let (encoded, _) = rest.split_once('?').filter(|(_, after)| after.starts_with('='))?;
    let bytes = match coding {
        "b" | "B" => BASE64_STANDARD.decode(encoded).ok()?,
        "q" | "Q" => {
            let spaced = encoded.replace('_', " ").replace('%', "%25").replace('=', "%");
            percent_encoding::percent_decode_str(&spaced).collect()
        }
        _ => return None,
    };
    let is_latin = charset.eq_ignore_ascii_case("iso-8859-1");
    let text = match String::from_utf8(bytes) {
        Ok(text) if !is_latin => text,
        Ok(text) => text.bytes().map(char::from).collect(),
        Err(error) => error.as_bytes().iter().map(|byte| char::from(*byte)).collect(),
    };
    Some((text, 2 + charset.len() + 1 + coding.len() + 1 + encoded.len() + 2))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn read(text: &str) -> Request<'_> {
        Request::read(text.as_bytes()).expect("a request").expect("a whole one")
    }

    #[test]
    fn parameters_are_headers_or_in_the_query() {
        let request = read("PUT /ops/a%2Fb?title=disk+full&p= HTTP/1.1\r\nTags:\r\nX-Priority: high\r\n\r\n");
        assert_eq!((request.method, &request.path[..]), ("PUT", &["ops".into(), "a/b".into()][..]));
        assert_eq!(request.parameter(&["x-title", "title"]).as_deref(), Some("disk full"));
        assert_eq!(request.parameter(&["x-priority", "p"]).as_deref(), Some("high"));
        assert_eq!((request.parameter(&["p"]), request.parameter(&["tags"])), (None, None));
    }

    #[test]
    fn the_text_of_a_header_is_read_however_it_was_written() {
        assert_eq!(header_text("Tür".as_bytes()), "Tür");
        assert_eq!(header_text(b"T\xfcr"), "Tür");
        assert_eq!(header_text(b"=?utf-8?B?VMO8cg==?= =?UTF-8?q?_=C3=BC?= =?x"), "Tür ü =?x");
        assert_eq!(header_text(b"a =?iso-8859-1?q?=FC?= b"), "a ü b");
    }

    #[test]
    fn a_request_that_could_be_read_in_two_ways_is_refused() {
        for headers in [
            "Content-Length: 3\r\nTransfer-Encoding: chunked",
            "Content-Length: 3\r\nContent-Length: 4",
            "Content-Length: +3",
            "Transfer-Encoding: gzip, chunked",
            "Transfer-Encoding: chunked\r\nTransfer-Encoding: chunked",
        ] {
            let text = format!("POST /ops HTTP/1.1\r\n{headers}\r\n\r\n");
            assert_eq!(Request::read(text.as_bytes()).expect_err(headers).code, 40000);
        }
    }

    proptest! {
        /// A body is found wherever it was cut into chunks, and not before it is complete.
        #[test]
        fn chunks_are_put_together(parts in prop::collection::vec("[a-z\r\n]{1,20}", 0..5), cut in any::<prop::sample::Index>()) {
            let head = "POST /ops HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n";
            let chunks: String = parts.iter().map(|part| format!("{:x}\r\n{part}\r\n", part.len())).collect();
            let text = format!("{head}{chunks}0\r\n\r\n");
            let request = read(&text);
            let whole = format!("{text}GET");
            let (body, end) = request.body(whole.as_bytes(), 1000, &mut ChunkCursor::default()).expect("well-formed").expect("complete");
            prop_assert_eq!((String::from_utf8_lossy(&body), end), (parts.concat().into(), text.len()));
            let cut = head.len() + cut.index(text.len() - head.len());
            prop_assert!(request.body(&text.as_bytes()[..cut], 1000, &mut ChunkCursor::default()).expect("well-formed so far").is_none());
        }

        #[test]
        fn no_bytes_confuse_the_reader(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            if let Ok(Some(request)) = Request::read(&bytes) {
                let _ = request.body(&bytes, 100, &mut ChunkCursor::default());
            }
            let _ = header_text(&bytes);
        }
    }
}
