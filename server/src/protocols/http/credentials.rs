//! Who sends a request: the name and password, or the token, in its headers or its address. Pure.

use super::request::Request;
use base64::prelude::{Engine, BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD};

/// What proves who somebody is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Credentials {
    /// The name, unless the secret is a token.
    pub name: Option<String>,
    /// The password or the token.
    pub secret: String,
}

impl Credentials {
    /// Those of a request. Browsers cannot send headers with every request, so they may be in the address. Schemes that are
    /// not meant for the hub count as none: application servers of UnifiedPush send theirs.
    pub fn of(request: &Request<'_>) -> Option<Credentials> {
        let in_query = request.in_query(&["auth"]).and_then(|text| {
            let bytes = BASE64_URL_SAFE_NO_PAD.decode(text.trim_end_matches('=')).ok()?;
            String::from_utf8(bytes).ok()
        });
        let text = in_query.or_else(|| request.header("authorization").map(str::to_owned))?;
        let (scheme, given) = text.trim().split_once(' ')?;
        if scheme.eq_ignore_ascii_case("bearer") {
            return Some(Credentials { name: None, secret: given.trim().to_owned() });
        }
        if !scheme.eq_ignore_ascii_case("basic") {
            return None;
        }
        let decoded = String::from_utf8(BASE64_STANDARD.decode(given.trim()).ok()?).ok()?;
        let (name, secret) = decoded.split_once(':')?;
        Some(Credentials {
            name: Some(name.to_owned()).filter(|name| !name.is_empty()),
            secret: secret.to_owned(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(start: &str) -> Option<(Option<String>, String)> {
        let text = format!("GET {start}\r\n\r\n");
        let request = Request::parse(&text);
        Credentials::of(&request).map(|Credentials { name, secret }| (name, secret))
    }

    #[test]
    fn a_password_or_a_token_comes_in_a_header_or_in_the_address() {
        let ann = Some((Some("ann".to_owned()), "a:b".to_owned()));
        assert_eq!(read("/ HTTP/1.1\r\nAuthorization: Basic YW5uOmE6Yg=="), ann);
        // `Basic YW5uOmE6Yg==`, encoded once more.
        assert_eq!(read("/?auth=QmFzaWMgWVc1dU9tRTZZZz09 HTTP/1.1\r\nAuthorization: Bearer x"), ann);
        assert_eq!(read("/ HTTP/1.1\r\nAuthorization: bearer tk_1"), Some((None, "tk_1".to_owned())));
        assert_eq!(read("/ HTTP/1.1\r\nAuthorization: Basic OnRrXzE="), Some((None, "tk_1".to_owned())));
        for none in ["", "\r\nAuthorization: vapid t=1, k=2", "\r\nAuthorization: Basic ?"] {
            assert_eq!(read(&format!("/ HTTP/1.1{none}")), None);
        }
    }
}
