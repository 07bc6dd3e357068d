//! TLS certificate fingerprints.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::fmt;
use std::str::FromStr;

/// The SHA-256 digest of a certificate, displayed as `SHA256:` followed by 64 hexadecimal digits.
///
/// Parsing also accepts the upper-case, colon-separated digits printed by
/// `openssl x509 -fingerprint -sha256`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(into = "String", try_from = "String")]
pub struct Fingerprint([u8; 32]);

const PREFIX: &str = "SHA256:";

impl Fingerprint {
    /// Computes the fingerprint of a DER-encoded certificate.
    pub fn from_der(certificate: &[u8]) -> Fingerprint {
        Fingerprint(Sha256::digest(certificate).into())
    }
}

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(PREFIX)?;
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl From<Fingerprint> for String {
    fn from(fingerprint: Fingerprint) -> String {
        fingerprint.to_string()
    }
}

impl TryFrom<String> for Fingerprint {
    type Error = String;

    fn try_from(text: String) -> Result<Fingerprint, String> {
        text.parse()
    }
}

impl FromStr for Fingerprint {
    type Err = String;

    fn from_str(text: &str) -> Result<Fingerprint, String> {
        let text = text.trim().to_ascii_uppercase();
        let digits = text.strip_prefix(PREFIX).unwrap_or(&text).replace(':', "");
        if digits.len() != 64 || !digits.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Err("expected SHA256: followed by 64 hexadecimal digits".to_owned());
        }
        Ok(Fingerprint(std::array::from_fn(|index| {
            u8::from_str_radix(&digits[2 * index..][..2], 16).expect("the digits are hexadecimal")
        })))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_display_and_openssl_formats() {
        let fingerprint = Fingerprint::from_der(b"a certificate");
        let text = fingerprint.to_string();
        assert_eq!((text.len(), text.parse()), (71, Ok(fingerprint)));
        let pairs: Vec<String> = text.as_bytes()[7..]
            .chunks(2)
            .map(|pair| String::from_utf8_lossy(pair).to_uppercase())
            .collect();
        assert_eq!(pairs.join(":").parse(), Ok(fingerprint));
        assert_eq!(
            format!("sha256:{}", pairs.join(":")).parse(),
            Ok(fingerprint)
        );
    }

    #[test]
    fn rejects_malformed_fingerprints() {
        let short = format!("SHA256:{}", "a".repeat(63));
        let long = format!("SHA256:{}", "a".repeat(65));
        for text in ["", "SHA256:", "SHA1:aa", "ø", "SHA256ø", &short, &long] {
            assert!(text.parse::<Fingerprint>().is_err(), "{text}");
        }
    }
}
