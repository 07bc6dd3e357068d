//! Publishes a received mail to its recipients.

use crate::Smtp;
use crate::address::{Address, Recipient, unknown_recipient};
use crate::data::RawMail;
use crate::mail::{InboundMail, MAX_STORED_FILES};
use crate::reply::is_temporary;
use futures::channel::oneshot;
use hubbub_app::attachments::UploadTarget;
use hubbub_app::{
    Acknowledgment, Attempt, BlockingTask, Caller, MAX_PING_BYTES, Messages, PingSignal, Result,
};
use hubbub_broker::{Client, CommitCallback, CommitStatus, Principal, TurnContext};
use hubbub_shared::message::notification::shorten;
use hubbub_shared::message::{Headers, ItemBuf, alert};
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::limits::{MAX_HOPS, MAX_MAIL_TEXT_BYTES};
use std::sync::Arc;
use std::time::Duration;

/// How long after a refusal the same mail is its retry. Postfix backs off to 4,000 s by default.
const RETRY_WINDOW: Duration = Duration::from_secs(2 * 3_600);

/// The envelope of a mail.
pub(crate) struct Transaction {
    /// Whether the reverse path is not empty, as it is in a bounce.
    pub has_sender: bool,
    pub recipients: Vec<Recipient>,
}

/// Sends the result of a publish's commits to the task that awaits it.
struct CommitSender(oneshot::Sender<Result<()>>);

impl CommitCallback for CommitSender {
    fn complete(self: Box<Self>, failure: Option<&ProtocolError>) {
        let _ = self.0.send(failure.cloned().map_or(Ok(()), Err));
    }
}

impl Smtp {
    /// Parses a mail and publishes it. Succeeds only if every recipient has accepted it. Otherwise,
    /// the error is temporary if that of any recipient is. Returns whether routes may forward it.
    pub(crate) async fn publish(
        &self,
        client: &Arc<Client>,
        transaction: Transaction,
        raw: RawMail,
    ) -> Result<bool> {
        // `raw.memory` is held until this function returns, and so also covers the parsed mail.
        let recipients = transaction.recipients;
        let (mut mail, attempt) = self.parse(client, raw.bytes).await?;
        let is_to_hub = self.is_to_own_sender(&mail, &recipients);
        mail.is_response |= if transaction.has_sender {
            is_to_hub && self.is_from_own_target(&mail)
        } else {
            is_to_hub || mail.resembles_response
        };
        if mail.is_response {
            // A response lacks the hop count of the original mail, so assume the maximum.
            mail.hops = Some(MAX_HOPS);
        }

        let recipients = merge_recipients(recipients);
        let total = recipients.len();
        let mut errors = Vec::new();
        let mut stored_bytes = 0;
        for mut recipient in recipients {
            recipient.caller.hops = mail.hops;
            // A bounce or a vacation notice must not reset a monitor's deadline.
            recipient.caller.skips_monitor |= mail.hops == Some(MAX_HOPS);
            let published = match recipient.ping.take() {
                Some(ping) => self.publish_ping(client, recipient, ping, &mail).await,
                None => {
                    self.publish_message(client, recipient, &mail, attempt, &mut stored_bytes)
                        .await
                }
            };
            errors.extend(published.err());
        }

        let accepted = total - errors.len();
        let Some(mut error) = errors.into_iter().max_by_key(is_temporary) else {
            return Ok(mail.hops.is_none_or(|hops| hops < MAX_HOPS));
        };
        if accepted > 0 {
            let cause = error.message;
            error.message =
                format!("reached only {accepted} of {total} recipients: {cause}").into();
        }
        Err(error)
    }

    /// Returns `true` if a mail is addressed to the sender address of the hub's outgoing mail.
    fn is_to_own_sender(&self, mail: &InboundMail, recipients: &[Recipient]) -> bool {
        let table = self.server.delivery.table();
        table.providers.mail_sender().is_some_and(|sender| {
            let address = Address::parse(sender).ok();
            addresses(&mail.to).any(|to| to.eq_ignore_ascii_case(sender))
                || recipients
                    .iter()
                    .any(|to| Some(&to.address) == address.as_ref())
        })
    }

    /// Returns `true` if a mail comes from an address to which the hub sends mail. The hub's own
    /// address does not count, because at home, one mailbox may serve every device.
    fn is_from_own_target(&self, mail: &InboundMail) -> bool {
        let from = addresses(&mail.from).find(|word| word.contains('@'));
        let from = from.unwrap_or_default();
        let table = self.server.delivery.table();
        let own = table.providers.mail_sender().unwrap_or_default();
        if from.eq_ignore_ascii_case(own) {
            return false;
        }
        let target = format!("mailto:{from}");
        let mut destinations = table.destinations();
        destinations.any(|destination| destination.target.masked().eq_ignore_ascii_case(&target))
    }

    async fn parse(&self, client: &Arc<Client>, raw: Vec<u8>) -> Result<(InboundMail, Attempt)> {
        let max_text_bytes =
            MAX_MAIL_TEXT_BYTES.min(self.server.broker.limits.max_unescaped_text());
        let parse = move || {
            let mail = InboundMail::parse(&raw, max_text_bytes)?;
            // A device that retries may write a new date and message ID.
            let files = Vec::from_iter(mail.files.iter().map(|file| &file.content));
            let content = (&mail.from, &mail.subject, &mail.text, files);
            let mut attempt = Attempt::new(content, RETRY_WINDOW);
            // A mail server retries its whole queue.
            if let Some(id) = &mail.message_id {
                attempt = attempt.with_key(id);
            }
            Ok((mail, attempt))
        };
        let parsed = BlockingTask::start(&self.parser_pool, client, parse)?.join();
        parsed.await.ok_or_else(|| canceled(oneshot::Canceled))?
    }

    /// Publishes a mail as a ping. That stores no files, because a ping key permits nothing else.
    async fn publish_ping(
        &self,
        client: &Client,
        recipient: Recipient,
        (mut signal, mut owner): (PingSignal, Principal),
        mail: &InboundMail,
    ) -> Result<()> {
        let address = &recipient.address;
        let caller = &recipient.caller;
        // A bounce or a vacation notice is no evidence that the job has run.
        if mail.is_response && !signal.is_failure() {
            signal = PingSignal::Log;
        }
        let mut output = format!("{}\n{}", mail.subject, mail.text);
        for file in &mail.files {
            output += &format!("\n{}: not stored, because a ping has no files", file.name);
        }
        let max_bytes = MAX_PING_BYTES.min(self.server.broker.limits.max_unescaped_text());
        let text = signal.text(&shorten(output.trim(), max_bytes));
        let message = message(caller, &text, signal.headers());

        let has_key = address.has_ping_key();
        if has_key && let Some(key) = &address.secret {
            // The key may have been revoked since `RCPT`.
            let tenant = client.tenant().id;
            let current = self.server.ping_key_owner(&address.channel, key, tenant);
            owner = current.await?.ok_or_else(unknown_recipient)?;
        }
        let published = self.run_turn(caller, |turn| {
            let server = &self.server;
            server.publish_ping(caller, &address.channel, owner, has_key, &message, turn)
        });
        published.await?.await.map(drop)
    }

    /// `stored_bytes` is the size of the files that this mail has stored so far.
    async fn publish_message(
        &self,
        client: &Client,
        recipient: Recipient,
        mail: &InboundMail,
        attempt: Attempt,
        stored_bytes: &mut usize,
    ) -> Result<()> {
        let server = &self.server;
        let channel = &recipient.address.channel;
        let mut caller = recipient.caller;
        let charged = self.run_turn(&caller, |turn| {
            server.authorize_publish(&caller, channel, turn.now)?;
            caller.charge_rate_limit(1, || mail.byte_len(), turn.now)
        });
        charged.await?;
        // Otherwise, the charge for a large file would reject its own message.
        caller.rate = None;

        let target = UploadTarget {
            channel: Some(channel),
            tenant: server.tenant(caller.login.as_deref(), client.ip()),
            base_url: server.delivery.sender.hub_url(),
        };
        let mut headers = mail.headers();
        if recipient.address.is_alert {
            headers.append(alert::STATE, alert::AlertState::Open.as_str());
            if !mail.subject.is_empty() {
                headers.append(alert::KEY, &mail.subject);
            }
        }
        let mut notes = String::new();
        let mut uploads = Vec::new();
        for (index, file) in mail.files.iter().enumerate() {
            let stored = async {
                let Some(files) = &self.files else {
                    return Err(ProtocolError::bad_argument("attachments are disabled"));
                };
                if index >= MAX_STORED_FILES {
                    return Err(ProtocolError::bad_argument("the mail has too many files"));
                }
                // A file must not evict an earlier file of this mail. The earlier files count
                // twice, because a tenant's files also reduce the free space that limits its quota.
                let needed = 2 * *stored_bytes + file.stored_len();
                files.check_quota(target.tenant, needed).await?;
                files.store(&file.name, file.content.clone(), target).await
            };
            match stored.await {
                Ok((attachment, upload)) => {
                    *stored_bytes += file.stored_len();
                    // A message has only one attachment.
                    if uploads.is_empty() {
                        let json = serde_json::to_string(&attachment).unwrap_or_default();
                        headers.append("attachment", &json);
                    } else {
                        notes += &format!("\n{}: {}", attachment.name, attachment.url);
                    }
                    uploads.push(upload);
                }
                Err(error) if is_temporary(&error) => return Err(error),
                Err(error) => notes += &format!("\n{}: not stored: {}", file.name, error.message),
            }
        }

        let text = format!("{}\n{notes}", mail.text_or_subject());
        let message = message(&caller, text.trim_end(), headers);
        let (sender, committed) = oneshot::channel();
        let published = self.run_turn(&caller, |turn| {
            // The permission may have been revoked while the files were stored.
            let grant = server.authorize_publish(&caller, channel, turn.now)?;
            let commit_status = CommitStatus::with_callback(CommitSender(sender));
            let items = [message.item()];
            let messages = Messages {
                acknowledgment: Acknowledgment::Flushed,
                attempt: Some(attempt),
                commit_status: Some(&commit_status),
                ..Messages::new(&items)
            };
            server.publish(&caller, &grant, messages, turn)
        });
        published.await?;

        // Even after a failed commit, the message may have been delivered.
        let result = committed.await.map_err(canceled)?;
        for upload in uploads {
            upload.accept().await;
        }
        result
    }

    /// Runs `work` in a turn, unless the caller's login has become invalid since `RCPT`.
    async fn run_turn<T>(
        &self,
        caller: &Caller,
        work: impl FnOnce(&mut TurnContext) -> Result<T>,
    ) -> Result<T> {
        let server = &self.server;
        server.writer.input_gate.wait().await;
        let mut turn = server.writer.turn();
        if let Some(login) = &caller.login {
            server.access.validate_login(login, None, turn.now.wall)?;
        }
        let result = work(&mut turn);
        turn.finish().await;
        result
    }
}

/// Reduces the recipients of a mail to at most one message and one ping for each channel.
///
/// Failures take precedence: a success ping is dropped if its channel also gets an alert or another
/// ping.
fn merge_recipients(mut recipients: Vec<Recipient>) -> Vec<Recipient> {
    recipients.sort_by_key(|recipient| match recipient.ping {
        Some((PingSignal::Fail | PingSignal::Exit(_), _)) => 0,
        Some((PingSignal::Start, _)) => 1,
        Some((PingSignal::Log, _)) => 2,
        None if recipient.address.is_alert => 3,
        Some((PingSignal::Success, _)) => 4,
        None => 5,
    });

    let mut merged: Vec<Recipient> = Vec::new();
    for mut recipient in recipients {
        let channel = &recipient.address.channel;
        match merged.iter().rfind(|to| to.address.channel == *channel) {
            None => {}
            Some(previous) if previous.ping.is_some() && recipient.ping.is_none() => {
                recipient.caller.skips_monitor = true;
            }
            Some(_) => continue,
        }
        merged.push(recipient);
    }
    merged
}

/// Returns the words of a header such as `To`, among which are its addresses.
fn addresses(header: &str) -> impl Iterator<Item = &str> {
    header.split(['<', '>', ',', ' '])
}

fn message<'a>(caller: &Caller, text: &'a str, mut headers: Headers<'a>) -> ItemBuf<'a> {
    caller.add_hops(&mut headers);
    ItemBuf::text(text, headers)
}

fn canceled(_: oneshot::Canceled) -> ProtocolError {
    ProtocolError::new(Code::Internal, "the mail could not be processed")
}
