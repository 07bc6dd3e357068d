//! The `calendar` command, and the iCalendar feed (RFC 5545) of the rotations behind its secret URL.

pub(crate) mod db;

use super::commands::rotations::find_rotation;
use crate::context::{OwnedCall, Result, Server};
use crate::paging::arguments::no_such_account;
use crate::paging::delivery::DeliveryTable;
use crate::paging::time::DAY_MS;
use chrono::DateTime;
use hubbub_auth::records::Account;
use hubbub_auth::{AccessControl, Visibility, digest, random_secret};
use hubbub_broker::Principal;
use hubbub_shared::Timestamp;
use hubbub_shared::names::fold_case;
use hubbub_shared::protocol::access::SubjectKind;
use hubbub_shared::protocol::error::{Code, DenialReason, LOGIN_ADVICE, ProtocolError};
use hubbub_shared::protocol::limits::{MAX_CALENDAR_EVENTS, MAX_CALENDAR_TURNS};
use hubbub_shared::protocol::oncall::CalendarReply;
use hubbub_shared::protocol::reply::{Done, Reply};
use icalendar::{Calendar, Component, Event, EventLike};
use std::sync::Arc;

const PAST_MS: i64 = 31 * DAY_MS;
const FUTURE_MS: i64 = 366 * DAY_MS;

/// The rotations as one account may see them.
pub struct CalendarFeed {
    table: Arc<DeliveryTable>,
    access: Arc<AccessControl>,
    viewer: Principal,
    now: Timestamp,
}

/// Creates or deletes the feed of the caller's account.
pub(crate) async fn calendar(call: Arc<OwnedCall>) -> Result<Reply> {
    let is_create = call.command().choice("action", &["create", "delete"])? == Some("create");
    let Some(account) = call.caller.principal().account() else {
        let message = format!("a calendar feed belongs to an account; {LOGIN_ADVICE}");
        return Err(ProtocolError::denied(DenialReason::LoginRequired, message));
    };
    let key = fold_case(&account.name);
    let object = format!("calendar/{key}");

    if !is_create {
        let delete = call.transact(move |sql, _| db::delete(sql, &key));
        if !delete.await? {
            let warning = "you have no calendar feed".to_owned();
            return Ok(Reply::Done(Done::unchanged(warning)));
        }
        call.audit(&object, "deleted");
        return Ok(Reply::Done(Done::new(
            "deleted your calendar feed".to_owned(),
        )));
    }

    let new = random_secret()?;
    let write = call.transact(move |sql, call| {
        let sql = call.lock_hub(sql)?;
        let secret = db::ensure(sql, &key, &new, &digest(&[&new]))?;
        Ok((secret == new, secret))
    });
    let (is_new, secret) = write.await?;
    if is_new {
        call.audit(&object, "created");
    }
    let hub_url = call.server.delivery.sender.hub_url();
    let url = format!("{hub_url}/v1/calendar/{secret}.ics");
    Ok(Reply::Calendar(CalendarReply { url }))
}

impl Server {
    /// Looks up the feed with this secret. The future resolves to `None` if there is none. The read is
    /// charged to `tenant`, and fails with `storage` if the database is unavailable.
    pub fn calendar_feed(
        &self,
        secret: &str,
        tenant: u64,
    ) -> impl Future<Output = Result<Option<CalendarFeed>>> + Send + use<> {
        let digest = digest(&[secret]);
        let table = self.delivery.table();
        let access = self.access.clone();
        self.store.query(tenant, move |sql| {
            let now = hubbub_store::now(sql)?;
            let account = db::account(sql, &digest)?;
            let viewer = account.and_then(|key| access.cache().password_principal(&key));
            Ok(viewer.map(|viewer| CalendarFeed {
                table,
                access,
                viewer,
                now,
            }))
        })
    }
}

impl CalendarFeed {
    /// Returns the shifts from a month ago to a year ahead, optionally only those of one `rotation` or
    /// `person`. This can take tens of milliseconds, so do not call it on the executor.
    ///
    /// # Errors
    /// `bad-argument` or `no-such-client` for an unknown name, `not-allowed` if the account has lost
    /// all access, and `too-many` beyond [`MAX_CALENDAR_EVENTS`].
    pub fn render(&self, rotation: Option<&str>, person: Option<&str>) -> Result<String> {
        let login = Arc::new(self.access.login(self.viewer.clone()));
        self.access.require_any_permission(Some(&login))?;
        let visibility = Visibility::new(&self.access, Some(login));
        let rotations = match rotation {
            Some(name) => vec![find_rotation(&self.table, name)?],
            None => self.table.rotations.values().collect(),
        };
        let find = |name: &str| {
            let account = self.access.cache().account(name).map(Account::id);
            match account {
                Some(id) if visibility.includes(SubjectKind::Person, name) => Ok(id),
                _ => Err(no_such_account(name)),
            }
        };
        let person = person.map(find).transpose()?;

        let time =
            |at: Timestamp| DateTime::from_timestamp_millis(at.unix_ms()).unwrap_or_default();
        let mut calendar = Calendar::new();
        calendar.name("On call");
        for rotation in rotations {
            let turns_ms = rotation.schedule().0.every_s as i64 * 1000 * MAX_CALENDAR_TURNS as i64;
            let key = fold_case(&rotation.name);
            let period = self.now.sub_ms(PAST_MS)..self.now.add_ms(FUTURE_MS.min(turns_ms));
            for shift in rotation.shifts(period) {
                let on_call = match shift.person {
                    Some(id) if person.as_ref().is_none_or(|it| it == id) => id,
                    _ => continue,
                };
                if calendar.len() >= MAX_CALENDAR_EVENTS {
                    let message = format!(
                        "the calendar has more than {MAX_CALENDAR_EVENTS} shifts; add ?rotation=NAME or ?person=NAME"
                    );
                    return Err(ProtocolError::new(Code::TooMany, message));
                }
                let mut name = on_call.name.to_string();
                visibility.redact_names([&mut name]);
                calendar.push(
                    Event::new()
                        .uid(&format!("{key}-{}@hubbub", shift.period.start.unix_ms()))
                        .timestamp(time(self.now))
                        .summary(&format!("{name} on call for {}", rotation.name))
                        .starts(time(shift.period.start))
                        .ends(time(shift.period.end))
                        .add_property("TRANSP", "TRANSPARENT")
                        .done(),
                );
            }
        }
        Ok(calendar.to_string())
    }
}
