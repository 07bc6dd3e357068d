//! Protection against cross-site request forgery (CSRF) and DNS rebinding.
//!
//! Any web page can make a browser send requests to a hub on the same machine or network.
//! Unauthenticated requests must therefore come from an allowed origin or from a non-browser
//! client.

use crate::WebConfig;
use crate::endpoint::Endpoint;
use crate::error::HttpError;
use crate::request::HttpRequest;
use hyper::http::uri::{Authority, Uri};
use std::net::IpAddr;

/// Rejects an unauthenticated request that may originate from a foreign web page.
///
/// The `Host` header is only validated if `allows_anonymous` is set, that is, if anonymous clients
/// have any permission.
pub(crate) fn check(
    web: &WebConfig,
    request: &HttpRequest<'_>,
    allows_anonymous: bool,
) -> Result<(), HttpError> {
    let host = request.header("host").unwrap_or_default();
    // An attacker can point their own domain at this machine (DNS rebinding), but cannot do so with
    // an IP literal.
    if allows_anonymous && !is_trusted_host(web, host) {
        let message = format!(
            "unrecognized host {host:?}; give the server its URL in --base-url or, if that is \
             another, in --allow-origin"
        );
        return Err(HttpError::new(42100, message));
    }

    let is_allowed = |origin: &str| {
        let is_same = has_authority(origin, host);
        let is_listed = |allowed: &String| allowed == "*" || allowed.eq_ignore_ascii_case(origin);
        is_same || web.allow_origin.iter().chain(&web.base_url).any(is_listed)
    };

    let source = match (request.header("origin"), request.header("sec-fetch-site")) {
        (Some(origin), _) if is_allowed(origin) => return Ok(()),
        (Some(origin), _) => origin,
        (None, Some("cross-site" | "same-site")) => "another site",
        // On plain HTTP, browsers omit the `Sec-Fetch-*` headers, and a GET has no `Origin` either.
        // Any page could therefore have sent this request to publish.
        (None, None)
            if (is_publish_path(request) || is_token_ping(request))
                && request.is_from_browser() =>
        {
            "an unidentified web page"
        }
        _ => return Ok(()),
    };
    let message =
        format!("requests from {source} require a login, or --allow-origin ORIGIN on the server");
    Err(HttpError::new(40301, message))
}

/// Fails with 403 if a link, image, frame or prefetch triggered a `GET` request that would publish
/// a message.
///
/// Messages can contain such URLs, so the check also applies to the hub's own pages. It applies to
/// requests with an `Authorization` header too, because a browser or proxy may add that header
/// automatically. Requests authenticated only by `?auth=` are exempt, because the author of the URL
/// already has the credentials.
pub(crate) fn check_get_publish(
    request: &HttpRequest<'_>,
    is_authenticated: bool,
) -> Result<(), HttpError> {
    let is_publish = request.path.len() == 2 && is_publish_path(request)
        || !is_authenticated && is_token_ping(request);
    if request.method != "GET" || !is_publish {
        return Ok(());
    }

    let has_url_credentials = is_authenticated && request.header("authorization").is_none();
    if has_url_credentials || !is_caused_by_markup(request) {
        return Ok(());
    }
    Err(HttpError::new(
        40301,
        "a link or image cannot publish; send a POST request, or add a token with ?auth=",
    ))
}

/// Returns `true` if page markup triggered the request, rather than a script, the address bar or a
/// non-browser client (W3C Fetch Metadata).
fn is_caused_by_markup(request: &HttpRequest<'_>) -> bool {
    if request.header("sec-purpose").is_some() {
        return true;
    }

    match ["sec-fetch-site", "sec-fetch-mode", "sec-fetch-dest"].map(|name| request.header(name)) {
        // A script called `fetch` or `XMLHttpRequest`.
        [_, Some("cors" | "same-origin"), None | Some("empty")] => false,
        // The user typed the URL or opened a bookmark.
        [Some("none"), _, None | Some("document")] => false,
        // Browsers omit these headers on plain HTTP, except to loopback addresses. Look for other
        // signs of a navigation or an image request.
        [None, None, None] => {
            request.header("upgrade-insecure-requests").is_some()
                || request
                    .header("accept")
                    .is_some_and(|types| types.starts_with("image/"))
        }
        _ => true,
    }
}

/// Returns `true` if the request is exempt from origin checks because it neither reveals nor
/// modifies protected data, or because its URL contains a secret that another site cannot know.
pub(crate) fn is_public(request: &HttpRequest<'_>) -> bool {
    request.method == "OPTIONS"
        || request.is_public_get()
        || Endpoint::parse(request).is_some_and(Endpoint::is_capability_url)
}

/// Returns `true` if `host` is an IP address, a local name or a configured host. An attacker cannot
/// use these for DNS rebinding.
fn is_trusted_host(web: &WebConfig, host: &str) -> bool {
    let authority = Authority::try_from(host);
    let name = authority.as_ref().map_or(host, Authority::host);
    let tld = name.rsplit('.').next().unwrap_or_default();
    let is_local = ["localhost", "local", "internal"]
        .iter()
        .any(|local_tld| tld.eq_ignore_ascii_case(local_tld));
    let mut urls = web.base_url.iter().chain(&web.allow_origin);
    name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
        || is_local
        || tld == name
        || web.other_url(host).is_some()
        || urls.any(|url| has_authority(url, host) || has_authority(url, name))
}

/// Returns `true` if the host and port that `url` spells out are `authority`, ignoring case.
fn has_authority(url: &str, authority: &str) -> bool {
    let Ok(uri) = Uri::try_from(url) else {
        return false;
    };
    uri.scheme().is_some() && uri.authority().is_some_and(|own| own == authority)
}

/// Returns `true` if the path ends in `publish`, `send` or `trigger`. A `GET` request for such a
/// path publishes a message.
fn is_publish_path(request: &HttpRequest<'_>) -> bool {
    matches!(
        request.path.last().map(|last| &**last),
        Some("publish" | "send" | "trigger")
    )
}

/// Returns `true` for a heartbeat ping without the monitor's key. A hub without accounts accepts
/// any token in its place, so any page could send such a ping.
fn is_token_ping(request: &HttpRequest<'_>) -> bool {
    Endpoint::parse(request).is_some_and(|endpoint| {
        matches!(endpoint, Endpoint::Ping { .. }) && !endpoint.is_capability_url()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status_for(web: &WebConfig, headers: &str) -> u16 {
        let text = format!("GET /ops/publish HTTP/1.1\r\n{headers}\r\n\r\n");
        let request = HttpRequest::parse(&text);
        check(web, &request, true).map_or_else(|error| error.status(), |()| 200)
    }

    #[test]
    fn foreign_origins_and_hosts_are_rejected() {
        let web = WebConfig {
            base_url: Some("https://hub.example.org".into()),
            other_hosts: vec!["old.example.org".into()],
            allow_origin: vec!["http://dashboard.example.org".into()],
            ..WebConfig::default()
        };
        for headers in [
            "Host: localhost:7411",
            "Host: 127.0.0.1:7411\r\nOrigin: http://127.0.0.1:7411",
            "Host: [::1]:7411\r\nOrigin: http://[::1]:7411\r\nSec-Fetch-Site: same-origin",
            "Host: nas.local\r\nSec-Fetch-Site: none\r\nUser-Agent: Mozilla/5.0",
            "Host: nas.local\r\nUser-Agent: Mozilla/5.0 (Windows NT 10.0; en-GB) \
             WindowsPowerShell/5.1",
            "Host: hub.example.org\r\nOrigin: https://hub.example.org",
            "Host: Old.example.org:443",
            "Host: 192.168.1.5\r\nOrigin: http://dashboard.example.org",
        ] {
            assert_eq!(status_for(&web, headers), 200, "{headers}");
        }
        for (headers, status) in [
            ("Host: evil.example:7411", 421),
            ("Host: 127.0.0.1.evil.example:7411", 421),
            ("Host: localhost:7411\r\nOrigin: http://localhost:8080", 403),
            ("Host: localhost:7411\r\nOrigin: null", 403),
            ("Host: localhost:7411\r\nSec-Fetch-Site: cross-site", 403),
            (
                "Host: 192.168.1.5\r\nUser-Agent: Mozilla/5.0\r\nAccept-Language: en",
                403,
            ),
            (
                "Host: 192.168.1.5\r\nUser-Agent: Mozilla/5.0 (X11) Gecko/20100101 Firefox/140.0",
                403,
            ),
        ] {
            assert_eq!(status_for(&web, headers), status, "{headers}");
        }
    }
}
