//! Builds the warnings and notifications about a change to access control: what it revokes, and
//! what keeps working.
//!
//! Shared resources, such as routes and monitors, keep working when their author loses access. The
//! report lists the secrets that the author knows, so that an admin can replace them.

use super::db::acl;
use super::revocation::Comparison;
use crate::paging::delivery::{DeliveryTable, Destination, RemovalNotice, SecurityNotice};
use crate::paging::monitors;
use crate::paging::oncall::policy::Recipient;
use hubbub_auth::records::{Account, Role, Token};
use hubbub_broker::{AccountId, Principal};
use hubbub_shared::encoding::text::{pluralize, shell_word};
use hubbub_shared::names::fold_case;
use hubbub_shared::protocol::access::Permission;
use hubbub_shared::protocol::feedback::WarningCode::{Coverage, Exposed, Remains, SideEffect};
use hubbub_shared::protocol::feedback::{Warning, WarningCode};
use hubbub_store::messages::channels;
use hubbub_store::{Error, Sql};

/// The maximum number of entries of one kind in a list.
const MAX_LISTED: usize = 50;

/// The warnings and notifications about one change.
#[derive(Default)]
pub(super) struct Report {
    /// The warnings for the change's author.
    pub warnings: Vec<Warning>,
    /// The first line of the message to the admins, such as `The account ann is banned.`
    pub headline: Option<String>,
    /// The clauses of a message to every admin.
    pub for_admins: Vec<Warning>,
    /// The messages to the affected accounts.
    pub notices: Vec<SecurityNotice>,
}

impl Report {
    /// Describes a change that has not been written yet.
    pub(super) fn new(sql: &mut dyn Sql, change: &Comparison<'_>) -> Result<Report, Error> {
        let changes = change.changes;
        let cache = &*change.before.cache();
        let mut report = Report::default();

        let mut keys = changes.accounts.keys().chain(changes.bans.keys());
        if let Some(account) = keys.find_map(|key| cache.account(key)) {
            report.add_account(sql, change, account)?;
        }
        for (id, new) in &changes.tokens {
            match (cache.token(id), new) {
                (None, Some(token)) => report.notices.extend(announce_token(change, id, token)),
                (Some(token), None) if changes.tokens.len() == 1 && changes.accounts.is_empty() => {
                    let added = added_by(sql, change, &token.account, Some(id))?;
                    report.warnings.extend(list(
                        Remains,
                        "what the token added keeps working",
                        added,
                    ));
                }
                _ => {}
            }
        }

        if changes.accounts.is_empty() {
            let devices = change
                .ended_contacts()
                .map(|device| Item::from(format!("the {}", device.describe())));
            let introduction = "these are not paged until somebody logs in there again";
            report
                .warnings
                .extend(list(SideEffect, introduction, devices.collect()));
        }

        if changes.affects_acl() && report.for_admins.is_empty() {
            let mut urls = Vec::new();
            let mut others = Vec::new();
            for monitor in monitors::db::owners(sql)? {
                let owner = &monitor.owner;
                // Members could otherwise flood the admins by leaving channels.
                let is_own =
                    owner.account().is_some() && owner.account() == change.author.account();
                if !is_own && change.loses(owner, &[Permission::Write], &monitor.channel) {
                    let items = if monitor.has_ping_url {
                        &mut urls
                    } else {
                        &mut others
                    };
                    items.push(describe_monitor(&monitor));
                }
            }
            let introduction = "somebody who has lost access to a channel still knows";
            report
                .for_admins
                .extend(list(Exposed, introduction, abbreviate(urls)));
            let introduction = "somebody who has lost access to its channels has added";
            report
                .for_admins
                .extend(list(Remains, introduction, abbreviate(others)));
        }
        if change.is_by_admin() {
            report.warnings.extend(report.for_admins.clone());
        }
        Ok(report)
    }

    /// Describes what happens to an existing account.
    fn add_account(
        &mut self,
        sql: &mut dyn Sql,
        change: &Comparison<'_>,
        account: &Account,
    ) -> Result<(), Error> {
        let Comparison { changes, table, .. } = change;
        let cache = &*change.before.cache();
        let name = &account.name;
        let key = &*fold_case(name);
        let has_new_password = changes.has_new_password(cache, key);
        if has_new_password {
            let clauses = describe_new_password(change, key);
            let by = by_other(change.author, &account.id());
            let headline = format!(
                "Your password was changed{by}. If you did not expect that, ask an admin to set a \
                 new one."
            );
            let text = to_message(Some(headline), &clauses);
            let account = account.id();
            self.notices.push(SecurityNotice { account, text });
            self.warnings.extend(clauses);
        }
        self.notices.extend(announce_second_factor(change, account));

        let is_deleted = matches!(changes.accounts.get(key), Some(None));
        let is_banned = matches!(changes.bans.get(key), Some(Some(_)));
        let event = match changes.accounts.get(key) {
            _ if is_deleted => Some("deleted"),
            _ if is_banned => Some("banned"),
            Some(Some(new)) if account.role == Role::Admin && new.role != Role::Admin => {
                Some("no longer an admin")
            }
            _ if has_new_password => None,
            _ => return Ok(()),
        };
        let added = added_by(sql, change, name, None)?;
        let kept = format!("what {name} added keeps working");
        let Some(event) = event else {
            self.warnings.extend(list(Remains, &kept, added));
            return Ok(());
        };

        self.headline = Some(format!("The account {name} is {event}."));
        let clauses = &mut self.for_admins;
        clauses.extend(list(Remains, &kept, added));
        if is_deleted {
            let owner = acl::channel_owner(&account.password_principal());
            let owned = channels::owned_by(sql, &owner)?.into_iter().map(Item::from);
            let owned = abbreviate(owned.collect());
            clauses.extend(list(SideEffect, "the admins now own the channels", owned));
            let skipping = format!("these skip {name} until you change them");
            clauses.extend(list(Coverage, &skipping, named_in(table, &account.id())));
        }
        if is_deleted || is_banned {
            self.add_ways_back(change, account);
        }
        Ok(())
    }

    /// Warns of the ways in which a deleted or banned person can get a new account.
    fn add_ways_back(&mut self, change: &Comparison<'_>, account: &Account) {
        let changes = change.changes;
        let name = &account.name;
        if account.oidc_id.is_some() && !changes.accounts.is_empty() {
            self.warnings.push(Exposed.saying(format!(
                "{name} can get a new account through single sign-on; only a ban of an existing \
                 account, or removal at the provider, keeps a person out"
            )));
        }
        if !account.can_log_in() {
            return;
        }
        let mut open = Vec::new();
        for (id, invitation) in change.before.cache().invitations() {
            if invitation.expires_at > change.now && !changes.invitations.contains_key(id) {
                open.push(Item::from(id.to_owned()));
            }
        }
        let introduction = format!("{name} can sign up again with the link of an open invitation");
        self.warnings
            .extend(list(Exposed, &introduction, abbreviate(open)));
    }
}

/// Returns a suffix such as ` by ann` for a change to `account`, or an empty string if `author` is
/// that account.
pub(crate) fn by_other(author: &Principal, account: &AccountId) -> String {
    if author.account() == Some(account) {
        String::new()
    } else {
        format!(" by {author}")
    }
}

/// Formats warnings as a message to a person, without their hints.
pub(super) fn to_message(headline: Option<String>, warnings: &[Warning]) -> String {
    let mut lines = Vec::from_iter(headline);
    for text in warnings.iter().map(|warning| &warning.message) {
        let mut chars = text.chars();
        let initial = chars.next().map(|it| it.to_ascii_uppercase());
        lines.push(initial.into_iter().chain(chars).collect());
    }
    lines.join("\n")
}

/// Returns the notification about a new token. Returns `None` for a session, and if nobody could
/// read it without that token.
fn announce_token(change: &Comparison<'_>, id: &str, token: &Token) -> Option<SecurityNotice> {
    let cache = change.before.cache();
    let account = cache.account(&token.account)?;
    let text = format!(
        "The {} was created for your account{}. If you did not expect that, delete it under \
         \"Tokens and access\", and change your password.",
        token.describe(id),
        by_other(change.author, &account.id())
    );
    let key = &*fold_case(&account.name);
    let is_reachable = account.can_log_in()
        || !change.table.contacts_of(key).is_empty()
        || account.role != Role::User && cache.tokens_of(key).next().is_some();
    let account = account.id();
    (is_reachable && !token.is_session()).then_some(SecurityNotice { account, text })
}

/// Returns the notification that the second factor of `account` is turned on or off, if it is.
fn announce_second_factor(change: &Comparison<'_>, account: &Account) -> Option<SecurityNotice> {
    let new = change.changes.accounts.get(&*fold_case(&account.name))?;
    let state = match (account.has_second_factor, new.as_ref()?.has_second_factor) {
        (false, true) => "on",
        (true, false) => "off",
        _ => return None,
    };
    let account = account.id();
    let text = format!(
        "Two-factor authentication was turned {state} for your account{}. If you did not expect \
         that, change your password and tell an admin.",
        by_other(change.author, &account)
    );
    Some(SecurityNotice { account, text })
}

/// Returns the notifications for the contact methods that end with an account, a password or a login.
pub(super) fn announce_removals(change: &Comparison<'_>) -> Vec<RemovalNotice> {
    let Comparison {
        changes,
        table,
        author,
        ..
    } = change;
    let mut notices = Vec::new();
    for contact in change.ended_contacts() {
        let key = contact.person().unwrap_or_default();
        let cause = if changes.has_new_password(&change.before.cache(), key) {
            " when its password was changed"
        } else if matches!(changes.accounts.get(key), Some(None)) {
            " when that was deleted"
        } else {
            " when the login there ended"
        };
        notices.push(RemovalNotice::new(table, contact, author, cause));
    }
    notices
}

/// Lists the account's devices, tokens and contact methods that a new password revokes, and those
/// that keep working.
fn describe_new_password(change: &Comparison<'_>, key: &str) -> Vec<Warning> {
    let Comparison { table, now, .. } = change;
    let cache = change.before.cache();
    let mut ended = Vec::new();
    let mut kept = Vec::new();
    for contact in table.destinations().filter(|it| it.person() == Some(key)) {
        let name = contact.describe();
        if contact.definition.is_device {
            ended.push(format!(
                "the {name}, which is not paged until you log in there again"
            ));
        } else if contact.ends_with_password() {
            ended.push(format!(
                "the {name}, which is not paged until you add it again"
            ));
        } else {
            let remedy = format!("hubbub contact delete {}", contact.id);
            kept.push(Item::new(format!("the {name}"), remedy));
        }
    }
    // An admin who takes an account back from a thief must know that the thief may have added it.
    if !change.author.has_account_name(key) && change.before.has_second_factor(key) {
        let remedy = format!("hubbub account 2fa off {key}");
        kept.push(Item::new("two-factor authentication".to_owned(), remedy));
    }
    let mut sessions = 0;
    let tokens = cache.tokens_of(key);
    for (id, token) in tokens.filter(|(_, token)| token.is_active(*now)) {
        let name = token.describe(id);
        if token.is_session() {
            sessions += 1;
        } else if token.is_write_only() {
            let remedy = format!("hubbub token delete {id}");
            kept.push(Item::new(format!("the write-only {name}"), remedy));
        } else {
            ended.push(format!("the {name}"));
        }
    }
    ended.extend((sessions > 0).then(|| pluralize(sessions, "login")));
    let invitations = change.changes.invitations.len();
    ended.extend((invitations > 0).then(|| pluralize(invitations, "invitation")));

    let ended = abbreviate(ended.into_iter().map(Item::from).collect());
    let ended = list(SideEffect, "the new password ends", ended);
    let kept = list(Remains, "these keep working", abbreviate(kept));
    ended.into_iter().chain(kept).collect()
}

/// Lists the tokens, ping URLs, destinations and ACL entries that the account `name` has created.
/// With `token`, lists only those created with that token. Without it, omits those that belong to
/// the account itself.
fn added_by(
    sql: &mut dyn Sql,
    change: &Comparison<'_>,
    name: &str,
    token: Option<&str>,
) -> Result<Vec<Item>, Error> {
    let cache = change.before.cache();
    let author = cache.account(name).map(acl::stored_owner);
    let is_listed = |by: &Principal, with: Option<&str>, owner: Option<&str>| match token {
        Some(_) => with == token,
        None => {
            Some(by) == author.as_ref()
                && owner.is_none_or(|owner| !owner.eq_ignore_ascii_case(name))
        }
    };

    let mut tokens = Vec::new();
    for (id, it) in cache.tokens().filter(|(_, it)| it.is_active(change.now)) {
        let by = it.issued_by.without_credential();
        if is_listed(&by, it.issued_by.token(), Some(&it.account)) {
            let account = &it.account;
            tokens.push(Item::new(
                format!("the {} of {account}", it.describe(id)),
                format!("hubbub token create {account} && hubbub token delete {id}"),
            ));
        }
    }
    let mut urls = Vec::new();
    for monitor in monitors::db::owners(sql)? {
        if is_listed(&monitor.owner, monitor.token.as_deref(), None) {
            urls.push(describe_monitor(&monitor));
        }
    }
    let mut targets = Vec::new();
    for destination in change.table.destinations() {
        let row = &destination.definition;
        if !row.is_device && is_listed(&row.author, row.token.as_deref(), destination.person()) {
            targets.push(describe_destination(destination));
        }
    }
    let entries = acl::authored_by(sql, name, token)?;
    let entries = entries
        .iter()
        .map(|entry| describe_entry(entry).into())
        .collect();
    Ok([tokens, urls, targets, entries]
        .into_iter()
        .flat_map(abbreviate)
        .collect())
}

/// Describes an entry of [`acl::authored_by`].
fn describe_entry(object: &str) -> String {
    match object.splitn(3, '/').collect::<Vec<_>>()[..] {
        ["rule", grantee, subject] => format!("the rule for {grantee} on {subject}"),
        ["account", name] => format!("the account {name}"),
        ["change", name] => format!("the new role or password of {name}"),
        ["ban", target] => format!("the ban of {target}"),
        _ => object.to_owned(),
    }
}

fn describe_monitor(monitor: &monitors::db::MonitorOwner) -> Item {
    let channel = &monitor.channel;
    let (name, action) = if monitor.has_ping_url {
        ("ping URL", "regenerate")
    } else {
        ("monitor", "delete")
    };
    Item::new(
        format!("the {name} of {channel}"),
        format!("hubbub monitor {action} {}", shell_word(channel)),
    )
}

fn describe_destination(destination: &Destination) -> Item {
    let id = destination.id;
    let name = destination.describe();
    match (destination.person(), destination.source()) {
        (Some(person), _) => Item::new(
            format!("the {name} of {person}"),
            format!("hubbub contact delete {id}"),
        ),
        (_, Some(_)) => Item::new(format!("the {name}"), format!("hubbub route delete {id}")),
        _ => format!("the {name} in an escalation policy").into(),
    }
}

/// Returns the policies and rotations that name an account, such as `the rotation ops`.
fn named_in(table: &DeliveryTable, account: &AccountId) -> Vec<Item> {
    let recipient = Recipient::Person(account.clone());
    let policies = table
        .policies
        .iter()
        .filter(|policy| policy.recipients().any(|it| *it == recipient));
    let rotations = table
        .rotations
        .values()
        .filter(|rotation| rotation.schedule().0.people.contains(account));
    (policies.map(|policy| format!("the policy {}", policy.name)))
        .chain(rotations.map(|rotation| format!("the rotation {}", rotation.name)))
        .map(Item::from)
        .collect()
}

/// An entry of a list in a warning.
struct Item {
    description: String,
    /// The command that replaces or deletes it.
    remedy: Option<String>,
}

impl Item {
    fn new(description: String, remedy: String) -> Item {
        Item {
            description,
            remedy: Some(remedy),
        }
    }
}

impl From<String> for Item {
    fn from(description: String) -> Item {
        Item {
            description,
            remedy: None,
        }
    }
}

/// Returns a warning with `introduction` and a line for each of the `items`, unless there are none.
fn list(code: WarningCode, introduction: &str, items: Vec<Item>) -> Option<Warning> {
    if items.is_empty() {
        return None;
    }
    let mut message = format!("{introduction}:");
    let mut remedies = String::new();
    for Item {
        description,
        remedy,
    } in items
    {
        message += &format!("\n- {description}");
        remedies.extend(remedy.map(|command| format!("\n  {command}")));
    }
    let mut warning = code.saying(message);
    warning.hint = (!remedies.is_empty()).then(|| format!("to replace or delete them:{remedies}"));
    Some(warning)
}

/// Replaces the entries beyond [`MAX_LISTED`] with their number.
pub(super) fn abbreviate<T: From<String>>(mut entries: Vec<T>) -> Vec<T> {
    if entries.len() > MAX_LISTED {
        let omitted = entries.split_off(MAX_LISTED).len();
        entries.push(format!("and {omitted} more").into());
    }
    entries
}
