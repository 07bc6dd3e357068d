//! HTTP URLs whose credentials, path and query are secrets.

use crate::Invalid;
use crate::outcome::MIN_SECRET_PART_BYTES;
use base64::prelude::{BASE64_STANDARD, Engine};
use percent_encoding::percent_decode_str;
use ureq::http::Uri;
use url::Url;

/// A URL to post to. It implements neither `Display` nor `Debug`, so that it cannot be logged.
#[derive(Clone)]
pub(crate) struct PostUrl {
    /// The URL without its user information and fragment.
    url: Url,
    /// The value of the `Authorization` header.
    authorization: Option<String>,
    /// The texts to redact from responses.
    secrets: Vec<String>,
}

impl PostUrl {
    /// Parses an `http` or `https` URL. Its user information becomes Basic authentication.
    pub(crate) fn parse(text: &str) -> Result<PostUrl, Invalid> {
        let mut url =
            Url::parse(text).map_err(|error| Invalid(format!("the URL is invalid ({error})")))?;
        if !matches!(url.scheme(), "http" | "https") {
            return Err(Invalid::new("the URL must start with https:// or http://"));
        }

        let user = percent_decode(url.username());
        let password = url.password().map(percent_decode);
        url.set_fragment(None);
        let is_usable = url.set_username("").is_ok()
            && url.set_password(None).is_ok()
            && Uri::try_from(url.as_str()).is_ok();
        if !is_usable {
            return Err(Invalid::new(
                "the URL contains a character that must be percent-encoded",
            ));
        }

        let mut endpoint = Self {
            secrets: url_secrets(&url),
            url,
            authorization: None,
        };
        if !user.is_empty() || password.is_some() {
            let password = password.unwrap_or_default();
            let encoded = BASE64_STANDARD.encode(format!("{user}:{password}"));
            endpoint.authorization = Some(format!("Basic {encoded}"));
            // Without a password, the user name is a token.
            if password.is_empty() || user.len() >= MIN_SECRET_PART_BYTES {
                endpoint.secrets.push(user);
            }
            endpoint.secrets.extend([password, encoded]);
        }
        Ok(endpoint)
    }

    /// Returns a copy with `path`, which must be URL-safe, appended to the URL's path.
    pub(crate) fn join(&self, path: &str) -> Self {
        let mut joined = self.clone();
        let path = format!("{}/{path}", self.url.path().trim_end_matches('/'));
        joined.url.set_path(&path);
        joined.secrets.extend(url_secrets(&joined.url));
        joined
    }

    /// Sets a parameter of the URL's query.
    pub(crate) fn with_query(mut self, name: &str, value: &str) -> Self {
        let pairs = self.url.query_pairs().into_owned();
        let others = Vec::from_iter(pairs.filter(|(other, _)| other != name));
        let mut query = self.url.query_pairs_mut();
        query.clear().extend_pairs(others).append_pair(name, value);
        drop(query);
        self
    }

    /// Adds a text to redact from responses.
    pub(crate) fn with_secret(mut self, secret: &str) -> Self {
        self.secrets.push(secret.to_owned());
        self
    }

    /// Replaces the `Authorization` header.
    pub(crate) fn with_authorization(mut self, scheme: &str, credentials: &str) -> Self {
        self.authorization = Some(format!("{scheme} {credentials}"));
        self.with_secret(credentials)
    }

    pub(crate) fn url(&self) -> &Url {
        &self.url
    }

    pub(crate) fn authorization(&self) -> Option<&str> {
        self.authorization.as_deref()
    }

    pub(crate) fn secrets(&self) -> &[String] {
        &self.secrets
    }

    /// Returns the scheme, the host and the port.
    pub(crate) fn origin(&self) -> String {
        self.url.origin().ascii_serialization()
    }

    /// Returns the origin, followed by `/…` if there is a path or a query.
    pub(crate) fn masked(&self) -> String {
        if self.url.path() == "/" && self.url.query().is_none() {
            self.origin()
        } else {
            format!("{}/…", self.origin())
        }
    }

    /// Returns the normalized URL and its credentials.
    pub(crate) fn identity(&self) -> String {
        format!("{} {}", self.url, self.authorization().unwrap_or_default())
    }
}

pub(crate) fn percent_decode(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}

/// Returns the path, the query, and their longer parts.
fn url_secrets(url: &Url) -> Vec<String> {
    let path = url.path();
    let query = url.query().unwrap_or_default();
    let values = query
        .split('&')
        .map(|pair| pair.split_once('=').map_or(pair, |(_, value)| value));
    let parts = path
        .split('/')
        .chain(values)
        // Slack's paths begin with this word, which would hide its error `no_service`.
        .filter(|part| part.len() >= MIN_SECRET_PART_BYTES && *part != "services");
    let wholes = [path, query].into_iter().filter(|whole| whole.len() > 1);
    wholes.chain(parts).map(str::to_owned).collect()
}
