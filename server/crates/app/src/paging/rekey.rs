//! The `rekey` command, which is the remedy for a leaked backup.
//!
//! It replaces the keys that the hub has generated for itself. A secret that another system holds
//! too is only listed, because replacing it here would stop alerts until that system has it.

use super::change::{Draft, change};
use super::delivery::db::destinations;
use super::delivery::{Destination, Purpose, SecurityNotice};
use super::oncall::calendar;
use super::{arguments, monitors};
use crate::context::{OwnedCall, Result, SqlResult};

use hubbub_auth::random_secret;
use hubbub_cluster::discovery::db::peers;
use hubbub_shared::encoding::text::pluralize;
use hubbub_shared::protocol::feedback::Feedback;
use hubbub_shared::protocol::reply::Reply;
use hubbub_shared::protocol::security::RekeyReply;
use hubbub_store::count_fitting;
use std::collections::BTreeSet;
use std::sync::Arc;

pub(crate) async fn rekey(call: Arc<OwnedCall>) -> Result<Reply> {
    let is_dry_run = arguments::dry_run(&call.command(), true)?;
    let invitations = call.server.access.cache().invitations().count();
    if !is_dry_run && invitations > 0 {
        let commit = call.change_acl(|_, cache, changes| {
            let ids = cache.invitations().map(|(id, _)| (id.to_owned(), None));
            changes.invitations.extend(ids);
            Ok(())
        });
        commit.await?;
    }

    let changed = change(&call, is_dry_run, replace_keys).await?;
    let mut reply = changed.value;
    reply.feedback.warn(changed.warnings);
    if invitations > 0 {
        let links = pluralize(invitations, "invitation link");
        reply.effects.push(format!("The hub revokes {links}."));
    }
    let sizes = reply.replace_by_hand.iter().map(String::len);
    let fitting = count_fitting(sizes, usize::MAX, call.client.outbox.reply_capacity() / 2);
    reply.truncated = fitting < reply.replace_by_hand.len();
    reply.replace_by_hand.truncate(fitting);
    Ok(Reply::Rekey(reply))
}

fn replace_keys(draft: &mut Draft<'_>) -> SqlResult<RekeyReply> {
    let mut effects = vec![
        "The links and key presses that acknowledge the pages sent so far stop working. New \
         pages get new links."
            .to_owned(),
        "The servers of a cluster switch to a new secret, without interruption.".to_owned(),
    ];
    let mut replace_by_hand = shared_secrets(draft)?;

    // A browser's subscription is bound to the hub's key for Web Push.
    let all = draft.table.destinations();
    let devices = Vec::from_iter(all.filter(|it| it.definition.is_device).cloned());
    if !devices.is_empty() {
        let people = BTreeSet::from_iter(devices.iter().filter_map(|it| it.person()));
        effects.push(format!(
            "The browsers and installed web apps of {} are told that they get no more \
             notifications. They must open the web client again.",
            Vec::from_iter(people).join(", ")
        ));
    }
    for device in &devices {
        draft.delete_contact(device, " when the hub's keys were replaced")?;
    }

    let subscribers = calendar::db::accounts(draft.sql)?;
    if !subscribers.is_empty() {
        effects.push(format!(
            "The calendar URLs of {} stop working. They are told to get new ones.",
            subscribers.join(", ")
        ));
    }
    let certificates = hubbub_acme::db::issued(draft.sql)?;
    if !certificates.is_empty() {
        effects.push("The hub orders a new TLS certificate, without interruption.".to_owned());
        replace_by_hand.push(
            "the old TLS certificate, which is valid until it expires (revoke it at its authority)"
                .to_owned(),
        );
    }

    if !draft.is_dry_run {
        destinations::delete_signing_keys(draft.sql)?;
        draft.keys.store(draft.sql)?;
        peers::rotate_secret(draft.sql, &(random_secret()? + &random_secret()?))?;
        for account in &subscribers {
            revoke_calendar(draft, account)?;
        }
        for name in &certificates {
            hubbub_acme::db::replace_keys(draft.sql, name)?;
        }
    }
    draft.audit("keys".to_owned(), "replaced".to_owned());
    let summary = if draft.is_dry_run {
        "preview, not saved: if you replace the hub's keys"
    } else {
        "replaced the hub's keys"
    };
    Ok(RekeyReply {
        replaced: !draft.is_dry_run,
        effects,
        replace_by_hand,
        truncated: false,
        feedback: Feedback::new(summary),
    })
}

/// A calendar app goes on showing the last shifts that it has fetched, so the person is told.
fn revoke_calendar(draft: &mut Draft<'_>, person: &str) -> SqlResult<()> {
    calendar::db::delete(draft.sql, person)?;
    let notice = SecurityNotice {
        account: arguments::account(draft.call, person)?,
        text: "The hub's keys were replaced, so the URL of your on-call calendar has stopped working. \
               Get a new one under \"On call\", and subscribe to it again."
            .to_owned(),
    };
    notice.send(draft.sql, &draft.table, None, &mut draft.wakeups)
}

/// Describes the secrets in a backup that another system or a person holds too.
fn shared_secrets(draft: &mut Draft<'_>) -> SqlResult<Vec<String>> {
    let server = &draft.call.server;
    let mut secrets = Vec::new();
    if server.needs_setup() {
        secrets.push("the set-up link (use it now, or restart all servers)".to_owned());
    }
    for kind in BTreeSet::from_iter(draft.table.providers.0.keys()) {
        secrets.push(format!(
            "the credentials of the provider {kind} (get new ones there, then hubbub provider set {kind})"
        ));
    }
    let cache = server.access.cache();
    if cache.accounts().any(|account| account.password.is_some()) {
        secrets.push(
            "weak passwords, which can be guessed from their hashes (ask people to change theirs)"
                .to_owned(),
        );
    }
    for account in cache.accounts().filter(|it| it.has_second_factor) {
        secrets.push(format!(
            "the two-factor key of {0} ({0} turns two-factor authentication off and on)",
            account.name
        ));
    }
    drop(cache);
    let destinations = draft.table.destinations();
    secrets.extend(destinations.filter_map(|it| describe_secret_target(it)));
    for monitor in monitors::db::with_criteria(draft.sql)? {
        let probe = monitor.source.probe();
        if probe.is_some_and(|probe| !probe.header_names().is_empty()) {
            secrets.push(format!("the headers of the probe {}", monitor.channel));
        }
    }
    let owners = monitors::db::owners(draft.sql)?.into_iter();
    for channel in owners.filter(|it| it.has_ping_url).map(|it| it.channel) {
        secrets.push(format!(
            "the ping URL of {channel} (hubbub monitor regenerate {channel})"
        ));
    }
    Ok(secrets)
}

/// Returns `None` for a device, and for an address that is useless without the hub's provider.
fn describe_secret_target(destination: &Destination) -> Option<String> {
    if destination.definition.is_device || destination.target.provider().is_some() {
        return None;
    }
    let id = destination.id;
    let name = destination.describe();
    Some(match &destination.purpose {
        Purpose::Route(_) => {
            format!("the {name} (hubbub route delete {id}, then add it with new secrets)")
        }
        Purpose::ContactMethod { person, .. } => {
            format!("the {name} of {person} (hubbub contact delete {id}, then add a new one)")
        }
        Purpose::PolicyTarget => {
            format!("the {name} in an escalation policy (hubbub policy set, with a new one)")
        }
    })
}
