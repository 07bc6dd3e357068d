//! The commands of one SMTP connection.

use crate::Smtp;
use crate::address::{Address, Recipient};
use crate::data::{self, DataReader, RawMail};
use crate::publish::Transaction;
use crate::reply::{login_refusal, refusal};
use base64::prelude::{BASE64_STANDARD_NO_PAD, Engine};
use futures::FutureExt;
use hubbub_app::{ClientTask, PendingLogin, Result};
use hubbub_broker::{Client, CloseReason, PendingCommand, TurnContext};
use hubbub_net::connection_handler::{CLOSED_BY_CLIENT, Input, Protocol};
use hubbub_net::supervisor;
use hubbub_shared::encoding::lossy;
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::limits::{
    MAX_FAILED_LOGINS, MAX_MAIL_BYTES, MAX_MAIL_RECIPIENTS, MAX_MAIL_TIME, MAX_SMTP_LINE_BYTES,
};
use smtp_proto::{AUTH_LOGIN, AUTH_PLAIN, MailFrom, RcptTo, Request};
use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

const OK: &str = "250 2.0.0 OK";
const NOT_FORWARDED: &str =
    "250 2.0.0 published, but not forwarded: it is a bounce, a reply or a loop";

/// The silence after which a dot with a bare LF ends a mail. A relay that passes on such a dot as
/// content does not pause there.
const LOOSE_END_DELAY: Duration = Duration::from_secs(2);

/// The protocol state of one SMTP connection.
pub(crate) struct SmtpSession {
    smtp: Arc<Smtp>,
    client: Arc<Client>,
    state: State,
    is_greeted: bool,
    /// Whether the client has tried to log in or to send a mail.
    has_begun: bool,
    /// The address that the login has selected. It replaces every recipient, except for its suffix.
    login_address: Option<Address>,
    failed_logins: u8,
    /// The mail that `MAIL` has begun.
    transaction: Option<Transaction>,
    last_input: Instant,
    /// When the next mail must be complete.
    mail_deadline: Instant,
}

/// The input or task that the session is waiting for.
enum State {
    Command,
    /// The TLS handshake that follows `STARTTLS`.
    Handshake,
    /// The client's answer in an `AUTH` exchange.
    Credentials(Challenge),
    Password(PendingLogin),
    Data(DataReader),
    Task {
        /// Yields `None` if it panics.
        task: ClientTask<Option<Continuation>>,
        /// Makes a drain wait for the reply too.
        _pending: PendingCommand,
    },
}

/// The message that an `AUTH` exchange expects next.
enum Challenge {
    /// The only message of PLAIN (RFC 4616).
    Plain,
    /// The first message of LOGIN.
    User,
    /// The second message of LOGIN, after this user name.
    Password(String),
}

/// A function that replies to a command, given the result of its task.
type Finish<T> = fn(&mut SmtpSession, Result<T>, &mut TurnContext);

/// A [`Finish`] that is bound to its result.
type Continuation = Box<dyn FnOnce(&mut SmtpSession, &mut TurnContext) + Send>;

impl SmtpSession {
    /// Greets a new client.
    pub(crate) fn start(smtp: &Arc<Smtp>, client: &Arc<Client>, turn: &mut TurnContext) -> Self {
        let session = SmtpSession {
            smtp: smtp.clone(),
            client: client.clone(),
            state: State::Command,
            is_greeted: false,
            has_begun: false,
            login_address: None,
            failed_logins: 0,
            transaction: None,
            last_input: turn.now.instant,
            mail_deadline: turn.now.instant + MAX_MAIL_TIME,
        };
        session.set_detects_tls(false);
        session.reply(&format!("220 {} ESMTP Hubbub", session.host()), turn);
        session
    }

    fn host(&self) -> &str {
        let public_host = self.smtp.public_host.as_deref();
        public_host.unwrap_or(&self.smtp.server.broker.name)
    }

    fn reply(&self, reply: &str, turn: &mut TurnContext) {
        if reply.starts_with(['4', '5']) {
            self.smtp.server.broker.counters.errors.add(1);
            self.smtp.server.broker.log_failure(&self.client, reply);
        }
        turn.write(&self.client, 0, |out| {
            out.extend_from_slice(reply.as_bytes());
            out.extend_from_slice(b"\r\n");
        });
    }

    fn close(&self, code: Code, message: impl Into<Cow<'static, str>>, turn: &mut TurnContext) {
        let reason = CloseReason::Error(ProtocolError::new(code, message));
        self.smtp.server.broker.close(&self.client, reason, turn);
    }

    fn quit(&self, turn: &mut TurnContext) {
        self.reply("221 2.0.0 bye", turn);
        let reason = CloseReason::Silent(CLOSED_BY_CLIENT);
        self.smtp.server.broker.close(&self.client, reason, turn);
    }

    fn set_detects_tls(&self, is_enabled: bool) {
        if let Some(stream) = self.client.stream() {
            stream.set_detects_tls(is_enabled);
        }
    }

    fn offers_tls(&self) -> bool {
        self.smtp.server.cluster.tls.is_some() && !self.client.is_encrypted()
    }

    /// Returns `true` if `--tls required` forbids logins and mail until `STARTTLS`.
    fn needs_tls(&self) -> bool {
        let tls = self.smtp.server.cluster.tls.as_ref();
        !self.client.is_encrypted() && tls.is_some_and(|tls| tls.is_required_for(self.client.addr))
    }

    /// Takes one step, consuming the start of `input`. Returns `None` if the session has to wait.
    fn advance(&mut self, input: &mut &[u8], turn: &mut TurnContext) -> Option<()> {
        let is_encrypted = self.client.is_encrypted();
        let server = &self.smtp.server;
        match &mut self.state {
            State::Command => {
                let line = self.take_line(input, turn)?;
                self.execute(line, turn);
            }
            State::Handshake if input.is_empty() => return None,
            State::Handshake if is_encrypted => {
                server.log_in_with_certificate(&self.client, turn);
                self.state = State::Command;
            }
            State::Handshake => self.close(Code::NotAllowed, "expected a TLS handshake", turn),
            State::Credentials(_) => {
                let line = self.take_line(input, turn)?;
                self.continue_login(line, turn);
            }
            State::Password(login) => {
                let result = login.poll(server, &self.client, turn)?;
                self.finish_login(result, turn);
            }
            State::Data(reader) => {
                let mail = reader.read(input, &self.client)?;
                self.publish(mail, Self::finish_mail);
            }
            State::Task { task, .. } => {
                let Some(continuation) = task.take()? else {
                    self.close(
                        Code::Internal,
                        "the command failed; see the hub's log",
                        turn,
                    );
                    return Some(());
                };
                continuation(self, turn);
                self.state = State::Command;
                // A draining server watches this counter to detect that a reply has been sent.
                self.smtp.server.broker.counters.deferred_replies.add(1);
            }
        }
        Some(())
    }

    /// Consumes a line with its ending. Closes the connection if it is too long.
    fn take_line<'a>(&self, input: &mut &'a [u8], turn: &mut TurnContext) -> Option<&'a [u8]> {
        let end = memchr::memchr(b'\n', input);
        if end.unwrap_or(input.len()) > MAX_SMTP_LINE_BYTES {
            let message = format!("a command may have at most {MAX_SMTP_LINE_BYTES} bytes");
            self.close(Code::TooLarge, message, turn);
            return None;
        }
        input.split_off(..=end?)
    }

    fn execute(&mut self, line: &[u8], turn: &mut TurnContext) {
        if !self.is_greeted && line.trim_ascii().is_empty() {
            return;
        }
        let Some(request) = parse_command(line) else {
            if self.is_greeted {
                return self.reply("500 5.5.2 unknown command, or invalid syntax", turn);
            }
            // A web page can send an HTTP request whose body consists of commands.
            return self.close(Code::BadCommand, "this port speaks SMTP; send EHLO", turn);
        };

        self.has_begun |= matches!(request, Request::Auth { .. } | Request::Mail { .. });
        match request {
            Request::Ehlo { .. } | Request::Helo { .. } => {
                self.reset();
                self.is_greeted = true;
                self.greet(matches!(request, Request::Ehlo { .. }), turn);
            }
            Request::Noop { .. } => self.reply(OK, turn),
            Request::Rset => {
                self.reset();
                self.reply(OK, turn);
            }
            Request::Quit => self.quit(turn),
            Request::Vrfy { .. } => self.reply("252 2.5.0 send the mail to find out", turn),
            Request::StartTls if self.offers_tls() => self.start_tls(turn),
            Request::StartTls if !self.client.is_encrypted() => {
                self.reply("502 5.5.1 STARTTLS needs the server option --tls", turn);
            }
            _ if !self.is_greeted => self.reply("503 5.5.1 send EHLO first", turn),
            _ if self.needs_tls() => self.reply(
                "530 5.7.0 send STARTTLS first, or start the hub with --allow-plaintext",
                turn,
            ),
            Request::Auth { .. } | Request::Mail { .. } if self.transaction.is_some() => {
                self.reply("503 5.5.1 a mail is in progress; send RSET first", turn);
            }
            Request::Auth {
                mechanism,
                initial_response,
            } => self.begin_login(mechanism, &initial_response, turn),
            Request::Mail { from } => match data::check_size(from.size) {
                Ok(()) => {
                    self.transaction = Some(Transaction {
                        has_sender: !from.address.is_empty(),
                        recipients: Vec::new(),
                    });
                    self.reply(OK, turn);
                }
                Err(error) => self.reply(&refusal(&error), turn),
            },
            Request::Rcpt { to } => self.add_recipient(&to.address, turn),
            Request::Data => match &self.transaction {
                Some(transaction) if !transaction.recipients.is_empty() => {
                    self.state = State::Data(DataReader::new(line));
                    self.reply("354 end the mail with a line that has only a dot", turn);
                }
                _ => self.reply("554 5.5.1 no valid recipients", turn),
            },
            _ => self.reply("502 5.5.1 this command is not available", turn),
        }
    }

    /// Abandons the transaction, if there is one.
    fn reset(&mut self) {
        self.transaction = None;
        self.smtp.server.revoke_public_admission(&self.client);
    }

    fn greet(&self, is_extended: bool, turn: &mut TurnContext) {
        if !is_extended {
            return self.reply(&format!("250 {}", self.host()), turn);
        }
        self.reply(&format!("250-{}", self.host()), turn);
        if self.offers_tls() {
            self.reply("250-STARTTLS", turn);
        }
        if !self.needs_tls() {
            self.reply("250-AUTH PLAIN LOGIN", turn);
        }
        self.reply(&format!("250-SIZE {MAX_MAIL_BYTES}"), turn);
        self.reply("250-8BITMIME\r\n250-SMTPUTF8\r\n250-PIPELINING", turn);
        self.reply("250 ENHANCEDSTATUSCODES", turn);
    }

    /// Discards the state from before TLS (RFC 3207 §4.2), and expects a handshake.
    fn start_tls(&mut self, turn: &mut TurnContext) {
        self.reset();
        self.is_greeted = false;
        self.login_address = None;
        self.smtp.server.log_out(&self.client, turn);
        self.reply("220 2.0.0 start the handshake", turn);
        self.set_detects_tls(true);
        self.state = State::Handshake;
    }

    fn begin_login(&mut self, mechanism: u64, response: &str, turn: &mut TurnContext) {
        let (challenge, prompt) = match mechanism {
            AUTH_PLAIN => (Challenge::Plain, "334 "),
            // "Username:"
            AUTH_LOGIN => (Challenge::User, "334 VXNlcm5hbWU6"),
            _ => return self.reply("504 5.5.4 use AUTH PLAIN or AUTH LOGIN", turn),
        };
        self.state = State::Credentials(challenge);
        if response.is_empty() {
            self.reply(prompt, turn);
        } else {
            self.continue_login(response.as_bytes(), turn);
        }
    }

    fn continue_login(&mut self, response: &[u8], turn: &mut TurnContext) {
        let state = std::mem::replace(&mut self.state, State::Command);
        let response = String::from_utf8_lossy(response);
        let Ok(response) = BASE64_STANDARD_NO_PAD.decode(response.trim().trim_end_matches('='))
        else {
            return self.reply("501 5.5.2 the login is canceled; expected Base64", turn);
        };
        let response = lossy::decode(&response);
        match state {
            State::Credentials(Challenge::User) => {
                self.state = State::Credentials(Challenge::Password(response.into_owned()));
                // "Password:"
                self.reply("334 UGFzc3dvcmQ6", turn);
            }
            State::Credentials(Challenge::Password(user)) => self.log_in(&user, &response, turn),
            _ => match response.split('\0').collect::<Vec<_>>()[..] {
                [_, user, password] | [_, user, password, ""] => self.log_in(user, password, turn),
                _ => self.reply("501 5.5.2 expected a user name and a password", turn),
            },
        }
    }

    fn log_in(&mut self, user: &str, password: &str, turn: &mut TurnContext) {
        self.login_address = None;
        if let Some(address) = Address::from_login(user, password) {
            return self.authorize(address, |session, result, turn| {
                session.login_address = result.as_ref().ok().map(|to| to.address.clone());
                session.finish_login(result.map(drop), turn);
            });
        }
        let server = &self.smtp.server;
        match server.authenticate(&self.client, user, password, turn) {
            Ok(Some(login)) => self.state = State::Password(login),
            result => self.finish_login(result.map(drop), turn),
        }
    }

    fn finish_login(&mut self, result: Result<()>, turn: &mut TurnContext) {
        self.state = State::Command;
        let Err(error) = result else {
            return self.reply("235 2.7.0 logged in", turn);
        };
        self.reply(&login_refusal(&error), turn);
        self.failed_logins += 1;
        if self.failed_logins >= MAX_FAILED_LOGINS {
            self.close(Code::NotAllowed, "too many failed logins", turn);
        }
    }

    fn add_recipient(&mut self, address: &str, turn: &mut TurnContext) {
        let Some(transaction) = &self.transaction else {
            return self.reply("503 5.5.1 send MAIL first", turn);
        };
        let address = match &self.login_address {
            Some(selected) => self.smtp.apply_suffix(selected, address),
            None => Address::parse(address),
        };
        let recipients = &transaction.recipients;
        match address {
            Err(error) => self.finish_recipient(Err(error), turn),
            Ok(address) if recipients.iter().any(|other| other.address == address) => {
                self.reply(OK, turn);
            }
            Ok(_) if recipients.len() == MAX_MAIL_RECIPIENTS => {
                self.reply("452 4.5.3 too many recipients; send another mail", turn);
            }
            Ok(address) => self.authorize(address, Self::finish_recipient),
        }
    }

    fn finish_recipient(&mut self, result: Result<Recipient>, turn: &mut TurnContext) {
        match result {
            Ok(recipient) => {
                let transaction = self.transaction.as_mut().expect("RCPT needs a transaction");
                transaction.recipients.push(recipient);
                self.reply(OK, turn);
            }
            Err(error) => {
                // Abort the transaction. Its other recipients also map to the login's address, and
                // could record a success.
                if self.login_address.is_some() {
                    self.reset();
                }
                self.reply(&refusal(&error), turn);
            }
        }
    }

    /// Replies with the result of [`Smtp::publish`].
    fn finish_mail(&mut self, result: Result<bool>, turn: &mut TurnContext) {
        self.reset();
        self.mail_deadline = turn.now.instant + MAX_MAIL_TIME;
        match result {
            Ok(true) => self.reply("250 2.0.0 published", turn),
            Ok(false) => self.reply(NOT_FORWARDED, turn),
            Err(error) => self.reply(&refusal(&error), turn),
        }
    }

    fn authorize(&mut self, address: Address, finish: Finish<Recipient>) {
        let smtp = self.smtp.clone();
        let client = self.client.clone();
        let authorized = async move { smtp.authorize(&client, address).await };
        self.spawn(authorized, finish);
    }

    fn publish(&mut self, mail: Result<RawMail>, finish: Finish<bool>) {
        let smtp = self.smtp.clone();
        let client = self.client.clone();
        let transaction = self.transaction.take().expect("DATA needs a transaction");
        let published = async move { smtp.publish(&client, transaction, mail?).await };
        self.spawn(published, finish);
    }

    /// Runs `work` in a task. The session reads no input until it has passed the result to `finish`.
    fn spawn<T: Send + 'static>(
        &mut self,
        work: impl Future<Output = Result<T>> + Send + 'static,
        finish: Finish<T>,
    ) {
        let work = work.map(move |result| -> Option<Continuation> {
            Some(Box::new(move |session, turn| finish(session, result, turn)))
        });
        let task = ClientTask::spawn(&self.client, supervisor::isolate_task(work));
        let _pending = PendingCommand::new(&self.client);
        self.state = State::Task { task, _pending };
    }
}

impl Protocol for SmtpSession {
    fn on_data(&mut self, turn: &mut TurnContext, input: Input<'_>) -> usize {
        self.last_input = turn.now.instant;
        if turn.now.instant >= self.mail_deadline && !self.has_work() {
            self.on_deadline(turn);
        }

        let mut rest = input.unread();
        while self.client.may_run_commands()
            && !turn.should_yield()
            && self.advance(&mut rest, turn).is_some()
        {
            turn.record_command();
            if matches!(self.state, State::Handshake) {
                // Discard plaintext after `STARTTLS`, which an attacker could have injected.
                rest = &[];
            }
        }
        let consumed = input.unread().len() - rest.len();
        turn.consume_budget(consumed);
        consumed
    }

    fn is_finished(&self) -> bool {
        false
    }

    fn is_blocked(&self) -> bool {
        match &self.state {
            State::Password(_) => self.client.is_waiting(),
            State::Task { task, .. } => !task.is_ready(),
            _ => false,
        }
    }

    fn has_work(&self) -> bool {
        matches!(self.state, State::Password(_) | State::Task { .. })
    }

    fn deadline(&self) -> Option<Instant> {
        if matches!(&self.state, State::Data(reader) if reader.loose_end.is_some()) {
            return Some(self.last_input + LOOSE_END_DELAY);
        }
        let idle_timeout = Duration::from_secs(self.smtp.server.broker.limits.idle_timeout_s);
        Some(self.mail_deadline.min(self.last_input + idle_timeout))
    }

    fn on_deadline(&mut self, turn: &mut TurnContext) {
        self.on_eof(&[], turn);
        if matches!(self.state, State::Command) && self.is_greeted && self.transaction.is_none() {
            // A pooled connection that is idle between mails has not failed.
            self.client.has_input.store(false, Ordering::Relaxed);
        }
        if !self.has_work() {
            let message = "the next command, or the mail's final dot, took too long to arrive";
            self.close(Code::Timeout, message, turn);
        }
    }

    /// Publishes a mail whose sender has stopped after a [loose end](DataReader::loose_end).
    fn on_eof(&mut self, _unread: &[u8], _turn: &mut TurnContext) {
        if let State::Data(reader) = &mut self.state
            && let Some(mail) = reader.end_loosely()
        {
            self.publish(mail, |session, result, turn| {
                session.finish_mail(result, turn);
                session.quit(turn);
            });
        }
    }

    /// Sends the reply to the last mail once it is published, although the input has ended.
    fn send_keepalive(&mut self, turn: &mut TurnContext) {
        self.advance(&mut &[][..], turn);
    }

    fn on_disconnect(&mut self, _reason: &'static str, _turn: &mut TurnContext) {
        if matches!(self.state, State::Data(_)) && !self.client.is_closed() {
            let reason = "the mail is lost, because the connection ended before its final dot";
            self.smtp.server.broker.log_failure(&self.client, reason);
        } else if self.is_greeted && !self.has_begun && self.smtp.server.cluster.tls.is_none() {
            let reason = "it has left after the greeting; if it requires STARTTLS, set --tls";
            self.smtp.server.broker.log_failure(&self.client, reason);
        }
    }
}

/// Parses a command. Also accepts what RFC 5321 forbids but devices and cron send: a greeting
/// without a name, and an address without brackets or without a domain.
fn parse_command(line: &[u8]) -> Option<Request<Cow<'_, str>>> {
    // The library would turn this address into an empty one.
    let is_postmaster = memchr::memmem::find(&line.to_ascii_lowercase(), b"<postmaster>").is_some();
    if !is_postmaster && let Ok(request) = Request::parse(&mut line.iter()) {
        return Some(request);
    }

    let line = str::from_utf8(line).ok()?.trim();
    let (verb, path) = line.split_once(':').unwrap_or((line, ""));
    let address = match path.split_once('<') {
        Some((_, bracketed)) => bracketed.split_once('>')?.0,
        None => path.split_whitespace().next().unwrap_or_default(),
    };
    let address = Cow::Borrowed(address);
    match verb.to_ascii_uppercase().as_str() {
        "EHLO" => Some(Request::Ehlo { host: address }),
        "HELO" => Some(Request::Helo { host: address }),
        "MAIL FROM" => Some(Request::Mail {
            from: MailFrom {
                address,
                ..MailFrom::default()
            },
        }),
        "RCPT TO" => Some(Request::Rcpt {
            to: RcptTo {
                address,
                ..RcptTo::default()
            },
        }),
        _ => None,
    }
}
