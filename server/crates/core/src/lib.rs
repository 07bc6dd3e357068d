//! The commands of the hub, shared by all protocols.
//!
//! Each command is a function that parses its arguments, authorizes the caller and calls into the
//! hub. [`run`] first checks the permissions that the command table declares. Publishes do not go
//! through [`run`]; they are authorized by [`Server::authorize_publish`] in the `publish` module.

mod auth;
mod broker_compat;
mod channels;
mod clients;
mod context;
mod conversations;
mod database_watcher;
mod groups;
mod history;
mod mqtt;
mod paging;
mod people;
mod publish;
mod replay;
mod schedules;
mod search;
mod server;
mod services;
mod tasks;
pub mod translate;

pub use auth::login::PendingLogin;
pub use broker_compat::PublishBatch;
pub use channels::check_channel_count;
pub use channels::metadata::ChannelUpdate;
pub use context::RetainedChannels;
pub use context::suspended::CommandSlot;
pub use context::task::{BlockingTask, ClientTask};
pub use context::{
    Call, Caller, Continuation, InvitationDefaults, Outcome, RequestContext, Result, Server,
    ServerConfig, reply_done, run_bulk_read, spawn_then, validate_short_text,
};
pub use database_watcher::watch_database;
pub use groups::create::group_definition;
pub use groups::dead_letters::{DeadLetterQuotas, StageOutcome};
pub use history::reader::check_database;
pub use paging::links::{LinkedAlert, acknowledge_link};
pub use paging::pings::publish_ping;
pub use people::invitations::parse_channels;
pub use publish::effects::EffectContext;
pub use publish::submission::PublishAck;
pub use publish::{Messages, PublishFuture, PublishGrant, publish_one};
pub use replay::latest::replay_latest;
pub use replay::{ReplayMode, ReplayStart, replay};
pub use schedules::{
    DueTime, cancel_notification, list_scheduled, parse_due, schedule_notification,
};
pub use server::DEFAULT_DRAIN_TIMEOUT;
pub use tasks::Tasks;

pub use hubbub_paging::delivery::metrics::register as register_delivery_metrics;
pub use hubbub_services::NewRequest;

use hubbub_auth::Visibility;
use hubbub_shared::Op;
use hubbub_shared::protocol::access::{Permission, SubjectKind};
use hubbub_shared::protocol::command::{ArgKind, Command, RequiredAccess, Value};
use hubbub_shared::protocol::error::{Code, ProtocolError};

/// Authorizes and runs a command.
///
/// Protocols handle connection-level commands (`hello`, `quiet`, `close`) themselves, and publish
/// with [`Server::publish`].
pub fn run(call: Call<'_>) -> Result<Outcome> {
    let spec = call.command.spec;
    check_permissions(&call)?;
    check_quotas(&call)?;
    if needs_shared_database(spec.op) {
        call.server.require_shared_database()?;
    }

    let operation: fn(Call<'_>) -> Result<Outcome> = match spec.op {
        Op::Publish | Op::Hello | Op::Quiet | Op::Close => {
            return Err(ProtocolError::new(
                Code::Internal,
                format!("{} must be handled by the protocol", spec.name),
            ));
        }
        Op::Help => server::help,
        Op::Name => clients::name,
        Op::Whoami => clients::whoami,
        Op::Ip => clients::ip,
        Op::Connected => clients::connected,
        Op::Whois => clients::whois,
        Op::Clients => clients::clients,
        Op::Msg => clients::direct::msg,
        Op::Welcome => clients::welcome,
        Op::Servers => server::servers,
        Op::Ping => server::ping,
        Op::Stats => server::stats,
        Op::Login => auth::login::login,
        Op::Access => auth::access,
        Op::Account => auth::account,
        Op::Password => auth::password,
        Op::Token => auth::token,
        Op::Allow => auth::allow,
        Op::Deny => auth::deny,
        Op::Kick => clients::kick,
        Op::Ban => auth::ban,
        Op::Unban => auth::unban,
        Op::Drain | Op::Shutdown => server::drain,
        Op::Channels => channels::list::channels,
        Op::Create => channels::metadata::create,
        Op::Delete => channels::metadata::delete,
        Op::Topic => channels::metadata::topic,
        Op::Subscribe => channels::subscribe,
        Op::Unsubscribe => channels::unsubscribe,
        Op::Ack => groups::ack,
        Op::Nack => groups::nack,
        Op::Working => groups::working,
        Op::Groups => groups::groups,
        Op::Group => groups::group,
        Op::Who => channels::who,
        Op::History => history::history,
        Op::Conversations => conversations::list::conversations,
        Op::Conversation => conversations::conversation,
        Op::MarkRead => conversations::read,
        Op::Edit => conversations::amend::edit,
        Op::Redact => conversations::amend::redact,
        Op::Search => search::search,
        Op::People => people::directory::people,
        Op::Profile => people::directory::profile,
        Op::Private => people::private::private,
        Op::Members => people::private::members,
        Op::Invite => people::invitations::invite,
        Op::Invites => people::invitations::invites,
        Op::Signup => people::invitations::signup,
        Op::Qr => people::invitations::qr,
        Op::Retained => mqtt::retained,
        Op::Unretain => mqtt::unretain,
        Op::Sessions => mqtt::sessions,
        Op::Discard => mqtt::discard,
        Op::Import => channels::transfer::import,
        Op::Schedule => schedules::schedule,
        Op::Schedules => schedules::schedules,
        Op::Cancel => schedules::cancel,
        Op::Route => paging::routes::route,
        Op::Routes => paging::routes::routes,
        Op::PushKey => paging::routes::push_key,
        Op::Alert => paging::alerts::alert,
        Op::Alerts => paging::alerts::alerts,
        Op::Silence => paging::silences::silence,
        Op::Silences => paging::silences::silences,
        Op::Heartbeat => paging::heartbeats::heartbeat,
        Op::Heartbeats => paging::heartbeats::heartbeats,

        Op::Request => services::request,
        Op::Serve => services::serve,
        Op::Unserve => services::unserve,
        Op::Respond => services::respond,
        Op::Services => services::services,
        Op::Reverse => services::reverse,
    };
    let reborrowed = Call {
        caller: &mut *call.caller,
        ..call
    };
    let outcome = match spec.op {
        Op::History
        | Op::Search
        | Op::Conversations
        | Op::Retained
        | Op::Schedules
        | Op::Alerts => queue_bulk_read(reborrowed, operation)?,
        _ => operation(reborrowed)?,
    };
    Ok(redact(outcome, call.server, call.caller))
}

/// Returns `true` if every form of a command depends on state that all servers share.
fn needs_shared_database(op: Op) -> bool {
    match op {
        Op::Create | Op::Delete | Op::Import | Op::Group | Op::Private | Op::Members => true,
        Op::Conversations | Op::Edit | Op::Redact | Op::Search => true,
        Op::Schedule | Op::Schedules | Op::Cancel => true,
        Op::Route | Op::PushKey | Op::Alert | Op::Silence | Op::Heartbeat => true,
        _ => false,
    }
}

/// Copies a command out of the input buffer, and passes it to [`run_bulk_read`].
fn queue_bulk_read(call: Call<'_>, operation: fn(Call<'_>) -> Result<Outcome>) -> Result<Outcome> {
    let spec = call.command.spec;
    let arguments = call.command.values.map(|value| match value? {
        Value::Text(text) => Some((text.to_owned(), false)),
        Value::Json(raw) => Some((raw.to_owned(), true)),
    });
    let bytes = arguments.iter().flatten().map(|(raw, _)| raw.len()).sum();
    let client = call.caller.client.as_ref();
    let lease = client
        .map(|client| client.lease_memory(bytes))
        .transpose()?;

    run_bulk_read(call.into_context(), move |ctx| {
        let _lease = lease;
        let values = arguments.each_ref().map(|argument| {
            let (raw, is_json) = argument.as_ref()?;
            Some(if *is_json {
                Value::Json(raw)
            } else {
                Value::Text(raw)
            })
        });
        let call = Call {
            server: ctx.server,
            caller: &mut ctx.caller.clone(),
            command: &Command {
                spec,
                id: ctx.id,
                values,
            },
            turn: ctx.turn,
        };
        check_permissions(&call)?;
        operation(call)
    })
}

/// Applies [`Visibility::redact`] to a command's reply, now or when the command completes.
fn redact(outcome: Outcome, server: &Server, caller: &Caller) -> Outcome {
    match outcome {
        Outcome::Reply(mut reply) => {
            Visibility::new(&server.access, caller.login.clone()).redact(&mut reply);
            Outcome::Reply(reply)
        }
        Outcome::Suspended(mut resume) => Outcome::Suspended(Box::new(move |ctx| {
            let RequestContext { server, caller, .. } = ctx;
            Some(resume(ctx)?.map(|outcome| redact(outcome, server, caller)))
        })),
        // Lists that are gathered from peers are filtered when they are merged.
        Outcome::Deferred => Outcome::Deferred,
    }
}

/// Checks that the caller has the permissions that the command's
/// [`CommandSpec`](hubbub_shared::protocol::command::CommandSpec) requires.
fn check_permissions(call: &Call<'_>) -> Result<()> {
    let Call {
        server,
        caller,
        command,
        ..
    } = call;
    let access = &server.access;
    let login = caller.login.as_deref();
    let (permission, kind) = match command.spec.required_access {
        RequiredAccess::Public => return Ok(()),
        RequiredAccess::Admin => return access.require_admin(login, command.spec.name),
        RequiredAccess::AnyPermission => return access.require_any_permission(login),
        RequiredAccess::Read(kind) => (Permission::Read, kind),
        RequiredAccess::Write(kind) => (Permission::Write, kind),
    };

    for arg in command.spec.subject_args(kind) {
        let words = match arg.kind {
            ArgKind::Words | ArgKind::JsonOnly => command.words(arg.name)?,
            _ => command.text(arg.name)?.into_iter().collect(),
        };
        check_channel_count(words.len(), server.hub.limits.max_subscriptions)?;
        for word in words {
            // A client name may be qualified with a server, as in `bob@alpha`.
            let name = if kind == SubjectKind::Person {
                word.split('@').next().unwrap_or_default()
            } else {
                &word
            };
            caller.authorize(permission, kind, name, access)?;
        }
    }
    Ok(())
}

/// Checks the connection quota. Also charges the rate limit if the command stores content or sends
/// it to other clients.
///
/// Publishes and requests are charged later, in the code path that all protocols share.
fn check_quotas(call: &Call<'_>) -> Result<()> {
    let Call {
        server,
        caller,
        command,
        turn,
    } = call;
    let has_content = match command.spec.op {
        Op::Login => return Ok(()),
        Op::Schedule | Op::Respond | Op::Msg | Op::Create | Op::Serve => true,
        Op::Edit | Op::Redact | Op::Conversation | Op::Private => true,
        Op::Profile => command.value("display_name").is_some(),
        Op::Route | Op::Alert | Op::Silence | Op::Heartbeat => true,
        Op::Topic => command.value("topic").is_some(),
        Op::Welcome => command.value("text").is_some(),
        Op::Name => command.value("name").is_some(),
        _ => false,
    };

    server.require_admitted(caller.client.as_ref())?;
    if !has_content {
        return Ok(());
    }
    let bytes = || {
        command
            .values
            .iter()
            .flatten()
            .map(|(Value::Text(raw) | Value::Json(raw))| raw.len())
            .sum()
    };
    caller.charge_rate_limit(1, bytes, turn.now)
}
