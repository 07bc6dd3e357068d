//! The secret from which the set-up link is derived.

use crate::paging::delivery::db::destinations::signing_key;
use hubbub_auth::random_secret;
use hubbub_store::{Database, Durability, Error, ErrorKind};

/// The key's name in the table of signing keys.
const KEY_NAME: &str = "setup";

/// Returns the hub's set-up key, which its first server creates. A failure is only logged, because a
/// server whose disk is full must start in order to free space.
pub(crate) fn load(database: &mut dyn Database) -> Option<String> {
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
