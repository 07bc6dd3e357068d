//! Verifies what happens to a command whose caller changes while it waits.

#![allow(clippy::unwrap_used)]

use futures::executor::block_on;
use hubbub_auth::records::{AclChanges, EVERYONE};
use hubbub_core::{BlockingTask, Call, Caller, Outcome, RequestContext, Result, Server};
use hubbub_hub::outbox::format;
use hubbub_hub::quota::{Tenant, Tier};
use hubbub_hub::{Client, CloseReason, Now, Principal, TurnContext};
use hubbub_runtime::rt;
use hubbub_shared::protocol::access::Access;
use hubbub_shared::protocol::command::{Command, CommandSpec, Value};
use hubbub_shared::protocol::reply::Reply;
use hubbub_shared::{Code, ProtocolError, clock};
use hubbub_store::repository::queue;
use hubbub_store::{Sqlite, Transaction};
use std::future::poll_fn;
use std::sync::{Arc, mpsc};
use std::task::Poll;
use std::time::Duration;

/// A server with a database and one client.
struct Fixture {
    server: Arc<Server>,
    client: Arc<Client>,
}

/// Returns a guard, and a function that blocks until the guard is dropped.
fn gate() -> (mpsc::Sender<()>, impl Fn() + Send) {
    let (guard, dropped) = mpsc::channel();
    (guard, move || dropped.recv().unwrap_or_default())
}

fn turn() -> TurnContext {
    TurnContext::new(Now::read())
}

impl Fixture {
    fn new() -> Fixture {
        let mut config = hubbub_test_core::config("alpha");
        config.has_shared_database = true;
        let database = Box::new(Sqlite::in_memory(1 << 24).unwrap());
        let server = Arc::new(Server::new(config, database).unwrap());
        let addr = ([127, 0, 0, 1], 9).into();
        let client = server
            .hub
            .clients
            .open(addr, None, &format::TEXT, Now::read());
        Fixture { server, client }
    }

    /// Blocks the database's reader thread until the result is dropped.
    fn block_reader(&self) -> impl Sized + use<> {
        let (guard, wait) = gate();
        let read = self.server.store.query(0, move |_| {
            wait();
            Ok(())
        });
        (guard, read)
    }

    /// Blocks the database's writer thread until the result is dropped.
    fn block_writer(&self) -> impl Sized + use<> {
        let (guard, wait) = gate();
        let write = self.server.store.transact(move |_| {
            wait();
            Ok(())
        });
        (guard, write)
    }

    /// Starts a command. Each argument is a name and a value.
    fn start(&self, name: &str, arguments: &[(&str, &str)]) -> Result<Outcome> {
        let spec = CommandSpec::find(name).unwrap();
        let mut command = Command {
            spec,
            id: None,
            values: Default::default(),
        };
        for (name, value) in arguments {
            let index = spec.args.iter().position(|arg| arg.name == *name).unwrap();
            command.values[index] = Some(Value::Text(value));
        }
        hubbub_core::run(Call {
            server: &self.server,
            caller: &mut Caller::new(self.client.clone()),
            command: &command,
            turn: &mut turn(),
        })
    }

    /// Waits for the reply to a command that is not deferred.
    fn finish(&self, outcome: Outcome) -> Result<Reply> {
        let mut resume = match outcome {
            Outcome::Reply(reply) => return Ok(reply),
            Outcome::Suspended(resume) => resume,
            Outcome::Deferred => panic!("the reply is deferred"),
        };
        let outcome = self.wait_for(|| {
            resume(RequestContext {
                server: &self.server,
                caller: &Caller::new(self.client.clone()),
                id: None,
                turn: &mut turn(),
            })
        });
        self.finish(outcome?)
    }

    /// Calls `poll` whenever the client is woken, until it returns a value.
    fn wait_for<T>(&self, mut poll: impl FnMut() -> Option<T>) -> T {
        let woken = poll_fn(|context| {
            self.client.waker.register(context.waker());
            poll().map_or(Poll::Pending, Poll::Ready)
        });
        let deadline = clock::now() + Duration::from_secs(45);
        block_on(rt::timeout_at(deadline, woken)).expect("the command is still waiting")
    }

    /// Closes the client, and waits until at most `remaining` of its commands are pending.
    fn close(&self, remaining: u32) {
        let reason = CloseReason::Silent("test");
        self.server.hub.close(&self.client, reason, &mut turn());
        self.wait_for(|| (self.client.pending_commands() <= remaining).then_some(()));
    }

    /// Denies everyone the channel `ops`.
    fn revoke(&self) {
        let mut changes = AclChanges::default();
        let rule = (EVERYONE.to_owned(), "ops".parse().unwrap());
        changes.rules.insert(rule, Some(Access::None));
        self.server.access.apply(1, changes);
    }
}

/// Starts a command while the database is busy, denies everyone the channel `ops`, and returns the
/// command's error.
fn revoke_during(name: &str, arguments: &[(&str, &str)]) -> Option<Code> {
    let fixture = Fixture::new();
    let busy = (fixture.block_reader(), fixture.block_writer());
    let outcome = fixture.start(name, arguments).unwrap();
    assert!(
        matches!(outcome, Outcome::Suspended(_)),
        "{name} did not wait"
    );
    fixture.revoke();
    drop(busy);
    fixture.finish(outcome).err().map(|error| error.code)
}

#[test]
fn read_is_authorized_again() {
    let members = |channel| revoke_during("members", &[("channel", channel)]);
    assert_eq!(members("other"), None);
    assert_eq!(members("ops"), Some(Code::NotAllowed));
}

#[test]
fn transaction_is_authorized_again() {
    let add_monitor =
        |channel| revoke_during("monitor", &[("action", "add"), ("channel", channel)]);
    assert_eq!(add_monitor("other"), None);
    assert_eq!(add_monitor("ops"), Some(Code::NotAllowed));
}

#[test]
fn alert_opens_without_memory_quota() {
    let fixture = Fixture::new();
    let tenant = Tenant {
        id: 1,
        tier: Tier::Account,
    };
    let quota = fixture
        .server
        .quotas
        .for_tenant(tenant, Now::read().instant);
    fixture.client.admission.lock().quota = Some(quota);
    let leases = std::iter::from_fn(|| fixture.client.lease_memory(8 << 10).ok());
    let _leases: Vec<_> = leases.collect();

    let text = "x".repeat(16 << 10);
    let arguments = [("action", "open"), ("channel", "ops"), ("text", &text)];
    let outcome = fixture.start("alert", &arguments).unwrap();
    fixture.finish(outcome).unwrap();
}

#[test]
fn committed_change_succeeds_without_revealing_its_content() {
    let fixture = Fixture::new();
    let busy = fixture.block_reader();
    let arguments = [
        ("action", "open"),
        ("channel", "ops"),
        ("text", "disk full"),
    ];
    let outcome = fixture.start("alert", &arguments).unwrap();
    block_on(fixture.server.store.transact(|_| Ok(()))).unwrap();

    let mut changes = AclChanges::default();
    let rule = (EVERYONE.to_owned(), ">".parse().unwrap());
    changes.rules.insert(rule, Some(Access::None));
    fixture.server.access.apply(1, changes);
    drop(busy);

    let Reply::Alert(reply) = fixture.finish(outcome).unwrap() else {
        panic!("expected an alert");
    };
    assert_eq!((reply.alert.count, reply.alert.text.as_str()), (1, ""));
    assert_eq!(reply.alert.opened_by, "(hidden)");
}

#[test]
fn closed_client_leaves_the_hashing_queue() {
    let fixture = Fixture::new();
    let operator = fixture.server.access.login(Principal::Operator);
    fixture.client.set_login(Arc::new(operator));
    let (_busy, wait) = gate();
    let _task = BlockingTask::start(&fixture.server.services.pool, &fixture.client, wait).unwrap();
    let arguments = [
        ("action", "add"),
        ("name", "ann"),
        ("role", "admin"),
        ("password", "horse battery"),
    ];
    let _outcome = fixture.start("account", &arguments).unwrap();
    assert!(fixture.client.pending_commands() > 1);
    fixture.close(1);
}

#[test]
fn refusal_rolls_back_only_its_own_part_of_a_group_commit() {
    let fixture = Fixture::new();
    let store = &fixture.server.store;
    let refusal = || ProtocolError::bad_argument("refused");
    let refuse = move |sql: &mut dyn Transaction| {
        queue::open(sql, "undone")?;
        Err::<(), _>(refusal().into())
    };

    let busy = fixture.block_writer();
    let before = store.transact(|sql| queue::open(sql, "before"));
    let refused = store.transact(refuse);
    let refused_without_savepoint = store.transact_without_fsync(refuse);
    let after = store.transact(|sql| queue::open(sql, "after"));
    drop(busy);

    assert_eq!(block_on(refused), Err(refusal()));
    assert_eq!(block_on(refused_without_savepoint), Err(refusal()));
    let find = |name| block_on(store.query(0, move |sql| queue::find(sql, name))).unwrap();
    assert_eq!(Some(block_on(before).unwrap()), find("before"));
    assert_eq!(Some(block_on(after).unwrap()), find("after"));
    assert_eq!(find("undone"), None);
    assert_eq!(fixture.server.hub.counters.failed_commits.get(), 0);
}
