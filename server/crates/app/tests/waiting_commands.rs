//! Verifies what happens to a command whose caller changes while it waits.

#![allow(clippy::unwrap_used)]

use futures::FutureExt;
use futures::executor::block_on;
use hubbub_app::{BlockingTask, Call, Caller, Outcome, Result, Server};
use hubbub_auth::records::{AclChanges, EVERYONE};
use hubbub_broker::outbox::format;
use hubbub_broker::quota::{Tenant, Tier};
use hubbub_broker::{Client, CloseReason, Format, Now, Principal, TurnContext};
use hubbub_cluster::link::frame::Frame;
use hubbub_cluster::rpc::{Procedure, Responses};
use hubbub_cluster::{Member, Peer};
use hubbub_net::rt;
use hubbub_shared::encoding::{Outgoing, Payload};
use hubbub_shared::protocol::access::Access;
use hubbub_shared::protocol::command::{Command, CommandSpec, Value};
use hubbub_shared::protocol::delivery::AlertReply;
use hubbub_shared::{Code, ProtocolError, clock};
use hubbub_store::{Reader, Sqlite, Transaction, queue};
use parking_lot::Mutex;
use serde_json::{Value as Json, json};
use std::collections::BTreeMap;
use std::fs;
use std::future::poll_fn;
use std::path::Path;
use std::sync::{Arc, mpsc};
use std::task::Poll;
use std::time::Duration;

/// The replies that all clients were sent, by the ID of their command.
static REPLIES: Mutex<BTreeMap<String, Result<Json>>> = Mutex::new(BTreeMap::new());

static RECORDER: Format = Format::replies_only("recorder", |output, _| {
    let (id, result) = match *output {
        Outgoing::Ok(Some(id), reply) => (id, Ok(json!(reply))),
        Outgoing::Error(Some(id), error) => (id, Err(error.clone())),
        _ => return,
    };
    REPLIES.lock().insert(id.to_owned(), result);
});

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
        let mut config = hubbub_test_app::config("alpha");
        config.has_shared_database = true;
        let database = Box::new(Sqlite::in_memory(1 << 24).unwrap());
        let server = Server::new(config, database).unwrap();
        let addr = ([127, 0, 0, 1], 9).into();
        let client = server
            .broker
            .clients
            .open(addr, None, &RECORDER, Now::read());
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

    /// Blocks the scans of a tenant until the result is dropped.
    fn block_scans(&self, tenant: u64) -> impl Sized + use<> {
        let (guard, wait) = gate();
        let scan = self.server.store.scan(tenant, move |_| {
            wait();
            Ok(())
        });
        (guard, scan)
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
        self.start_in(&mut turn(), name, arguments)
    }

    fn start_in(
        &self,
        turn: &mut TurnContext,
        name: &str,
        arguments: &[(&str, &str)],
    ) -> Result<Outcome> {
        let spec = CommandSpec::find(name).unwrap();
        let id = self.client.id.to_string();
        let mut command = Command {
            spec,
            id: Some(&id),
            values: Default::default(),
        };
        for (name, value) in arguments {
            let index = spec.args.iter().position(|arg| arg.name == *name).unwrap();
            command.values[index] = Some(Value::Text(value));
        }
        hubbub_app::run(Call {
            server: &self.server,
            caller: &mut Caller::new(self.client.clone()),
            command: &command,
            turn,
        })
    }

    /// Waits for the reply to a command.
    fn finish(&self, outcome: Outcome) -> Result<Json> {
        match outcome {
            Outcome::Reply(reply) => Ok(json!(reply)),
            _ => self.wait_for(|| REPLIES.lock().remove(&self.client.id.to_string())),
        }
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

    /// Closes the client, and waits until its command has ended, and at most `remaining` of its
    /// blocking tasks are pending.
    fn close(&self, remaining: u32) {
        let reason = CloseReason::Silent("test");
        self.server.broker.close(&self.client, reason, &mut turn());
        let client = &self.client;
        self.wait_for(|| {
            (!client.has_exclusive_command() && client.pending_commands() <= remaining)
                .then_some(())
        });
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
    let scans = fixture.block_scans(fixture.client.tenant().id);
    let busy = (scans, fixture.block_reader(), fixture.block_writer());
    let outcome = fixture.start(name, arguments).unwrap();
    assert!(matches!(outcome, Outcome::Running), "{name} did not wait");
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
fn lists_and_previews_do_not_use_the_thread_that_pages_wait_for() {
    let fixture = Fixture::new();
    let _busy = fixture.block_reader();
    for (name, arguments) in [
        ("search", &[("text", "disk")][..]),
        ("history", &[("channel", "ops.*"), ("limit", "5")]),
        ("alerts", &[]),
        ("monitors", &[]),
        ("schedules", &[]),
        ("report", &[]),
        ("channels", &[]),
    ] {
        let outcome = fixture.start(name, arguments).unwrap();
        assert_eq!(fixture.finish(outcome).err(), None, "{name}");
    }
}

#[test]
fn slow_scans_of_one_tenant_delay_nobody_else() {
    let fixture = Fixture::new();
    let other = fixture.client.tenant().id + 1;
    let _busy = [other; 8].map(|tenant| fixture.block_scans(tenant));

    block_on(fixture.server.store.query(other, |_| Ok(()))).unwrap();
    let outcome = fixture.start("search", &[("text", "disk")]).unwrap();
    fixture.finish(outcome).unwrap();
}

#[test]
fn search_of_a_closed_client_ends_without_its_scan() {
    let fixture = Fixture::new();
    let _busy = fixture.block_scans(fixture.client.tenant().id);
    let outcome = fixture.start("search", &[("text", "disk")]).unwrap();
    // The client's later commands do not wait for it.
    assert!(matches!(outcome, Outcome::Deferred));
    fixture.close(0);
}

#[test]
fn abandoned_scan_stops_at_its_next_statement() {
    let fixture = Fixture::new();
    let (guard, wait) = gate();
    let (report, reports) = mpsc::channel();
    let scan = fixture.server.store.scan(0, move |reader| {
        hubbub_store::snapshot(reader, |sql| {
            report.send(hubbub_store::now(sql).is_ok()).unwrap();
            wait();
            report.send(hubbub_store::now(sql).is_ok()).unwrap();
            Ok(())
        })
    });
    assert!(reports.recv().unwrap());
    drop((scan, guard));
    assert!(!reports.recv().unwrap());

    // The snapshot has ended, so the connection can begin another.
    let next =
        |reader: &mut dyn Reader| hubbub_store::snapshot(reader, |sql| hubbub_store::now(sql));
    block_on(fixture.server.store.scan(0, next)).unwrap();
}

#[test]
fn scans_pause_when_they_keep_the_log_from_being_reused() {
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("log-{}", std::process::id()));
    fs::create_dir_all(&dir).unwrap();
    let database = Box::new(Sqlite::open(&dir).unwrap());
    let server = Server::new(hubbub_test_app::config("alpha"), database).unwrap();
    let store = &server.store;
    let (guard, wait) = gate();
    let (report, started) = mpsc::channel();
    let ended = store.scan(0, move |reader| {
        hubbub_store::snapshot(reader, |sql| {
            sql.query_rows("SELECT id FROM channel", &[])?;
            report.send(()).unwrap();
            wait();
            Ok(clock::now())
        })
    });
    let next_started = store.scan(0, |_| Ok(clock::now()));

    started.recv().unwrap();
    let fill = "CREATE TABLE filler AS SELECT zeroblob(20000000)";
    block_on(store.transact(move |sql| sql.execute(fill, &[]))).unwrap();
    drop(guard);
    let gap = block_on(next_started).unwrap() - block_on(ended).unwrap();
    assert!(gap >= Duration::from_millis(100), "{gap:?}");
    fs::remove_dir_all(&dir).unwrap();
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
    let permits = std::iter::from_fn(|| fixture.client.reserve_memory(8 << 10).ok());
    let _permits: Vec<_> = permits.collect();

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

    let reply: AlertReply = serde_json::from_value(fixture.finish(outcome).unwrap()).unwrap();
    assert_eq!((reply.alert.count, reply.alert.text.as_str()), (1, ""));
    assert_eq!(reply.alert.opened_by, "(hidden)");
}

#[test]
fn replay_of_a_closing_client_ends_without_an_error() {
    let fixture = Fixture::new();
    let _busy = fixture.block_reader();
    let arguments = [("channel", "ops"), ("since", "1h")];
    let outcome = fixture.start("subscribe", &arguments).unwrap();
    assert!(matches!(outcome, Outcome::Running));

    // The first step of closing, after which another thread may run the command.
    let client = &fixture.client;
    client.mark_closed();
    fixture.wait_for(|| (!client.has_exclusive_command()).then_some(()));
    assert!(!REPLIES.lock().contains_key(&client.id.to_string()));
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
    assert_eq!(fixture.server.broker.counters.failed_commits.get(), 0);
}

#[test]
fn direct_message_to_a_slow_recipient_slows_its_sender() {
    let server = hubbub_test_app::inert_server(hubbub_test_app::config("alpha"));
    let addr = ([127, 0, 0, 1], 9).into();
    let recipient = server
        .broker
        .clients
        .open(addr, None, &format::TEXT, Now::read());
    let client = server
        .broker
        .clients
        .open(addr, None, &RECORDER, Now::read());
    let fixture = Fixture { server, client };

    let name = recipient.name();
    let text = "x".repeat(32 << 10);
    let mut turn = turn();
    while !turn.congested {
        // This fails once the recipient's outbox has overflowed.
        let arguments = [("to", name.as_str()), ("data", &text)];
        fixture.start_in(&mut turn, "msg", &arguments).unwrap();
    }
    assert!(recipient.outbox.is_open());
}

/// Calls a procedure on the peer `beta`, which returns `result`.
fn call_peer(result: Result<Payload<'_>>) -> Responses<()> {
    let server = hubbub_test_app::inert_server(hubbub_test_app::config("alpha"));
    let addr = ([127, 0, 0, 1], 9).into();
    let member = Member {
        id: hubbub_shared::RunId::generate(),
        generation: 0,
        name: "beta".into(),
        pid: 1,
        client_addr: addr,
        peer_addr: addr,
        version: String::new(),
    };
    let peer = Arc::new(Peer::new(7, member, None));
    let peers = &server.cluster.peers;
    peers.activate(&server.broker, &peer, &mut turn());

    let procedure = Procedure::<(), ()>::new("test");
    let targets = server.cluster.all_targets();
    let responses = server
        .rpc
        .gather(&procedure, &(), targets, Duration::from_secs(1));
    peers.handle_frame(
        &server.broker,
        &peer,
        Frame::Return { id: 0, result },
        &mut turn(),
    );
    responses.now_or_never().unwrap()
}

#[test]
fn peer_that_responds_with_an_error_is_missing() {
    let error = ProtocolError::bad_argument("beta cannot decode the request");
    assert_eq!(call_peer(Err(error)).missing, ["beta"]);
}

#[test]
fn undecodable_result_is_an_internal_error() {
    let responses = call_peer(Ok(Payload::Text("{")));
    assert_eq!(responses.error.unwrap().code, Code::Internal);
}
