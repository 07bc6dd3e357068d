//! The cookies that a check keeps across redirects (RFC 6265).

use cookie_store::CookieStore;
use hyper::HeaderMap;
use hyper::header::{HeaderValue, SET_COOKIE};
use url::Url;

/// How many bytes of `Set-Cookie` headers a check keeps. No server accepts as many back.
const MAX_BYTES: usize = 64 << 10;

/// The cookies of one check.
#[derive(Default)]
pub(super) struct CookieJar {
    store: CookieStore,
    received_bytes: usize,
}

impl CookieJar {
    /// Keeps the valid cookies among the `headers` of a response from `site`.
    pub(super) fn store(&mut self, site: &Url, headers: &HeaderMap) {
        for value in headers.get_all(SET_COOKIE) {
            self.received_bytes += value.len();
            if self.received_bytes <= MAX_BYTES {
                // Cookies are bytes in any character set, so each is kept as one character.
                let text = String::from_iter(value.as_bytes().iter().copied().map(char::from));
                let _ = self.store.parse(&text, site);
            }
        }
    }

    /// Returns the `Cookie` header for `site`, if there is one. It starts with the cookies that the
    /// probe has `configured`, unless the site has replaced them.
    pub(super) fn header(&self, site: &Url, configured: Option<&str>) -> Option<HeaderValue> {
        let stored = Vec::from_iter(self.store.get_request_values(site));
        let is_replaced = |pair: &str| {
            let name = pair.split('=').next();
            stored.iter().any(|(other, _)| Some(*other) == name)
        };
        let configured = configured.into_iter().flat_map(|text| text.split(';'));
        let kept = configured.map(str::trim).filter(|pair| !is_replaced(pair));

        let mut pairs = Vec::from_iter(kept.map(str::to_owned));
        pairs.extend(stored.iter().map(|(name, value)| format!("{name}={value}")));
        let bytes = Vec::from_iter(pairs.join("; ").chars().map(|char| char as u8));
        HeaderValue::from_bytes(&bytes)
            .ok()
            .filter(|value| !value.is_empty())
    }
}
