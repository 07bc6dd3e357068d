//! The task of a client: it runs a connection, and when that is lost, opens the next one and restores the client's
//! state on it. [`crate::backoff`] decides when to try, [`crate::addresses`] where, and the session knows what to
//! restore.

use crate::backoff::{Retry, Round};
use crate::client::Shared;
use crate::connection::{is_about_this_server, Connection, End};
use crate::error::Error;
use crate::events::Event;
use crate::login::Who;
use crate::options::Options;
use crate::race::race;
use crate::rt;
use futures::{pin_mut, select_biased, FutureExt, TryFutureExt};
use hubbub_shared::{Code, Refusal};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Opens the first connection: tries every address once, in order.
pub(crate) async fn first(options: &Options) -> Result<Connection, Error> {
    let round = Round::first(options.connect_timeout);
    let who = Who { name: options.name.as_deref(), login: options.login.as_ref() };
    let attempt = |addr| settle(addr, who, options, round).boxed();
    // Another server would refuse this as well, or the user meant this one.
    let is_final = |why: &Error| matches!(why, Error::Refused(refusal) if !is_about_this_server(refusal));
    let raced = race(options.servers.iter().map(String::as_str), round.patience(), attempt, is_final).await;
    raced.map_err(last)
}

/// Connects to one address, or to the server that its hub names instead. The second attempt does not allow another
/// redirect, so there is at most one.
async fn settle(addr: &str, who: Who<'_>, options: &Options, round: Round) -> Result<Connection, Error> {
    let sent = match Connection::establish(addr, who, options, options.follow, round.limit).await {
        Ok(connection) => return Ok(connection),
        Err(failed) if options.follow && !failed.elsewhere.is_empty() => failed,
        Err(failed) => return Err(failed.why),
    };
    log::debug!("{addr} sends this client to {}: {}", sent.elsewhere.join(", "), sent.why);
    rt::sleep(Duration::from_millis(sent.retry_ms).min(round.limit)).await;
    let mut targets: Vec<&str> = sent.elsewhere.iter().map(String::as_str).collect();
    targets.retain(|other| *other != addr);
    targets.push(addr);
    let attempt = |addr| {
        Connection::establish(addr, who, options, false, round.limit).map_err(|failed| failed.why).boxed()
    };
    race(targets, round.patience(), attempt, |_| false).await.map_err(last)
}

fn last(mut failures: Vec<Error>) -> Error {
    // Somebody can do something about an unknown certificate.
    if let Some(at) = failures.iter().position(|why| matches!(why, Error::Untrusted { .. })) {
        return failures.swap_remove(at);
    }
    let none = || Error::BadArgument("name at least one server, as HOST:PORT".into());
    failures.pop().unwrap_or_else(none)
}

/// Makes a connection the client's current one. The lines that restore its state go first.
pub(crate) fn attach(shared: &Shared, connection: &Connection, is_first: bool) {
    let mut complete = false;
    shared.out.attach(connection.hello.limits.max_frame, |lines, kept| {
        let mut session = shared.session.lock();
        session.socket_addrs = connection.socket_addrs;
        complete = session.restore(connection.hello.clone(), &connection.addr, lines);
        session.repeat(kept, lines);
        if complete && !is_first {
            session.reconnected();
        }
    });
    if complete {
        shared.out.open();
    }
}

/// Keeps the client connected until it is closed, or the connection is lost and must not be reopened.
pub(crate) async fn keep(shared: Arc<Shared>, mut connection: Connection) {
    let mut rounds = 0;
    loop {
        let addr = connection.addr.clone();
        let start = Instant::now();
        let end = connection.run(&shared).await;
        if start.elapsed() > shared.options.backoff.max {
            rounds = 0;
        }
        log::debug!("the connection to {addr} ended: {}", end.why);
        shared.out.shut(&end.why);
        let leaving = {
            let mut session = shared.session.lock();
            session.lost(&end.why);
            session.leaving
        };
        let next = if leaving || !shared.options.reconnect || shared.out.is_closed() {
            shared.out.close(&end.why);
            Err(end.revocation)
        } else {
            reconnect(&shared, &addr, end, &mut rounds).await
        };
        match next {
            Ok(next) => connection = next,
            Err(refusal) => return shared.session.lock().end(refusal.as_ref()),
        }
        attach(&shared, &connection, false);
    }
}

/// Tries until there is a connection. Fails if the client is closed first, or with the refusal of its login. With `rounds`, the
/// delays keep growing if connections do not last.
async fn reconnect(
    shared: &Shared,
    lost: &str,
    end: End,
    rounds: &mut u32,
) -> Result<Connection, Option<Refusal>> {
    let options = &shared.options;
    let (mut name, login, addresses) = {
        let session = shared.session.lock();
        let order = session.known.in_order(&end.elsewhere, lost, &options.servers, fastrand::f64());
        (session.wanted_name().map(str::to_owned), session.login.clone(), order)
    };
    let redirected = addresses.first().is_some_and(|first| end.elsewhere.contains(first));
    let (backoff, limit) = (options.backoff, options.connect_timeout);
    let mut retry = Retry::new(backoff, limit, addresses.len(), redirected, end.retry_ms, *rounds);
    let trying = async {
        loop {
            let round = retry.next(fastrand::f64());
            rt::sleep(round.delay).await;
            let who = Who { name: name.as_deref(), login: login.as_ref() };
            let attempt = |addr| settle(addr, who, options, round).boxed();
            let all = addresses.iter().map(String::as_str);
            let failures = match race(all, round.patience(), attempt, |_| false).await {
                Ok(connection) => {
                    *rounds = retry.rounds();
                    return Ok(connection);
                }
                Err(failures) => failures,
            };
            if let Some(refusal) = failures.iter().find_map(refused_login) {
                return Err(refusal.clone());
            }
            // The old connection does not block the name. So it is somebody else's now, on every server that was tried.
            name = name.filter(|_| !failures.iter().any(is_about_the_name));
            if let Some(why) = failures.last() {
                log::debug!("cannot reconnect yet: {why}");
            }
        }
    }
    .fuse();
    let closed = shared.out.closed().fuse();
    pin_mut!(trying, closed);
    select_biased! {
        connection = trying => connection.inspect_err(|refusal| give_up(shared, refusal)).map_err(Some),
        () = closed => Err(None),
    }
}

/// The hub lets this client in no more: trying again would change nothing.
fn give_up(shared: &Shared, refusal: &Refusal) {
    shared.out.close(&refusal.to_string());
    shared.session.lock().tell(Event::Refused(refusal.clone()));
}

/// Servers share their accounts, so if none takes the client and one refuses its login, that counts.
fn refused_login(why: &Error) -> Option<&Refusal> {
    match why {
        Error::Refused(refusal) if refusal.code == Code::NotAllowed => Some(refusal),
        _ => None,
    }
}

fn is_about_the_name(why: &Error) -> bool {
    matches!(why, Error::Refused(refusal) if matches!(refusal.code, Code::NameTaken | Code::BadName))
}
