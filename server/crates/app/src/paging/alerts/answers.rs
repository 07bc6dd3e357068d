//! The messages that end a [question](super::question), and who may answer one.

use super::commands::AlertChange;
use super::db::{self, Alert};
use super::question::{Question, QuestionStep, withdrawal_at};
use super::responders::ack_denial;
use super::transition::reloader;
use crate::context::{Result, Server, SqlResult};
use crate::paging::health::liveness::{self, Liveness};
use crate::paging::hub_message::{HubMessage, alert_item};
use crate::publish::submission::PublishFuture;
use hubbub_broker::{Login, TurnContext};
use hubbub_net::logging::audit::Actor;
use hubbub_shared::Timestamp;
use hubbub_shared::message::ItemBuf;
use hubbub_shared::message::alert::{self as header, AlertState};
use hubbub_shared::names::quote;
use hubbub_shared::protocol::access::Permission;
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_store::{HubLock, Sql};

/// Identifies the credential with which `actor` has logged in.
pub(super) fn credential_of(actor: &Actor) -> String {
    format!("{} {}", actor.principal.namespace(), actor.credential)
}

/// Returns the message that withdraws a question whose time or lease has ended `now`. Nobody can
/// renew a lease during an outage of the hub, so that starts it again.
pub(super) fn expire(
    sql: &mut dyn HubLock,
    liveness: &Liveness,
    mut alert: Alert,
    now: Timestamp,
) -> SqlResult<Option<HubMessage>> {
    liveness.ensure_stamp(sql, now)?;
    if let Some(outage) = liveness::outages(sql)?.pop()
        && let Some(question) = &mut alert.question
    {
        question.renewed_at = question.renewed_at.max(outage.end);
    }
    db::update(sql, &alert)?;
    if withdrawal_at(&alert) > Some(now) {
        // The next run of the timer plans its pages again.
        db::set_timer(sql, alert.id, alert.priority, now)?;
        return Ok(None);
    }
    Ok(Some(withdrawal(&alert, |question, now| {
        question.ends_at() <= now
    })))
}

/// Returns the message with which the hub withdraws a question, if `is_due` holds for it then.
pub(super) fn withdrawal(
    alert: &Alert,
    is_due: impl Fn(&Question, Timestamp) -> bool + Send + Sync + 'static,
) -> HubMessage {
    let reload = reloader(alert);
    HubMessage::new(&alert.channel, resolution(alert), move |sql| {
        let now = hubbub_store::now(sql)?;
        let unresolved = reload(sql)?.filter(Alert::is_unresolved);
        let question = unresolved.and_then(|alert| alert.question);
        Ok(question.is_some_and(|question| is_due(&question, now)))
    })
}

/// Returns a message that resolves `alert`. Its transaction supplies the text.
fn resolution(alert: &Alert) -> ItemBuf<'static> {
    let mut item = alert_item(AlertState::Resolved, String::new());
    item.headers.set(header::KEY, &alert.key);
    item
}

impl Server {
    /// Returns why `actor`, who has this `login`, may not answer `alert`, or `None` if they may.
    pub(super) fn answer_denial(
        &self,
        sql: &mut dyn Sql,
        login: Option<&Login>,
        actor: &Actor,
        alert: &Alert,
    ) -> SqlResult<Option<ProtocolError>> {
        let access = &self.access;
        let account = login.and_then(Login::account);
        let asker = alert.question.as_ref().map(|question| &question.asker);
        let reason = if !access.may(login, Permission::Read, &alert.channel) {
            "you may not read this question"
        } else if access.is_restricted(login) || account.is_some_and(|name| self.is_program(name)) {
            "only a person can answer a question"
        } else if access.has_accounts() && asker == Some(&credential_of(actor)) {
            "this login has asked the question; answer in the web client or on your phone"
        } else {
            return ack_denial(sql, access, login, alert);
        };
        Ok(Some(ProtocolError::new(Code::NotAllowed, reason)))
    }

    /// Publishes the answer of somebody who [may give it](Server::answer_denial). The future
    /// resolves to `None` if the question has ended.
    ///
    /// # Errors
    /// `bad-argument` unless `alert` is a question with this `choice`.
    pub(super) fn answer(
        &self,
        alert: &Alert,
        choice: &str,
        change: AlertChange,
        turn: &mut TurnContext,
    ) -> Result<PublishFuture> {
        let Some(Question { info, .. }) = &alert.question else {
            return Err(ProtocolError::bad_argument("this alert is not a question"));
        };
        let Some(choice) = info.find_choice(choice) else {
            let choices = info.choices.join(", ");
            let message = format!("{} is not one of the choices: {choices}", quote(choice));
            return Err(ProtocolError::bad_argument(message));
        };

        let id = alert.id;
        let mut message = HubMessage::new(&alert.channel, resolution(alert), move |sql| {
            let now = hubbub_store::now(sql)?;
            let unresolved = db::get(sql, id)?.filter(Alert::is_unresolved);
            let question = unresolved.and_then(|alert| alert.question);
            Ok(question.is_some_and(|question| now < question.info.expires_at))
        });
        message.from = change.from;
        message.author.tenant = Some(change.tenant);
        message.author.actor = Some(change.by);
        message.author.question = Some(QuestionStep::Answer(choice.to_owned()));
        self.publish_hub_message(message, turn)
    }
}
