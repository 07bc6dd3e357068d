//! The options for TLS: which certificate, and who must use it. Called by the parent module; reads no file.

use super::values::Parsed;
use super::Stage;
use crate::certificates::Files;
use hubbub_shared::names::quote;
use std::path::PathBuf;

/// The words of the option `tls`.
const SELF_SIGNED: &str = "self-signed";
const REQUIRED: &str = "required";
const NATS_FIRST: &str = "nats-first";

/// How clients may connect over TLS.
#[derive(Debug, Clone, PartialEq)]
pub struct Tls {
    /// The files of the certificate; `None` if the server makes its own.
    pub files: Option<Files>,
    /// The authorities whose certificates clients may show.
    pub client_ca: Option<PathBuf>,
    /// Whether clients of other machines must use TLS.
    pub is_required: bool,
    /// Whether NATS clients begin with the TLS handshake, instead of waiting for `INFO`.
    pub is_nats_first: bool,
}

impl Stage {
    /// `None` if clients connect without TLS only.
    pub(super) fn tls(&mut self) -> Option<Tls> {
        let words = self.take("tls", Vec::new(), words, |words| match words.as_slice() {
            [] => "none".into(),
            words => words.join(","),
        });
        let certificate = self.take_path("tls-cert");
        let key = self.take_path("tls-key");
        let client_ca = self.take_path("tls-client-ca");
        let (is_self_signed, is_required) = (words.contains(&SELF_SIGNED), words.contains(&REQUIRED));
        let is_nats_first = words.contains(&NATS_FIRST);
        if is_self_signed && certificate.is_some() {
            self.refuse(
                "tls",
                "self-signed makes a certificate, and --tls-cert names one: choose one of them".into(),
            );
        }
        if key.is_some() && certificate.is_none() {
            self.refuse("tls-key", "its certificate is missing: add --tls-cert FILE".into());
        }
        if certificate.is_none() && !is_self_signed {
            for (name, is_given) in
                [("tls-client-ca", client_ca.is_some()), ("tls", is_required || is_nats_first)]
            {
                if is_given {
                    self.refuse(
                        name,
                        "a certificate is missing: add --tls-cert FILE, or --tls self-signed".into(),
                    );
                }
            }
            return None;
        }
        let files = certificate.map(|certificate| Files {
            // Many tools write both into one file.
            key: key.unwrap_or_else(|| certificate.clone()),
            certificate,
            client_ca: client_ca.clone(),
        });
        Some(Tls { files, client_ca, is_required, is_nats_first })
    }
}

fn words(text: &str) -> Parsed<Vec<&'static str>> {
    let mut found = Vec::new();
    for word in text.split(',').map(str::trim).filter(|word| !word.is_empty() && *word != "none") {
        let known = [SELF_SIGNED, REQUIRED, NATS_FIRST].into_iter().find(|known| *known == word);
        found.push(known.ok_or_else(|| {
            format!("{}: self-signed, required, nats-first, or several of them", quote(word))
        })?);
    }
    Ok(found)
}
