//! Imports accounts, tokens, rules, bans and offline direct messages from the `access` table of
//! earlier versions.
//!
//! A row's `entry` is JSON, or `NULL` for a deletion. After the import, the row remains with
//! `entry` set to `''`, or to `'-'` for a deletion. This lets `hubbubd migrate` merge more files
//! later without undoing a deletion.

use hubbub_auth::AclCache;
use hubbub_auth::records::{Account, Ban, Changes, EVERYONE, Token};
use hubbub_persistence::acl;
use hubbub_shared::encoding::Payload;
use hubbub_shared::message::{Item, Message};
use hubbub_shared::names::fold_case;
use hubbub_shared::protocol::access::{Access, Subject};
use hubbub_store::repository::{inbox, queue};
use hubbub_store::{Error, Row, Sql, Transaction};
use serde::Deserialize;

/// Rows per query. Decoding too many at once would leave the transaction idle long enough for
/// PostgreSQL to abort it.
const PAGE_ROWS: usize = 5_000;

/// The `WHERE` clause for rows that are not yet imported. The excluded prefixes have their own
/// importers.
macro_rules! pending {
    () => {
        " WHERE (entry IS NULL OR entry NOT IN ('', '-'))
            AND key NOT LIKE 'value/%' AND key NOT LIKE 'policy/%' AND key NOT LIKE 'group/%'"
    };
}

/// The JSON in `entry`.
#[derive(Deserialize)]
enum Entry {
    Account(Account),
    Token(Token),
    /// Records when a token was last used. The time is the row's timestamp.
    Used,
    Rule(Access),
    Message {
        from: String,
        /// The id of the sender's tenant.
        #[serde(default)]
        sender: String,
        payload: String,
        is_json: bool,
    },
    Ban(Ban),
}

/// A decoded row. A `None` value represents a deletion.
enum Record {
    Account(String, Option<Account>),
    Token(String, Option<Token>),
    TokenUse(String),
    Rule(String, Subject, Option<Access>),
    Ban(String, Option<Ban>),
    Message {
        account: String,
        id: String,
        message: Option<(u64, (inbox::Envelope, Message<'static>))>,
    },
    Ignored,
}

/// Imports all pending rows. Fails with a corruption error if a row is invalid.
pub(super) fn import(sql: &mut dyn Transaction) -> Result<(), Error> {
    let records = read_pending(sql)?;
    if records.is_empty() {
        return Ok(());
    }

    // Even a deleted rule or ban shows that the hub had access control.
    if records
        .iter()
        .any(|(_, record)| matches!(record, Record::Rule(..) | Record::Ban(..)))
    {
        let has_acl = true;
        let has_account = false;
        acl::write_state(sql, has_acl, has_account, None)?;
    }

    // Each step is planned against the result of the previous one.
    let (mut cache, _) = acl::load(sql)?;
    for plan in [
        plan_account_deletions,
        plan_accounts,
        plan_tokens_rules_and_bans,
    ] {
        let mut changes = plan(&records, &cache);
        cache.revoke_orphans(&mut changes);
        let version = acl::write(sql, &cache, &changes)?;
        cache.apply(version, changes);
    }
    import_token_uses_and_messages(sql, &records, &cache)?;

    let update = concat!(
        "UPDATE access SET entry = CASE WHEN entry IS NULL THEN '-' ELSE '' END",
        pending!()
    );
    sql.execute(update, &[]).map(drop)
}

/// Returns the pending rows with their timestamps, oldest first.
fn read_pending(sql: &mut dyn Sql) -> Result<Vec<(i64, Record)>, Error> {
    let select = concat!(
        "SELECT key, at_ms, entry FROM access",
        pending!(),
        " AND key > $1 ORDER BY key LIMIT $2"
    );
    let mut records = Vec::new();
    let mut after = String::new();
    loop {
        let rows = sql.query(select, &[&after, &PAGE_ROWS])?;
        let Some(last) = rows.last() else {
            break;
        };
        after = last.get(0)?;
        for row in &rows {
            records.push(decode(row)?);
        }
    }
    records.sort_by_key(|(at_ms, _)| *at_ms);
    Ok(records)
}

fn decode(row: &Row) -> Result<(i64, Record), Error> {
    let key: &str = row.get(0)?;
    let at_ms: i64 = row.get(1)?;
    let entry: Option<&str> = row.get(2)?;
    let decode = || {
        let entry = entry.map(serde_json::from_str::<Entry>).transpose().ok()?;
        let (kind, rest) = key.split_once('/').unwrap_or((key, ""));
        let name = rest.to_owned();
        let pair = rest.split_once('/');
        let rule =
            pair.and_then(|(grantee, subject)| Some((grantee.to_owned(), subject.parse().ok()?)));
        let message = |message| {
            pair.map(|(account, id)| Record::Message {
                account: account.to_owned(),
                id: id.to_owned(),
                message,
            })
        };
        Some(match (kind, entry, rule) {
            ("account", Some(Entry::Account(account)), _) if *fold_case(&account.name) == name => {
                Record::Account(name, Some(account))
            }
            ("account", None, _) => Record::Account(name, None),
            ("token", Some(Entry::Token(token)), _) => Record::Token(
                name,
                Some(Token {
                    created_ms: at_ms,
                    ..token
                }),
            ),
            ("token", None, _) => Record::Token(name, None),
            ("used", Some(Entry::Used), _) => Record::TokenUse(name),
            ("rule", Some(Entry::Rule(access)), Some((grantee, subject))) => {
                Record::Rule(grantee, subject, Some(access))
            }
            ("rule", None, Some((grantee, subject))) => Record::Rule(grantee, subject, None),
            ("ban", Some(Entry::Ban(ban)), _) => Record::Ban(name, Some(ban)),
            ("ban", None, _) => Record::Ban(name, None),
            (
                "inbox",
                Some(Entry::Message {
                    from,
                    sender,
                    payload,
                    is_json,
                }),
                _,
            ) => {
                let item = Item::new(if is_json {
                    Payload::Json(&payload)
                } else {
                    Payload::Text(&payload)
                });
                let stored = (
                    inbox::Envelope {
                        from,
                        at_ms,
                        stored: None,
                    },
                    item.to_message(),
                );
                message(Some((sender.parse().unwrap_or(0), stored)))?
            }
            ("inbox", None, _) => message(None)?,
            (_, None, _) => Record::Ignored,
            _ => return None,
        })
    };
    Ok((
        at_ms,
        decode().ok_or_else(|| acl::corrupt_row_error("access", key))?,
    ))
}

/// Returns the named account if it was created before `at_ms`.
fn account_created_before<'a>(cache: &'a AclCache, name: &str, at_ms: i64) -> Option<&'a Account> {
    cache
        .account(name)
        .filter(|account| account.created_ms < at_ms)
}

/// Plans to delete each account that a record either deletes, or replaces with a new account of the
/// same name.
fn plan_account_deletions(records: &[(i64, Record)], cache: &AclCache) -> Changes {
    let mut changes = Changes::default();
    for (at_ms, record) in records {
        let Record::Account(name, new) = record else {
            continue;
        };
        match (account_created_before(cache, name, *at_ms), new) {
            (Some(old), Some(new)) if old.serial == new.serial => {}
            (Some(_), _) => cache.delete_account(name, *at_ms, &mut changes),
            (None, None) if cache.account(name).is_none() => {
                changes
                    .names
                    .insert(name.clone(), cache.deleted_ms(name).max(Some(*at_ms)));
            }
            (None, _) => {}
        }
    }
    changes
}

fn plan_accounts(records: &[(i64, Record)], cache: &AclCache) -> Changes {
    let mut changes = Changes::default();
    for (at_ms, record) in records {
        match record {
            Record::Account(name, Some(new)) => {
                let is_current = match cache.account(name) {
                    Some(old) => old.serial == new.serial,
                    None => cache
                        .deleted_ms(name)
                        .is_none_or(|deleted_ms| deleted_ms <= *at_ms),
                };
                if is_current {
                    let created_ms = new.name_reused_ms.unwrap_or(0);
                    changes
                        .names
                        .insert(name.clone(), cache.deleted_ms(name).max(new.name_reused_ms));
                    changes.accounts.insert(
                        name.clone(),
                        Some(Account {
                            created_ms,
                            ..new.clone()
                        }),
                    );
                }
            }
            // Record the name, so that the hub stays closed to anonymous clients even if only an
            // account's rules remain.
            Record::Rule(grantee, ..)
                if grantee != EVERYONE && !cache.has_or_had_account(grantee) =>
            {
                changes.names.entry(grantee.clone()).or_default();
            }
            _ => {}
        }
    }
    changes
}

/// Plans the changes to tokens, rules and bans. An import never undoes a logout, and never replaces
/// a deny rule with an allow rule.
fn plan_tokens_rules_and_bans(records: &[(i64, Record)], cache: &AclCache) -> Changes {
    let mut changes = Changes::default();
    for (at_ms, record) in records {
        match record {
            Record::Token(id, None) if cache.token(id).is_some() => {
                changes.tokens.insert(id.clone(), None);
            }
            Record::Token(id, Some(token)) => {
                let Some(account) = cache
                    .account(&token.account)
                    .filter(|owner| owner.serial == token.serial)
                else {
                    continue;
                };
                let logged_out =
                    token.logged_out || cache.token(id).is_some_and(|old| old.logged_out);
                let token = Token {
                    account: account.name.clone(),
                    logged_out,
                    ..token.clone()
                };
                changes.tokens.insert(id.clone(), Some(token));
            }
            Record::Rule(grantee, subject, access) => {
                let grantee_exists =
                    grantee == EVERYONE || account_created_before(cache, grantee, *at_ms).is_some();
                if grantee_exists
                    && (access.is_none() || cache.rule(grantee, subject) != Some(Access::None))
                {
                    changes
                        .rules
                        .insert((grantee.clone(), subject.clone()), *access);
                }
            }
            Record::Ban(target, None) if cache.ban(target).is_none() => {}
            Record::Ban(target, ban)
                if cache
                    .account(target)
                    .is_none_or(|owner| owner.created_ms < *at_ms) =>
            {
                changes.bans.insert(target.clone(), ban.clone());
            }
            _ => {}
        }
    }
    changes
}

fn import_token_uses_and_messages(
    sql: &mut dyn Sql,
    records: &[(i64, Record)],
    cache: &AclCache,
) -> Result<(), Error> {
    let mut uses = Vec::new();
    for (at_ms, record) in records {
        match record {
            Record::TokenUse(id) => uses.push((id.clone(), *at_ms)),
            Record::Message {
                account,
                id,
                message,
            } => {
                let Some(Account { serial, .. }) = account_created_before(cache, account, *at_ms)
                else {
                    continue;
                };
                let Some(queue) = inbox::open(sql, account, *serial)? else {
                    continue;
                };
                match message {
                    Some((sender, message)) => inbox::push(sql, queue, *sender, Some(id), message)?,
                    None => drop(queue::cancel(sql, queue, id)?),
                }
            }
            _ => {}
        }
    }
    acl::save_token_uses(sql, &uses)
}
