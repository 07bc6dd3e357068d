//! The set-up link, which creates the first admin.
//!
//! Its token is derived from a key in the database, so it is the same on all servers and after a
//! restart. It is valid only while the hub has no account, so nothing has to revoke it.

use super::invitations::link;
use crate::context::Server;
use hubbub_auth::{digest, random_secret};
use hubbub_store::repository::destinations::signing_key;
use hubbub_store::{Database, Durability, Error, ErrorKind};

/// The key's name in the table of signing keys.
const KEY_NAME: &str = "setup";

impl Server {
    /// Returns `true` if the hub has no account, and its set-up link can create one.
    pub(crate) fn needs_setup(&self) -> bool {
        self.setup_key.is_some() && self.access.cache().accounts().next().is_none()
    }

    /// Returns the secret link that creates the first admin, or `None` if the hub has an account.
    pub fn setup_url(&self) -> Option<String> {
        Some(link(self.delivery.sender.hub_url(), &self.setup_token()?))
    }

    /// Returns the token of [`Server::setup_url`].
    pub(super) fn setup_token(&self) -> Option<String> {
        if !self.needs_setup() {
            return None;
        }
        // A used link remains in old logs, and must not work again when the last account is deleted.
        let deleted_ms = self.access.cache().last_deleted_ms().unwrap_or_default();
        let secret = digest(&[self.setup_key.as_deref()?, &deleted_ms.to_string()]);
        Some(format!("setup_{secret}"))
    }
}

/// Returns the hub's set-up key, which its first server creates. A failure is only logged, because a
/// server whose disk is full must start in order to free space.
pub(crate) fn load_key(database: &mut dyn Database) -> Option<String> {
    read_or_create_key(database).unwrap_or_else(|error| {
        log::warn!("cannot store the key of the set-up link: {error}");
        None
    })
}

fn read_or_create_key(database: &mut dyn Database) -> Result<Option<String>, Error> {
    if let Some(key) = signing_key(&mut *database.reader()?, KEY_NAME)? {
        return Ok(Some(key));
    }

    let key = random_secret().map_err(|error| Error::new(ErrorKind::Other, error.message))?;
    // Not `Durability::Sync`, because a server must start while a synchronous replica is down.
    let mut transaction = database.begin(Durability::Relaxed, &[])?;
    let insert = "INSERT INTO signing_key (name, secret) VALUES ($1, $2) ON CONFLICT DO NOTHING";
    transaction.execute(insert, &[&KEY_NAME, &key])?;
    // Another server may have been faster.
    let stored = signing_key(&mut *transaction, KEY_NAME)?;
    transaction.commit()?;
    Ok(stored)
}
