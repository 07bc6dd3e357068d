//! The hub's features, shared by all protocols. Each module has one feature's commands, SQL and
//! tasks.
//!
//! Each command is a function that parses its arguments, authorizes the caller and does the work.
//! [`run`] first checks the permissions that the command table declares. Publishes do not go
//! through [`run`]; they are authorized by [`Server::authorize_publish`].

pub mod accounts;
pub mod attachments;
pub mod channels;
pub mod chat;
mod clients;
pub mod context;
pub mod history;
pub mod interop;
pub mod mqtt;
pub mod paging;
mod publish;
pub mod queues;
pub mod schedules;
mod server;
mod services;
mod tasks;

pub use accounts::invitations::parse_channels;
pub use accounts::login::PendingLogin;
pub use accounts::oidc::{AuthorizationRequest, AuthorizationResponse, OidcConfig, check_oidc_url};
pub use accounts::sso::finish_sso;
pub use accounts::state::InvitationDefaults;
pub use channels::confirm_subscriptions;
pub use channels::metadata::ChannelUpdate;
pub use channels::team::UpdateCause;
pub use context::RetainedChannels;
pub use context::check_channel_count;
pub use context::slot::CommandSlot;
pub use context::task::{BlockingTask, ClientTask};
pub use context::{
    Call, Caller, Outcome, OwnedCall, Result, Server, ServerConfig, reply_done, text_reply,
    validate_short_text,
};
pub use history::reader::check_database;
pub use history::replay::latest::replay_latest;
pub use history::replay::{ReplayMode, ReplayStart, replay};
pub use interop::PublishBatch;
pub use interop::encoded_words::decode_words;
pub use paging::alerts::links::{AckLink, LinkedAlert};
pub use paging::delivery::topics::PrivateTopic;
pub use paging::monitors::pings::{MAX_PING_BYTES, PingSignal};
pub use paging::monitors::wills::{StoredWills, WillStore};
pub use paging::oncall::calendar::CalendarFeed;
pub use publish::database_watcher::watch_database;
pub use publish::effects::EffectContext;
pub use publish::request::{RequestIdentity, publish_command};
pub use publish::retries::Attempt;
pub use publish::single::SingleMessage;
pub use publish::submission::Acks;
pub use publish::submission::PublishFuture;
pub use publish::{Acknowledgment, Messages, PublishGrant, Published, Segment, needs_own_batch};
pub use schedules::{
    DueTime, cancel_notification, list_scheduled, parse_due, schedule_notification,
};
pub use server::DEFAULT_DRAIN_TIMEOUT;
pub use tasks::{Tasks, serve_procedures};

pub use hubbub_services::NewRequest;
pub use paging::delivery::metrics::register as register_delivery_metrics;
pub use paging::health::watchdog::WatchdogUrl;

use context::check_permissions;
use hubbub_auth::Visibility;
use hubbub_shared::Op;
use hubbub_shared::protocol::command::{CommandFlag, Value};
use hubbub_shared::protocol::error::{Code, ProtocolError};

/// Authorizes and runs a command.
///
/// Protocols handle connection-level commands (`hello`, `quiet`, `close`) themselves, and publish
/// with [`Server::publish`].
pub fn run(call: Call<'_>) -> Result<Outcome> {
    check_permissions(call.server, &call.server.access, call.caller, call.command)?;
    check_quotas(&call)?;
    if call.command.spec.has(CommandFlag::SharedDatabase) {
        call.server.require_shared_database()?;
    }

    let mut outcome = dispatch(Call {
        caller: &mut *call.caller,
        ..call
    })?;
    if let Outcome::Reply(reply) = &mut outcome {
        Visibility::new(&call.server.access, call.caller.login.clone()).redact(reply);
    }
    Ok(outcome)
}

fn dispatch(call: Call<'_>) -> Result<Outcome> {
    let spec = call.command.spec;
    match spec.op {
        Op::Publish | Op::Hello | Op::Quiet | Op::Close => Err(ProtocolError::new(
            Code::Internal,
            format!("{} must be handled by the protocol", spec.name),
        )),
        Op::Help => server::help(call),
        Op::Parse => server::parse(call),
        Op::Name => clients::name(call),
        Op::Whoami => clients::whoami(call),
        Op::Ip => clients::ip(call),
        Op::Connected => clients::connected(call),
        Op::Watch => clients::watch::watch(call),
        Op::Whois => call.spawn(clients::whois),
        Op::Clients => call.spawn(clients::list::clients),
        Op::Msg => call.spawn(chat::direct::msg),
        Op::Welcome => clients::welcome(call),
        Op::Servers => server::servers(call),
        Op::Ping => call.spawn(server::ping),
        Op::Stats => server::stats(call),
        Op::Login => accounts::login::login(call),
        Op::Access => call.spawn(accounts::access),
        Op::Account => call.spawn(accounts::account),
        Op::Password => call.spawn(accounts::password),
        Op::Totp => call.spawn(accounts::second_factor::totp),
        Op::Rekey => call.spawn(paging::rekey::rekey),
        Op::Token => call.spawn(accounts::token),
        Op::Allow => call.spawn(accounts::allow),
        Op::Deny => call.spawn(accounts::deny),
        Op::Kick => call.spawn(clients::kick),
        Op::Ban => call.spawn(accounts::ban),
        Op::Unban => call.spawn(accounts::unban),
        Op::Drain | Op::Shutdown => server::drain(call),
        Op::Channels => call.spawn(channels::list::channels),
        Op::Create => call.spawn(channels::metadata::create),
        Op::Delete => call.spawn(channels::metadata::delete),
        Op::Lookup => call.spawn(channels::lookup::lookup),
        Op::Topic => call.spawn(channels::metadata::topic),
        Op::Subscribe => call.spawn(channels::subscribe),
        Op::Unsubscribe => channels::unsubscribe(call),
        Op::Ack => queues::ack(call),
        Op::Nack => queues::nack(call),
        Op::Working if call.command.has("request_id") => call.spawn(services::working),
        Op::Working => queues::working(call),
        Op::Release if call.command.has("request_id") => services::release(call),
        Op::Release => queues::release(call),
        Op::Groups => call.spawn(queues::groups),
        Op::Group => call.spawn(queues::group),
        Op::Who => call.spawn(clients::list::who),
        Op::History => call.spawn_bulk_read(history::history),
        Op::Conversations => call.spawn_bulk_read(chat::list::conversations),
        Op::Conversation => call.spawn(chat::conversation),
        Op::MarkRead => call.spawn(chat::read),
        Op::Edit => call.spawn(chat::amend::edit),
        Op::Redact => call.spawn(chat::amend::redact),
        Op::Search => call.spawn_bulk_read(history::search::search),
        Op::People => call.spawn(chat::people::directory::people),
        Op::Profile => call.spawn(chat::people::directory::profile),
        Op::Private => call.spawn(chat::people::private::private),
        Op::Members => call.spawn(chat::people::private::members),
        Op::Invite => call.spawn(accounts::invitations::invite),
        Op::Invites => accounts::invitations::invites(call),
        Op::Signup => call.spawn(accounts::invitations::signup),
        Op::Qr => call.spawn(accounts::invitations::qr),
        Op::Retained => call.spawn_bulk_read(mqtt::retained),
        Op::Unretain => call.spawn(mqtt::unretain),
        Op::Sessions => call.spawn(mqtt::sessions),
        Op::Discard => call.spawn(mqtt::discard),
        Op::Import => call.spawn(channels::import::import),
        Op::Schedule => call.spawn(schedules::schedule),
        Op::Schedules => call.spawn_bulk_read(schedules::schedules),
        Op::Cancel => call.spawn(schedules::cancel),
        Op::Route => call.spawn(paging::delivery::commands::routes::route),
        Op::Routes => call.spawn(paging::delivery::commands::routes::routes),
        Op::Contact => call.spawn(paging::delivery::commands::contacts::contact),
        Op::Contacts => call.spawn(paging::delivery::commands::contacts::contacts),
        Op::Provider => call.spawn(paging::delivery::commands::providers::provider),
        Op::Providers => call.spawn(paging::delivery::commands::providers::providers),
        Op::PushKey => call.spawn(paging::delivery::commands::contacts::push_key),
        Op::Rotation => call.spawn(paging::oncall::commands::rotations::rotation),
        Op::Rotations => call.spawn_bulk_read(paging::oncall::commands::rotations::rotations),
        Op::Policy => call.spawn(paging::oncall::commands::policies::policy),
        Op::Policies => call.spawn_bulk_read(paging::oncall::commands::policies),
        Op::Oncall => call.spawn_bulk_read(paging::oncall::commands::oncall),
        Op::Calendar => call.spawn(paging::oncall::calendar::calendar),
        Op::Alert => call.spawn(paging::alerts::commands::alert),
        Op::Ask => call.spawn(paging::alerts::ask::ask),
        Op::Await => call.spawn(paging::alerts::ask::await_answer),
        Op::Answer => call.spawn(paging::alerts::ask::answer),
        Op::Alerts => call.spawn_bulk_read(paging::alerts::commands::alerts),
        Op::Report => call.spawn_bulk_read(paging::report::commands::report),
        Op::Silence => call.spawn(paging::silences::commands::silence),
        Op::Silences => paging::silences::commands::silences(call),
        Op::Monitor => call.spawn(paging::monitors::commands::monitor),
        Op::Monitors => call.spawn(paging::monitors::list::monitors),

        Op::Request => services::request(call),
        Op::Serve => call.spawn(services::serve),
        Op::Unserve => services::unserve(call),
        Op::Respond => services::respond(call),
        Op::Services => call.spawn(services::services),
        Op::Reverse => services::reverse(call),
    }
}

/// Checks the connection quota. Also charges the rate limit if the command table says so.
///
/// Publishes and requests are charged later, in the code path that all protocols share.
fn check_quotas(call: &Call<'_>) -> Result<()> {
    let command = call.command;
    let spec = command.spec;
    if spec.op == Op::Login {
        return Ok(());
    }
    call.server.require_admitted(call.caller.client.as_ref())?;

    let is_set = || {
        spec.args
            .last()
            .is_some_and(|last| command.value(last.name).is_some())
    };
    let is_charged =
        spec.has(CommandFlag::RateLimited) || spec.has(CommandFlag::RateLimitedIfSet) && is_set();
    if !is_charged {
        return Ok(());
    }
    let values = command.values.iter().flatten();
    let sizes = values.map(|(Value::Text(raw) | Value::Json(raw))| raw.len());
    call.caller
        .charge_rate_limit(1, || sizes.sum(), call.turn.now)
}
