//! The keys that sign webhooks, push requests and acknowledgment links.

use crate::Invalid;
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair};
use aws_lc_rs::{constant_time, digest, hmac};
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD, Engine};
use hubbub_shared::encoding::escape::hex;

const SIGNING_SECRET_PREFIX: &str = "whsec_";

/// The size of an HMAC-SHA256 key.
const KEY_BYTES: usize = 32;

/// The size of the truncated MAC in a link: half of the hash, as RFC 2104, section 5 recommends.
const LINK_MAC_BYTES: usize = 16;

/// Generates a webhook secret: `whsec_` followed by Base64.
pub fn new_signing_secret() -> String {
    format!(
        "{SIGNING_SECRET_PREFIX}{}",
        BASE64_STANDARD.encode(random::<KEY_BYTES>())
    )
}

/// The key pair that identifies the hub to push services (RFC 8292).
pub struct VapidKey(EcdsaKeyPair);

impl VapidKey {
    /// Generates a private key, encoded as text for storage.
    pub fn generate() -> String {
        let pkcs8 = EcdsaKeyPair::generate(&ECDSA_P256_SHA256_FIXED_SIGNING)
            .and_then(|pair| pair.to_pkcs8v1())
            .expect("P-256 keys can be generated");
        BASE64_URL_SAFE_NO_PAD.encode(pkcs8.as_ref())
    }

    /// Loads a key from the result of [`VapidKey::generate`].
    ///
    /// # Errors
    ///
    /// Fails if `text` is not such a result.
    pub fn parse(text: &str) -> Result<VapidKey, Invalid> {
        let pkcs8 = BASE64_URL_SAFE_NO_PAD.decode(text).unwrap_or_default();
        EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, &pkcs8)
            .map(VapidKey)
            .map_err(|_| {
                Invalid::new("the VAPID key must be a P-256 key in PKCS #8 and URL-safe Base64")
            })
    }

    /// Returns the public key in URL-safe Base64.
    pub fn public_key(&self) -> String {
        BASE64_URL_SAFE_NO_PAD.encode(self.0.public_key().as_ref())
    }

    /// Returns a JSON Web Token with an ES256 signature (RFC 7515).
    pub(crate) fn sign_jwt(&self, claims: &serde_json::Value) -> String {
        let header = BASE64_URL_SAFE_NO_PAD.encode(r#"{"typ":"JWT","alg":"ES256"}"#);
        let input = format!(
            "{header}.{}",
            BASE64_URL_SAFE_NO_PAD.encode(claims.to_string())
        );
        let signature = self
            .0
            .sign(&SystemRandom::new(), input.as_bytes())
            .expect("a valid key can sign");
        format!(
            "{input}.{}",
            BASE64_URL_SAFE_NO_PAD.encode(signature.as_ref())
        )
    }
}

/// The key that signs acknowledgment links.
pub struct LinkKey(hmac::Key);

impl LinkKey {
    /// Generates a key, encoded as text for storage.
    pub fn generate() -> String {
        BASE64_URL_SAFE_NO_PAD.encode(random::<KEY_BYTES>())
    }

    /// Loads a key from the result of [`LinkKey::generate`].
    ///
    /// # Errors
    ///
    /// Fails if `text` is not such a result.
    pub fn parse(text: &str) -> Result<LinkKey, Invalid> {
        match BASE64_URL_SAFE_NO_PAD.decode(text) {
            Ok(key) if key.len() == KEY_BYTES => {
                Ok(LinkKey(hmac::Key::new(hmac::HMAC_SHA256, &key)))
            }
            _ => Err(Invalid::new(
                "the link key must be 32 bytes in URL-safe Base64",
            )),
        }
    }

    /// Returns a short, URL-safe token that contains an alert's id and a route's id. The signature
    /// also covers `context`, which the token does not contain.
    pub fn sign(&self, alert: i64, route: i64, context: &str) -> String {
        let ids = [alert.to_be_bytes(), route.to_be_bytes()].concat();
        let mac = hmac::sign(&self.0, &[&ids, context.as_bytes()].concat());
        BASE64_URL_SAFE_NO_PAD.encode([&mac.as_ref()[..LINK_MAC_BYTES], &ids].concat())
    }

    /// Returns the alert's id and the route's id in `token`, without checking its signature.
    pub fn unverified_ids(token: &str) -> Option<(i64, i64)> {
        let bytes = BASE64_URL_SAFE_NO_PAD.decode(token).ok()?;
        let (alert, route) = bytes.get(LINK_MAC_BYTES..)?.split_first_chunk()?;
        Some((
            i64::from_be_bytes(*alert),
            i64::from_be_bytes(route.try_into().ok()?),
        ))
    }

    /// Returns `true` if this key signed `token` with the same `context`.
    pub fn verify(&self, token: &str, context: &str) -> bool {
        LinkKey::unverified_ids(token).is_some_and(|(alert, route)| {
            let expected = self.sign(alert, route, context);
            constant_time::verify_slices_are_equal(expected.as_bytes(), token.as_bytes()).is_ok()
        })
    }
}

/// Returns the `webhook-signature` header of the Standard Webhooks specification, or `None` if the
/// secret is malformed. `timestamp` is in Unix seconds.
pub(crate) fn sign_webhook(secret: &str, id: &str, timestamp: i64, body: &[u8]) -> Option<String> {
    let key = BASE64_STANDARD
        .decode(secret.strip_prefix(SIGNING_SECRET_PREFIX)?)
        .ok()?;
    let mac = hmac_sha256(&key, &[format!("{id}.{timestamp}.").as_bytes(), body]);
    Some(format!("v1,{}", BASE64_STANDARD.encode(mac.as_ref())))
}

/// Returns the MAC of the concatenation of `parts`.
pub(crate) fn hmac_sha256(key: &[u8], parts: &[&[u8]]) -> hmac::Tag {
    let mut context = hmac::Context::with_key(&hmac::Key::new(hmac::HMAC_SHA256, key));
    for part in parts {
        context.update(part);
    }
    context.sign()
}

pub(crate) fn sha256_hex(text: &str) -> String {
    hex(digest::digest(&digest::SHA256, text.as_bytes()).as_ref())
}

pub(crate) fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    aws_lc_rs::rand::fill(&mut bytes).expect("the system provides random numbers");
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signature_matches_the_standard_webhooks_vector() {
        let signature = sign_webhook(
            "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw",
            "msg_p5jXN8AQM9LWM0D4loKWxJek",
            1_614_265_330,
            br#"{"test": 2432232314}"#,
        );
        assert_eq!(
            signature.as_deref(),
            Some("v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE=")
        );
    }

    #[test]
    fn altered_and_foreign_links_are_rejected() -> Result<(), Invalid> {
        let key = LinkKey::parse(&LinkKey::generate())?;
        let token = key.sign(i64::MAX, 7, "a");
        assert!(token.len() < 50);
        assert_eq!(LinkKey::unverified_ids(&token), Some((i64::MAX, 7)));
        assert!(key.verify(&token, "a") && !key.verify(&token, "b"));
        assert!(!LinkKey::parse(&LinkKey::generate())?.verify(&token, "a"));

        for index in 0..token.len() {
            let mut altered = token.clone();
            let replacement = if &token[index..=index] == "A" {
                "E"
            } else {
                "A"
            };
            altered.replace_range(index..=index, replacement);
            assert!(!key.verify(&altered, "a"));
            assert!(!key.verify(&token[..index], "a"));
        }
        Ok(())
    }

    #[test]
    fn malformed_keys_are_rejected() {
        for text in ["", "AAAA", "not Base64"] {
            assert!(LinkKey::parse(text).is_err() && VapidKey::parse(text).is_err());
        }
    }
}
