//! One function per command: it checks the caller's rights, reads the arguments, and calls the hub. Every protocol
//! comes through here.

mod access;
mod acl_change;
mod admission;
mod channel_list;
mod channels;
mod clients;
mod context;
mod dead_letters;
mod durable;
mod enforce;
mod enqueue;
mod foreign;
mod groups;
mod idempotency;
mod incoming;
mod latest;
mod logins;
mod membership;
mod memory_pages;
mod metadata;
mod mqtt;
mod offline;
mod ongoing;
mod ownership;
mod passwords;
mod publish;
mod replay;
mod schedules;
mod server;
mod services;
mod slow;
mod transfer;

pub use channels::check_channel_count;
pub use context::{done, later, short_text, Asker, Call, Caller, Outcome, Rest, Result, Server};
pub use dead_letters::{DeadLetterQuotas, Staged};
pub use durable::Ack;
pub use foreign::Run;
pub use incoming::Incoming;
pub use latest::replay_latest;
pub use logins::Check;
pub use membership::group_definition;
pub use metadata::ChannelUpdate;
pub use ongoing::Ongoing;
pub use publish::{publish_one, Grant, Messages, Receipt};
pub use replay::{check_database, replay, ReplayMode, Start};
pub use schedules::{cancel_notification, parse_due, schedule_notification, scheduled_in, Due};
pub use server::DEFAULT_DRAIN;
pub use slow::{ClientTask, Slow};

pub use crate::services::NewRequest;

use hubbub_shared::access::{Kind as About, Right};
use hubbub_shared::command::{Kind, Needs, Value};
use hubbub_shared::refusal::{Code, Refusal};
use hubbub_shared::Op;

/// Runs a command. Protocols handle commands about their own connection themselves (`hello`, `quiet`, `close`), and
/// publish with [`Server::publish`].
pub fn run(call: Call<'_>) -> Result<Outcome> {
    let verb = call.command.verb;
    check_rights(&call)?;
    check_quotas(&call)?;
    let operation: fn(Call<'_>) -> Result<Outcome> = match verb.op {
        Op::Publish | Op::Hello | Op::Quiet | Op::Close => {
            return Err(Refusal::new(Code::Internal, format!("{} is not run from here", verb.name)));
        }
        Op::Help => server::help,
        Op::Name => clients::name,
        Op::Whoami => clients::whoami,
        Op::Ip => clients::ip,
        Op::Connected => clients::connected,
        Op::Whois => clients::whois,
        Op::Clients => clients::clients,
        Op::Msg => clients::msg,
        Op::Welcome => clients::welcome,
        Op::Servers => server::servers,
        Op::Ping => server::ping,
        Op::Stats => server::stats,
        Op::Login => logins::login,
        Op::Access => access::access,
        Op::Account => access::account,
        Op::Password => access::password,
        Op::Token => access::token,
        Op::Allow => access::allow,
        Op::Deny => access::deny,
        Op::Kick => access::kick,
        Op::Ban => access::ban,
        Op::Unban => access::unban,
        Op::Drain | Op::Shutdown => server::drain,
        Op::Channels => channel_list::channels,
        Op::Create => metadata::create,
        Op::Delete => metadata::delete,
        Op::Topic => metadata::topic,
        Op::Subscribe => channels::subscribe,
        Op::Unsubscribe => channels::unsubscribe,
        Op::Ack => groups::ack,
        Op::Nack => groups::nack,
        Op::Working => groups::working,
        Op::Groups => groups::groups,
        Op::Group => groups::group,
        Op::Who => channels::who,
        Op::History => channels::history,
        Op::Retained => mqtt::retained,
        Op::Unretain => mqtt::unretain,
        Op::Sessions => mqtt::sessions,
        Op::Discard => mqtt::discard,
        Op::Import => transfer::import,
        Op::Schedule => schedules::schedule,
        Op::Schedules => schedules::schedules,
        Op::Cancel => schedules::cancel,
        Op::Request => services::request,
        Op::Serve => services::serve,
        Op::Unserve => services::unserve,
        Op::Respond => services::respond,
        Op::Services => services::services,
        Op::Reverse => services::reverse,
    };
    operation(call)
}

/// Refuses a command that its caller may not use. The table of commands says what each needs.
fn check_rights(call: &Call<'_>) -> Result<()> {
    let Call { server, caller, command, .. } = call;
    let (access, login) = (&server.access, caller.login.as_deref());
    let (right, about) = match command.verb.needs {
        Needs::Nothing => return Ok(()),
        Needs::Admin => return access.may_operate(login, command.verb.name),
        Needs::Something => return access.check_any_right(login),
        Needs::Read(about) => (Right::Read, about),
        Needs::Write(about) => (Right::Write, about),
    };
    for arg in command.verb.subjects(about) {
        let words = match arg.kind {
            Kind::Words | Kind::JsonOnly => command.words(arg.name)?,
            _ => command.text(arg.name)?.into_iter().collect(),
        };
        check_channel_count(words.len(), server.hub.limits.max_subscriptions)?;
        for word in words {
            // People may be named with their server.
            let name =
                if about == About::Person { word.split('@').next().unwrap_or_default() } else { &word };
            caller.may(right, about, name, access)?;
        }
    }
    Ok(())
}

/// Applies the connection quota, and the rate limits if the command stores content or sends it to other clients.
/// Publishes and requests are counted further down, where all protocols meet.
fn check_quotas(call: &Call<'_>) -> Result<()> {
    let Call { server, caller, command, batch } = call;
    let has_content = match command.verb.op {
        Op::Login => return Ok(()),
        Op::Schedule | Op::Respond | Op::Msg | Op::Create | Op::Serve => true,
        Op::Topic => command.value("topic").is_some(),
        Op::Welcome => command.value("text").is_some(),
        Op::Name => command.value("name").is_some(),
        _ => false,
    };
    server.require_admitted(caller.client.as_ref())?;
    if !has_content {
        return Ok(());
    }
    let bytes =
        || command.values.iter().flatten().map(|(Value::Text(raw) | Value::Json(raw))| raw.len()).sum();
    caller.spend(1, bytes, batch.now)
}
