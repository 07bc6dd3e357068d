//! Messages that are published later: takes them, lists and cancels them, and publishes what is due. The timer that
//! calls [`Server::publish_due`] is in [`crate::app`].
//!
//! A server that has a database acknowledges a schedule when it is on disk, and removes it from there after it was
//! published. So a crash in between publishes it once more.

use super::context::{ask, ask_disk, gather, moment, payload, Asker, Call, Caller, Outcome, Result, Server};
use super::durable::Durable;
use super::publish::{check_headers, Messages};
use crate::access::records::Token;
use crate::cluster::questions::Question;
use crate::cluster::schedules::{self, cancel as cancel_here, Canceller};
use crate::services::{Answers, Asked, LookUp};
use chrono::Local;
use hubbub_hub::quota::Tenant;
use hubbub_hub::{check_size, escaped_len};
use hubbub_hub::{Batch, Item, Publisher, Reach, Scheduled, Stamp};
use hubbub_shared::access::{Kind, Right};
use hubbub_shared::clock;
use hubbub_shared::command::Value;
use hubbub_shared::encoding::Payload;
use hubbub_shared::limits::MAX_SCHEDULE_AHEAD;
use hubbub_shared::message_id::MessageId;
use hubbub_shared::names::{channel_str, is_inbox, quote, ClientName, Pattern};
use hubbub_shared::refusal::{Code, Refusal};
use hubbub_shared::reply::{Done, Reply, ScheduleReply};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

/// The rate at which schedules that are due together are published. A guess at what a subscriber can read.
const BYTES_PER_SECOND: f64 = 10e6;

pub(super) fn schedule(call: Call<'_>) -> Result<Outcome> {
    let Call { server, caller, command, batch } = call;
    let client = caller.client()?.clone();
    let name = command.required("channel")?;
    let channel = channel_str(&name)?;
    if is_inbox(channel) {
        let message = "nothing can be scheduled for an inbox: it ends with its client";
        return Err(Refusal::new(Code::NotAllowed, message));
    }
    caller.may(Right::Write, Kind::Channel, channel, &server.access)?;
    let due_ms = due(&command.required("at")?, batch.now.unix_ms)?;
    // The schedules of a login session outlive it.
    let is_session = |id| server.access.records().token(id).is_some_and(Token::is_session);
    let expiry = server
        .access
        .expiry(caller.principal())
        .filter(|_| !caller.principal().token().is_some_and(is_session));
    if let Some(expires_ms) = expiry.filter(|at_ms| *at_ms <= due_ms) {
        let message = format!(
            "your token expires at {}; schedule an earlier time, or use a token that lasts longer",
            Stamp::of(expires_ms)
        );
        return Err(Refusal::new(Code::NotAllowed, message));
    }
    let payload = payload(command, "data").ok_or_else(|| command.missing("data"))?;
    let headers = match command.value("headers") {
        None | Some(Value::Json("null")) => None,
        Some(Value::Text(raw) | Value::Json(raw)) => Some(check_headers(raw)?.to_owned()),
    };
    check_size(payload.raw(), headers.as_deref(), &server.hub.limits)?;
    let reply = command.text("reply")?.map(|reply| channel_str(&reply).map(str::to_owned)).transpose()?;
    let new = Arc::new(Scheduled {
        id: server.hub.channels.history.next_id(batch.now.unix_ms, 1),
        due_ms,
        created_ms: batch.now.unix_ms,
        channel: channel.to_owned(),
        from: caller.name.to_string(),
        principal: Some(caller.principal().clone()),
        payload: payload.raw().to_owned(),
        is_json: matches!(payload, Payload::Json(_)),
        headers,
        reply,
        ip: Some(client.ip()),
    });
    let tenant = client.tenant();
    server.hub.schedules.lock().reserve(&new, tenant)?;
    let (id, at) = (new.id, Stamp::of(due_ms).to_string());
    if server.services.archive.get().is_none() {
        server.hub.schedules.lock().add(new);
        server.scheduled.notify(1);
        return Ok(Outcome::Reply(Reply::Schedule(ScheduleReply { id, at, in_memory: true })));
    }
    let (look_up, scheduled) = (LookUp::Schedule(new.clone()), server.scheduled.clone());
    let asker = Asker { server, caller, id: command.id, batch };
    ask_disk(asker, look_up, move |from| {
        let on_disk = disk_has(&from);
        let mut schedules = from.hub.schedules.lock();
        match &on_disk {
            Ok(()) => schedules.add(new),
            Err(_) => {
                schedules.release(&new);
                // A disk that is late may still write it.
                if from.answers.is_empty() {
                    schedules.left_on_disk.push(id.place);
                }
            }
        }
        drop(schedules);
        scheduled.notify(1);
        on_disk.map(|()| Reply::Schedule(ScheduleReply { id, at, in_memory: false }))
    })
}

/// Whether the disk has done what it was asked.
fn disk_has(from: &Answers<'_>) -> Result<()> {
    if let Some(refusal) = from.answers.iter().find_map(|answer| answer.as_ref().err()) {
        return Err(refusal.clone());
    }
    if !from.missing.is_empty() {
        return Err(Refusal::new(Code::Storage, "the disk of this server does not answer; try again later"));
    }
    Ok(())
}

/// Reads when to publish something.
fn due(text: &str, now_ms: i64) -> Result<i64> {
    let wrong = |why: String| Err(Refusal::bad_argument(why));
    let unix = || text.parse::<i64>().ok().and_then(|seconds| seconds.checked_mul(1000));
    let said = || Some(clock::read(text, &Local::now()).ok()?.timestamp_millis());
    let Some(due_ms) = moment(text, now_ms, 1).or_else(unix).or_else(said) else {
        return wrong(format!(
            "at must be a time such as 9:30 or 2026-05-01T09:30:00Z, or how long from now, such as 20m, not {}",
            quote(text)
        ));
    };
    if due_ms < now_ms {
        return wrong(format!("{text} is over: it is {} now", Stamp::of(now_ms)));
    }
    if due_ms - now_ms > MAX_SCHEDULE_AHEAD.as_millis() as i64 {
        return wrong("a message can be scheduled up to a year ahead".to_owned());
    }
    Ok(due_ms)
}

pub(super) fn schedules(call: Call<'_>) -> Result<Outcome> {
    let matching = call.command.text("match")?.map(|pattern| pattern.into_owned());
    let pattern = matching.as_deref().map(Pattern::parse).transpose()?;
    gather(call, Question::Schedules { matching }, |view| schedules::schedules(pattern, view), true, None)
}

pub(super) fn cancel(call: Call<'_>) -> Result<Outcome> {
    let text = call.command.required("schedule_id")?;
    let id: MessageId = text.parse().map_err(|_| {
        Refusal::bad_argument(format!("{} is not the id of a schedule; schedules lists all", quote(&text)))
    })?;
    let server = call.server;
    let by = Canceller {
        name: call.caller.name.to_string(),
        ip: call.caller.client()?.ip(),
        principal: call.caller.principal().clone(),
    };
    let is_here = cancel_here(&server.hub, &server.access, id, &by)?;
    let to = if is_here {
        Asked { look_up: Some(LookUp::cancelled(id)), ..Asked::default() }
    } else {
        server.cluster.everyone()
    };
    ask(call.asker(), &Question::Cancel { id, by }, to, move |from| {
        if is_here {
            disk_has(&from)?;
        } else if !from.answers.iter().flatten().any(|answer| answer == "true") {
            return Err(not_cancelled(id, from));
        }
        Ok(Reply::Done(Done { said: format!("cancelled {id}") }))
    })
}

/// Why no server has cancelled a schedule.
fn not_cancelled(id: MessageId, from: Answers<'_>) -> Refusal {
    // Servers of another version do not know the question.
    let is_about_it = |refusal: &Refusal| matches!(refusal.code, Code::NotAllowed | Code::Storage);
    if let Some(refusal) = from.answers.into_iter().filter_map(Result::err).find(is_about_it) {
        return refusal;
    }
    if !from.missing.is_empty() {
        let message = format!("no answer from {}, which may have it", from.missing.join(", "));
        return Refusal::new(Code::Timeout, message);
    }
    Refusal::bad_argument(format!("nothing is scheduled as {id}; schedules lists all"))
}

impl Server {
    /// Publishes schedules that are due, until the batch is long. Returns how long to pause, so that subscribers can read
    /// them before more are queued.
    pub fn publish_due(&self, batch: &mut Batch) -> Duration {
        let now_ms = batch.now.unix_ms;
        let mut places = std::mem::take(&mut self.hub.schedules.lock().left_on_disk);
        let mut bytes = 0;
        while !batch.is_long() && bytes < self.hub.limits.max_queue / 8 {
            let Some(one) = self.hub.schedules.lock().take_due(now_ms) else { break };
            bytes += escaped_len(&one.payload) + one.headers.as_deref().map_or(0, escaped_len);
            match self.publish_scheduled(&one, batch) {
                Ok(true) => places.push(one.id.place),
                Ok(false) => {}
                Err(refusal) => {
                    let may_change = matches!(refusal.code, Code::TooMany | Code::Storage);
                    log::warn!(
                        channel = one.channel.as_str(), from = one.from.as_str(), again = may_change;
                        "cannot publish what was scheduled: {refusal}"
                    );
                    match may_change {
                        true => self.hub.schedules.lock().restore(one.again_later(now_ms)),
                        false => places.push(one.id.place),
                    }
                }
            }
        }
        if let Some(disk) = self.services.archive.get().filter(|_| !places.is_empty()) {
            disk.look_up(NOBODY, Tenant::default().id, LookUp::Unschedule(places));
        }
        Duration::from_secs_f64(bytes as f64 / BYTES_PER_SECOND)
    }

    /// Cancels the schedules whose principal was revoked, and those of banned anonymous clients.
    pub fn revoke_schedules(&self, now_ms: i64) {
        let mut verdicts = HashMap::new();
        let revoked = self.hub.schedules.lock().revoke(|one| {
            let owner = self.access.schedule_owner(one.principal.as_ref(), &one.from);
            let ip = one.anonymous_ip();
            *verdicts.entry((owner, ip)).or_insert_with_key(|(owner, ip)| {
                self.access.check_not_revoked(owner, now_ms).is_err()
                    || ip.is_some_and(|ip| self.access.may_connect(ip, now_ms).is_err())
            })
        });
        if !revoked.is_empty() {
            log::warn!(schedules = revoked.len(); "cancelled the schedules of revoked credentials");
            self.scheduled.notify(1);
        }
    }

    /// Publishes a schedule with the current rights of its principal. Returns false if the message is committed first,
    /// in the transaction that deletes the schedule.
    fn publish_scheduled(&self, one: &Arc<Scheduled>, batch: &mut Batch) -> Result<bool> {
        if let Some(ip) = one.anonymous_ip() {
            self.access.may_connect(ip, batch.now.unix_ms)?;
        }
        let login = self.access.login(self.access.schedule_owner(one.principal.as_ref(), &one.from));
        let caller =
            Caller::deferred(ClientName::parse(&one.from)?, login.into(), &self.access, batch.now.unix_ms)?;
        let grant = self.authorize(&caller, &one.channel, batch.now)?;
        let reply = one.reply.as_deref().map(Into::into);
        let item = Item { payload: one.payload(), headers: one.headers.as_deref(), reply };
        let channel = self.hub.channels.open(grant.name(), batch.now)?;
        if channel.is_durable() {
            let publisher = Publisher::named(caller.name.as_str(), Reach::Cluster);
            let run =
                Durable::new(&self.hub, &channel, &publisher, &caller.name, &[item], Vec::new(), batch.stamp);
            return run.of_schedule(one.clone()).submit(self).map(|()| false);
        }
        self.publish(&caller, &grant, Messages::new(&[item]), Vec::new, batch).map(|_| true)
    }
}

/// The number of a question that nobody waits for.
const NOBODY: u64 = 0;
