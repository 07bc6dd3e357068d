//! A cache of the VAPID tokens (RFC 8292) that identify the hub to push services.

use crate::VapidKey;
use parking_lot::Mutex;
use serde_json::json;
use std::collections::HashMap;

/// The validity of a JWT in seconds. RFC 8292 allows at most a day.
const JWT_LIFETIME: i64 = 12 * 3600;
/// The age in seconds at which a JWT is replaced. Apple asks for at least an hour.
const JWT_RENEWAL_AGE: i64 = 6 * 3600;
const MAX_CACHED_JWTS: usize = 256;

/// The JWTs that have been sent to push services. When it is full, the oldest is evicted.
#[derive(Default)]
pub(crate) struct JwtCache(Mutex<HashMap<JwtScope, CachedJwt>>);

#[derive(Clone, PartialEq, Eq, Hash)]
struct JwtScope {
    public_key: String,
    audience: String,
    subject: String,
}

struct CachedJwt {
    /// In Unix seconds.
    issued_at: i64,
    jwt: String,
}

impl JwtCache {
    /// Returns a JWT that is valid at `now`, in Unix seconds.
    pub(crate) fn get(
        &self,
        key: &VapidKey,
        audience: String,
        subject: String,
        now: i64,
    ) -> String {
        let scope = JwtScope {
            public_key: key.public_key(),
            audience,
            subject,
        };
        let mut cache = self.0.lock();
        // The age is negative if the clock has been set back.
        if let Some(cached) = cache.get(&scope)
            && (now - cached.issued_at).abs() < JWT_RENEWAL_AGE
        {
            return cached.jwt.clone();
        }

        if cache.len() >= MAX_CACHED_JWTS
            && let Some((oldest, _)) = cache.iter().min_by_key(|(_, cached)| cached.issued_at)
        {
            let oldest = oldest.clone();
            cache.remove(&oldest);
        }

        let jwt = key.sign_jwt(
            &json!({ "aud": scope.audience, "exp": now + JWT_LIFETIME, "sub": scope.subject }),
        );
        cache.insert(
            scope,
            CachedJwt {
                issued_at: now,
                jwt: jwt.clone(),
            },
        );
        jwt
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Invalid;

    #[test]
    fn jwts_are_reused_renewed_and_evicted() -> Result<(), Invalid> {
        let key = VapidKey::parse(&VapidKey::generate())?;
        let cache = JwtCache::default();
        let get =
            |audience: &str, now| cache.get(&key, audience.into(), "mailto:a@b.org".into(), now);

        let first = get("a", 0);
        assert_eq!(get("a", 3600), first);
        assert_ne!(get("b", 0), first);
        assert_ne!(get("a", JWT_RENEWAL_AGE), first);

        for audience in 0..=MAX_CACHED_JWTS {
            get(&audience.to_string(), 0);
        }
        assert_eq!(cache.0.lock().len(), MAX_CACHED_JWTS);
        Ok(())
    }
}
