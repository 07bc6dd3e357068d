//! The commands `ask`, `await` and `answer`.

use super::answers::{self, credential_of};
use super::commands::{AlertChange, may_know};
use super::db::{self, Alert, AlertId, NewDelivery};
use super::info::describe;
use super::question::{Question, QuestionStep};
use crate::context::{OwnedCall, Result, SqlResult};
use crate::paging::arguments;
use crate::paging::delivery::Skip;
use crate::publish::parse_headers;
use crate::publish::single::SingleMessage;
use hubbub_auth::records::Account;
use hubbub_auth::{digest, questions_channel};
use hubbub_broker::check_size;
use hubbub_net::rt;
use hubbub_shared::clock;
use hubbub_shared::encoding::escape::needs_escape;
use hubbub_shared::encoding::text::shell_word;
use hubbub_shared::message::ItemBuf;
use hubbub_shared::message::alert::{self as header, AlertState};
use hubbub_shared::message::notification::MAX_ACTIONS;
use hubbub_shared::names::direct::is_questions_channel;
use hubbub_shared::names::{HUB_SENDER, display_name};
use hubbub_shared::protocol::access::{Permission, SubjectKind};
use hubbub_shared::protocol::command::Command;
use hubbub_shared::protocol::delivery::AlertReply;
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::feedback::{Feedback, WarningCode};
use hubbub_shared::protocol::limits::{
    AWAIT_TIME, DEFAULT_QUESTION_TIME, MAX_CHOICE_BYTES, MAX_QUESTION_BYTES,
};
use hubbub_shared::protocol::question::{DEFAULT_CHOICES, QuestionInfo};
use hubbub_shared::protocol::reply::Reply;
use hubbub_store::Sql;
use hubbub_store::hints::Hint;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

/// For how long after a question's end the same request is a retry, which gets the same answer. A later
/// one is another run of the script.
const RETRY_WINDOW: Duration = Duration::from_secs(120);

/// Opens a question, unless the same request has done so.
pub(crate) async fn ask(call: Arc<OwnedCall>) -> Result<Reply> {
    let channel = authorize_recipient(&call)?;
    let command = &call.command();
    let choices = parse_choices(command)?;
    let text = parse_text(command)?;
    let wait_s = arguments::seconds(command, "wait", Duration::from_secs(1))?;
    let wait = wait_s.map_or(DEFAULT_QUESTION_TIME, Duration::from_secs);

    // An earlier answer never applies to other content, even if `once` is reused.
    let asker = credential_of(&call.caller.actor());
    let once = command.required("once")?;
    let mut headers = parse_headers(&call.caller, command)?;
    let shown = headers.as_json().unwrap_or_default();
    let hash = digest(&[&asker, &once, &text, shown, &choices.join(",")]);
    let key = format!("ask-{}", &hash[..16]);
    headers.remove(header::MEMBERS);
    headers.remove(header::ROUTING_KEY);
    headers.set(header::STATE, AlertState::Open.as_str());
    headers.set(header::KEY, &key);
    let message = ItemBuf::text(text, headers);

    let now = clock::timestamp();
    let question = Question {
        info: QuestionInfo {
            choices,
            answer: None,
            expires_at: now + wait,
        },
        asker,
        renewed_at: now,
    };
    let OwnedCall { server, caller, .. } = &*call;
    let published = call.turn(|turn| {
        let mut single = if is_questions_channel(&channel) {
            let item = message.item();
            check_size(item.payload, item.headers, &server.broker.limits)?;
            let channel = server.broker.channels.open(&channel, turn.now)?;
            SingleMessage::new(channel, &caller.name, item)
        } else {
            server.authorize_message(caller, &channel, &message, turn.now)?
        };
        let (channel, key) = (channel.clone(), key.clone());
        single.author = server.alert_author(caller);
        single.author.question = Some(QuestionStep::Ask(question));
        single.author.precondition = Some(Arc::new(move |sql| {
            let forgotten = hubbub_store::now(sql)? - RETRY_WINDOW;
            let earlier = db::latest(sql, &channel, &key)?;
            Ok(earlier.is_none_or(|alert| alert.resolved_at.is_some_and(|at| at < forgotten)))
        }));
        server.publish_message(single, turn)
    })?;
    let published = call.commit(published).await?;

    let read = call.query(move |sql, call| {
        let alert = find_own(sql, call, &channel, &key)?;
        Ok((db::recipients(sql, alert.id)?, alert))
    });
    let (notified, alert) = read.await?;
    let mut reply = describe_question(&call, &alert, published.is_none());
    if let Some(published) = published.filter(|_| !pages_anybody(&call, &alert, &notified)) {
        let reason = why_unheard(&command.required("channel")?, &alert);
        let table = server.delivery.table();
        let mut routes = notified
            .iter()
            .filter_map(|sent| table.get(sent.destination));
        if published.receivers == 0 && routes.all(|route| route.is_for_program()) {
            withdraw(&call, &alert).await?;
            let message = format!("nobody would be asked: {reason}");
            return Err(ProtocolError::new(Code::NoSuchClient, message));
        }
        let message =
            format!("only subscribers and routes get the question, who may be programs: {reason}");
        reply.feedback = reply
            .feedback
            .with([WarningCode::PagesNobody.saying(message)]);
    }
    Ok(Reply::Alert(reply))
}

/// Returns the channel of a question to the `channel` argument, which may be `@NAME`.
fn authorize_recipient(call: &OwnedCall) -> Result<String> {
    let recipient = call.command().required("channel")?;
    let Some(name) = recipient.strip_prefix('@') else {
        let channel = arguments::ordinary_channel(&recipient)?;
        call.authorize(Permission::Write, &channel)?;
        return Ok(channel);
    };
    let access = &call.server.access;
    (call.caller).authorize(Permission::Write, SubjectKind::Person, name, access)?;
    let account = access.cache().account(name).map(Account::id);
    let account = account.ok_or_else(|| arguments::no_such_account(name))?;
    Ok(questions_channel(&account))
}

fn parse_text(command: &Command<'_>) -> Result<String> {
    let text = command.required("text")?.trim().to_owned();
    if text.is_empty() {
        return Err(ProtocolError::bad_argument("a question needs a text"));
    }
    // Nobody should approve what they cannot see in full.
    if text.len() > MAX_QUESTION_BYTES {
        let message = format!("a question can have at most {MAX_QUESTION_BYTES} bytes");
        return Err(ProtocolError::new(Code::TooLarge, message));
    }
    Ok(text)
}

fn parse_choices(command: &Command<'_>) -> Result<Vec<String>> {
    let words = command.words("choices")?;
    let choices = Vec::from_iter(words.iter().map(|choice| choice.trim().to_owned()));
    let is_valid = |choice: &String| {
        (1..=MAX_CHOICE_BYTES).contains(&choice.len())
            && !choice.contains(|char| char == ',' || needs_escape(char))
    };
    let distinct: HashSet<_> = choices.iter().map(|choice| choice.to_lowercase()).collect();
    let problem = if choices.is_empty() {
        return Ok(DEFAULT_CHOICES.map(str::to_owned).into());
    } else if choices.len() > MAX_ACTIONS {
        format!("a question can have at most {MAX_ACTIONS} choices, as phones show no more")
    } else if !choices.iter().all(is_valid) {
        format!("a choice is one line of at most {MAX_CHOICE_BYTES} bytes, without a comma")
    } else if distinct.len() < choices.len() {
        "the choices must differ".to_owned()
    } else {
        return Ok(choices);
    };
    Err(ProtocolError::bad_argument(problem))
}

/// Returns `true` if a new question has `notified` a person or a policy's target, or will before it
/// expires.
fn pages_anybody(call: &OwnedCall, alert: &Alert, notified: &[NewDelivery]) -> bool {
    let expires_at = (alert.question.as_ref()).map(|question| question.info.expires_at);
    let next_page = alert.paging.filter(|(status, _)| status.has_next_page());
    let is_ringing = |skip: &Skip| skip.rings() && call.server.delivery.is_present(&skip.recipient);
    alert.state() != AlertState::Open
        || next_page.is_some_and(|(_, at)| Some(at) < expires_at)
        || Skip::all(alert).iter().any(is_ringing)
        || notified
            .iter()
            .any(|sent| sent.policy.is_some() || sent.person.is_some())
}

fn why_unheard(recipient: &str, alert: &Alert) -> String {
    if is_questions_channel(&alert.channel) {
        return format!("{recipient} has no open client, and no contact method that works in time");
    }
    let word = shell_word(recipient);
    format!("{recipient} pages nobody in time; see hubbub oncall {word}")
}

/// Renews the lease of the caller's question, and waits a while for its end.
pub(crate) async fn await_answer(call: Arc<OwnedCall>) -> Result<Reply> {
    let command = &call.command();
    let (channel, key) = (call.channel()?, command.required("key")?.into_owned());
    let hints = call.server.store.hints.follow(Hint::Questions);
    let deadline = clock::now() + AWAIT_TIME;

    let renewal = call.transact(move |sql, call| {
        let sql = call.lock_hub(sql)?;
        let mut alert = find_own(sql, call, &channel, &key)?;
        if alert.is_unresolved()
            && let Some(question) = &mut alert.question
        {
            question.renewed_at = hubbub_store::now(sql)?;
            db::update(sql, &alert)?;
        }
        Ok(alert)
    });
    let mut alert = renewal.await?;
    if command.flag("withdraw")? == Some(true) {
        withdraw(&call, &alert).await?;
    }

    while alert.is_unresolved() {
        let hint = call.until_closed(rt::timeout_at(deadline, hints.next()));
        if call.in_background(hint).await?.is_none() {
            break;
        }
        let read = call.query(move |sql, call| find_own(sql, call, &alert.channel, &alert.key));
        alert = read.await?;
    }
    Ok(Reply::Alert(describe_question(&call, &alert, false)))
}

/// Returns the caller's question with this key. Refuses with `bad-argument` if there is none.
fn find_own(sql: &mut dyn Sql, call: &OwnedCall, channel: &str, key: &str) -> SqlResult<Alert> {
    let credential = credential_of(&call.caller.actor());
    let is_own = |alert: &Alert| {
        let question = alert.question.as_ref();
        question.is_some_and(|question| question.asker == credential)
    };
    let alert = db::latest(sql, channel, key)?.filter(is_own);
    alert.ok_or_else(|| ProtocolError::bad_argument("the question no longer exists").into())
}

async fn withdraw(call: &OwnedCall, alert: &Alert) -> Result<()> {
    let message = answers::withdrawal(alert, |_, _| true);
    let published = call.turn(|turn| call.server.publish_hub_message(message, turn))?;
    call.commit(published).await.map(drop)
}

/// Answers a question. Fails with `bad-argument` if it has ended in another way.
pub(crate) async fn answer(call: Arc<OwnedCall>) -> Result<Reply> {
    let command = &call.command();
    let id = command.number("alert_id")?.unwrap_or_default() as AlertId;
    let choice = command.required("choice")?;
    let find = move |sql: &mut dyn Sql, call: &OwnedCall| -> SqlResult<Alert> {
        let alert = db::get(sql, id)?.filter(|alert| may_know(call, alert));
        let message = format!("there is no question with the id {id}; alerts lists the open ones");
        alert.ok_or_else(|| ProtocolError::bad_argument(message).into())
    };
    let authorized = call.query(move |sql, call| {
        let alert = find(sql, call)?;
        match (call.server).answer_denial(sql, call.login(), &call.caller.actor(), &alert)? {
            Some(denial) => Err(denial.into()),
            None => Ok(alert),
        }
    });
    let alert = authorized.await?;

    let change = AlertChange::by_caller(&call, AlertState::Resolved);
    let published = call.turn(|turn| call.server.answer(&alert, &choice, change, turn))?;
    let is_late = call.commit(published).await?.is_none();
    let alert = call.query(move |sql, call| find(sql, call)).await?;
    let info = alert.question.as_ref().map(|question| &question.info);
    if info.is_some_and(|info| info.answer.as_deref() != info.find_choice(&choice)) {
        let message = format!("your answer is too late: {}", summary(&alert, true));
        return Err(ProtocolError::bad_argument(message));
    }
    Ok(Reply::Alert(describe_question(&call, &alert, is_late)))
}

/// Returns the reply about a question, with its text only for those who may read it.
fn describe_question(call: &OwnedCall, alert: &Alert, is_duplicate: bool) -> Box<AlertReply> {
    let table = call.server.delivery.table();
    let mut info = describe(alert, &table, &HashMap::new(), usize::MAX);
    if !call.may(Permission::Read, &alert.channel) {
        (info.title, info.text, info.headers) = Default::default();
    }
    Box::new(AlertReply {
        alert: info,
        duplicate: is_duplicate,
        subscribers: 0,
        targets: 0,
        more: Vec::new(),
        feedback: Feedback::new(summary(alert, false)),
    })
}

/// Says how a question stands. It may be known to be over before its timer has withdrawn it.
fn summary(alert: &Alert, is_over: bool) -> String {
    let info = alert.question.as_ref().map(|question| &question.info);
    let is_expired = alert.resolved_at >= info.map(|info| info.expires_at);
    let answer = info.and_then(|info| info.answer.as_deref());
    let state = match (alert.resolved_by.as_deref(), answer) {
        (Some(by), Some(answer)) => format!("was answered {answer} by {}", display_name(by)),
        (None, _) if !is_over => "is waiting for an answer".to_owned(),
        (Some(HUB_SENDER), _) if !is_expired => "was withdrawn, as its asker had gone".to_owned(),
        (Some(HUB_SENDER) | None, _) => "got no answer in time".to_owned(),
        (Some(by), _) => format!("was withdrawn by {}", display_name(by)),
    };
    format!("question {} {state}", alert.id)
}
