//! Accessors for a request head: its path, headers and query parameters.

use super::error::HttpError;
use bytes::Bytes;
use hubbub_app::decode_words;
use hubbub_shared::encoding::json::StringTracker;
use hubbub_shared::encoding::lossy::{self, Charset};
use hubbub_shared::message::alert;
pub(crate) use hubbub_shared::message::notification::is_truthy;
use hubbub_shared::zone::ClientZone;
use hyper::header::HeaderValue;
use hyper::http::request::Parts;
use hyper::{HeaderMap, Method, Version, header};
use mediatype::names::{CHARSET, JSON, MULTIPART, TEXT, x_::WWW_FORM_URLENCODED};
use mediatype::{MediaType, ReadParams};
use std::borrow::Cow;

/// The maximum size in bytes of a body that is converted from another character set.
const MAX_DECODED_BYTES: usize = 4 << 20;
/// The maximum size of the request line and headers together, in bytes. Browsers and proxies send
/// less than half as much.
pub(crate) const MAX_HEAD: usize = 16 << 10;
/// The maximum number of query parameters. Each lookup scans all of them.
const MAX_PARAMETERS: usize = 64;
/// The maximum memory that a parsed JSON body may occupy, in bytes. This is enough for about 2,000
/// Alertmanager alerts.
pub(crate) const MAX_JSON_TREE: usize = 8 << 20;

/// A validated request head.
#[derive(Debug)]
pub(crate) struct HttpRequest<'a> {
    /// The method, with `HEAD` mapped to `GET`.
    pub method: &'a str,
    /// Whether the method is `HEAD`. Such a request must have no side effects.
    pub is_head: bool,
    /// Whether the request uses HTTP/1.0, which supports neither chunked encoding nor upgrades.
    pub is_http_10: bool,
    /// The non-empty path segments, percent-decoded.
    pub path: Vec<Cow<'a, str>>,
    pub has_trailing_slash: bool,
    query: &'a str,
    headers: &'a HeaderMap,
}

impl<'a> HttpRequest<'a> {
    /// Validates a head parsed by hyper. Fails with 400 if `Host` or `Transfer-Encoding` is
    /// invalid, or if there are too many query parameters.
    pub(crate) fn new(parts: &'a Parts) -> Result<HttpRequest<'a>, HttpError> {
        let query = parts.uri.query().unwrap_or_default();
        if query.split('&').nth(MAX_PARAMETERS).is_some() {
            return Err(HttpError::bad_request(format!(
                "a query may have at most {MAX_PARAMETERS} parameters"
            )));
        }
        let headers = &parts.headers;

        // RFC 9112, section 3.2.
        let host_count = headers.get_all(header::HOST).iter().count();
        let is_http_10 = parts.version == Version::HTTP_10;
        if host_count > 1 || host_count == 0 && !is_http_10 {
            return Err(HttpError::bad_request("send exactly one Host header"));
        }
        // hyper decodes `chunked` but ignores any other transfer coding, as in `gzip, chunked`.
        let mut codings = headers
            .get_all(header::TRANSFER_ENCODING)
            .iter()
            .enumerate();
        if codings.any(|(index, it)| index > 0 || !it.as_bytes().eq_ignore_ascii_case(b"chunked")) {
            return Err(HttpError::bad_request(
                "unsupported Transfer-Encoding; expected chunked",
            ));
        }

        let decode =
            |segment: &'a str| percent_encoding::percent_decode_str(segment).decode_utf8_lossy();
        let path = parts
            .uri
            .path()
            .split('/')
            .filter(|segment| !segment.is_empty())
            .map(decode)
            .collect();
        let is_head = parts.method == Method::HEAD;
        let method = if is_head {
            "GET"
        } else {
            parts.method.as_str()
        };
        Ok(HttpRequest {
            method,
            is_head,
            is_http_10,
            path,
            has_trailing_slash: parts.uri.path().ends_with('/'),
            query,
            headers,
        })
    }

    /// Builds a request from a `METHOD TARGET` line followed by header lines.
    #[cfg(test)]
    pub(crate) fn parse(text: &str) -> HttpRequest<'static> {
        let mut lines = text.lines().filter(|line| !line.is_empty());
        let request_line: Vec<_> = lines.next().expect("a request line").split(' ').collect();
        let mut builder = hyper::Request::builder()
            .method(request_line[0])
            .uri(request_line[1])
            .version(Version::HTTP_10);
        for (name, value) in lines.filter_map(|line| line.split_once(':')) {
            builder = builder.header(name, value.trim());
        }
        let (parts, ()) = builder.body(()).expect("a valid head").into_parts();
        HttpRequest::new(Box::leak(Box::new(parts))).expect("an unambiguous head")
    }

    /// Returns `true` if the request asks for an upgrade to WebSocket.
    pub(crate) fn is_websocket_upgrade(&self) -> bool {
        self.header("upgrade")
            .is_some_and(|text| text.eq_ignore_ascii_case("websocket"))
    }

    /// Returns `true` for `PUT /v1/file`, which stores a file without publishing a message.
    pub(crate) fn is_upload(&self) -> bool {
        self.method == "PUT" && self.path[..] == ["v1", "file"]
    }

    /// Returns `true` for `GET /v1/status`.
    pub(crate) fn is_status_page(&self) -> bool {
        self.method == "GET" && self.path[..] == ["v1", "status"]
    }

    /// Returns `true` for a `GET` of a page, a file or other data that needs no login.
    pub(crate) fn is_public_get(&self) -> bool {
        if self.method != "GET" || self.is_websocket_upgrade() {
            return false;
        }
        match &self.path[..] {
            [] => true,
            [name] => name != "metrics",
            [prefix, format, ..] if prefix == "v1" && format == "gotify" => true,
            [prefix, _] => prefix == "static" || prefix == "file" || self.is_status_page(),
            path @ [prefix, ..] => prefix == "static" || path == ["v1", "sso", "callback"],
        }
    }

    /// Returns `true` if the request may come from a browser.
    ///
    /// PowerShell and uptime monitors also identify as Mozilla, but they do not name a rendering
    /// engine or send `Accept-Language`. Another site can override `User-Agent` only in a CORS
    /// request, which has an `Origin` header.
    pub(crate) fn is_from_browser(&self) -> bool {
        let agent = self.header("user-agent").unwrap_or_default();
        let has_engine = ["AppleWebKit/", "Gecko", "Trident/"]
            .iter()
            .any(|engine| agent.contains(engine));
        agent.starts_with("Mozilla/") && (has_engine || self.header("accept-language").is_some())
    }

    /// Returns the trimmed value of the first header called `name`, if it is valid UTF-8.
    pub(crate) fn header(&self, name: &str) -> Option<&'a str> {
        header_text(self.raw_header(name)?)
    }

    /// Returns `true` if there is a header called `name`, even if its value is not valid UTF-8.
    pub(crate) fn has_header(&self, name: &str) -> bool {
        self.raw_header(name).is_some()
    }

    /// Returns the first header called `name`. A request is asked for dozens of headers and has few, so
    /// comparing their lengths is faster than parsing and hashing `name`.
    fn raw_header(&self, name: &str) -> Option<&'a HeaderValue> {
        let mut headers = self.headers.iter();
        let (_, value) = headers.find(|(key, _)| key.as_str().eq_ignore_ascii_case(name))?;
        Some(value)
    }

    /// Returns `true` if the `Accept` header asks for a web page.
    pub(crate) fn accepts_html(&self) -> bool {
        self.header("accept")
            .is_some_and(|types| types.contains("text/html"))
    }

    /// Returns the names of all headers, in lower case.
    pub(crate) fn header_names(&self) -> impl Iterator<Item = &str> {
        self.headers.keys().map(|name| name.as_str())
    }

    /// Like [`HttpRequest::header`], but returns the last occurrence.
    pub(crate) fn last_header(&self, name: &str) -> Option<&'a str> {
        header_text(self.headers.get_all(name).iter().next_back()?)
    }

    /// Returns the first non-empty header or query parameter whose name is in `names`. Headers take
    /// precedence.
    pub(crate) fn parameter(&self, names: &[&str]) -> Option<Cow<'a, str>> {
        let in_header = self.decoded_headers(names).next();
        in_header.or_else(|| self.query_parameter(names))
    }

    /// Returns the first value of each header in `names`, unless it is empty.
    pub(crate) fn decoded_headers(&self, names: &[&str]) -> impl Iterator<Item = Cow<'a, str>> {
        let values = names.iter().filter_map(|name| self.raw_header(name));
        let texts = values.map(|value| decode_header(value.as_bytes()));
        texts.filter(|text| !text.is_empty())
    }

    /// Returns the priority parameter, ignoring the unrelated `Priority` header that browsers and
    /// proxies send (RFC 9218).
    pub(crate) fn priority(&self) -> Option<Cow<'a, str>> {
        let is_rfc_9218 = |text: &Cow<'_, str>| text.contains("u=") || text.trim() == "i";
        let names = ["x-priority", "priority", "prio", "p"];
        let in_header = self.decoded_headers(&names).find(|text| !is_rfc_9218(text));
        in_header.or_else(|| self.query_parameter(&names))
    }

    /// Returns the first non-empty query parameter whose name is in `names`.
    pub(crate) fn query_parameter(&self, names: &[&str]) -> Option<Cow<'a, str>> {
        if self.query.is_empty() {
            return None;
        }
        let value = |name: &&str| {
            let mut pairs = self.query_pairs();
            pairs.find(|(key, value)| key.eq_ignore_ascii_case(name) && !value.is_empty())
        };
        names.iter().find_map(value).map(|(_, value)| value)
    }

    /// Returns the decoded query parameters.
    pub(crate) fn query_pairs(&self) -> impl Iterator<Item = (Cow<'a, str>, Cow<'a, str>)> {
        form_pairs(self.query.as_bytes(), None)
    }

    /// Fails with 415 if the body is compressed, because it would be published as garbage.
    pub(crate) fn require_uncompressed(&self) -> Result<(), HttpError> {
        let encoding = self.header("content-encoding").unwrap_or_default();
        // Web Push names its encryption here, and some senders their character set.
        match encoding.to_ascii_lowercase().as_str() {
            "br" | "compress" | "deflate" | "gzip" | "snappy" | "x-gzip" | "zstd" => {
                Err(HttpError::new(41500, "send the body without compression"))
            }
            _ => Ok(()),
        }
    }

    /// Returns the parsed `Content-Type` header.
    pub(crate) fn media_type(&self) -> Option<MediaType<'a>> {
        MediaType::parse(self.header("content-type")?).ok()
    }

    /// Converts a body to UTF-8 without a byte order mark, unless it is binary or may contain files.
    /// Does not copy UTF-8.
    pub(crate) fn to_utf8(&self, body: Bytes) -> Bytes {
        let media_type = self.media_type();
        let charset = media_type.as_ref().and_then(declared_charset);
        let is_multipart = media_type.is_some_and(|media_type| media_type.ty == MULTIPART);
        let is_binary = charset.is_none() && lossy::is_binary(&body);
        if is_multipart || is_binary || body.len() > MAX_DECODED_BYTES {
            return body;
        }
        match lossy::decode_as(&body, charset) {
            Cow::Borrowed(text) => body.slice_ref(text.as_bytes()),
            Cow::Owned(text) => text.into(),
        }
    }

    /// Returns the hop count of a request that a route has sent. Fails with 400 if it is not a
    /// number.
    pub(crate) fn hops(&self) -> Result<Option<u8>, HttpError> {
        self.header(alert::HOPS_HTTP_HEADER)
            .map(str::parse)
            .transpose()
            .map_err(|_| HttpError::bad_request("Hubbub-Hops must be a number from 0 to 255"))
    }

    /// Returns the time zone in which the request's times are meant.
    pub(crate) fn zone(&self) -> ClientZone {
        ClientZone::new(self.header("time-zone"))
    }

    /// Returns `true` if a boolean parameter is present and set to a true value.
    pub(crate) fn is_enabled(&self, names: &[&str]) -> bool {
        self.parameter(names).is_some_and(|text| is_truthy(&text))
    }
}

/// Rejects a body that would need too much memory when parsed into a [`serde_json::Value`].
pub(crate) fn check_json_size(body: &[u8]) -> Result<(), HttpError> {
    if json_tree_bytes(body) > MAX_JSON_TREE {
        return Err(HttpError::new(
            41303,
            "the JSON body has too many values; send fewer at a time",
        ));
    }
    Ok(())
}

/// Estimates the size of a [`serde_json::Value`] without its strings. It can be 90 times that of the
/// text.
pub(crate) fn json_tree_bytes(body: &[u8]) -> usize {
    let mut strings = StringTracker::default();
    let cost = |byte: &u8| match byte {
        _ if strings.advance(*byte) => 0,
        // Estimated bytes per object (one B-tree node) and per element.
        b'{' => 640,
        b'[' | b',' => 128,
        _ => 0,
    };
    body.iter().map(cost).sum()
}

/// Returns the trimmed value of a header, if it is valid UTF-8.
fn header_text(value: &HeaderValue) -> Option<&str> {
    Some(str::from_utf8(value.as_bytes()).ok()?.trim())
}

/// Decodes a header value sent as UTF-8, Windows-1252 or RFC 2047 encoded words.
fn decode_header(value: &[u8]) -> Cow<'_, str> {
    let text = lossy::decode(value.trim_ascii());
    if !text.contains("=?") {
        return text;
    }
    decode_words(&text).into()
}

/// Returns the character set of a text, of JSON or of a form. Some libraries also declare one for
/// binary types, where it means nothing.
pub(crate) fn declared_charset(media_type: &MediaType<'_>) -> Option<Charset> {
    let format = media_type.suffix.unwrap_or(media_type.subty);
    if media_type.ty != TEXT && format != JSON && format != WWW_FORM_URLENCODED {
        return None;
    }
    lossy::declared_charset(&media_type.get_param(CHARSET)?.unquoted_str())
}

/// Returns the fields of a form or a query. Unlike [`form_urlencoded::parse`], it accepts escaped
/// bytes that are not UTF-8.
pub(crate) fn form_pairs(
    form: &[u8],
    charset: Option<Charset>,
) -> impl Iterator<Item = (Cow<'_, str>, Cow<'_, str>)> {
    let fields = form.split(|byte| *byte == b'&');
    fields.filter(|field| !field.is_empty()).map(move |field| {
        let (name, value) = field.split_at(memchr::memchr(b'=', field).unwrap_or(field.len()));
        (
            decode_form_text(name, charset),
            decode_form_text(value.get(1..).unwrap_or_default(), charset),
        )
    })
}

fn decode_form_text(text: &[u8], charset: Option<Charset>) -> Cow<'_, str> {
    if memchr::memchr2(b'+', b'%', text).is_none() {
        return lossy::decode(text);
    }
    let spaced = Vec::from_iter(
        text.iter()
            .map(|&byte| if byte == b'+' { b' ' } else { byte }),
    );
    let bytes = Vec::from_iter(percent_encoding::percent_decode(&spaced));
    // The form itself has been converted already, so only an 8-bit character set still applies.
    let charset = charset.filter(|charset| charset.is_ascii_compatible());
    lossy::decode_as(&bytes, charset).into_owned().into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn parameters_are_read_from_headers_and_query() {
        let request = HttpRequest::parse(
            "PUT /ops/a%2Fb?title=disk+full&p= HTTP/1.1\r\nTags:\r\nX-Priority: high\r\n\r\n",
        );
        assert_eq!(
            (request.method, &request.path[..]),
            ("PUT", &["ops".into(), "a/b".into()][..])
        );
        assert_eq!(
            request.parameter(&["x-title", "title"]).as_deref(),
            Some("disk full")
        );
        assert_eq!(
            request.parameter(&["x-priority", "p"]).as_deref(),
            Some("high")
        );
        assert_eq!(
            (request.parameter(&["p"]), request.parameter(&["tags"])),
            (None, None)
        );
    }

    #[test]
    fn headers_decode_utf8_latin1_and_encoded_words() {
        assert_eq!(decode_header("Tür".as_bytes()), "Tür");
        assert_eq!(decode_header(b"T\xfcr"), "Tür");
        assert_eq!(
            decode_header(b"=?utf-8?B?VMO8cg==?= =?UTF-8?q?_=C3=BC?= =?x"),
            "Tür ü =?x"
        );
        assert_eq!(decode_header(b"a =?iso-8859-1?q?=FC?= b"), "a ü b");
    }

    proptest! {
        #[test]
        fn header_decoding_never_panics(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            let _ = decode_header(&bytes);
        }
    }
}
