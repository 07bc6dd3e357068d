//! Passwords and tokens. Neither is stored: of a password there is an Argon2id hash, which takes 30 ms to check, and of a
//! token, which nobody can guess, a SHA-256.

use argon2::password_hash::{PasswordHasher, PasswordVerifier};
use argon2::Argon2;
use hubbub_shared::refusal::{Code, ProtocolError};
use sha2::{Digest, Sha256};

/// Characters of a token after `tk_`.
const SECRET_LEN: usize = 29;
/// Characters of the hash that name a token.
const ID_LEN: usize = 12;
const ALPHABET: &[u8; 32] = b"abcdefghijkmnpqrstuvwxyz23456789";

/// A new token: `tk_` and 29 characters, 145 random bits.
pub fn new_token() -> Result<String, ProtocolError> {
    Ok(format!("tk_{}", random_secret()?))
}

/// 29 characters that nobody can guess.
pub fn random_secret() -> Result<String, ProtocolError> {
    let mut random = [0u8; SECRET_LEN];
    getrandom::fill(&mut random).map_err(|e| ProtocolError::new(Code::Internal, e.to_string()))?;
    Ok(random.iter().map(|byte| ALPHABET[usize::from(byte % 32)] as char).collect())
}

/// The SHA-256 of a token, in hexadecimal.
pub fn hash_token(token: &str) -> String {
    Sha256::digest(token).iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Derives an identifier of 32 hexadecimal digits from several strings, by truncated SHA-256.
pub fn digest(parts: &[&str]) -> String {
    let hash = parts.iter().fold(Sha256::new(), |hash, part| hash.chain_update(part).chain_update([0xff]));
    format!("{:032x}", hash.finalize().iter().fold(0, |id: u128, byte| id << 8 | u128::from(*byte)))
}

/// The id of a token, by its hash.
pub fn token_id(hash: &str) -> &str {
    &hash[..ID_LEN.min(hash.len())]
}

/// The id and the hash of a new token.
pub fn token_id_and_hash(token: &str) -> (String, String) {
    let hash = hash_token(token);
    (token_id(&hash).to_owned(), hash)
}

/// Compares hashes in constant time.
pub fn constant_time_eq(left: &str, right: &str) -> bool {
    let difference =
        left.bytes().zip(right.bytes()).fold(left.len() ^ right.len(), |sum, (a, b)| sum | usize::from(a ^ b));
    std::hint::black_box(difference) == 0
}

/// Hashes a password, which takes a while.
pub fn hash_password(password: &str) -> Result<String, ProtocolError> {
    let hash = Argon2::default().hash_password(password.as_bytes());
    hash.map(|hash| hash.to_string()).map_err(|e| ProtocolError::new(Code::Internal, e.to_string()))
}

/// Whether a password is right. Takes as long if there is no account, so that nobody can find out which there are.
pub fn verify_password(password: &str, hash: Option<&str>) -> bool {
    /// Of a password that nobody has.
    const DUMMY_HASH: &str = "$argon2id$v=19$m=19456,t=2,p=1$YWFhYWFhYWFhYWFhYWFhYQ$\
                          AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA";
    let hash = hash.unwrap_or(DUMMY_HASH);
    let parsed = argon2::PasswordHash::new(hash);
    parsed.is_ok_and(|parsed| Argon2::default().verify_password(password.as_bytes(), &parsed).is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_are_unique_and_identified_by_hash() {
        let (token, other) = (new_token().expect("chance"), new_token().expect("chance"));
        assert!(token.starts_with("tk_") && token.len() == 32 && token != other);
        let hash = hash_token(&token);
        assert!(constant_time_eq(&hash, &hash_token(&token)) && !constant_time_eq(&hash, &hash_token(&other)));
        assert_eq!(token_id(&hash).len(), 12);
    }

    #[test]
    fn only_correct_password_matches() {
        let hash = hash_password("horse battery").expect("a hash");
        assert!(hash.starts_with("$argon2id$") && !hash.contains("horse"));
        assert!(verify_password("horse battery", Some(&hash)) && !verify_password("horse", Some(&hash)));
        assert!(!verify_password("", None) && !verify_password("horse", Some("damaged")));
    }
}
