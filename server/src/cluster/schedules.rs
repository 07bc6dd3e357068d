//! Messages that are to be published later: this server's part of the list, merging the parts of several servers, and
//! cancelling. Called for a client ([`crate::operations`]) or for another server ([`super::questions`]).

use super::lists::{cut, Listing, May, Merge, Rows, LOOK};
use crate::access::{Access, View};
use hubbub_hub::quota::network;
use hubbub_hub::{Hub, Principal, Scheduled, Stamp, UNNAMED};
use hubbub_shared::access::{Kind as About, Right};
use hubbub_shared::encoding::json;
use hubbub_shared::limits::MAX_LIST_ROWS;
use hubbub_shared::message_id::MessageId;
use hubbub_shared::names::Pattern;
use hubbub_shared::refusal::{Code, Refusal};
use hubbub_shared::reply::{Reply, ScheduleInfo, SchedulesReply};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use std::net::IpAddr;

/// Rows that are made at a time. A guess.
const PART: usize = 64;

/// The schedules of this server for the channels that a pattern covers, the first due first.
pub fn schedules(pattern: Option<Pattern>, view: View) -> Listing<SchedulesReply> {
    let mut rows = Rows::new(MAX_LIST_ROWS);
    let mut last = (i64::MIN, MessageId::default());
    Box::new(move |hub, _, batch| {
        while !rows.truncated {
            if batch.is_long() {
                return None;
            }
            let part = hub.schedules.lock().after(last, PART);
            let Some(end) = part.last() else { break };
            last = (end.due_ms, end.id);
            batch.worked(LOOK * part.len());
            let is_wanted = |one: &Scheduled| {
                pattern.as_ref().is_none_or(|p| p.matches(&one.channel))
                    && view.shows(About::Channel, &one.channel)
            };
            for row in part.iter().filter(|one| is_wanted(one)).filter_map(|one| row(one, hub)) {
                let bytes = row_bytes(&row);
                rows.push(row, bytes, &hub.limits, batch);
            }
        }
        let schedules = std::mem::take(&mut rows.rows);
        Some(Some(SchedulesReply { schedules, truncated: rows.truncated, missing: Vec::new() }))
    })
}

fn row(one: &Scheduled, hub: &Hub) -> Option<ScheduleInfo> {
    let mut data = Vec::new();
    json::push_payload(one.payload(), &mut data);
    Some(ScheduleInfo {
        id: one.id,
        at: Stamp::of(one.due_ms).to_string(),
        channel: one.channel.clone(),
        from: one.from.clone(),
        data: String::from_utf8(data).ok().and_then(|data| RawValue::from_string(data).ok())?,
        headers: one.headers.clone().and_then(|headers| RawValue::from_string(headers).ok()),
        reply: one.reply.clone(),
        created_at: Stamp::of(one.created_ms).to_string(),
        server: hub.name.clone(),
    })
}

/// The approximate size of a row in a reply.
fn row_bytes(row: &ScheduleInfo) -> usize {
    300 + row.channel.len() + row.data.get().len() + row.headers.as_ref().map_or(0, |all| all.get().len())
}

impl Merge for SchedulesReply {
    fn merge(&mut self, other: Self) {
        self.schedules.extend(other.schedules);
        self.truncated |= other.truncated;
    }

    fn retain(&mut self, may: &May<'_>) {
        self.schedules.retain(|schedule| may(About::Channel, &schedule.channel));
    }

    fn finish(&mut self, limit: usize, max_bytes: usize, missing: Vec<String>) {
        self.schedules.sort_by(|a, b| (&a.at, a.id).cmp(&(&b.at, b.id)));
        self.truncated |= cut(&mut self.schedules, limit, max_bytes, row_bytes);
        self.missing = missing;
    }

    fn reply(self) -> Reply {
        Reply::Schedules(self)
    }
}

/// The client that asks to cancel a schedule.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Canceller {
    /// Its display name, which only tells anonymous clients apart.
    pub name: String,
    /// Its address.
    pub ip: IpAddr,
    /// Its principal.
    pub principal: Principal,
}

/// Removes a schedule from this server's memory, but not from its database. Returns whether it existed.
///
/// # Errors
/// `not-allowed` unless the client is an admin, or owns the schedule and may write to its channel.
pub fn cancel(hub: &Hub, access: &Access, id: MessageId, by: &Canceller) -> Result<bool, Refusal> {
    let mut schedules = hub.schedules.lock();
    let Some(one) = schedules.get(id) else { return Ok(false) };
    let login = access.login(by.principal.clone());
    access.may(Some(&login), None, Right::Write, About::Channel, &one.channel)?;

    let is_own = match access.schedule_owner(one.principal.as_ref(), &one.from) {
        Principal::Anonymous if access.has_accounts() => one.ip.map(network) == Some(network(by.ip)),
        // A generated name ends with its connection, so any writer may cancel these.
        Principal::Anonymous => one.from.eq_ignore_ascii_case(&by.name) || one.from.starts_with(UNNAMED),
        owner => owner.namespace() == by.principal.namespace(),
    };
    if !is_own && !access.is_admin(Some(&login)) {
        let message = format!("{} has scheduled this; only {0} and admins can cancel it", one.from);
        return Err(Refusal::new(Code::NotAllowed, message));
    }
    Ok(schedules.remove(id).is_some())
}
