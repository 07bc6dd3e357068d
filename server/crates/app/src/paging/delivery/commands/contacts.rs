//! The `contact`, `contacts` and `pushkey` commands.

use super::targets;
use crate::accounts::by_other;
use crate::context::{OwnedCall, Result, SqlResult, validate_short_text};
use crate::paging::change::{Draft, change, describe_update, to_json};
use crate::paging::delivery::db::destinations::{self, Definition, DestinationId};
use crate::paging::delivery::{DeliveryTable, Destination, Purpose, SecurityNotice, SigningKeys};
use crate::paging::{arguments, lists};
use hubbub_auth::{digest, random_secret};
use hubbub_broker::Principal;
use hubbub_net::rt;
use hubbub_notify::{OutboundKind, Target};
use hubbub_shared::clock;
use hubbub_shared::names::direct::PRIVATE_TOPIC_PREFIX;
use hubbub_shared::names::fold_case;
use hubbub_shared::protocol::delivery::{Conditions, PushKeyReply, TargetState};
use hubbub_shared::protocol::error::{Code, DenialReason, LOGIN_ADVICE, ProtocolError};
use hubbub_shared::protocol::feedback::{Feedback, WarningCode};
use hubbub_shared::protocol::limits::{
    MAX_ADDRESS_CODES_PER_HOUR, MAX_CONTACT_TESTS_PER_HOUR, MAX_CONTACTS_PER_PERSON,
    MAX_FIRST_PAGE_DELAY, MAX_NEW_CONTACTS_PER_DAY, MAX_PHONES_PER_PERSON,
    MAX_VERIFICATION_ATTEMPTS, MAX_VERIFICATION_CODES_PER_HOUR, VERIFICATION_CODE_TTL,
};
use hubbub_shared::protocol::oncall::{ContactInfo, ContactReply, ContactsReply};
use hubbub_shared::protocol::reply::{Done, Reply};
use hubbub_shared::protocol::spec::{ContactSpec, Priority, Seconds, Spec};
use hubbub_shared::zone::ClientZone;
use hubbub_store::Sql;
use std::sync::Arc;
use std::time::Duration;

pub(crate) async fn contact(call: Arc<OwnedCall>) -> Result<Reply> {
    require_account(&call)?;
    let command = &call.command();
    let action = command.choice("action", &["add", "verify", "delete", "test", "retry"])?;
    let is_dry_run = arguments::dry_run(command, action == Some("delete"))?;
    let table = call.server.delivery.table();
    let reply = match action {
        Some("add") => {
            let changed = change(&call, false, add).await?;
            let mut reply = Box::new(changed.value);
            reply.feedback.warn(changed.warnings);
            if reply.created && reply.contact.status.state == TargetState::Unverified {
                let contact = changed.table.get(reply.contact.id as DestinationId);
                let contact = contact.ok_or_else(no_such_contact)?.clone();
                let sent = call.in_background(send_code(&call, &contact)).await;
                reply.code_sent = sent.is_ok();
                let failure = sent
                    .err()
                    .map(|error| WarningCode::NoEffect.saying(error.message));
                reply.feedback.warn(failure);
            }
            Reply::Contact(reply)
        }
        Some("verify") => {
            let contact = find(&call, &table)?.ok_or_else(no_such_contact)?;
            let mut reply = match change(&call, false, verify).await?.value {
                Verification::Done(reply) => reply,
                Verification::WrongCode(problem) => {
                    return Err(ProtocolError::bad_argument(problem));
                }
            };
            if reply.contact.status.state == TargetState::Unverified {
                call.in_background(send_code(&call, &contact)).await?;
                reply.code_sent = true;
            }
            Reply::Contact(reply)
        }
        Some("delete") => change(&call, is_dry_run, delete).await?.into_reply(),
        Some("test") => test(&call, &table).await?,
        _ => targets::retry(&call, &*find(&call, &table)?.ok_or_else(no_such_contact)?).await?,
    };
    Ok(reply)
}

/// Lists the caller's contact methods. An admin sees everybody's.
pub(crate) async fn contacts(call: Arc<OwnedCall>) -> Result<Reply> {
    require_account(&call)?;
    let mut only = None;
    if !call.is_admin() || call.command().has("person") {
        only = Some(person(&call)?.0);
    }

    let max_bytes = lists::max_bytes(&call.caller)?;
    let read = call.query(move |sql, call| {
        let delivery = &call.server.delivery;
        let table = delivery.current_table(sql)?;
        let is_listed = |name: &str| only.as_deref().is_none_or(|only| only == name);
        let all = table.destinations();
        let listed = all.filter(|it| it.person().is_some_and(is_listed));
        let ids: Vec<_> = listed.map(|it| it.id).take(lists::READ_ROWS).collect();

        let mut contacts = describe(sql, &table, &ids)?;
        contacts.sort_by(|a, b| (&a.person, a.after_s).cmp(&(&b.person, b.after_s)));
        let available = delivery.sender.self_service_kinds(&table.providers);
        Ok(ContactsReply {
            truncated: lists::truncate(&mut contacts, max_bytes),
            contacts,
            available: available.into_iter().map(Into::into).collect(),
        })
    });
    read.await.map(Reply::Contacts)
}

/// Returns the hub's VAPID public key, and generates it on first use.
pub(crate) async fn push_key(call: Arc<OwnedCall>) -> Result<Reply> {
    let cache = &call.server.delivery;
    if cache.table().vapid_key.is_none() {
        let keys = rt::unblock(SigningKeys::generate).await;
        let store = call.transact(move |sql, call| {
            let sql = call.lock_hub(sql)?;
            keys.store(sql)
        });
        store.await?;
        cache.refresh().await?;
    }
    let key = cache.table().vapid_key.as_ref().map(|key| key.public_key());
    let key =
        key.ok_or_else(|| ProtocolError::new(Code::Internal, "the stored push key is corrupt"))?;
    Ok(Reply::PushKey(PushKeyReply { key }))
}

/// Checks that the caller has logged in.
pub(crate) fn require_account(call: &OwnedCall) -> Result<()> {
    if *call.caller.principal() == Principal::Anonymous {
        let message = format!("this needs an account; {LOGIN_ADVICE}");
        return Err(ProtocolError::denied(DenialReason::LoginRequired, message));
    }
    Ok(())
}

/// Returns the case-folded name and the serial number of the account that a command is about.
fn person(call: &OwnedCall) -> Result<(Box<str>, u64)> {
    let account = match call.command().text("person")? {
        Some(name) if !call.is_own_account(&name) => {
            call.require_admin("managing the contact methods of others")?;
            Some(arguments::account(call, &name)?)
        }
        _ => call.caller.principal().account().cloned(),
    };
    let account = account.ok_or_else(|| {
        ProtocolError::bad_argument("the operator has no contact methods; name the person")
    })?;
    Ok((fold_case(&account.name), account.serial))
}

/// Returns the contact method that a command names by its id or its target, if the caller may
/// manage it.
fn find(call: &OwnedCall, table: &DeliveryTable) -> Result<Option<Arc<Destination>>> {
    if let Some(id) = arguments::id(&call.command(), "target") {
        let named = call.command().text("person")?;
        let contact = table.get(id as DestinationId);
        let Some(name) = contact.and_then(|it| it.person()) else {
            return Ok(None);
        };
        let may_manage = call.is_admin() || call.is_own_account(name);
        if !may_manage || named.is_some_and(|named| !named.eq_ignore_ascii_case(name)) {
            return Ok(None);
        }
        return Ok(contact.cloned());
    }
    let (person, _) = person(call)?;
    let text = call.command().required("target")?.into_owned();
    if ntfy_options(&text).is_some() {
        let mut contacts = table.contacts_of(&person).iter();
        return Ok(contacts
            .find(|it| it.target.private_topic().is_some())
            .cloned());
    }
    let fingerprint = targets::parse(&text)?.fingerprint();
    let mut all = table.destinations();
    Ok(all
        .find(|it| it.person() == Some(&person) && it.definition.fingerprint == fingerprint)
        .cloned())
}

/// If a target stands for the person's private topic, returns what follows the topic's name in its
/// stored form: nothing for `ntfy`, and `:ios[:URL]` for `ntfy-ios[:URL]`.
fn ntfy_options(target: &str) -> Option<String> {
    let (scheme, url) = target.split_at(target.find(':').unwrap_or(target.len()));
    match scheme.to_ascii_lowercase().as_str() {
        "ntfy" if url.is_empty() => Some(String::new()),
        "ntfy-ios" => Some(format!(":ios{url}")),
        _ => None,
    }
}

/// Returns the stored form of a private topic with these [`ntfy_options`], and its target. Fails
/// unless the caller may add it.
fn topic_target(call: &OwnedCall, topic: &str, options: &str) -> Result<(String, Target)> {
    if options.starts_with(":ios:") {
        call.require_admin("choosing the server that wakes the ntfy app")?;
    }
    let text = format!("ntfy:{topic}{options}");
    let target = Target::parse(&text).map_err(|error| ProtocolError::bad_argument(error.0))?;
    targets::check(call, &target)?;
    Ok((text, target))
}

fn no_such_contact() -> ProtocolError {
    ProtocolError::bad_argument("no such contact method")
}

fn describe(
    sql: &mut dyn Sql,
    table: &DeliveryTable,
    ids: &[DestinationId],
) -> SqlResult<Vec<ContactInfo>> {
    let contacts = destinations::load(sql, ids)?;
    let job_counts = destinations::count_jobs_of_each(sql, &contacts)?;
    let mut rows = Vec::new();
    for stored in contacts {
        let Some(contact) = table.get(stored.id) else {
            continue;
        };
        let Purpose::ContactMethod { person, is_own, .. } = &contact.purpose else {
            continue;
        };
        let author = lists::owner_name(&stored.definition.author);
        rows.push(ContactInfo {
            id: contact.id as u64,
            person: person.to_string(),
            kind: contact.target.kind().to_owned(),
            target: contact.target.masked(),
            added_by: (!is_own).then(|| author.unwrap_or_else(|| Principal::Operator.to_string())),
            after_s: stored.definition.after_s,
            conditions: contact.filter.conditions(),
            spec: spec(contact),
            status: targets::status(sql, table, &stored, &job_counts)?,
            created_at: stored.created_at,
            label: stored.definition.label,
        });
    }
    Ok(rows)
}

fn spec(contact: &Destination) -> ContactSpec {
    let Conditions {
        priority,
        hours,
        tz,
    } = contact.filter.conditions();
    let after_s = contact.definition.after_s;
    ContactSpec {
        label: contact.definition.label.clone(),
        after: (after_s > 0).then_some(Seconds(after_s)),
        priority: priority.map(Priority),
        hours,
        tz,
    }
}

/// Returns a reply whose summary names a contact method, and says whether it is verified.
fn reply(draft: &mut Draft<'_>, id: DestinationId) -> SqlResult<ContactReply> {
    let contact = describe(draft.sql, &draft.table, &[id])?.pop();
    let contact = contact.ok_or_else(no_such_contact)?;
    let state = match contact.status.state {
        TargetState::Unverified => ", not verified",
        // Nobody confirms a private topic.
        _ if contact.kind == "ntfy" => "",
        _ => ", verified",
    };
    let ContactInfo { person, target, .. } = &contact;
    Ok(ContactReply {
        feedback: Feedback::new(format!("contact method {id} of {person}: {target}{state}")),
        contact,
        created: false,
        code_sent: false,
        secret: None,
        topic_url: None,
    })
}

/// Adds a contact method, or changes the options that the command gives.
fn add(draft: &mut Draft<'_>) -> SqlResult<ContactReply> {
    let call = draft.call;
    let command = &call.command();
    let old = find(call, &draft.table)?;
    let mut definition = match &old {
        Some(old) => old.definition.clone(),
        None if arguments::id(command, "target").is_some() => return Err(no_such_contact().into()),
        None => define(draft)?,
    };
    let person = definition.person.clone().unwrap_or_default();

    let old_spec = old.as_deref().map(spec).unwrap_or_default();
    let ContactSpec {
        label,
        after,
        priority,
        hours,
        tz,
    } = old_spec.clone().patched(command)?;
    // An admin means the person's day, if the hub knows where they live.
    let zone = match draft.table.zone_of(&person) {
        Some(zone) if !call.is_own_account(&person) => ClientZone::new(Some(zone.name())),
        _ => call.caller.zone.clone(),
    };
    definition.conditions = to_json(&arguments::filter(command, priority, hours, tz, &zone)?);
    let delays = Duration::ZERO..=MAX_FIRST_PAGE_DELAY;
    definition.after_s = arguments::seconds_within("after", after, delays)?.unwrap_or(0);
    let label = validate_short_text(&label.unwrap_or_default(), "a label")?;
    definition.label = Some(label).filter(|label| !label.is_empty());
    // An admin vouches for an address by adding it for somebody else, but not by editing it.
    let is_edit = old.is_some()
        && (arguments::id(command, "target").is_some()
            || ContactSpec::KEYS
                .iter()
                .any(|key| command.has(key.argument)));
    definition.is_verified |= !is_edit && call.is_admin() && !call.is_own_account(&person);
    definition.is_ended = false;

    if definition.is_device && arguments::id(command, "target").is_none() {
        definition.target = command.required("target")?.into_owned();
        definition.token = call.caller.principal().token().map(str::to_owned);
        // A browser that somebody else has logged in to must not receive the previous person's
        // messages.
        let all = draft.table.destinations();
        let same = all.filter(|it| it.definition.fingerprint == definition.fingerprint);
        for other in Vec::from_iter(same.filter(|it| it.person() != Some(&person)).cloned()) {
            draft.delete_destination(&other)?;
        }
    }
    // Somebody who also gets an iPhone keeps their topic.
    if let Some(topic) = old.as_ref().and_then(|old| old.target.private_topic())
        && let Some(options) = ntfy_options(&command.required("target")?)
        && !options.is_empty()
    {
        definition.target = topic_target(call, topic, &options)?.0;
    }
    let id = draft.put_destination(old.as_ref().map(|old| old.id), definition)?;
    if old.is_none() {
        announce(draft, id, &person)?;
    }

    // Showing an existing topic would give a stolen session, or an admin, access that nobody is told of.
    let mut topic_url = None;
    if old.is_none()
        && let Some(topic) = draft.table.get(id).and_then(|it| it.target.private_topic())
    {
        topic_url = Some(format!("{}/{topic}", call.server.delivery.sender.hub_url()));
    }
    let mut reply = ContactReply {
        created: old.is_none(),
        topic_url,
        secret: draft.new_secrets.pop().map(|(_, secret)| secret),
        ..reply(draft, id)?
    };
    let verb = if reply.created { "added" } else { "updated" };
    let mut clauses = vec![format!("{verb} {}", reply.feedback.summary)];
    clauses.extend(describe_update(&old_spec, &reply.contact.spec, command));
    reply.feedback.summary = clauses.join("; ");
    Ok(reply)
}

/// Notifies `person` of a new contact method, through their conversation and their other contact methods.
fn announce(draft: &mut Draft<'_>, id: DestinationId, person: &str) -> SqlResult<()> {
    let account = arguments::account(draft.call, person)?;
    let contact = draft.table.get(id).ok_or_else(no_such_contact)?;
    let text = format!(
        "The {} was added to your account{}, and can receive your messages. If you did not expect \
         that, delete it under \"How I am reached\", and change your password.",
        contact.describe(),
        by_other(draft.call.caller.principal(), &account)
    );
    SecurityNotice { account, text }.send(
        draft.sql,
        &draft.table,
        Some(contact),
        &mut draft.wakeups,
    )
}

/// Checks that the caller may add the command's target, and returns its definition.
fn define(draft: &mut Draft<'_>) -> SqlResult<Definition> {
    let call = draft.call;
    let (person, serial) = person(call)?;
    let text = call.command().required("target")?.into_owned();
    let (text, target) = if let Some(options) = ntfy_options(&text) {
        let topic = format!("{PRIVATE_TOPIC_PREFIX}{}", random_secret()?);
        topic_target(call, &topic, &options)?
    } else {
        let target = targets::parse(&text)?;
        (text, target)
    };
    if !target.is_self_service() && !call.is_admin() {
        let message = "this contact method does not use one of the hub's providers; ask an admin to \
             add it for you";
        return Err(ProtocolError::new(Code::NotAllowed, message).into());
    }
    targets::check(call, &target)?;

    if !destinations::account_exists(draft.sql, &person, serial)? {
        return Err(arguments::no_such_account(&person).into());
    }
    if destinations::contacts_of(draft.sql, &person)?.len() >= MAX_CONTACTS_PER_PERSON {
        let message = format!(
            "a person may have at most {MAX_CONTACTS_PER_PERSON} contact methods; delete some first"
        );
        return Err(ProtocolError::new(Code::TooMany, message).into());
    }
    let is_alike =
        |it: &&Arc<Destination>| it.person() == Some(&person) && it.target.kind() == target.kind();
    if target.is_paid()
        && draft.table.destinations().filter(is_alike).count() >= MAX_PHONES_PER_PERSON
    {
        let message = format!(
            "a person may have at most {MAX_PHONES_PER_PERSON} contact methods of the type {}; delete one first",
            target.kind()
        );
        return Err(ProtocolError::new(Code::TooMany, message).into());
    }
    draft.reserve(1)?;
    charge_new_contact(call, &person)?;
    Ok(Definition {
        person: Some(person.into()),
        is_device: target.is_device(),
        is_verified: target.provider().is_none(),
        ..draft.define(&text, &target)
    })
}

/// Fails with `too-many` once a non-admin has added [`MAX_NEW_CONTACTS_PER_DAY`]. A new password
/// starts a new count, so that a thief cannot use it up for the owner.
fn charge_new_contact(call: &OwnedCall, person: &str) -> Result<()> {
    let principal = call.server.access.cache().password_principal(person);
    let key = principal.unwrap_or_default().to_json();
    if call.is_admin()
        || call
            .server
            .paging
            .new_contact_quota
            .consume(&key, 1, clock::now())
    {
        return Ok(());
    }
    let message = format!(
        "an account may add at most {MAX_NEW_CONTACTS_PER_DAY} contact methods per day; ask an admin"
    );
    Err(ProtocolError::new(Code::TooMany, message))
}

/// Sends a new verification code to a contact method.
///
/// # Errors
/// `rate-limited`, or `bad-argument` if the target does not accept the message.
async fn send_code(call: &Arc<OwnedCall>, contact: &Arc<Destination>) -> Result<()> {
    let id = contact.id;
    let account = call.caller.principal().namespace();
    let address = &contact.definition.fingerprint;
    let server = &call.server;
    let now = clock::now();
    if !server.paging.verification_quota.consume(&account, 1, now)
        || !server
            .paging
            .address_verification_quota
            .consume(address, 1, now)
    {
        let message = format!(
            "an account gets at most {MAX_VERIFICATION_CODES_PER_HOUR} codes per hour, and an address \
             {MAX_ADDRESS_CODES_PER_HOUR}; ask for one later"
        );
        return Err(ProtocolError::new(Code::RateLimited, message));
    }

    let random = u128::from_str_radix(&digest(&[&random_secret()?]), 16).unwrap_or_default();
    let code = format!("{:06}", random % 1_000_000);
    let stored = code.clone();
    let store = call.transact(move |sql, call| {
        let sql = call.lock_hub(sql)?;
        destinations::set_code(sql, id, &stored, VERIFICATION_CODE_TTL)
    });
    store.await?;

    let person = contact.person().unwrap_or_default();
    let text = format!(
        "Enter the code {code} in Hubbub to get the notifications of the account {person} here. If \
         that is not you, ignore this message."
    );
    let kind = OutboundKind::Verification {
        contact: id as u64,
        code: code.clone(),
    };
    let results = targets::send_now(call, vec![contact.clone()], kind, &text).await?;
    match results
        .into_iter()
        .find(|test| !test.result.accepted && !test.is_inconclusive)
    {
        Some(failure) => Err(ProtocolError::bad_argument(format!(
            "the code could not be sent: {}; check the address, or ask for a new code",
            failure.result.response
        ))),
        None => Ok(()),
    }
}

/// The output of [`verify`].
enum Verification {
    Done(Box<ContactReply>),
    /// Holds the error message. This is not a refusal, which would roll back the count of attempts.
    WrongCode(String),
}

/// Checks the command's code, if it has one, and counts the attempt.
fn verify(draft: &mut Draft<'_>) -> SqlResult<Verification> {
    let contact = find(draft.call, &draft.table)?.ok_or_else(no_such_contact)?;
    let id = contact.id;
    if let Some(entered) = draft.call.command().text("code")?
        && !contact.definition.is_verified
    {
        let Some(code) = destinations::attempt_code(draft.sql, id, MAX_VERIFICATION_ATTEMPTS)?
        else {
            return Ok(Verification::WrongCode(
                "the code has expired or had too many attempts; ask for a new one".to_owned(),
            ));
        };
        if code != entered.replace(' ', "") {
            let message = "that is not the latest code; enter its six digits";
            return Ok(Verification::WrongCode(message.to_owned()));
        }
        let mut definition = contact.definition.clone();
        definition.is_verified = true;
        draft.put_destination(Some(id), definition)?;
    }
    Ok(Verification::Done(Box::new(reply(draft, id)?)))
}

fn delete(draft: &mut Draft<'_>) -> SqlResult<Done> {
    let Some(contact) = find(draft.call, &draft.table)? else {
        return Ok(lists::nothing_deleted(no_such_contact()));
    };
    let account = arguments::account(draft.call, contact.person().unwrap_or_default())?;
    draft.delete_contact(&contact, &by_other(draft.call.caller.principal(), &account))?;
    Ok(draft.deleted(&contact.to_string()))
}

/// Tests one verified contact method, or all of a person's.
async fn test(call: &Arc<OwnedCall>, table: &DeliveryTable) -> Result<Reply> {
    let mut contacts = if call.command().has("target") {
        vec![find(call, table)?.ok_or_else(no_such_contact)?]
    } else {
        table.contacts_of(&person(call)?.0).to_vec()
    };
    contacts.retain(|contact| contact.definition.is_verified);
    if contacts.is_empty() {
        let message = "there is no verified contact method to test; add one, and verify it";
        return Err(ProtocolError::bad_argument(message));
    }

    let account = call.caller.principal().namespace();
    let quota = &call.server.paging.contact_test_quota;
    if !call.is_admin() && !quota.consume(&account, 1, clock::now()) {
        let message = format!("an account may run {MAX_CONTACT_TESTS_PER_HOUR} tests per hour");
        return Err(ProtocolError::new(Code::RateLimited, message));
    }
    targets::test(call, contacts).await
}
