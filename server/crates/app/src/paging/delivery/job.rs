//! The format of the jobs in a destination's queue.

use crate::paging::alerts::db::AlertId;
use crate::queues::job::Envelope;
use hubbub_broker::Item;
use hubbub_shared::Timestamp;
use hubbub_shared::encoding::Payload;
use hubbub_shared::message::id::MessageId;
use hubbub_shared::message::notification::{DEFAULT_PRIORITY, parse_priority};
use hubbub_shared::message::{Headers, alert};
use hubbub_shared::names::HUB_SENDER;
use hubbub_shared::protocol::delivery::DeliveryReason;
use hubbub_shared::protocol::question::QuestionInfo;
use hubbub_store::queue::{Job, NewJob, envelope};
use serde::{Deserialize, Serialize};

/// The priority of the job of an acknowledgment or a resolution. Pages are more important.
pub(crate) const FOLLOW_UP_JOB_PRIORITY: u8 = 1;
/// The start of the key of a page's job, by which the store also recognizes it.
const PAGE_KEY_PREFIX: &str = "page-";

/// The job owner of the resolutions of alerts whose pages were only counted in a bundle, or could
/// not be sent in time. They are bundled too.
pub(crate) const COUNTED_OWNER: &str = "$alerts/counted";

/// The job owner of the notifications about questions. Each needs its own buttons, so none is bundled.
pub(crate) const QUESTION_OWNER: &str = "$alerts/question";

/// The [`envelope`] of a delivery.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct DeliveryJob {
    /// The message's identity. It has the format of a consumer group's job, so that a failed
    /// delivery can be dead-lettered in the same way.
    #[serde(flatten)]
    pub message: Envelope,
    /// The id by which receivers recognize duplicates.
    pub notification_id: String,
    pub subject: JobSubject,
    /// The number of other messages that were collapsed into this one.
    pub more: u64,
    /// Set if there are such messages, and all are in this one's channel.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub span: Option<Span>,
}

/// The messages of one channel that a delivery stands for.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Span {
    /// When the first was queued.
    pub since: Timestamp,
    pub last: MessageId,
}

/// The subject of a delivery.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum JobSubject {
    Message,
    Mention,
    Direct,
    /// Replaces or removes, without a sound, the notification of this message in a private topic.
    Update(MessageId),
    /// A [`SecurityNotice`](super::SecurityNotice).
    Security,
    /// A test of a contact method before a hand-over.
    Test,
    Alert(AlertNotice),
}

/// The alert that a delivery is about.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct AlertNotice {
    pub alert: AlertId,
    /// The id of the row that records the delivery's progress.
    pub record: i64,
    pub key: String,
    pub reason: DeliveryReason,
    /// Whether a subscription forwards the alert. Otherwise an escalation policy pages for it.
    pub is_forwarded: bool,
    pub count: u64,
    /// Who acknowledged or resolved the alert.
    pub by: Option<String>,
    /// Whether the page precedes its time, because the step before reaches nobody.
    pub is_early: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub question: Option<QuestionInfo>,
}

impl DeliveryJob {
    /// Returns the messages that this delivery, the payload of `job`, stands for. Returns `None` if they
    /// are in several channels.
    pub(crate) fn span(&self, job: &Job) -> Option<Span> {
        let own = Span {
            since: job.created_at,
            last: self.message.id,
        };
        if self.more == 0 { Some(own) } else { self.span }
    }

    /// Creates the delivery of a notification that the hub generates at `at`. No channel has its
    /// message.
    pub(crate) fn from_hub(notification_id: String, subject: JobSubject, at: Timestamp) -> Self {
        DeliveryJob {
            message: Envelope::unsequenced(MessageId::default(), at, HUB_SENDER),
            notification_id,
            subject,
            more: 0,
            span: None,
        }
    }

    /// Decodes the envelope of a job. Returns `None` if it is corrupt.
    pub(crate) fn of(job: &Job) -> Option<DeliveryJob> {
        envelope::decode(job).ok().map(|(delivery, _)| delivery)
    }

    /// Returns the alert that the delivery is about, if any.
    pub(crate) fn alert(&self) -> Option<&AlertNotice> {
        match &self.subject {
            JobSubject::Alert(notice) => Some(notice),
            _ => None,
        }
    }

    /// Returns the channel that the notification is from. A direct message has none, although its
    /// job may name the channel in which it is stored.
    pub(crate) fn source<'a>(&self, job: &'a Job) -> Option<&'a str> {
        match self.subject {
            JobSubject::Direct => None,
            _ => job.channel.as_deref(),
        }
    }

    /// Returns the job's priority in its queue, given the headers of its message. Ordinary messages
    /// have none, so they stay in order.
    pub(crate) fn priority(&self, headers: &Headers<'_>) -> u8 {
        match self.alert() {
            Some(notice) if notice.reason.is_page() => priority(headers),
            Some(_) => FOLLOW_UP_JOB_PRIORITY,
            None => 0,
        }
    }

    /// Encodes the delivery of `item`.
    pub(crate) fn encode<'a>(
        &self,
        channel: Option<&'a str>,
        item: Item<'a>,
    ) -> EncodedDelivery<'a> {
        EncodedDelivery {
            key: match self.alert() {
                Some(notice) => alert_job_key(notice.alert, notice.reason),
                None => self.notification_id.clone(),
            },
            channel,
            due_at: None,
            priority: self.priority(&Headers::trusted(item.headers)),
            payload: item.payload.as_bytes(),
            metadata: envelope::encode(self, item),
        }
    }
}

/// A delivery that is ready to be enqueued.
pub(crate) struct EncodedDelivery<'a> {
    key: String,
    channel: Option<&'a str>,
    /// See [`NewJob::due_at`].
    pub due_at: Option<Timestamp>,
    priority: u8,
    metadata: String,
    payload: &'a [u8],
}

impl EncodedDelivery<'_> {
    pub(crate) fn to_row(&self) -> NewJob<'_> {
        NewJob {
            key: Some(&self.key),
            channel: self.channel,
            due_at: self.due_at,
            priority: self.priority,
            metadata: &self.metadata,
            payload: self.payload,
            ..NewJob::default()
        }
    }
}

/// Returns the key of a job about an alert. All pages of an alert share one key, so that a newer
/// page replaces one that is still being retried.
pub(crate) fn alert_job_key(alert: AlertId, reason: DeliveryReason) -> String {
    if reason.is_page() {
        format!("{PAGE_KEY_PREFIX}{alert}")
    } else {
        format!("alert-{alert}-{reason}")
    }
}

/// Returns the alert that has this [`alert_job_key`].
pub(crate) fn alert_of_key(key: &str) -> Option<AlertId> {
    key.split('-').nth(1)?.parse().ok()
}

/// Returns the priority in a message's headers, if they have a valid one.
pub(crate) fn stated_priority(headers: &Headers<'_>) -> Option<u8> {
    parse_priority(&headers.get("priority")?)
}

/// Returns the priority in a message's headers, or the default priority.
pub(crate) fn priority(headers: &Headers<'_>) -> u8 {
    stated_priority(headers).unwrap_or(DEFAULT_PRIORITY)
}

/// Returns the number of routes that a message has passed through.
pub(crate) fn hops(headers: &Headers<'_>) -> u8 {
    headers
        .get(alert::HOPS)
        .map_or(0, |text| text.parse().unwrap_or(u8::MAX))
}

/// Shortens a payload to at most `max_bytes`. Shortened JSON becomes text.
pub(crate) fn truncate(payload: Payload<'_>, max_bytes: usize) -> Payload<'_> {
    match payload {
        _ if payload.len() <= max_bytes => payload,
        Payload::Bytes(bytes) => Payload::Bytes(&bytes[..max_bytes]),
        Payload::Text(text) | Payload::Json(text) => {
            Payload::Text(&text[..text.floor_char_boundary(max_bytes)])
        }
    }
}

/// Returns the key of the jobs that notify of a message. It is also the id of the notification.
pub(crate) fn message_job_key(id: MessageId) -> String {
    format!("msg_{id}")
}
