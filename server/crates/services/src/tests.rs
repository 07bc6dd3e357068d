//! Tests for built-in services, the worker pool and provider failover.

use super::*;
use hubbub_broker::outbox::{NextWrite, format};
use hubbub_broker::{CloseReason, Now};
use hubbub_shared::protocol::limits::Limits;
use std::net::SocketAddr;

pub(super) const BUILTINS: &[Builtin] = &[
    Builtin {
        name: "test.broken",
        description: "fails",
        cost: |_| Cost::Long,
        handler: |_| panic!("intentional panic"),
        replaceable: false,
    },
    Builtin {
        name: "test.replaceable",
        description: "the built-in version",
        cost: |task| {
            if task.payload.len() < 3 {
                Cost::Inline
            } else {
                Cost::Long
            }
        },
        handler: |task| Ok(format!("\"built-in {}\"", task.payload.to_str())),
        replaceable: true,
    },
    Builtin {
        name: "test.endless",
        description: "works until it is cancelled",
        cost: |_| Cost::Long,
        handler: |task| loop {
            task.cancellation.check()?;
            std::thread::yield_now();
        },
        replaceable: false,
    },
];

struct Fixture {
    services: Arc<Services>,
    broker: Broker,
    now: Now,
}

impl Fixture {
    fn new() -> Fixture {
        let now = Now::read();
        let services = Arc::new(Services::new(1, Box::new(|_, _, _, _| Ok(()))));
        let broker = Broker::new(
            "alpha",
            "alpha-1",
            Limits::default(),
            Default::default(),
            vec![services.clone()],
        );
        Fixture {
            services,
            broker,
            now,
        }
    }

    fn client(&self) -> Arc<Client> {
        self.broker.clients.open(
            SocketAddr::from(([127, 0, 0, 1], 9)),
            None,
            &format::TEXT,
            self.now,
        )
    }

    fn request(
        &self,
        client: &Arc<Client>,
        service: &str,
        text: &str,
    ) -> Result<(), ProtocolError> {
        self.request_with_key(client, service, text, None)
    }

    fn request_with_key(
        &self,
        client: &Arc<Client>,
        service: &str,
        text: &str,
        idempotency_key: Option<&str>,
    ) -> Result<(), ProtocolError> {
        let timeout = Duration::from_secs(if idempotency_key.is_some() { 3_600 } else { 5 });
        let request = NewRequest {
            service,
            payload: Payload::Text(text),
            timeout,
            command_id: None,
            fairness_key: None,
            idempotency_key,
        };
        let mut turn = TurnContext::new(self.now);
        let result = self
            .services
            .request(&self.broker, client, &request, &mut turn);
        self.broker.finish_turn(&mut turn);
        result
    }

    /// Waits for one result from the pool and sends its reply.
    fn complete_pool_job(&self) {
        let outcome = futures::executor::block_on(self.services.pool.next_outcome())
            .expect("the job completes");
        let mut turn = TurnContext::new(self.now);
        self.services
            .on_pool_outcome(&outcome, &self.broker, &mut turn);
        self.broker.finish_turn(&mut turn);
    }

    fn expire(&self, after: Duration) {
        let instant = self.now.instant + after;
        let mut turn = TurnContext::new(Now {
            instant,
            ..self.now
        });
        self.services.expire(&self.broker, &mut turn);
        self.broker.finish_turn(&mut turn);
    }

    fn close(&self, client: &Arc<Client>) {
        let mut turn = TurnContext::new(self.now);
        self.broker
            .close(client, CloseReason::Silent("left"), &mut turn);
        self.broker.finish_turn(&mut turn);
    }

    fn service_info(&self, name: &str) -> ServiceInfo {
        let rows = self
            .services
            .list_after("", usize::MAX)
            .into_iter()
            .filter_map(|(_, row)| row);
        rows.into_iter()
            .find(|row| row.name == name)
            .expect("the service is listed")
    }

    fn pending_requests(&self) -> u64 {
        self.services.counts().1
    }
}

/// Returns the lines that a client received since the last call.
fn received_lines(client: &Client) -> Vec<String> {
    let mut lines = Vec::new();
    let mut next = client.outbox.next_chunk(Default::default());
    while let NextWrite::Chunk(chunk) = next {
        let bytes: Vec<u8> = chunk
            .slices()
            .0
            .iter()
            .flat_map(|slice| slice.to_vec())
            .collect();
        lines.extend(
            String::from_utf8(bytes)
                .expect("text")
                .lines()
                .map(str::to_owned),
        );
        next = client.outbox.next_chunk(chunk);
    }
    lines
}

#[test]
fn cheap_request_runs_inline_and_expensive_one_in_pool() {
    let fixture = Fixture::new();
    let client = fixture.client();
    fixture
        .request(&client, "factor", "75")
        .expect("request is accepted");
    assert_eq!(received_lines(&client), ["ok factor: [3,5,5]"]);
    fixture
        .request(&client, "fibonacci", "121212")
        .expect("request is accepted");
    assert_eq!(
        (received_lines(&client), fixture.pending_requests()),
        (vec![], 1)
    );
    assert!(client.pending_bytes.load(Ordering::Relaxed) > 0);
    fixture.complete_pool_job();
    // The result has 25,332 digits.
    assert_eq!(
        received_lines(&client)[0].len(),
        "ok fibonacci: ".len() + 25_332
    );
    assert_eq!(
        (
            fixture.pending_requests(),
            client.pending_bytes.load(Ordering::Relaxed)
        ),
        (0, 0)
    );
    assert_eq!(
        (
            fixture.service_info("fibonacci").requests,
            fixture.service_info("fibonacci").errors
        ),
        (1, 0)
    );
    let error = fixture
        .request(&client, "factor", "many")
        .expect_err("payload is not a number");
    assert_eq!(error.code, Code::BadArgument);
    assert_eq!(fixture.service_info("factor").errors, 1);
}

#[test]
fn panic_returns_error_and_worker_survives() {
    let fixture = Fixture::new();
    let client = fixture.client();
    for _ in 0..3 {
        fixture
            .request(&client, "test.broken", "x")
            .expect("request is accepted");
        fixture.complete_pool_job();
        let lines = received_lines(&client);
        assert!(
            lines.len() == 1 && lines[0].starts_with("error internal"),
            "{lines:?}"
        );
    }
}

#[test]
fn timeout_cancels_work_and_frees_worker() {
    let fixture = Fixture::new();
    let client = fixture.client();
    let other = fixture.client();
    fixture
        .request(&client, "test.endless", "x")
        .expect("request is accepted");
    while fixture.services.pool.waiting() > 0 {
        std::thread::yield_now();
    }
    fixture
        .request(&other, "fibonacci", "5000")
        .expect("request is accepted");
    fixture.expire(Duration::from_secs(4));
    assert_eq!(received_lines(&client), [""; 0]);
    fixture
        .request(&client, "test.endless", "not begun")
        .expect("request is accepted");
    fixture.expire(Duration::from_secs(6));
    let lines = received_lines(&client);
    assert!(
        lines.len() == 2 && lines[0].starts_with("error timeout: test.endless"),
        "{lines:?}"
    );
    assert!(
        lines[1].starts_with("error too-many: test.endless did not start"),
        "{lines:?}"
    );
    // The other client's request timed out too, so it retries.
    assert_eq!(
        (received_lines(&other).len(), fixture.pending_requests()),
        (1, 0)
    );
    fixture
        .request(&other, "fibonacci", "5000")
        .expect("request is accepted");
    fixture.complete_pool_job();
    assert!(received_lines(&other)[0].starts_with("ok fibonacci: "));
}

#[test]
fn caller_disconnect_cancels_work() {
    let fixture = Fixture::new();
    let client = fixture.client();
    let other = fixture.client();
    for _ in 0..10 {
        fixture
            .request(&client, "test.endless", "x")
            .expect("request is accepted");
    }
    fixture.close(&client);
    fixture
        .request(&other, "fibonacci", "5000")
        .expect("request is accepted");
    fixture.complete_pool_job();
    assert!(received_lines(&other)[0].starts_with("ok fibonacci: "));
    assert_eq!(fixture.pending_requests(), 0);
}

#[test]
fn full_pool_rejects_only_greedy_caller() {
    let fixture = Fixture::new();
    let greedy = fixture.client();
    let modest = fixture.client();
    let mut rejected = 0;
    for _ in 0..20_000 {
        fixture
            .request(&greedy, "test.endless", "x")
            .expect("request is accepted");
        let lines = received_lines(&greedy);
        if lines.iter().any(|line| line.starts_with("error too-many")) {
            rejected += 1;
        }
    }
    assert!(rejected > 10_000, "only {rejected} requests were rejected");
    fixture
        .request(&modest, "fibonacci", "5000")
        .expect("request is accepted");
    assert_eq!(received_lines(&modest), [""; 0]);
    fixture.close(&greedy);
    fixture.complete_pool_job();
    assert!(received_lines(&modest)[0].starts_with("ok fibonacci: "));
}

#[test]
fn idempotent_request_stays_pending_after_caller_disconnects() {
    let fixture = Fixture::new();
    let provider = fixture.client();
    fixture
        .services
        .offer(&provider, "slow", "", None)
        .expect("name is available");
    let send = |text: &str, key: &str| {
        let client = fixture.client();
        fixture
            .request_with_key(&client, "slow", text, Some(key))
            .expect("request is accepted");
        client
    };
    fixture.close(&send("a", "k1"));
    fixture.close(&send("b", "k2"));
    assert_eq!(fixture.pending_requests(), 2);
    // Retrying the first request restores its full timeout.
    let retrying_client = send("a", "k1");
    assert_eq!(
        (fixture.pending_requests(), received_lines(&provider).len()),
        (2, 2)
    );
    fixture.expire(RETRY_WINDOW);
    assert_eq!(
        (
            fixture.pending_requests(),
            received_lines(&retrying_client).len()
        ),
        (1, 0)
    );

    // Requests from disconnected clients use bounded memory.
    let long = "x".repeat(1 << 20);
    for n in 0..40 {
        fixture.close(&send(&long, &format!("long{n}")));
        received_lines(&provider);
    }
    // The retried request remains, along with the 15 large requests that fit within the limit.
    assert_eq!(fixture.pending_requests(), 1 + 15);
    fixture.close(&retrying_client);
    fixture.expire(RETRY_WINDOW);
    assert_eq!(fixture.pending_requests(), 0);
}

#[test]
fn client_provider_replaces_builtin_while_connected() {
    let fixture = Fixture::new();
    let client = fixture.client();
    let provider = fixture.client();
    let send = |text: &str| {
        fixture
            .request(&client, "test.replaceable", text)
            .expect("request is accepted")
    };
    send("a");
    assert_eq!(
        received_lines(&client),
        ["ok test.replaceable: built-in a"],
        "served inline"
    );
    send("heavy");
    fixture.complete_pool_job();
    assert_eq!(
        received_lines(&client),
        ["ok test.replaceable: built-in heavy"],
        "served by the pool"
    );
    assert_eq!(
        (
            fixture.service_info("test.replaceable").providers,
            fixture
                .service_info("test.replaceable")
                .description
                .as_str()
        ),
        (1, "the built-in version")
    );

    fixture
        .services
        .offer(&provider, "test.replaceable", "better", None)
        .expect("service is replaceable");
    assert_eq!(
        (
            fixture.service_info("test.replaceable").providers,
            fixture
                .service_info("test.replaceable")
                .description
                .as_str()
        ),
        (1, "better")
    );
    send("b");
    let event = received_lines(&provider);
    assert!(event.len() == 1 && event[0].ends_with(": b"), "{event:?}");
    assert_eq!(received_lines(&client), [""; 0]);
    let id = event[0].split(' ').nth(1).expect("an id");
    let mut turn = TurnContext::new(fixture.now);
    let response = Ok(Payload::Text("from the provider"));
    fixture
        .services
        .respond(&provider, id, response, &fixture.broker, &mut turn)
        .expect("request is assigned to the provider");
    assert_eq!(
        received_lines(&client),
        ["ok test.replaceable: from the provider"]
    );

    // No request is lost when the provider disconnects.
    send("c");
    fixture.close(&provider);
    fixture.complete_pool_job();
    assert_eq!(received_lines(&client), ["ok test.replaceable: built-in c"]);
    send("d");
    assert_eq!(received_lines(&client), ["ok test.replaceable: built-in d"]);
    assert_eq!(
        (
            fixture.service_info("test.replaceable").requests,
            fixture
                .service_info("test.replaceable")
                .description
                .as_str()
        ),
        (5, "the built-in version")
    );

    let error = fixture
        .services
        .offer(&client, "factor", "", None)
        .expect_err("service is not replaceable");
    assert_eq!(error.code, Code::NotAllowed);
}
