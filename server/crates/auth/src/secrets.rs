//! Generation and hashing of secrets.
//!
//! Passwords are stored as Argon2id hashes, which take about 30 ms to verify. Tokens are random, so
//! SHA-256 is sufficient for them.

use argon2::password_hash::phc::{Output, Salt};
use argon2::password_hash::{self, try_generate_salt};
use argon2::{Algorithm, Argon2, Params, PasswordHash, Version};
use hubbub_broker::quota::memory;
use hubbub_shared::encoding::escape::hex;
use hubbub_shared::protocol::access::{
    PING_KEY_PREFIX, SECRET_ALPHABET, SECRET_BYTES, TOKEN_PREFIX,
};
use hubbub_shared::protocol::error::{Code, ProtocolError};
use sha2::{Digest, Sha256};

/// Length of a token after the `tk_` prefix, in characters.
const SECRET_LEN: usize = SECRET_BYTES - TOKEN_PREFIX.len();
/// Length of the hash prefix that serves as a token's id, in characters.
const ID_LEN: usize = 12;

/// Generates a token: `tk_` followed by 29 random characters (145 bits).
pub fn new_token() -> Result<String, ProtocolError> {
    Ok(format!("{TOKEN_PREFIX}{}", random_secret()?))
}

/// Generates 29 cryptographically random characters.
pub fn random_secret() -> Result<String, ProtocolError> {
    let mut random = [0u8; SECRET_LEN];
    getrandom::fill(&mut random).map_err(|e| ProtocolError::new(Code::Internal, e.to_string()))?;
    Ok(random
        .iter()
        .map(|byte| SECRET_ALPHABET[usize::from(byte % 32)] as char)
        .collect())
}

/// Generates the secret of a monitor's ping URL. Fails like [`random_secret`].
pub fn new_ping_key() -> Result<String, ProtocolError> {
    Ok(format!("{PING_KEY_PREFIX}{}", random_secret()?))
}

/// Returns the SHA-256 hash of a token, in hexadecimal.
pub(super) fn hash_token(token: &str) -> String {
    hex(&Sha256::digest(token))
}

/// Derives an identifier of 32 hexadecimal digits from several strings, by truncated SHA-256.
pub fn digest(parts: &[&str]) -> String {
    let mut hash = Sha256::new();
    for part in parts {
        hash.update(part);
        hash.update([0xff]);
    }
    hex(&hash.finalize()[16..])
}

/// Returns the id of the token with this hash.
pub(super) fn token_id(hash: &str) -> &str {
    &hash[..ID_LEN.min(hash.len())]
}

/// Returns the id and the hash of a token.
pub fn token_id_and_hash(token: &str) -> (String, String) {
    let hash = hash_token(token);
    (token_id(&hash).to_owned(), hash)
}

/// Compares secrets or hashes in constant time.
pub fn constant_time_eq(left: &str, right: &str) -> bool {
    let mut difference = left.len() ^ right.len();
    for (a, b) in left.bytes().zip(right.bytes()) {
        difference |= usize::from(a ^ b);
    }
    std::hint::black_box(difference) == 0
}

/// Hashes a password with Argon2id. This is slow, so call it off the executor thread.
pub fn hash_password(password: &str) -> Result<String, ProtocolError> {
    new_hash(password)
        .map(|hash| hash.to_string())
        .map_err(|e| ProtocolError::new(Code::Internal, e.to_string()))
}

/// Returns `true` if `password` matches `hash`.
///
/// Takes the same time if `hash` is `None`, so that timing does not reveal which accounts exist.
pub fn verify_password(password: &str, hash: Option<&str>) -> bool {
    /// A well-formed hash that no known password matches.
    const DUMMY_HASH: &str = "$argon2id$v=19$m=19456,t=2,p=1$YWFhYWFhYWFhYWFhYWFhYQ$\
                          AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA";
    // `Output` is compared in constant time.
    PasswordHash::new(hash.unwrap_or(DUMMY_HASH)).is_ok_and(|stored| {
        compute_output(password, &stored).is_ok_and(|output| Some(output) == stored.hash)
    })
}

/// Hashes a password with a random salt and the parameters that the `argon2` crate recommends.
fn new_hash(password: &str) -> password_hash::Result<PasswordHash> {
    let mut hash = PasswordHash {
        algorithm: Algorithm::Argon2id.ident(),
        version: Some(Version::default().into()),
        params: Params::default().try_into()?,
        salt: Some(Salt::new(&try_generate_salt()?)?),
        hash: None,
    };
    hash.hash = Some(compute_output(password, &hash)?);
    Ok(hash)
}

/// Runs Argon2 with the algorithm, parameters and salt of `settings`.
///
/// The crate's `PasswordHasher` would allocate the 19 MiB of working memory itself, and a dozen
/// hashes were measured to leave more than 200 MiB of it resident.
fn compute_output(password: &str, settings: &PasswordHash) -> password_hash::Result<Output> {
    let algorithm = Algorithm::try_from(settings.algorithm.as_str())?;
    let version = settings.version.map(Version::try_from).transpose()?;
    let params = Params::try_from(settings)?;
    let salt = settings.salt.ok_or(password_hash::Error::SaltInvalid)?;

    let mut output = vec![0; params.output_len().unwrap_or(Params::DEFAULT_OUTPUT_LEN)];
    memory::with_scratch(params.block_count(), |blocks| {
        Argon2::new(algorithm, version.unwrap_or_default(), params).hash_password_into_with_memory(
            password.as_bytes(),
            &salt,
            &mut output,
            blocks,
        )
    })?;
    Ok(Output::new(&output)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_are_unique_and_identified_by_hash() {
        let token = new_token().expect("random token");
        let other = new_token().expect("random token");
        assert!(token.starts_with("tk_") && token.len() == 32 && token != other);
        let hash = hash_token(&token);
        assert!(
            constant_time_eq(&hash, &hash_token(&token))
                && !constant_time_eq(&hash, &hash_token(&other))
        );
        assert_eq!(token_id(&hash).len(), 12);
    }

    #[test]
    fn only_correct_password_matches() {
        let hash = hash_password("horse battery").expect("hashing succeeds");
        assert!(hash.starts_with("$argon2id$") && !hash.contains("horse"));
        assert!(
            verify_password("horse battery", Some(&hash)) && !verify_password("horse", Some(&hash))
        );
        assert!(!verify_password("", None) && !verify_password("horse", Some("damaged")));
    }
}
