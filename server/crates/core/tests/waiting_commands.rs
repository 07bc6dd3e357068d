//! Verifies that a command fails if its caller loses access while it waits for the database.

#![allow(clippy::unwrap_used)]

use futures::executor::block_on;
use hubbub_auth::records::{AclChanges, EVERYONE};
use hubbub_core::{Call, Caller, Outcome, RequestContext, Server};
use hubbub_hub::outbox::format;
use hubbub_hub::{Now, TurnContext};
use hubbub_shared::Code;
use hubbub_shared::protocol::access::Access;
use hubbub_shared::protocol::command::{Command, CommandSpec, Value};
use hubbub_store::Sqlite;
use parking_lot::RwLock;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;

/// Starts a command while the database is busy, denies everyone the channel `ops`, and returns the
/// command's error.
fn revoke_during(name: &str, arguments: &[&str]) -> Option<Code> {
    let mut config = hubbub_test_core::config("alpha");
    config.has_shared_database = true;
    let database = Box::new(Sqlite::in_memory(1 << 24).unwrap());
    let server = &Arc::new(Server::new(config, database).unwrap());
    let turn = &mut TurnContext::new(Now::read());
    let addr = ([127, 0, 0, 1], 9).into();
    let client = server.hub.clients.open(addr, None, &format::TEXT, turn.now);
    let caller = &mut Caller::new(client.clone());

    let gate = Arc::new(RwLock::new(()));
    let busy = gate.write();
    let [reader, writer] = [gate.clone(), gate.clone()].map(|gate| {
        move || {
            drop(gate.read());
            Ok(())
        }
    });
    let _read = server.store.query(0, move |_| reader());
    let _write = server.store.transact(move |_| writer());

    let command = &Command {
        spec: CommandSpec::find(name).unwrap(),
        id: None,
        values: std::array::from_fn(|n| arguments.get(n).copied().map(Value::Text)),
    };
    let call = Call {
        server,
        caller,
        command,
        turn,
    };
    let Outcome::Suspended(mut resume) = hubbub_core::run(call).unwrap() else {
        panic!("{name} did not wait");
    };

    let mut changes = AclChanges::default();
    let rule = (EVERYONE.to_owned(), "ops".parse().unwrap());
    changes.rules.insert(rule, Some(Access::None));
    server.access.apply(1, changes);
    drop(busy);

    let result = block_on(poll_fn(|context| {
        client.waker.register(context.waker());
        let ctx = RequestContext {
            server,
            caller,
            id: None,
            turn,
        };
        resume(ctx).map_or(Poll::Pending, Poll::Ready)
    }));
    result.err().map(|error| error.code)
}

#[test]
fn read_is_authorized_again() {
    assert_eq!(revoke_during("members", &["other"]), None);
    assert_eq!(revoke_during("members", &["ops"]), Some(Code::NotAllowed));
}

#[test]
fn transaction_is_authorized_again() {
    let add_monitor = |channel| revoke_during("heartbeat", &["add", channel]);
    assert_eq!(add_monitor("other"), None);
    assert_eq!(add_monitor("ops"), Some(Code::NotAllowed));
}
