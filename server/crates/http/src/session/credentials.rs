//! Extracts credentials from a header or the `auth` query parameter.

use crate::request::HttpRequest;
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD, Engine};
use hubbub_shared::encoding::lossy;

const HUB_AUTHORIZATION: &str = "x-hubbub-authorization";

/// A user name and password, or a token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Credentials {
    /// The user name, or `None` if the secret is a token.
    pub name: Option<String>,
    /// The password or token.
    pub secret: String,
}

impl Credentials {
    /// Creates the credentials for a token.
    pub(crate) fn token(secret: impl Into<String>) -> Credentials {
        Credentials {
            name: None,
            secret: secret.into(),
        }
    }

    /// Extracts the token from the places that only Gotify's senders use.
    pub(crate) fn from_gotify(request: &HttpRequest<'_>) -> Option<Credentials> {
        let key = request.header("x-gotify-key").map(Into::into);
        let token = request.query_parameter(&["token"]).or(key);
        token.map(Credentials::token)
    }

    /// Extracts the credentials of a request.
    ///
    /// The query parameter exists because browsers cannot set headers on every kind of request.
    /// Unknown authorization schemes are ignored, because UnifiedPush application servers send a
    /// scheme of their own, such as `vapid`.
    pub(crate) fn from_request(request: &HttpRequest<'_>) -> Option<Credentials> {
        let from_query = request
            .query_parameter(&["auth", "authorization"])
            .and_then(|text| {
                let bytes = BASE64_URL_SAFE_NO_PAD
                    .decode(text.trim_end_matches('='))
                    .ok()?;
                String::from_utf8(bytes).ok()
            });
        let text = from_query.as_deref().or_else(|| authorization(request))?;
        let (scheme, value) = text.trim().split_once(' ')?;
        if scheme.eq_ignore_ascii_case("bearer") {
            return Some(Credentials::token(value.trim()));
        }
        if !scheme.eq_ignore_ascii_case("basic") {
            return None;
        }
        let bytes = BASE64_STANDARD.decode(value.trim()).ok()?;
        let decoded = lossy::decode(&bytes);
        let (name, secret) = decoded.split_once(':')?;
        Some(Credentials {
            name: Some(name.to_owned()).filter(|name| !name.is_empty()),
            secret: secret.to_owned(),
        })
    }
}

/// Returns `true` if the sender of a refused request may be asked for a password: it has sent no
/// header for credentials, and is not a browser. That would open its password prompt, and then add
/// the password to the requests of other sites.
pub(crate) fn may_challenge(request: &HttpRequest<'_>) -> bool {
    // A message's button can replace `User-Agent`, but always sends the hub's own header.
    let headers = [
        "authorization",
        HUB_AUTHORIZATION,
        "origin",
        "sec-fetch-site",
    ];
    !headers.iter().any(|name| request.has_header(name)) && !request.is_from_browser()
}

/// Returns the value of the header whose credentials are meant for the hub.
///
/// A login proxy may use `Authorization` for its own credentials, and pass them on.
/// `X-Hubbub-Authorization` therefore takes precedence. A browser cannot set that header when it
/// loads a page or a file, or opens the web client's WebSocket, so those requests are anonymous.
fn authorization<'a>(request: &HttpRequest<'a>) -> Option<&'a str> {
    // A message's button chooses the value, so an unreadable one must not enable the fallback.
    if request.has_header(HUB_AUTHORIZATION) {
        return request.header(HUB_AUTHORIZATION);
    }

    let is_web_client = request.is_from_browser()
        || request.accepts_html()
        || request
            .path
            .first()
            .is_some_and(|prefix| prefix == "static");
    let is_web_socket = request.is_websocket_upgrade() && request.path == ["v1", "connect"];
    // The web client links to the health check if it cannot connect.
    let is_page = request.is_public_get() || request.path == ["v1", "health"];
    if is_web_client && (is_web_socket || is_page) {
        return None;
    }
    request.header("authorization")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(head: &str) -> Option<(Option<String>, String)> {
        let text = format!("GET {head}\r\n\r\n");
        let request = HttpRequest::parse(&text);
        Credentials::from_request(&request).map(|Credentials { name, secret }| (name, secret))
    }

    #[test]
    fn credentials_are_read_from_header_or_query() {
        let ann = Some((Some("ann".to_owned()), "a:b".to_owned()));
        assert_eq!(
            parse("/ HTTP/1.1\r\nAuthorization: Basic YW5uOmE6Yg=="),
            ann
        );
        // The Base64 encoding of `Basic YW5uOmE6Yg==`.
        assert_eq!(
            parse("/?auth=QmFzaWMgWVc1dU9tRTZZZz09 HTTP/1.1\r\nAuthorization: Bearer x"),
            ann
        );
        assert_eq!(
            parse("/ HTTP/1.1\r\nAuthorization: bearer tk_1"),
            Some((None, "tk_1".to_owned()))
        );
        assert_eq!(
            parse("/ HTTP/1.1\r\nAuthorization: Basic OnRrXzE="),
            Some((None, "tk_1".to_owned()))
        );
        for header in [
            "",
            "\r\nAuthorization: vapid t=1, k=2",
            "\r\nAuthorization: Basic ?",
        ] {
            assert_eq!(parse(&format!("/ HTTP/1.1{header}")), None);
        }
    }
}
