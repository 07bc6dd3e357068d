//! The access control tables: accounts, tokens, rules, bans and the welcome message, and those of
//! [`super::people`].
//!
//! Every transaction that modifies them records the changed keys in a [`feed`], and a cache catches
//! up by rereading those rows. A corrupt row fails the whole read, because skipping it could lose a
//! deny rule or a ban.

use super::{logins, people};
use crate::chat::db::conversations;
use crate::chat::db::mailboxes;
use crate::paging::delivery::db::destinations;
use crate::paging::monitors;
use hubbub_auth::records::{Account, AclChanges, Ban, EVERYONE, Role, Token};
use hubbub_auth::{AccessControl, AclCache};
use hubbub_broker::Principal;
use hubbub_shared::Timestamp;
use hubbub_shared::names::fold_case;
use hubbub_store::{Error, FromRow, HubLock, Reader, Row, Sql, SqlExt, feed, queue};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;
use std::sync::Arc;

const FEED: &str = "acl";
/// The maximum number of rows in an incremental cache update. An update of this size holds the
/// cache's lock for a few milliseconds.
const MAX_KEYS: usize = 2_500;

/// How long after its last use a secret counts as being in use, in milliseconds. This covers monthly
/// jobs.
const IN_USE_MS: i64 = 60 * 86_400_000;
/// A secret counts as being rejected for this long after a rejection, which outlasts a daily job.
const REJECTED_MS: i64 = 25 * 3_600_000;

/// A use of a token or a ping key.
pub struct SecretUse {
    /// The start of the secret's hash, which for a token is its ID.
    pub id: String,
    pub at: Timestamp,
    /// The client's address. `None` for a ping key.
    pub addr: Option<IpAddr>,
    /// The description that is reported to admins if the secret is rejected later. `None` for a
    /// session, on which no script relies.
    pub name: Option<SecretName>,
}

/// When and from which address a token was last used.
#[derive(Clone, Default)]
pub struct LastUse {
    pub at: Timestamp,
    pub addr: Option<String>,
}

/// Describes a token or a ping key without revealing it.
pub struct SecretName {
    /// The account of a token, or the author of a ping key.
    pub owner: String,
    /// A description for people, such as `token 3f9c01d2ab45 of ci`.
    pub text: String,
}

/// The primary keys of the rows modified by a change.
#[derive(Default, Serialize, Deserialize)]
struct ChangedKeys {
    accounts: BTreeSet<String>,
    tokens: BTreeSet<String>,
    rules: BTreeSet<(String, String)>,
    bans: BTreeSet<String>,
    invitations: BTreeSet<String>,
    private_channels: BTreeSet<String>,
}

impl ChangedKeys {
    fn len(&self) -> usize {
        let people = self.invitations.len() + self.private_channels.len();
        self.accounts.len() + self.tokens.len() + self.rules.len() + self.bans.len() + people
    }
}

/// Fills the cache at startup. Fails with [`hubbub_store::ErrorKind::Corrupt`] if any row is
/// invalid.
pub fn restore(reader: &mut dyn Reader, access: &AccessControl) -> Result<(), Error> {
    hubbub_store::snapshot(reader, |sql| reload(sql, access))
}

/// Updates the cache if the database has changed. Must not run concurrently for the same cache.
pub fn refresh(reader: &mut dyn Reader, access: &AccessControl) -> Result<(), Error> {
    if feed::etag(reader, FEED)? == access.cache().version() {
        return Ok(());
    }
    hubbub_store::snapshot(reader, |sql| catch_up(sql, access))
}

/// Like [`refresh`], in a transaction that has not yet written to the access control tables. The
/// cache then stays up to date until the transaction ends.
pub fn refresh_locked(sql: &mut dyn HubLock, access: &AccessControl) -> Result<(), Error> {
    catch_up(sql, access)
}

/// Loads all rows into a new cache. Also returns whether the database has ever had an account, a
/// rule or a ban.
pub fn load(sql: &mut dyn Sql) -> Result<(AclCache, bool), Error> {
    let mut rows = read(sql, None)?;
    // Treat a rule's grantee as a known account, so that the hub stays access-controlled even if
    // only the rules remain.
    let grantees = rows.rules.keys().map(|(grantee, _)| grantee);
    for name in grantees.chain(rows.accounts.keys()) {
        if name != EVERYONE {
            rows.names.entry(name.clone()).or_default();
        }
    }

    let state = sql.query_opt("SELECT had_acl, had_account FROM acl_state", &[])?;
    let (had_acl, had_account) = state.unwrap_or((false, false));
    if had_account && rows.names.is_empty() {
        return Err(Error::corrupt(
            "the database had accounts, but they are missing",
        ));
    }
    Ok((AclCache::new(feed::etag(sql, FEED)?, rows), had_acl))
}

/// Writes `changes` and returns the new etag. `cache` must be up to date.
///
/// Deleting an account also deletes its mailbox, the jobs that it owns, and its contact methods.
/// The routes that it has added and its monitors pass to the operator.
pub fn write(sql: &mut dyn HubLock, cache: &AclCache, changes: &AclChanges) -> Result<i64, Error> {
    write_accounts(sql, cache, changes)?;
    write_tokens(sql, &changes.tokens)?;
    if changes.revokes_token() {
        let delete = "DELETE FROM secret_use WHERE used_ms < now_ms() - $1";
        sql.execute(delete, &[&IN_USE_MS])?;
    }
    write_rules_and_bans(sql, changes)?;
    people::write(sql, changes)?;
    if changes.affects_acl() || changes.welcome.is_some() {
        write_state(sql, changes)?;
    }

    let accounts = changes.accounts.keys().chain(changes.names.keys());
    let rules = changes.rules.keys();
    let rules = rules.map(|(grantee, subject)| (grantee.clone(), subject.to_string()));
    let keys = ChangedKeys {
        accounts: accounts.cloned().collect(),
        tokens: changes.tokens.keys().cloned().collect(),
        rules: rules.collect(),
        bans: changes.bans.keys().cloned().collect(),
        invitations: changes.invitations.keys().cloned().collect(),
        private_channels: changes.private_channels.keys().cloned().collect(),
    };
    let logged_keys = (keys.len() <= MAX_KEYS).then(|| to_json(&keys));
    // A row that does not load would stop every server, so it must not be committed.
    read(sql, Some(keys))?;

    feed::record(sql, FEED, logged_keys)
}

/// Returns the owner string stored for an account's channels.
pub fn channel_owner(account: &Principal) -> String {
    format!("account/{}", account.namespace())
}

/// Returns the case-folded account name in a [`channel_owner`], or `None` for any other owner.
pub fn channel_owner_name(owner: &str) -> Option<&str> {
    owner.strip_prefix("account/")?.split('#').next()
}

/// Returns the access control state that `sql` sees, which no other transaction can change. That is
/// `cached` unless it is out of date, in which case all rows are loaded.
pub fn current(
    sql: &mut dyn HubLock,
    cached: &Arc<AccessControl>,
) -> Result<Arc<AccessControl>, Error> {
    if feed::etag(sql, FEED)? == cached.cache().version() {
        return Ok(cached.clone());
    }
    load(sql).map(|(cache, _)| Arc::new(cached.with_cache(cache)))
}

/// Records `author` for the new accounts, the rules and the bans in `changes`, and for the changes
/// to another account's role or password.
pub fn write_authors(
    sql: &mut dyn Sql,
    cache: &AclCache,
    changes: &AclChanges,
    author: &Principal,
) -> Result<(), Error> {
    // Each object, and whether it exists after the change.
    let mut objects = Vec::new();
    for ((grantee, subject), new) in &changes.rules {
        objects.push((format!("rule/{grantee}/{subject}"), new.is_some()));
    }
    for (target, new) in &changes.bans {
        objects.push((format!("ban/{target}"), new.is_some()));
    }
    // The author of a sign-up is the issuer of the invitation.
    let invitation = changes
        .invitations
        .keys()
        .find_map(|id| cache.invitation(id));
    let author = match (author, invitation) {
        (Principal::Anonymous, Some(invitation)) => &invitation.issued_by,
        _ => author,
    };
    for (key, new) in &changes.accounts {
        let is_own = author.has_account_name(key);
        let (account, change) = (format!("account/{key}"), format!("change/{key}"));
        match (cache.account(key), new) {
            (None, Some(_)) => objects.push((account, true)),
            (_, None) => objects.extend([(account, false), (change, false)]),
            (Some(old), Some(new)) => {
                if !is_own && (old.role != new.role || changes.has_new_password(cache, key)) {
                    objects.push((change, true));
                }
            }
        }
    }
    for (object, exists) in objects {
        sql.execute("DELETE FROM acl_author WHERE object = $1", &[&object])?;
        if exists && let Some(account) = author.account() {
            let insert = "INSERT INTO acl_author (object, author, token) VALUES ($1, $2, $3)";
            sql.execute(insert, &[&object, &&*account.name, &author.token()])?;
        }
    }
    Ok(())
}

/// Returns the account that set each `rule/GRANTEE/SUBJECT` and `ban/TARGET`. These names are not
/// cached.
pub fn authors(sql: &mut dyn Sql) -> Result<BTreeMap<String, String>, Error> {
    let rows = sql.query("SELECT object, author FROM acl_author", &[])?;
    Ok(rows.into_iter().collect())
}

/// Returns each `account/NAME`, `change/NAME` (of a role or a password), `rule/GRANTEE/SUBJECT` and
/// `ban/TARGET` that the account named `account` has added or last set, with any credential or only
/// with `token`.
pub fn authored_by(
    sql: &mut dyn Sql,
    account: &str,
    token: Option<&str>,
) -> Result<Vec<String>, Error> {
    let select = "SELECT object FROM acl_author
        WHERE author = $1 AND coalesce(token, '') = coalesce($2, token, '') ORDER BY object";
    sql.query(select, &[&account, &token])
}

/// Sets the flags that record whether the database has ever had access control or an account, and
/// optionally the welcome message. The flags are never cleared.
/// Returns `true` if the database has ever contained an account, ACL rule or ban.
pub fn has_acl(sql: &mut dyn Sql) -> Result<bool, Error> {
    let select = "SELECT EXISTS (SELECT 1 FROM acl_state WHERE had_acl)";
    sql.query_one(select, &[])
}

fn write_state(sql: &mut dyn Sql, changes: &AclChanges) -> Result<(), Error> {
    let has_acl = changes.affects_acl();
    let has_account = !changes.names.is_empty();
    let upsert = "INSERT INTO acl_state (id, had_acl, had_account, welcome)
        VALUES (1, $1, $2, coalesce($3, ''))
        ON CONFLICT (id) DO UPDATE
        SET had_acl = acl_state.had_acl OR excluded.had_acl,
            had_account = acl_state.had_account OR excluded.had_account,
            welcome = coalesce($3, acl_state.welcome)";
    sql.execute(
        upsert,
        &[&has_acl, &has_account, &changes.welcome.as_deref()],
    )
    .map(drop)
}

/// Stores the last-used times of tokens and ping keys. These times are not cached.
pub fn save_uses(sql: &mut dyn HubLock, uses: &[SecretUse]) -> Result<(), Error> {
    let update = "UPDATE token SET used_ms = $2, used_addr = $3
        WHERE id = $1 AND coalesce(used_ms, 0) <= $2";
    // One write a day is precise enough.
    let upsert = "INSERT INTO secret_use (id, used_ms, owner, name) VALUES ($1, $2, $3, $4)
        ON CONFLICT (id) DO UPDATE SET used_ms = $2 WHERE secret_use.used_ms + 86400000 < $2";
    for SecretUse { id, at, addr, name } in uses {
        sql.execute(update, &[id, at, &addr.map(|addr| addr.to_string())])?;
        if let Some(name) = name {
            sql.execute(upsert, &[id, at, &name.owner, &name.text])?;
        }
    }
    Ok(())
}

/// Records that the secrets with these `ids` were rejected. Returns the ID and the name of those that
/// have been in use, and whose rejection has yet to be reported.
pub fn record_rejections(
    sql: &mut dyn Sql,
    ids: &[String],
) -> Result<Vec<(String, SecretName)>, Error> {
    // One write in ten minutes is precise enough.
    let update = "UPDATE secret_use SET rejected_ms = now_ms()
        WHERE id = ANY($1) AND rejected_ms BETWEEN now_ms() - $2 AND now_ms() - 600000";
    sql.execute(update, &[&ids, &REJECTED_MS])?;
    let select = "SELECT id, owner, name FROM secret_use
        WHERE id = ANY($1) AND used_ms > now_ms() - $2 AND rejected_ms < now_ms() - $3";
    let rows = sql
        .query(select, &[&ids, &IN_USE_MS, &REJECTED_MS])?
        .into_iter();
    Ok(rows
        .map(|(id, owner, text)| (id, SecretName { owner, text }))
        .collect())
}

/// Records that the rejection of a secret is being reported. Returns `false` if it was already.
pub fn mark_rejection_reported(sql: &mut dyn Sql, id: &str) -> Result<bool, Error> {
    let update = "UPDATE secret_use SET rejected_ms = now_ms() WHERE id = $1 AND rejected_ms < now_ms() - $2";
    Ok(sql.execute(update, &[&id, &REJECTED_MS])? > 0)
}

/// Returns `true` if the rejection of a secret has been reported, and it has been rejected within the
/// last day.
pub fn is_being_rejected(sql: &mut dyn Sql, id: &str) -> Result<bool, Error> {
    let select = "SELECT EXISTS (SELECT 1 FROM secret_use
        WHERE id = $1 AND rejected_ms >= now_ms() - $2)";
    sql.query_one(select, &[&id, &REJECTED_MS])
}

/// Returns the last use of each token by ID, optionally for one account only.
pub fn token_uses(
    sql: &mut dyn Sql,
    account: Option<&str>,
) -> Result<HashMap<String, LastUse>, Error> {
    let rows = match account {
        Some(name) => sql.query(
            "SELECT id, used_ms, used_addr FROM token WHERE account = $1 AND used_ms > 0",
            &[&&*fold_case(name)],
        )?,
        None => sql.query(
            "SELECT id, used_ms, used_addr FROM token WHERE used_ms > 0",
            &[],
        )?,
    };
    let uses = rows.into_iter();
    Ok(uses
        .map(|(id, at, addr)| (id, LastUse { at, addr }))
        .collect())
}

/// Returns the error for a row that cannot be decoded.
fn corrupt_row_error(table: &str, key: &str) -> Error {
    let message = format!(
        "row {key:?} in table {table} is corrupt or from a newer version; correct or delete it \
         with SQL"
    );
    Error::corrupt(message)
}

fn reload(sql: &mut dyn Sql, access: &AccessControl) -> Result<(), Error> {
    load(sql).map(|(cache, has_acl)| access.replace(cache, has_acl))
}

fn catch_up(sql: &mut dyn Sql, access: &AccessControl) -> Result<(), Error> {
    let cached = access.cache().version();
    let latest = feed::etag(sql, FEED)?;
    if cached == latest {
        return Ok(());
    }
    match feed::keys_between(sql, FEED, cached, latest)?.and_then(merge_keys) {
        Some(keys) => read(sql, Some(keys)).map(|changes| access.apply(latest, changes)),
        None => reload(sql, access),
    }
}

/// Returns the union of the keys of several changes, or `None` if there are too many.
fn merge_keys(changes: Vec<ChangedKeys>) -> Option<ChangedKeys> {
    let mut merged = ChangedKeys::default();
    for keys in changes {
        merged.accounts.extend(keys.accounts);
        merged.tokens.extend(keys.tokens);
        merged.rules.extend(keys.rules);
        merged.bans.extend(keys.bans);
        merged.invitations.extend(keys.invitations);
        merged.private_channels.extend(keys.private_channels);
    }
    (merged.len() <= MAX_KEYS).then_some(merged)
}

/// Reads the rows with the given keys, or all rows if `keys` is `None`. Keys without a row are
/// reported as deletions.
fn read(sql: &mut dyn Sql, keys: Option<ChangedKeys>) -> Result<AclChanges, Error> {
    /// Selects and decodes rows, each with its key from `$column`.
    macro_rules! rows {
        ($table:literal, $select:literal, $column:literal, $keys:expr, $decode:expr) => {{
            let rows = match keys.as_ref().map($keys) {
                None => sql.query_rows($select, &[])?,
                Some(keys) if Vec::<String>::is_empty(&keys) => Vec::new(),
                Some(keys) => {
                    sql.query_rows(concat!($select, " WHERE ", $column, " = ANY($1)"), &[&keys])?
                }
            };
            let decode = |mut row: Row| {
                let key: String = row
                    .take($column)
                    .map_err(|_| corrupt_row_error($table, "?"))?;
                let value =
                    $decode(&mut row).map_err(|_: Error| corrupt_row_error($table, &key))?;
                Ok((key, value))
            };
            rows.into_iter()
                .map(decode)
                .collect::<Result<Vec<_>, Error>>()?
        }};
    }
    let list = |keys: &BTreeSet<String>| keys.iter().cloned().collect();

    let mut changes = AclChanges::default();
    if let Some(keys) = &keys {
        changes.accounts = deletions(&keys.accounts);
        changes.tokens = deletions(&keys.tokens);
        changes.bans = deletions(&keys.bans);
        changes.invitations = deletions(&keys.invitations);
        changes.private_channels = deletions(&keys.private_channels);
        for (grantee, subject) in &keys.rules {
            let Ok(subject) = subject.parse() else {
                return Err(corrupt_row_error("feed_change", grantee));
            };
            changes.rules.insert((grantee.clone(), subject), None);
        }
    }

    changes.names.extend(rows!(
        "account_name",
        "SELECT key, deleted_ms FROM account_name",
        "key",
        |keys| list(&keys.accounts),
        |row: &mut Row| row.take::<Option<Timestamp>>("deleted_ms")
    ));
    changes.accounts.extend(rows!(
        "account",
        "SELECT key, name, serial, role, password, password_version, name_reused_ms, created_ms, \
         display_name, oidc_id, \
         EXISTS (SELECT 1 FROM second_factor WHERE second_factor.account = account.key) \
         AS has_second_factor FROM account",
        "key",
        |keys| list(&keys.accounts),
        |row| decode_account(row).map(Some)
    ));
    changes.tokens.extend(rows!(
        "token",
        "SELECT id, name, serial, hash, label, expires_ms, restrictions, issued_by,
            logged_out, token.created_ms
        FROM token JOIN account ON key = token.account",
        "id",
        |keys| list(&keys.tokens),
        |row| decode_token(row).map(Some)
    ));
    changes.bans.extend(rows!(
        "ban",
        "SELECT target, until_ms, reason FROM ban",
        "target",
        |keys| list(&keys.bans),
        |row: &mut Row| Ok(Some(Ban {
            until: row.take("until_ms")?,
            reason: row.take("reason")?
        }))
    ));
    changes.invitations.extend(rows!(
        "invitation",
        "SELECT id, token, label, channels, issued_by, created_ms, expires_ms, uses, max_uses
        FROM invitation",
        "id",
        |keys| list(&keys.invitations),
        |row| people::decode_invitation(row).map(Some)
    ));
    changes.private_channels.extend(rows!(
        "private_channel",
        "SELECT name, owner, members FROM private_channel",
        "name",
        |keys| list(&keys.private_channels),
        |row| people::decode_private_channel(row).map(Some)
    ));
    let rules = rows!(
        "acl_rule",
        "SELECT grantee, subject, access FROM acl_rule",
        "grantee",
        |keys| keys
            .rules
            .iter()
            .map(|(grantee, _)| grantee.clone())
            .collect(),
        <(String, String)>::from_row
    );
    for (grantee, (subject, access)) in rules {
        let (Ok(parsed), Ok(access)) = (subject.parse(), access.parse()) else {
            let key = format!("{grantee}/{subject}");
            return Err(corrupt_row_error("acl_rule", &key));
        };
        let key = (grantee, parsed);
        if keys.is_none() || changes.rules.contains_key(&key) {
            changes.rules.insert(key, Some(access));
        }
    }
    changes.welcome = sql.query_opt("SELECT welcome FROM acl_state", &[])?;
    Ok(changes)
}

/// Returns changes that delete the rows with these keys.
fn deletions<T>(keys: &BTreeSet<String>) -> BTreeMap<String, Option<T>> {
    keys.iter().map(|key| (key.clone(), None)).collect()
}

fn decode_account(row: &mut Row) -> Result<Account, Error> {
    let role: String = row.take("role")?;
    let role = Role::parse(&role).ok_or_else(|| Error::corrupt(role))?;
    Ok(Account {
        name: row.take("name")?,
        serial: row.take::<i64>("serial")? as u64,
        role,
        password: row.take("password")?,
        password_version: row.take::<i64>("password_version")? as u64,
        name_reused_at: row.take("name_reused_ms")?,
        created_at: row.take("created_ms")?,
        display_name: row.take("display_name")?,
        oidc_id: row.take("oidc_id")?,
        has_second_factor: row.take("has_second_factor")?,
    })
}

fn decode_token(row: &mut Row) -> Result<Token, Error> {
    let restrictions: Option<String> = row.take("restrictions")?;
    Ok(Token {
        account: row.take("name")?,
        serial: row.take::<i64>("serial")? as u64,
        hash: row.take("hash")?,
        label: row.take("label")?,
        expires_at: row.take("expires_ms")?,
        restrictions: restrictions.as_deref().map(from_json).transpose()?,
        issued_by: from_json(&row.take::<String>("issued_by")?)?,
        logged_out: row.take("logged_out")?,
        created_at: row.take("created_ms")?,
    })
}

fn write_accounts(
    sql: &mut dyn HubLock,
    cache: &AclCache,
    changes: &AclChanges,
) -> Result<(), Error> {
    let upsert = "INSERT INTO account_name (key, deleted_ms) VALUES ($1, $2)
        ON CONFLICT (key) DO UPDATE SET deleted_ms = excluded.deleted_ms";
    for (key, deleted_at) in &changes.names {
        sql.execute(upsert, &[key, deleted_at])?;
    }

    for key in deleted(&changes.accounts) {
        let Some(account) = cache.account(key) else {
            continue;
        };
        queue::delete_by_owner(sql, &account.password_principal().namespace())?;
        mailboxes::delete(sql, key)?;
        conversations::expire_abandoned(sql, key)?;
        let owner = stored_owner(account);
        destinations::remove_account(sql, key, &owner, &Principal::Operator)?;
        monitors::db::transfer(sql, &owner, &Principal::Operator)?;
        sql.execute("DELETE FROM account WHERE key = $1", &[key])?;
        sql.request_scrub();
    }

    let upsert = "INSERT INTO account
            (key, name, serial, role, password, password_version, name_reused_ms, created_ms,
            display_name, oidc_id)
        VALUES ($1, $2, $3, $4, $5, $6, $7, $8, $9, $10)
        ON CONFLICT (key) DO UPDATE
        SET role = excluded.role, password = excluded.password,
            password_version = excluded.password_version, display_name = excluded.display_name,
            oidc_id = excluded.oidc_id";
    for (key, account) in upserted(&changes.accounts) {
        sql.execute(
            upsert,
            &[
                key,
                &account.name,
                &(account.serial as i64),
                &account.role.as_str(),
                &account.password,
                &(account.password_version as i64),
                &account.name_reused_at,
                &account.created_at,
                &account.display_name,
                &account.oidc_id,
            ],
        )?;
        if let Some(factor) = changes.second_factors.get(key) {
            logins::put_second_factor(sql, key, factor)?;
        } else if !account.has_second_factor {
            logins::delete_second_factor(sql, key)?;
        }
    }
    Ok(())
}

/// Returns the principal that is stored as the owner of an account's routes and monitors.
pub fn stored_owner(account: &Account) -> Principal {
    account.password_principal().without_credential()
}

fn write_tokens(sql: &mut dyn Sql, tokens: &BTreeMap<String, Option<Token>>) -> Result<(), Error> {
    let ids: Vec<String> = deleted(tokens).cloned().collect();
    if !ids.is_empty() {
        sql.execute("DELETE FROM token WHERE id = ANY($1)", &[&ids])?;
    }

    let upsert = "INSERT INTO token
            (id, account, hash, label, expires_ms, restrictions, issued_by, logged_out, created_ms)
        VALUES ($1, $2, $3, $4, $5, $6, $7, $8, $9)
        ON CONFLICT (id) DO UPDATE
        SET logged_out = excluded.logged_out";
    for (id, token) in upserted(tokens) {
        sql.execute(
            upsert,
            &[
                id,
                &&*fold_case(&token.account),
                &token.hash,
                &token.label,
                &token.expires_at,
                &token.restrictions.as_ref().map(to_json),
                &token.issued_by.to_json(),
                &token.logged_out,
                &token.created_at,
            ],
        )?;
    }
    Ok(())
}

fn write_rules_and_bans(sql: &mut dyn Sql, changes: &AclChanges) -> Result<(), Error> {
    let delete = "DELETE FROM acl_rule WHERE grantee = $1 AND subject = $2";
    let upsert = "INSERT INTO acl_rule (grantee, subject, access, account)
        VALUES ($1, $2, $3, (SELECT key FROM account WHERE key = $1))
        ON CONFLICT (grantee, subject) DO UPDATE SET access = excluded.access";
    for ((grantee, subject), access) in &changes.rules {
        let subject = subject.to_string();
        match access {
            Some(access) => sql.execute(upsert, &[grantee, &subject, &access.to_string()])?,
            None => sql.execute(delete, &[grantee, &subject])?,
        };
    }

    let upsert = "INSERT INTO ban (target, until_ms, reason, account)
        VALUES ($1, $2, $3, (SELECT key FROM account WHERE key = $1))
        ON CONFLICT (target) DO UPDATE SET until_ms = excluded.until_ms, reason = excluded.reason";
    for (target, ban) in &changes.bans {
        match ban {
            Some(ban) => sql.execute(upsert, &[target, &ban.until, &ban.reason])?,
            None => sql.execute("DELETE FROM ban WHERE target = $1", &[target])?,
        };
    }
    Ok(())
}

fn upserted<K, T>(rows: &BTreeMap<K, Option<T>>) -> impl Iterator<Item = (&K, &T)> {
    rows.iter()
        .filter_map(|(key, row)| Some((key, row.as_ref()?)))
}

fn deleted<K, T>(rows: &BTreeMap<K, Option<T>>) -> impl Iterator<Item = &K> {
    rows.iter()
        .filter(|(_, row)| row.is_none())
        .map(|(key, _)| key)
}

pub(crate) fn to_json<T: Serialize>(value: &T) -> String {
    serde_json::to_string(value).expect("rules, principals and keys serialize to JSON")
}

pub(crate) fn from_json<T: DeserializeOwned>(json: &str) -> Result<T, Error> {
    serde_json::from_str(json).map_err(|error| Error::corrupt(error.to_string()))
}
