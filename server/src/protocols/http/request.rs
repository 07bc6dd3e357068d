//! The head of a request: its path, and the parameters in its headers and its query. Pure.

use super::problem::HttpError;
use base64::prelude::{Engine, BASE64_STANDARD};
use hubbub_shared::encoding::json::StringTracker;
use hubbub_shared::encoding::lossy;
use hyper::http::request::Parts;
use hyper::{Method, Version};
use std::borrow::Cow;

/// The longest head: the request line and the headers. Browsers and proxies send less than half of it.
pub const MAX_HEAD: usize = 16 << 10;
/// Parameters of a query. Each lookup reads all of them.
const MAX_PARAMETERS: usize = 64;
/// Bytes of memory for the tree of a parsed JSON body: about 2,000 alerts of Alertmanager.
const MAX_JSON_TREE: usize = 8 << 20;

/// A request whose head has arrived.
#[derive(Debug)]
pub struct Request<'a> {
    /// The method. `HEAD` is `GET` here.
    pub method: &'a str,
    /// Whether only the head of the response is wanted. Such a request must have no effect.
    pub is_head: bool,
    /// Whether it is HTTP/1.0, which has no chunks and no upgrades.
    pub is_http_10: bool,
    /// The decoded parts of the path between its slashes.
    pub path: Vec<Cow<'a, str>>,
    query: &'a str,
    headers: Vec<(&'a str, &'a [u8])>,
}

impl<'a> Request<'a> {
    /// Checks the head that hyper has parsed. Fails with 400 if it is ambiguous or has too many parameters.
    pub fn new(parts: &'a Parts) -> Result<Request<'a>, HttpError> {
        let query = parts.uri.query().unwrap_or_default();
        if query.split('&').nth(MAX_PARAMETERS).is_some() {
            return Err(HttpError::new(40000, format!("a query may have at most {MAX_PARAMETERS} parameters")));
        }
        let headers: Vec<_> =
            parts.headers.iter().map(|(name, value)| (name.as_str(), value.as_bytes())).collect();
        let values_of = |header| headers.iter().filter(move |(name, _)| *name == header).map(|(_, value)| *value);

        // RFC 9112, section 3.2.
        let (host_count, is_http_10) = (values_of("host").count(), parts.version == Version::HTTP_10);
        if host_count > 1 || host_count == 0 && !is_http_10 {
            return Err(HttpError::new(40000, "send exactly one Host header"));
        }
        // hyper removes the chunks, and ignores any coding before them.
        let mut codings = values_of("transfer-encoding");
        if codings.next().is_some_and(|coding| !coding.eq_ignore_ascii_case(b"chunked"))
            || codings.next().is_some()
        {
            return Err(HttpError::new(40000, "the only Transfer-Encoding is chunked"));
        }
        drop(codings);

        let decode = |segment: &'a str| percent_encoding::percent_decode_str(segment).decode_utf8_lossy();
        let path = parts.uri.path().split('/').filter(|segment| !segment.is_empty()).map(decode).collect();
        let is_head = parts.method == Method::HEAD;
        let method = if is_head { "GET" } else { parts.method.as_str() };
        Ok(Request { method, is_head, is_http_10, path, query, headers })
    }

    /// Builds a request from `METHOD TARGET` and lines of headers.
    #[cfg(test)]
    pub fn parse(text: &str) -> Request<'static> {
        let mut lines = text.lines().filter(|line| !line.is_empty());
        let request_line: Vec<_> = lines.next().expect("a request line").split(' ').collect();
        let mut builder = hyper::Request::builder().method(request_line[0]).uri(request_line[1]).version(Version::HTTP_10);
        for (name, value) in lines.filter_map(|line| line.split_once(':')) {
            builder = builder.header(name, value.trim());
        }
        let (parts, ()) = builder.body(()).expect("a valid head").into_parts();
        Request::new(Box::leak(Box::new(parts))).expect("an unambiguous head")
    }

    /// Whether it is the handshake of a WebSocket.
    pub fn is_websocket_upgrade(&self) -> bool {
        self.header("upgrade").is_some_and(|text| text.eq_ignore_ascii_case("websocket"))
    }

    /// Whether it is `PUT /v1/file`, which stores a file without publishing a message.
    pub fn is_upload(&self) -> bool {
        self.method == "PUT" && self.path[..] == ["v1", "file"]
    }

    /// A header as it was sent, if it is ASCII.
    pub fn header(&self, name: &str) -> Option<&'a str> {
        let (_, value) = self.headers.iter().find(|(candidate, _)| candidate.eq_ignore_ascii_case(name))?;
        std::str::from_utf8(value).ok().map(str::trim)
    }

    /// Returns the names of all headers, in lower case.
    pub fn header_names(&self) -> impl Iterator<Item = &str> {
        self.headers.iter().map(|(name, _)| *name)
    }

    /// The last of several headers with the same name.
    pub fn last_header(&self, name: &str) -> Option<&'a str> {
        let (_, value) = self.headers.iter().rfind(|(candidate, _)| candidate.eq_ignore_ascii_case(name))?;
        std::str::from_utf8(value).ok().map(str::trim)
    }

    /// A parameter with any of these names: as a header, or else in the query. Empty ones count as absent.
    pub fn parameter(&self, names: &[&str]) -> Option<Cow<'a, str>> {
        let header = |name: &&str| {
            let (_, value) = self.headers.iter().find(|(candidate, _)| candidate.eq_ignore_ascii_case(name))?;
            Some(decode_header(value)).filter(|text| !text.is_empty())
        };
        names.iter().find_map(header).or_else(|| self.query_parameter(names))
    }

    /// The parameter for the priority. Browsers and proxies send a header of the same name, which means something else
    /// (RFC 9218).
    pub fn priority(&self) -> Option<Cow<'a, str>> {
        let is_rfc_9218 = |text: &Cow<'_, str>| text.contains("u=") || text.trim() == "i";
        let names = ["x-priority", "priority", "prio", "p"];
        let in_header = names.iter().find_map(|name| {
            let (_, value) = self.headers.iter().find(|(candidate, _)| candidate.eq_ignore_ascii_case(name))?;
            Some(decode_header(value)).filter(|text| !text.is_empty() && !is_rfc_9218(text))
        });
        in_header.or_else(|| self.query_parameter(&names))
    }

    /// A parameter in the query alone.
    pub fn query_parameter(&self, names: &[&str]) -> Option<Cow<'a, str>> {
        if self.query.is_empty() {
            return None;
        }
        let value = |name: &&str| {
            let mut pairs = self.query_pairs();
            pairs.find(|(key, value)| key.eq_ignore_ascii_case(name) && !value.is_empty())
        };
        names.iter().find_map(value).map(|(_, value)| value)
    }

    /// All parameters of the query.
    pub fn query_pairs(&self) -> impl Iterator<Item = (Cow<'a, str>, Cow<'a, str>)> {
        form_urlencoded::parse(self.query.as_bytes())
    }

    /// A parameter that says yes or no.
    pub fn is_enabled(&self, names: &[&str]) -> bool {
        self.parameter(names).is_some_and(|text| is_truthy(&text))
    }
}

/// Refuses a body whose [`serde_json::Value`] would take too much memory: up to 90 times its length.
pub fn check_json_size(body: &[u8]) -> Result<(), HttpError> {
    let mut strings = StringTracker::default();
    let cost = |byte: &u8| match byte {
        _ if strings.advance(*byte) => 0,
        // A B-tree node.
        b'{' => 640,
        b'[' | b',' => 128,
        _ => 0,
    };
    if body.iter().map(cost).sum::<usize>() > MAX_JSON_TREE {
        return Err(HttpError::new(41303, "the JSON body has too many values; send fewer at a time"));
    }
    Ok(())
}

/// Whether a text means yes.
pub fn is_truthy(text: &str) -> bool {
    ["1", "yes", "true", "on"].iter().any(|truthy| text.eq_ignore_ascii_case(truthy))
}

/// The text of a header. Some clients send UTF-8, some Latin-1, and some encoded words (RFC 2047).
fn decode_header(value: &[u8]) -> Cow<'_, str> {
    let text = lossy::decode(value.trim_ascii());
    if !text.contains("=?") {
        return text;
    }
    let mut decoded = String::new();
    let mut rest = &*text;
    let mut follows_word = false;
    while let Some(at) = rest.find("=?") {
        let Some((word, length)) = decode_encoded_word(&rest[at..]) else {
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
fn decode_encoded_word(text: &str) -> Option<(String, usize)> {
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

    #[test]
    fn parameters_are_read_from_headers_and_query() {
        let request =
            Request::parse("PUT /ops/a%2Fb?title=disk+full&p= HTTP/1.1\r\nTags:\r\nX-Priority: high\r\n\r\n");
        assert_eq!((request.method, &request.path[..]), ("PUT", &["ops".into(), "a/b".into()][..]));
        assert_eq!(request.parameter(&["x-title", "title"]).as_deref(), Some("disk full"));
        assert_eq!(request.parameter(&["x-priority", "p"]).as_deref(), Some("high"));
        assert_eq!((request.parameter(&["p"]), request.parameter(&["tags"])), (None, None));
    }

    #[test]
    fn headers_decode_utf8_latin1_and_encoded_words() {
        assert_eq!(decode_header("Tür".as_bytes()), "Tür");
        assert_eq!(decode_header(b"T\xfcr"), "Tür");
        assert_eq!(decode_header(b"=?utf-8?B?VMO8cg==?= =?UTF-8?q?_=C3=BC?= =?x"), "Tür ü =?x");
        assert_eq!(decode_header(b"a =?iso-8859-1?q?=FC?= b"), "a ü b");
    }

    proptest! {
        #[test]
        fn header_decoding_never_panics(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            let _ = decode_header(&bytes);
        }
    }
}
