//! Tests that a panic in a connection closes only that connection, and that a panic in a background
//! task terminates the process.

#![allow(clippy::unwrap_used)]

use hubbub_app::{BlockingTask, Server};
use hubbub_broker::outbox::format;
use hubbub_broker::{Client, TurnContext};
use hubbub_net::connection_handler::{Input, Protocol};
use hubbub_net::listener::{Listener, Port};
use hubbub_net::writer::SocketWriter;
use hubbub_net::{rt, supervisor};
use hubbub_shared::clock;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(20);

static DISCONNECTS: AtomicUsize = AtomicUsize::new(0);
static PANIC_ON_CONNECT: AtomicBool = AtomicBool::new(false);

/// A protocol that broadcasts each received line and then panics in the place that the line names,
/// such as `data` for `on_data`. The line `twice` causes a panic in both `on_data` and
/// `on_disconnect`.
struct FaultyProtocol {
    server: Arc<Server>,
    client: Arc<Client>,
    fault: String,
    job: Option<BlockingTask<()>>,
}

impl Protocol for FaultyProtocol {
    fn on_data(&mut self, turn: &mut TurnContext, input: Input<'_>) -> usize {
        let line = input.unread();
        self.fault = String::from_utf8_lossy(line).trim().to_owned();
        for client in self.server.broker.clients.all() {
            turn.write(&client, 0, |out| out.extend(line));
        }
        match &*self.fault {
            "data" | "twice" => panic!("in on_data"),
            "encoder" => drop(turn.write(&self.client, 0, |out| {
                out.extend(b"partial");
                panic!("in an encoder");
            })),
            "worker" => {
                self.job = BlockingTask::start(&self.server.services.pool, &self.client, || {
                    panic!("in a worker")
                })
                .ok()
            }
            _ => {}
        }
        line.len()
    }

    fn is_finished(&self) -> bool {
        assert_ne!(self.fault, "is_finished");
        false
    }

    fn is_blocked(&self) -> bool {
        self.job.is_some()
    }

    fn on_eof(&mut self, _: &[u8], _: &mut TurnContext) {
        assert_ne!(self.fault, "eof");
    }

    fn on_disconnect(&mut self, _: &'static str, _: &mut TurnContext) {
        DISCONNECTS.fetch_add(1, Ordering::SeqCst);
        assert!(self.fault != "disconnect" && self.fault != "twice");
    }
}

fn serve() -> (SocketAddr, Arc<SocketWriter>) {
    let server = hubbub_test_app::server(hubbub_test_app::config("alpha"));
    let writer = server.writer.clone();
    let port = Port {
        format: &format::TEXT,
        detectors: Vec::new(),
        default_protocol: Box::new(move |client, _| {
            assert!(!PANIC_ON_CONNECT.swap(false, Ordering::SeqCst));
            Box::new(FaultyProtocol {
                server: server.clone(),
                client: client.clone(),
                fault: String::new(),
                job: None,
            })
        }),
    };
    let listener = Listener::bind(([127, 0, 0, 1], 0).into()).unwrap();
    let addr = listener.local_addr().unwrap();
    rt::spawn(listener.run(Arc::new(port), writer.clone()));
    (addr, writer)
}

#[test]
fn handler_panic_closes_only_its_own_connection() {
    let (addr, writer) = serve();
    let connect = |line: &str| {
        let mut stream = TcpStream::connect(addr).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        stream.write_all(line.as_bytes()).unwrap();
        stream
    };
    let mut healthy_client = BufReader::new(connect("ready\n")).lines();
    assert_eq!(healthy_client.next().unwrap().unwrap(), "ready");

    PANIC_ON_CONNECT.store(true, Ordering::SeqCst);
    assert!(
        std::io::read_to_string(connect(""))
            .unwrap()
            .contains("handler failed")
    );

    for (n, fault) in [
        "data",
        "encoder",
        "is_finished",
        "eof",
        "disconnect",
        "twice",
        "worker",
    ]
    .iter()
    .enumerate()
    {
        let mut stream = connect(&format!("{fault}\n"));
        let _ = stream.shutdown(Shutdown::Write);
        let mut received = String::new();
        stream.read_to_string(&mut received).expect(fault);
        assert!(!received.contains("partial"), "{received}");
        assert_eq!(healthy_client.next().unwrap().unwrap(), *fault);

        let deadline = clock::now() + TIMEOUT;
        while writer.sockets.count() > 1 {
            assert!(
                clock::now() < deadline,
                "{fault}: the connection slot leaked"
            );
            std::thread::yield_now();
        }
        assert_eq!(
            (
                writer.broker.clients.count(),
                DISCONNECTS.load(Ordering::SeqCst)
            ),
            (1, n + 1),
            "{fault}"
        );
    }
}

/// Re-executes this test in a child process for each panic location.
#[test]
fn only_background_panics_terminate_process() {
    const LOCATION_VAR: &str = "HUBBUB_TESTS_PANIC_IN";
    if let Ok(location) = std::env::var(LOCATION_VAR) {
        supervisor::install();
        futures::executor::block_on(supervisor::isolate_task::<()>(async { panic!("isolated") }));
        match &*location {
            "task" => rt::spawn(async { panic!("in a task") }),
            "thread" => drop(std::thread::spawn(|| panic!("in a thread"))),
            _ => return,
        }
        return std::thread::park_timeout(TIMEOUT);
    }

    for (location, status) in [("connection", 0), ("task", 1), ("thread", 1)] {
        let mut child = Command::new(std::env::current_exe().unwrap());
        let output = child
            .arg("only_background_panics")
            .env(LOCATION_VAR, location)
            .output()
            .unwrap();
        assert_eq!(output.status.code(), Some(status), "{location}: {output:?}");
    }
}
