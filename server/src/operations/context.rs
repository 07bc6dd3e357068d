//! What every operation works with: the parts of the server, the caller, and collecting a reply from several
//! servers.

use super::passwords::Passwords;
use super::slow::ClientTask;
use crate::access::{Access, View};
use crate::cluster::lists::{self, Listing, Merge};
use crate::cluster::questions::Question;
use crate::cluster::ServerManager;
use crate::engine::schedules::Schedules;
use crate::engine::{AclSync, ChannelSync, Engine, Inboxes};
use crate::services::pool::{Pool, Priority};
use crate::services::{Answers, Asked, Finished, LookUp, NewQuestion, ReplyTo, Services};
use crate::store::Store;
use event_listener::Event;
use hubbub_hub::quota::{Quotas, RateLimiter, WindowQuota};
use hubbub_hub::{format, new_name, Batch, Client, CommitReceipt, Farewell, Hub, Login, Now, Principal};
use hubbub_shared::access::{Kind as About, Right};
use hubbub_shared::command::{Command, Value};
use hubbub_shared::duration;
use hubbub_shared::encoding::{Out, Payload};
use hubbub_shared::limits::{Limits, MAX_TOKENS_PER_DAY};
use hubbub_shared::names::{quote, ClientName};
use hubbub_shared::refusal::{Code, Refusal};
use hubbub_shared::reply::{Done, Reply};
use parking_lot::Mutex;
use std::future::Future;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// Bytes of a line or frame from a client that may only log in. A guess: the longest password has a thousand.
const MAX_LOGIN: usize = 4 << 10;

/// One server, as protocols see it.
pub struct Server {
    /// Clients, channels and subscriptions.
    pub hub: Arc<Hub>,
    /// The services.
    pub services: Arc<Services>,
    /// The other servers.
    pub cluster: Arc<ServerManager>,
    /// Who may do what.
    pub access: Arc<Access>,
    /// The resources that each tenant holds.
    pub quotas: Arc<Quotas>,
    /// The tokens that each account has created.
    pub(super) token_quota: WindowQuota,
    /// Commits changes to `access`, and follows those of other servers.
    pub acl: Arc<AclSync>,
    /// Commits changes to channel metadata, and follows those of other servers.
    pub channel_sync: Arc<ChannelSync>,
    /// Delivers offline direct messages.
    pub inboxes: Arc<Inboxes>,
    /// The password verifier and login throttle.
    pub passwords: Passwords,
    /// The thread that renders templates. Notifications wait for it, so it runs nothing else.
    pub templates: Pool,
    /// The disk, unless the server keeps everything in memory.
    pub store: Option<Arc<Store>>,
    engine: Option<Engine>,
    schedules: OnceLock<Schedules>,
    /// Notified when a drain is requested.
    pub drain_wanted: Event,
    drain: Mutex<Option<Duration>>,
    /// The limits of clients that may do nothing but log in.
    strangers_limits: Limits,
}

impl Server {
    /// A server without clients.
    pub fn new(
        hub: Arc<Hub>,
        services: Arc<Services>,
        cluster: Arc<ServerManager>,
        store: Option<Arc<Store>>,
    ) -> Server {
        let Limits { max_line, max_frame, .. } = hub.limits;
        let (max_line, max_frame) = (max_line.min(MAX_LOGIN), max_frame.min(MAX_LOGIN));
        services.set_authorizer(super::services::authorizer(cluster.access.clone()));
        let quotas = Quotas::new(hub.limits.clone(), cluster.access.allowance);
        Server {
            strangers_limits: Limits { max_line, max_frame, max_packet: max_frame, ..hub.limits.clone() },
            channel_sync: ChannelSync::new(hub.clone(), cluster.clone(), quotas.clone()).into(),
            quotas,
            token_quota: WindowQuota::new(MAX_TOKENS_PER_DAY, Duration::from_secs(86_400)),
            acl: AclSync::new(cluster.clone()).into(),
            inboxes: Arc::default(),
            passwords: Passwords::default(),
            templates: Pool::new(Priority::Normal),
            schedules: OnceLock::new(),
            engine: store.clone().map(|store| Engine { store, hints: cluster.peers.hints.clone() }),
            hub,
            services,
            access: cluster.access.clone(),
            cluster,
            store,
            drain_wanted: Event::new(),
            drain: Mutex::default(),
        }
    }

    /// Makes the store private to this server, which then refuses commands that need shared state.
    pub fn without_shared_state(self) -> Server {
        Server { engine: None, ..self }
    }

    /// Returns the interface to the state that all servers share.
    ///
    /// # Errors
    /// `storage` if the servers share no database.
    pub fn engine(&self) -> Result<&Engine> {
        let message =
            "this needs a database that all servers share, and this cluster runs with --store memory; \
            use --store postgres://…";
        self.engine.as_ref().ok_or_else(|| Refusal::new(Code::Storage, message))
    }

    /// Returns the scheduled messages of the hub. Fails like [`Server::engine`].
    pub fn schedules(&self) -> Result<&Schedules> {
        self.engine().map(|engine| self.schedules.get_or_init(|| Schedules::new(engine)))
    }

    /// The limits of a caller. Whoever may do nothing but log in cannot have the server hold much.
    pub fn limits_of(&self, caller: &Caller) -> &Limits {
        match caller.login.as_ref().is_some_and(|login| login.is_somebody())
            || self.access.may_something(None, None)
        {
            true => &self.hub.limits,
            false => &self.strangers_limits,
        }
    }

    /// Requests a drain. The server then stops within this time.
    pub fn ask_drain(&self, within: Duration) {
        self.drain.lock().get_or_insert(within);
        self.cluster.prepare_to_leave();
        self.drain_wanted.notify(usize::MAX);
    }

    /// The time within which the server must stop, if a drain was requested.
    pub fn drain_asked(&self) -> Option<Duration> {
        *self.drain.lock()
    }

    /// Closes all clients, with a hint when and where to reconnect. The hints differ, so that clients do not
    /// reconnect all at once. While `is_patient`, clients that wait for a reply or owe one stay, and this is called
    /// again as replies arrive. After that, their pending requests are refused.
    pub fn send_away(&self, is_patient: bool, batch: &mut Batch) {
        let Server { hub, services, cluster, .. } = self;
        hub.begin_drain(batch);
        if !is_patient {
            services.give_up(&hub.stops(), hub, batch);
        }
        for client in hub.clients.all() {
            if is_patient && (services.is_busy(&client) || hub.groups.deliveries.is_busy(&client)) {
                continue;
            }
            let to = cluster.away();
            // If there are other servers, clients can reconnect right away, but not all at the same moment.
            let (when, retry_ms) = match to.first() {
                Some(addr) => (format!("go on at {addr}"), fastrand::u64(0..200)),
                None => ("come back in a moment".to_owned(), fastrand::u64(200..1500)),
            };
            let notice = format!("{} is about to stop; {when}", hub.name);
            hub.tell(&client, &Out::Notice("drain", &notice), 0, batch);
            hub.close(&client, Farewell::Away(hub.stops(), retry_ms, to), batch);
        }
    }
}

/// The client that a command comes from. Messages that were scheduled have no connection.
pub struct Caller {
    /// The name that other clients see.
    pub name: ClientName,
    /// Who has logged in, if anybody.
    pub login: Option<Arc<Login>>,
    /// The connection, if any.
    pub client: Option<Arc<Client>>,
    /// The rate limiter that its messages are charged to, if any.
    pub rate: Option<Arc<RateLimiter>>,
    /// Keeps its durable publishes in order across failures, if it has asked for that.
    pub fence: Option<CommitReceipt>,
}

impl Caller {
    /// A client that has just connected.
    pub fn new(client: Arc<Client>) -> Caller {
        Caller {
            name: client.name(),
            login: client.login(),
            rate: client.rate_limiter(),
            client: Some(client),
            fence: None,
        }
    }

    /// Creates the caller for deferred work, such as a schedule or an MQTT will, at the time it runs.
    ///
    /// If an account has reserved `name` in the meantime, the caller gets another one.
    ///
    /// # Errors
    /// `not-allowed` if the principal was revoked.
    pub fn deferred(name: ClientName, login: Arc<Login>, access: &Access, now_ms: i64) -> Result<Caller> {
        access.check_not_revoked(&login.principal, now_ms)?;
        let name = match access.check_name(&name, Some(&login)) {
            Ok(_) => name,
            Err(refusal) => default_name(&login.principal).ok_or(refusal)?,
        };
        Ok(Caller { name, login: Some(login), client: None, rate: None, fence: None })
    }

    /// Returns the identity that the caller acts under.
    pub fn principal(&self) -> &Principal {
        self.login.as_ref().map_or(&Principal::Anonymous, |login| &login.principal)
    }

    /// Whether it reads lines of text.
    pub fn speaks_text(&self) -> bool {
        self.client.as_ref().is_some_and(|client| *client.format() == format::TEXT)
    }

    /// Takes over what has become of its connection: somebody may have logged in.
    pub fn refresh(&mut self) {
        if let Some(client) = &self.client {
            (self.name, self.login) = (client.name(), client.login());
            self.rate = client.rate_limiter();
        }
    }

    /// Counts messages that it is about to send, if its use is limited.
    #[inline]
    pub fn spend(&self, messages: usize, bytes: impl FnOnce() -> usize, now: Now) -> Result<()> {
        match &self.rate {
            Some(rate) => rate.take(messages as u64, bytes() as u64, now.instant),
            None => Ok(()),
        }
    }

    /// Returns how many of its messages may be charged to its rate limit at once.
    #[inline]
    pub(super) fn max_run(&self) -> usize {
        self.rate.as_ref().map_or(usize::MAX, |rate| rate.max_run())
    }

    /// Whether it may read or write something.
    pub fn may(&self, right: Right, about: About, name: &str, access: &Access) -> Result<()> {
        access.may(self.login.as_deref(), self.client.as_deref(), right, about, name)
    }

    /// The connection, for operations that send something later.
    pub fn client(&self) -> Result<&Arc<Client>> {
        let message = "this needs a connection that stays open";
        self.client.as_ref().ok_or_else(|| Refusal::new(Code::NotAllowed, message))
    }
}

/// Returns the name of a principal's account, or a generated name if it has no account.
pub(super) fn default_name(principal: &Principal) -> Option<ClientName> {
    principal.account().map_or_else(new_name, |account| ClientName::parse(&account.name).ok())
}

/// One command of one caller.
pub struct Call<'a> {
    /// The server.
    pub server: &'a Server,
    /// The caller.
    pub caller: &'a mut Caller,
    /// The command with its arguments.
    pub command: &'a Command<'a>,
    /// The batch that the command is part of.
    pub batch: &'a mut Batch,
}

impl<'a> Call<'a> {
    /// Who gets the reply.
    pub fn asker(self) -> Asker<'a> {
        Asker { server: self.server, caller: self.caller, id: self.command.id, batch: self.batch }
    }
}

impl<'a> From<Call<'a>> for Asker<'a> {
    fn from(call: Call<'a>) -> Asker<'a> {
        call.asker()
    }
}

/// Who gets the reply to a command, and what is needed to make it.
pub struct Asker<'a> {
    /// The server.
    pub server: &'a Server,
    /// The caller.
    pub caller: &'a Caller,
    /// The id of the command.
    pub id: Option<&'a str>,
    /// The current batch.
    pub batch: &'a mut Batch,
}

/// The result of a command.
pub enum Outcome {
    /// The reply.
    Reply(Reply),
    /// The reply follows later, on the caller's connection.
    Later,
    /// The command takes longer than a batch. Call this in the next ones, before the caller's next command.
    Unfinished(Rest),
}

/// The rest of a command. Each call does a part, until the batch is long. The last one returns the result.
pub type Rest = Box<dyn FnMut(Asker<'_>) -> Option<Result<Outcome>> + Send + Sync>;

/// The result of an operation, or its refusal.
pub type Result<T> = std::result::Result<T, Refusal>;

/// An empty reply, with a text for text clients.
pub fn done(said: impl Into<String>) -> Result<Outcome> {
    Ok(Outcome::Reply(Reply::Done(Done { said: said.into() })))
}

/// Runs a command that may take longer than a batch.
pub fn in_parts<'a>(
    asker: impl Into<Asker<'a>>,
    mut work: impl FnMut(Asker<'_>) -> Option<Result<Outcome>> + Send + Sync + 'static,
) -> Result<Outcome> {
    work(asker.into()).unwrap_or_else(|| Ok(Outcome::Unfinished(Box::new(work))))
}

/// Runs `future` as a task, and completes the command by calling `finish` with its output.
///
/// The caller's next command waits until then. The task runs to its end even if the caller disconnects, but `finish` is
/// not called then. The caller's rights may have changed by the time it is.
pub fn later<T: Send + 'static>(
    asker: Asker<'_>,
    future: impl Future<Output = T> + Send + 'static,
    finish: impl FnOnce(Asker<'_>, T) -> Result<Outcome> + Send + Sync + 'static,
) -> Result<Outcome> {
    let task = ClientTask::detached(asker.caller.client()?, future);
    Ok(resume(move || task.take(), finish))
}

/// Suspends a command until `take` returns a value, and completes it with `finish`.
fn resume<T>(
    take: impl Fn() -> Option<T> + Send + Sync + 'static,
    finish: impl FnOnce(Asker<'_>, T) -> Result<Outcome> + Send + Sync + 'static,
) -> Outcome {
    let mut finish = Some(finish);
    Outcome::Unfinished(Box::new(move |asker| {
        let value = take()?;
        // A draining server waits for this counter to change.
        asker.server.hub.counters.replies.add(1);
        Some(finish.take()?(asker, value))
    }))
}

/// Asks linked servers, and builds the reply from their answers. If there are none, it replies at once.
pub fn ask(
    asker: Asker<'_>,
    question: &Question,
    to: Asked,
    finish: impl FnOnce(Answers<'_>) -> Result<Reply> + Send + 'static,
) -> Result<Outcome> {
    let look_up = to.look_up.filter(|_| asker.server.services.archive.get().is_some());
    let to = Asked { look_up, ..to };
    if to.is_nobody() {
        let Asker { server, batch, .. } = asker;
        let answers = Answers { hub: &server.hub, answers: Vec::new(), missing: to.missing, batch };
        return finish(answers).map(Outcome::Reply);
    }
    let text = serde_json::to_string(question).map_err(|e| Refusal::new(Code::Internal, e.to_string()))?;
    let within = question.deadline(asker.server.cluster.peer_timeout);
    send_question(asker, &text, to, within, |answers| finish(answers).map(Finished::Reply))?;
    Ok(Outcome::Later)
}

/// Like [`ask`], for a command that may have more to do: `finish` receives what `collect` makes of the answers that
/// arrive `within` a time. The caller's next command waits.
pub fn ask_then<T: Send + 'static>(
    asker: Asker<'_>,
    question: &Question,
    to: Asked,
    within: Duration,
    collect: impl FnOnce(Answers<'_>) -> T + Send + 'static,
    finish: impl FnOnce(Asker<'_>, T) -> Result<Outcome> + Send + Sync + 'static,
) -> Result<Outcome> {
    let question = serde_json::to_string(question).expect("a question serializes to JSON");
    let output = Arc::new(Mutex::new(None));
    let slot = output.clone();
    send_question(asker, &question, to, within, move |answers| {
        let value = collect(answers);
        *slot.lock() = Some(value);
        Ok(Finished::GoesOn)
    })?;
    Ok(resume(move || output.lock().take(), finish))
}

fn send_question(
    asker: Asker<'_>,
    question: &str,
    to: Asked,
    within: Duration,
    finish: impl FnOnce(Answers<'_>) -> Result<Finished> + Send + 'static,
) -> Result<()> {
    let Asker { server, caller, id, batch } = asker;
    let (reply_to, finish) =
        (ReplyTo::Client(caller.client()?.clone(), id.map(Into::into)), Box::new(finish));
    server.services.ask(&server.hub, NewQuestion { question, to, within, reply_to, finish }, batch);
    Ok(())
}

/// Merges this server's list with those of all others, if it `is_about_all`, and with what the disk has. If no server
/// has the channel of the list, the command is refused.
pub fn gather<L: Merge + Default>(
    call: Call<'_>,
    question: Question,
    here: impl FnOnce(View) -> Listing<L>,
    is_about_all: bool,
    mut look_up: Option<LookUp>,
) -> Result<Outcome> {
    let mut here = here(View::new(&call.server.access, call.caller.login.clone()));
    in_parts(call, move |asker| {
        let list = here(&asker.server.hub, &asker.server.services, asker.batch)?;
        let to = if is_about_all { asker.server.cluster.everyone() } else { Asked::default() };
        let to = Asked { look_up: look_up.take(), ..to };
        Some(gather_with(asker, question.clone(), list, to, |_| {}))
    })
}

/// Like [`gather`], when this server's list is complete. `adjust` receives the merged list.
pub(super) fn gather_with<L: Merge + Default>(
    asker: Asker<'_>,
    question: Question,
    mut list: Option<L>,
    to: Asked,
    adjust: impl FnOnce(&mut L) + Send + 'static,
) -> Result<Outcome> {
    let (limit, channel) = (question.limit(), question.channel().map(str::to_owned));
    let client = asker.caller.client.clone();
    let view = View::new(&asker.server.access, asker.caller.login.clone());
    let question = question.filtered(&view);
    ask(asker, &question, to, move |mut from| {
        let mut refusals = from.answers.iter().filter_map(|answer| answer.as_ref().err());
        // Memory cannot show that it has all messages: the database also has those of earlier runs and of other servers.
        if let Some(refusal) = refusals.find(|refusal| refusal.code == Code::Storage) {
            return Err(refusal.clone());
        }
        for answer in from.answers.iter().flatten() {
            if let Err(error) = lists::merge(&mut list, answer) {
                log::warn!("cannot decode a part of a list: {error}");
                from.missing.push(from.hub.name.clone());
            }
        }
        // This server's ACLs are authoritative: those of another server may lag behind.
        if let Some(list) = &mut list {
            // Whoever may read a channel may know who else does.
            let is_shared = |about| about == About::Person && channel.is_some();
            list.retain(&|about, name| is_shared(about) || view.shows(about, name));
        }
        match (list, channel) {
            (None, Some(channel)) if from.missing.is_empty() => Err(no_such_channel(&channel)),
            (list, _) => {
                let mut list = list.unwrap_or_default();
                adjust(&mut list);
                let room = client.map_or(usize::MAX, |client| {
                    client.outbox.room().max(list.min_bytes().min(client.outbox.room_for_one()))
                });
                list.finish(limit, room, from.missing);
                Ok(list.reply())
            }
        }
    })
}

/// Replies when the linked servers know the new subscription or service, so that the caller can rely on it there.
/// It does not wait long for slow servers. If they send messages that the caller misses, it gets a notice later.
pub fn when_known(asker: Asker<'_>, reply: Reply) -> Result<Outcome> {
    let (cluster, client) = (asker.server.cluster.clone(), asker.caller.client()?.clone());
    let to = Asked { missing: Vec::new(), ..cluster.everyone() };
    if !to.servers.is_empty() {
        cluster.peers.tell_changes(&asker.server.hub, asker.batch);
    }
    ask(asker, &Question::Sync, to, move |from| {
        cluster.peers.unconfirmed(&from.missing, &client, from.batch.now);
        Ok(reply)
    })
}

/// The refusal for a channel that exists on no server.
pub fn no_such_channel(name: &str) -> Refusal {
    let message = format!("there is no channel {}; subscribe or create makes one", quote(name));
    Refusal::new(Code::NoSuchChannel, message)
}

/// Reads a time, or a length of time, which is added to now or, with -1, subtracted. In milliseconds since 1970.
pub(super) fn moment(text: &str, now_ms: i64, sign: i64) -> Option<i64> {
    if let Ok(time) = chrono::DateTime::parse_from_rfc3339(text) {
        return Some(time.timestamp_millis());
    }
    let length = duration::parse(text).ok()?;
    Some(now_ms.saturating_add(sign * i64::try_from(length.as_millis()).unwrap_or(i64::MAX)))
}

/// Checks the length of a text that is stored: a topic or a welcome.
pub fn short_text(text: &str, what: &str) -> Result<String> {
    let max = hubbub_shared::limits::MAX_SHORT_TEXT;
    let text = text.trim();
    if text.len() > max {
        let message = format!("{what} may have at most {max} bytes, not {}", text.len());
        return Err(Refusal::new(Code::TooLarge, message));
    }
    Ok(text.to_owned())
}

/// Returns an argument that may be text or any JSON value.
pub(super) fn payload<'a>(command: &Command<'a>, name: &str) -> Option<Payload<'a>> {
    command.value(name).map(|value| match value {
        Value::Text(text) => Payload::Text(text),
        Value::Json(raw) => Payload::Json(raw),
    })
}
