//! Authenticates and publishes the pings of monitors, and tells the messages of programs
//! from those of people.
//!
//! A ping is an ordinary message. The monitor changes when that message is committed.

use super::db;
use super::definition::MonitorDefinition;
use super::record::Source;
use crate::accounts::db::acl::SecretName;
use crate::accounts::ownership::check_reuse;
use crate::context::{Caller, Result, Server};
use crate::publish::idempotency::scope_keys;
use crate::publish::submission::PublishFuture;
use crate::publish::typed::CHAT_AGENTS;
use hubbub_auth::{constant_time_eq, digest, token_id_and_hash};
use hubbub_broker::dedup::IdempotencyKeys;
use hubbub_broker::{Login, Principal, TurnContext};
use hubbub_shared::clock;
use hubbub_shared::message::run::RunReport;
use hubbub_shared::message::{Headers, ItemBuf, alert};
use hubbub_shared::names::ClientName;
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_store::Reader;

/// How much of a job's output a ping publishes, in bytes. The rest is discarded.
pub const MAX_PING_BYTES: usize = 10 << 10;

/// The event in a job that a ping reports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PingSignal {
    Success,
    Start,
    Fail,
    Log,
    /// A non-zero exit status.
    Exit(u8),
}

impl PingSignal {
    /// Parses `start`, `fail`, `log` or an exit status from 0 to 255.
    pub fn parse(word: &str) -> Option<PingSignal> {
        Some(match word {
            "start" => PingSignal::Start,
            "fail" => PingSignal::Fail,
            "log" => PingSignal::Log,
            status => match status.parse().ok()? {
                0 => PingSignal::Success,
                status => PingSignal::Exit(status),
            },
        })
    }

    /// Returns `true` if the ping opens the monitor's alert.
    pub fn is_failure(self) -> bool {
        matches!(self, PingSignal::Fail | PingSignal::Exit(_))
    }

    /// Returns the headers that make a message this ping.
    pub fn headers(self) -> Headers<'static> {
        let signal = match self {
            PingSignal::Success => "success",
            PingSignal::Start => "start",
            PingSignal::Fail | PingSignal::Exit(_) => "fail",
            PingSignal::Log => "log",
        };
        let mut headers = Headers::default();
        headers.append(alert::HEARTBEAT, signal);
        headers.append("priority", "1");
        headers
    }

    /// Returns the message text for a ping with the job's `output`.
    pub fn text(self, output: &str) -> String {
        match (self, output) {
            (PingSignal::Exit(status), "") => format!("exit status {status}"),
            (PingSignal::Exit(status), _) => format!("exit status {status}\n{output}"),
            (PingSignal::Success, "") => "succeeded".to_owned(),
            (PingSignal::Start, "") => "started".to_owned(),
            (PingSignal::Fail, "") => "failed".to_owned(),
            (PingSignal::Log, "") => "no output".to_owned(),
            _ => output.to_owned(),
        }
    }
}

impl Server {
    /// Returns the owner of a channel's monitor, if it has one. The query counts against the quota
    /// of `tenant`.
    ///
    /// # Errors
    /// `storage` if the database cannot be read. `not-allowed` if the monitor takes no pings, or if
    /// `creator`, who would otherwise create the monitor, is an admin and its owner is not.
    pub async fn monitor_owner(
        &self,
        channel: &str,
        creator: Option<&Login>,
        tenant: u64,
    ) -> Result<Option<Principal>> {
        let Some(monitor) = self.load_monitor(channel, tenant).await? else {
            return Ok(None);
        };
        if monitor.ping_key.is_empty() {
            let message = "the monitor of a probe or a pattern takes no pings";
            return Err(ProtocolError::new(Code::NotAllowed, message));
        }
        check_reuse(&self.access, creator, &monitor)?;
        require_owner(&monitor).map(Some)
    }

    /// Returns the owner of a channel's monitor, or `None` if there is no monitor or `key` is not
    /// its ping key. Fails with `storage` if the database cannot be read.
    pub async fn ping_key_owner(
        &self,
        channel: &str,
        key: &str,
        tenant: u64,
    ) -> Result<Option<Principal>> {
        let monitor = self.load_monitor(channel, tenant).await?;
        // The secret includes the channel, so that a valid key with a mistyped channel is not
        // reported as a revoked ping URL.
        let secret = format!("{key}/{channel}");
        let is_match = |monitor: &MonitorDefinition| {
            !key.is_empty() && constant_time_eq(&monitor.ping_key, key)
        };
        let Some(monitor) = monitor.filter(is_match) else {
            self.accounts.acl.record_rejection(&secret);
            return Ok(None);
        };
        let owner = require_owner(&monitor)?;
        let (id, _) = token_id_and_hash(&secret);
        self.accounts
            .acl
            .record_use(&id, clock::timestamp(), None, || {
                let channel = self.public_name(channel);
                Some(SecretName {
                    owner: owner.to_string(),
                    text: format!("ping URL that {owner} created for {channel}"),
                })
            });
        Ok(Some(owner))
    }

    /// Returns the channel of the monitor whose ping key is this UUID. Fails with `storage`.
    pub async fn ping_channel(&self, uuid: &str, tenant: u64) -> Result<Option<String>> {
        let uuid = uuid.to_owned();
        self.require_shared_database()?;
        let find = move |sql: &mut dyn Reader| db::channel_of_key(sql, &uuid);
        self.store.query(tenant, find).await
    }

    /// Returns whether a caller's messages are those of a program, or of a person in a chat client.
    pub(crate) fn source_of(&self, caller: &Caller) -> Source {
        match &caller.client {
            Some(client) if !caller.skips_monitor && !client.has_agent(&CHAT_AGENTS) => {
                Source::Program
            }
            _ => Source::Other,
        }
    }

    /// Publishes a ping with the permissions of `caller`, unless the request `has_key`. A ping with
    /// a key has the operator's permissions, and is charged to the rate limit of the monitor's
    /// `owner`. The future resolves once the ping is committed.
    ///
    /// The text of a ping is a job's output, and must not appear to be written by the owner. The
    /// sender of the owner's pings is therefore [`ClientName::relay`].
    ///
    /// # Errors
    /// `not-allowed` if the sender may not write to the channel, `rate-limited` if the
    /// sender's rate limit is exceeded, and `storage` if the commit fails.
    pub fn publish_ping(
        &self,
        caller: &Caller,
        channel: &str,
        owner: Principal,
        has_key: bool,
        message: &ItemBuf<'_>,
        turn: &mut TurnContext,
    ) -> Result<PublishFuture> {
        let from = if has_key || caller.principal().without_credential() == owner {
            ClientName::relay()
        } else {
            caller.name.clone()
        };
        let mut sender = caller.clone();
        if has_key {
            // Anonymous clients are limited by address, so use the address of the ping.
            let tenant = self.tenant(Some(&self.access.login(owner)), caller.client()?.ip());
            sender.rate = self
                .quotas
                .for_sender(tenant, channel, turn.now.instant)
                .rate;
            sender.login = Some(self.access.login(Principal::Operator).into());
            // The quota of anonymous connections does not apply.
            sender.client = None;
        }
        sender.charge_rate_limit(1, || message.byte_len(), turn.now)?;

        let mut ping = self.authorize_message(&sender, channel, message, turn.now)?;
        ping.from = &from;
        ping.is_durable = true;
        if let Some(key) = idempotency_key(&message.headers) {
            let key = IdempotencyKeys::new(key.into(), 0)?;
            ping.key = Some(scope_keys(&self.key_scope(&sender), &key));
        }
        // A `log` ping does not affect its monitor, so it must not use up the disk's reserve for
        // pings.
        if message.headers.get(alert::HEARTBEAT).as_deref() != Some("log") {
            ping.source = Source::Ping;
        }
        self.publish_message(ping, turn)
    }

    async fn load_monitor(&self, channel: &str, tenant: u64) -> Result<Option<MonitorDefinition>> {
        let channel = channel.to_owned();
        self.require_shared_database()?;
        let store = &self.store;
        store
            .query(tenant, move |sql| db::definition(sql, &channel))
            .await
    }
}

/// Returns the key by which the retries of a supervised run's ping are one message.
fn idempotency_key(headers: &Headers<'_>) -> Option<String> {
    RunReport::from_headers(headers)?;
    let (id, signal) = headers
        .get(alert::RUN_ID)
        .zip(headers.get(alert::HEARTBEAT))?;
    Some(digest(&[&id, &signal]))
}

fn require_owner(monitor: &MonitorDefinition) -> Result<Principal> {
    let owner = monitor.owner.clone();
    owner.ok_or_else(|| ProtocolError::new(Code::Internal, "the monitor's owner is corrupt"))
}
