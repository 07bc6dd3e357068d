//! Applies an edit or a deletion to the copies of a message in other tables: queued jobs, an alert,
//! a monitor, the retained MQTT message and an attachment.

use crate::attachments;
use crate::mqtt::db::retained::{self, Retained};
use crate::mqtt::db::session_queue;
use crate::paging::alerts;
use crate::paging::alerts::transition::{self, DELETED_TEXT, is_combined, is_report, stored_text};
use crate::paging::delivery::fit_payload;
use crate::paging::delivery::job::{DeliveryJob, alert_job_key, message_job_key, truncate};
use crate::paging::monitors;
use crate::paging::report;
use hubbub_shared::encoding::Payload;
use hubbub_shared::message::id::MessageId;
use hubbub_shared::message::notification::Notification;
use hubbub_shared::message::{Headers, Item, alert};
use hubbub_shared::names::direct::is_direct_channel;
use hubbub_shared::protocol::delivery::DeliveryReason;
use hubbub_shared::tenant::Tenant;
use hubbub_store::queue::{self, Job, envelope};
use hubbub_store::{Error, HubLock, Sql, Transaction};
use serde_json::{Map, Value};

/// An edit may grow a queued copy to this size. Its queue's quota was checked for the original.
const MAX_GROWN_BYTES: usize = 16 << 10;

/// A stored message, as it was before the change.
pub(crate) struct Original<'a> {
    pub channel: &'a str,
    pub id: MessageId,
    pub item: Item<'a>,
}

impl Original<'_> {
    /// Gives the copies the payload `new`.
    pub(crate) fn edit_copies(&self, sql: &mut dyn HubLock, new: Payload<'_>) -> Result<(), Error> {
        let old = self.item.payload.to_text();
        let shortened = fit_payload(self.item.payload);
        for job in self.jobs(sql)? {
            let (_, message) = envelope::decode::<Map<String, Value>>(&job)?;
            // A copy may be shortened or have a link appended. Otherwise its text was withheld.
            let text = message.payload.get().to_text();
            let is_shortened = shortened.get().as_bytes() == job.payload
                || self.item.payload.as_bytes().starts_with(&job.payload);
            if text.starts_with(&*old) || is_shortened {
                let mut item = message.item();
                item.payload = fit_edit(new, job.payload.len());
                replace_content(sql, &job, item)?;
            }
        }

        let queued = Item::new(fit_edit(new, self.item.payload.len())).to_message();
        let prefix = format!("{}/", self.id);
        session_queue::edit_message(sql, self.channel, &prefix, &queued.to_bytes())?;

        if let Some(copy) = self.retained_copy(sql)? {
            let mut item = copy.message.item();
            item.payload = new;
            let message = item.to_message();
            let edited = Retained { message, ..copy };
            let now = hubbub_store::now(sql)?;
            retained::import(sql, self.channel, Some(&edited), now)?;
        }
        Ok(())
    }

    /// Deletes the copies. The attachment is deleted only if it is charged to `owner`, or to
    /// anybody if that is `None`, because a message can name any URL.
    pub(crate) fn delete_copies(
        &self,
        sql: &mut dyn HubLock,
        owner: Option<Tenant>,
    ) -> Result<(), Error> {
        self.delete_jobs(sql)?;
        self.clear_alert(sql)?;
        if self.retained_copy(sql)?.is_some() {
            retained::delete(sql, self.channel)?;
        }

        let headers = Headers::trusted(self.item.headers);
        if let Some(file) = Notification::from_headers(&headers).attachment
            && let Some((_, name)) = file.url.rsplit_once("/file/")
        {
            let uploaded_to = Some(self.channel).filter(|name| !is_direct_channel(name));
            attachments::db::delete_upload(sql, name, uploaded_to, owner)?;
        }
        Ok(())
    }

    /// Deletes the copies that wait in routes, mailboxes, consumer groups and MQTT sessions.
    pub(crate) fn delete_jobs(&self, sql: &mut dyn Transaction) -> Result<(), Error> {
        for job in self.jobs(sql)? {
            if DeliveryJob::of(&job).is_some_and(|delivery| delivery.more > 0) {
                // The notification also stands for other messages.
                clear_content(sql, &job)?;
            } else {
                queue::ack(sql, &[job.lease])?;
            }
        }
        session_queue::remove_message(sql.lock_hub()?, self.channel, &format!("{}/", self.id))
    }

    /// Returns the message's jobs in routes, mailboxes and consumer groups.
    fn jobs(&self, sql: &mut dyn Sql) -> Result<Vec<Job>, Error> {
        let keys = [message_job_key(self.id), self.id.to_string()];
        queue::find_by_keys(sql, self.channel, &keys)
    }

    fn retained_copy(&self, sql: &mut dyn Sql) -> Result<Option<Retained>, Error> {
        let original = self.item.to_message();
        let is_copy = |copy: &Retained| copy.message.to_bytes() == original.to_bytes();
        Ok(retained::get(sql, self.channel)?.filter(is_copy))
    }

    /// Removes the text from a failure that has not opened the monitor's alert yet.
    pub(crate) fn clear_monitor(&self, sql: &mut dyn HubLock) -> Result<(), Error> {
        if let Some(failure) = monitors::texts::reported_failure(&self.item)
            && let Some(mut monitor) = monitors::db::find(sql, self.channel)?
            && monitor.state.failure == Some(failure)
        {
            monitor.state.failure = Some(DELETED_TEXT.to_owned());
            monitors::db::update(sql, &monitor.definition, &monitor.state)?;
        }
        Ok(())
    }

    /// If the message has opened an alert or repeated it, removes the text from the alert and from
    /// its queued notifications. The alert keeps its state, its members, and a text that can only
    /// be from another report.
    pub(crate) fn clear_alert(&self, sql: &mut dyn HubLock) -> Result<(), Error> {
        let headers = Headers::trusted(self.item.headers);
        if !is_report(&headers) {
            return Ok(());
        }
        let Some(id) = headers.get(alert::ID).and_then(|id| id.parse().ok()) else {
            return Ok(());
        };
        report::db::erase_headline(sql, self.channel, id)?;
        let Some(mut alert) =
            alerts::db::get(sql, id)?.filter(|alert| alert.channel == self.channel)
        else {
            return Ok(());
        };

        let text = stored_text(self.item.payload);
        if alert.payload == text || is_combined(alert.headers.as_deref()) {
            let headers = without_content(alert.headers.as_deref());
            alert.headers = headers.as_json().map(str::to_owned);
            (alert.payload, alert.is_json) = (DELETED_TEXT.to_owned(), false);
            // Nobody can answer a question without its text.
            if let Some(question) = &mut alert.question {
                let now = hubbub_store::now(sql)?;
                question.info.expires_at = question.info.expires_at.min(now);
                alerts::db::set_timer(sql, id, alert.priority, now)?;
            }
        }
        // A stored message does not say which of a group's senders it is from.
        transition::erase_group_text(&mut alert);
        alerts::db::update(sql, &alert)?;

        let reasons = [
            DeliveryReason::Opened,
            DeliveryReason::Acked,
            DeliveryReason::Resolved,
        ];
        let keys = reasons.map(|reason| alert_job_key(id, reason));
        for job in queue::find_by_keys(sql, self.channel, &keys)? {
            let (_, page) = envelope::decode::<Map<String, Value>>(&job)?;
            if job.payload == text.as_bytes() || is_combined(page.headers.as_json()) {
                clear_content(sql, &job)?;
            }
        }
        Ok(())
    }
}

/// Shortens an edited payload for a copy that had `old_bytes`.
fn fit_edit(new: Payload<'_>, old_bytes: usize) -> Payload<'_> {
    truncate(new, MAX_GROWN_BYTES.max(old_bytes))
}

/// Returns the headers that control the delivery of a message, without those that people read.
fn without_content(headers: Option<&str>) -> Headers<'static> {
    const CONTROL_HEADERS: [&str; 6] = [
        "priority",
        alert::STATE,
        alert::KEY,
        alert::ID,
        alert::HOPS,
        alert::MONITOR,
    ];
    let mut kept = Headers::default();
    Headers::trusted(headers).for_each(|name, value| {
        if CONTROL_HEADERS.contains(&name) {
            kept.append(name, &value);
        }
    });
    kept
}

fn clear_content(sql: &mut dyn Sql, job: &Job) -> Result<(), Error> {
    let (_, message) = envelope::decode::<Map<String, Value>>(job)?;
    let headers = without_content(message.headers.as_json());
    let item = Item {
        headers: headers.as_json(),
        ..Item::new(Payload::Text(DELETED_TEXT))
    };
    replace_content(sql, job, item)
}

fn replace_content(sql: &mut dyn Sql, job: &Job, item: Item<'_>) -> Result<(), Error> {
    let (fields, _) = envelope::decode::<Map<String, Value>>(job)?;
    let payload = item.payload.as_bytes();
    let metadata = envelope::encode(&fields, item);
    queue::set_content(sql, job.lease.job, &metadata, payload)
}
