//! Built-in services: requests are answered at once or by the pool, and only while no client offers the service.

use super::*;
use hubbub_hub::outbox::Next;
use hubbub_hub::{format, Farewell, Now};
use hubbub_shared::limits::Limits;
use std::net::SocketAddr;

pub(super) const BUILTINS: &[Builtin] = &[
    Builtin {
        name: "test.broken",
        about: "fails",
        effort: |_| Effort::Long,
        answer: |_| panic!("as it should"),
        replaceable: false,
    },
    Builtin {
        name: "test.stand-in",
        about: "the hub's own",
        effort: |task| if task.payload.len() < 3 { Effort::Inline } else { Effort::Long },
        answer: |task| Ok(format!("\"own {}\"", task.payload.to_str())),
        replaceable: true,
    },
    Builtin {
        name: "test.endless",
        about: "works until it is cancelled",
        effort: |_| Effort::Long,
        answer: |task| loop {
            task.cancelled.check()?;
            std::thread::yield_now();
        },
        replaceable: false,
    },
];

struct World {
    services: Arc<Services>,
    hub: Hub,
    now: Now,
}

impl World {
    fn new() -> World {
        let now = Now::read();
        let services = Arc::<Services>::default();
        let hub = Hub::new("alpha", "alpha-1", Limits::default(), vec![services.clone()]);
        World { services, hub, now }
    }

    fn client(&self) -> Arc<Client> {
        self.hub.clients.open(SocketAddr::from(([127, 0, 0, 1], 9)), None, &format::TEXT, self.now)
    }

    fn request(&self, client: &Arc<Client>, service: &str, text: &str) -> Result<(), Refusal> {
        self.request_once(client, service, text, None)
    }

    fn request_once(
        &self,
        client: &Arc<Client>,
        service: &str,
        text: &str,
        once: Option<&str>,
    ) -> Result<(), Refusal> {
        let within = Duration::from_secs(if once.is_some() { 3_600 } else { 5 });
        let request =
            NewRequest { service, payload: Payload::Text(text), within, re: None, turn: None, once };
        let mut batch = Batch::new(self.now);
        let asked = self.services.request(&self.hub, client, &request, &mut batch);
        self.hub.settle(&mut batch);
        asked
    }

    /// Waits for the pool, and sends the replies.
    fn work(&self) {
        let outcome = futures::executor::block_on(self.services.pool.outcome()).expect("an outcome");
        let mut batch = Batch::new(self.now);
        self.services.worked(&outcome, &self.hub, &mut batch);
        self.hub.settle(&mut batch);
    }

    fn expire(&self, after: Duration) {
        let instant = self.now.instant + after;
        let mut batch = Batch::new(Now { instant, ..self.now });
        self.services.expire(&self.hub, &mut batch);
        self.hub.settle(&mut batch);
    }

    fn close(&self, client: &Arc<Client>) {
        let mut batch = Batch::new(self.now);
        self.hub.close(client, Farewell::Left("left"), &mut batch);
        self.hub.settle(&mut batch);
    }

    fn row(&self, name: &str) -> ServiceInfo {
        let rows = self.services.after("", usize::MAX).into_iter().filter_map(|(_, row)| row);
        rows.into_iter().find(|row| row.name == name).expect("the service is listed")
    }

    fn open(&self) -> u64 {
        self.services.counts().1
    }
}

/// What a client received since the last call, line by line.
fn heard(client: &Client) -> Vec<String> {
    let mut lines = Vec::new();
    let mut next = client.outbox.next(Default::default());
    while let Next::Chunk(chunk) = next {
        let bytes: Vec<u8> = chunk.slices().0.iter().flat_map(|slice| slice.to_vec()).collect();
        lines.extend(String::from_utf8(bytes).expect("text").lines().map(str::to_owned));
        next = client.outbox.next(chunk);
    }
    lines
}

#[test]
fn a_database_that_hangs_has_its_own_deadline_and_then_fails() {
    struct Hanging;
    impl Archive for Hanging {
        fn look_up(&self, _: u64, _: u64, _: LookUp) {}
    }
    let world = World::new();
    let _ = world.services.archive.set(Arc::new(Hanging));
    let client = world.client();
    let since = hubbub_hub::Since::Start;
    let look_up = Some(LookUp::Last { channel: "ops".into(), since, limit: 1, window: None });
    let new = NewQuestion {
        question: "null",
        to: Asked { look_up, ..Asked::default() },
        within: Duration::from_secs(1),
        reply_to: ReplyTo::Client(client.clone(), None),
        finish: Box::new(|from| {
            from.answers.into_iter().try_for_each(|answer| answer.map(drop)).map(|()| Finished::GoesOn)
        }),
    };
    world.services.ask(&world.hub, new, &mut Batch::new(world.now));

    world.expire(DISK_DEADLINE / 2);
    assert_eq!((heard(&client).len(), client.pending_commands()), (0, 1));
    world.expire(DISK_DEADLINE);
    assert!(heard(&client).concat().starts_with("error storage: "));
}

#[test]
fn light_requests_are_answered_at_once_and_heavy_ones_by_the_pool() {
    let world = World::new();
    let client = world.client();
    world.request(&client, "factor", "75").expect("it is taken");
    assert_eq!(heard(&client), ["ok factor: [3,5,5]"]);
    world.request(&client, "fibonacci", "121212").expect("it is taken");
    assert_eq!((heard(&client), world.open()), (vec![], 1));
    assert!(client.pending_bytes.load(Ordering::Relaxed) > 0);
    world.work();
    assert_eq!(heard(&client)[0].len(), "ok fibonacci: ".len() + 25_332);
    assert_eq!((world.open(), client.pending_bytes.load(Ordering::Relaxed)), (0, 0));
    assert_eq!((world.row("fibonacci").requests, world.row("fibonacci").errors), (1, 0));
    let refusal = world.request(&client, "factor", "many").expect_err("it is no number");
    assert_eq!(refusal.code, Code::BadArgument);
    assert_eq!(world.row("factor").errors, 1);
}

#[test]
fn a_panic_is_answered_and_the_thread_continues() {
    let world = World::new();
    let client = world.client();
    for _ in 0..3 {
        world.request(&client, "test.broken", "x").expect("it is taken");
        world.work();
        let lines = heard(&client);
        assert!(lines.len() == 1 && lines[0].starts_with("error internal"), "{lines:?}");
    }
}

#[test]
fn work_ends_at_its_timeout_and_frees_the_thread() {
    let world = World::new();
    let (client, other) = (world.client(), world.client());
    world.request(&client, "test.endless", "x").expect("it is taken");
    while world.services.pool.waiting() > 0 {
        std::thread::yield_now();
    }
    world.request(&other, "fibonacci", "5000").expect("it is taken");
    world.expire(Duration::from_secs(4));
    assert_eq!(heard(&client), [""; 0]);
    world.request(&client, "test.endless", "not begun").expect("it is taken");
    world.expire(Duration::from_secs(6));
    let lines = heard(&client);
    assert!(lines.len() == 2 && lines[0].starts_with("error timeout: test.endless"), "{lines:?}");
    assert!(lines[1].starts_with("error too-many: test.endless did not start"), "{lines:?}");
    // The other client's request has timed out as well, so it asks again.
    assert_eq!((heard(&other).len(), world.open()), (1, 0));
    world.request(&other, "fibonacci", "5000").expect("it is taken");
    world.work();
    assert!(heard(&other)[0].starts_with("ok fibonacci: "));
}

#[test]
fn work_ends_when_its_caller_goes() {
    let world = World::new();
    let (client, other) = (world.client(), world.client());
    for _ in 0..10 {
        world.request(&client, "test.endless", "x").expect("it is taken");
    }
    world.close(&client);
    world.request(&other, "fibonacci", "5000").expect("it is taken");
    world.work();
    assert!(heard(&other)[0].starts_with("ok fibonacci: "));
    assert_eq!(world.open(), 0);
}

#[test]
fn a_full_pool_refuses_greedy_callers_and_accepts_others() {
    let world = World::new();
    let (greedy, modest) = (world.client(), world.client());
    let refused = (0..20_000)
        .filter(|_| {
            world.request(&greedy, "test.endless", "x").expect("it is taken");
            heard(&greedy).iter().any(|line| line.starts_with("error too-many"))
        })
        .count();
    assert!(refused > 10_000, "{refused} are refused");
    world.request(&modest, "fibonacci", "5000").expect("it is taken");
    assert_eq!(heard(&modest), [""; 0]);
    world.close(&greedy);
    world.work();
    assert!(heard(&modest)[0].starts_with("ok fibonacci: "));
}

#[test]
fn requests_with_a_key_outlive_their_client_for_a_while() {
    let world = World::new();
    let worker = world.client();
    world.services.offer(&worker, "slow", "", None).expect("it is free");
    let ask = |text: &str, key: &str| {
        let client = world.client();
        world.request_once(&client, "slow", text, Some(key)).expect("it is taken");
        client
    };
    world.close(&ask("a", "k1"));
    world.close(&ask("b", "k2"));
    assert_eq!(world.open(), 2);
    // The first one is asked again, and has its whole time.
    let again = ask("a", "k1");
    assert_eq!((world.open(), heard(&worker).len()), (2, 2));
    world.expire(MAY_COME_AGAIN);
    assert_eq!((world.open(), heard(&again).len()), (1, 0));

    // Clients that come and go cannot fill the memory.
    let long = "x".repeat(1 << 20);
    for n in 0..40 {
        world.close(&ask(&long, &format!("long{n}")));
        heard(&worker);
    }
    assert_eq!(world.open(), 1 + 15);
    world.close(&again);
    world.expire(MAY_COME_AGAIN);
    assert_eq!(world.open(), 0);
}

#[test]
fn the_hub_answers_until_a_client_offers_the_service() {
    let world = World::new();
    let (client, worker) = (world.client(), world.client());
    let ask = |text: &str| world.request(&client, "test.stand-in", text).expect("it is taken");
    ask("a");
    assert_eq!(heard(&client), ["ok test.stand-in: own a"], "at once");
    ask("heavy");
    world.work();
    assert_eq!(heard(&client), ["ok test.stand-in: own heavy"], "by the pool");
    assert_eq!(
        (world.row("test.stand-in").providers, world.row("test.stand-in").about.as_str()),
        (1, "the hub's own")
    );

    world.services.offer(&worker, "test.stand-in", "better", None).expect("it may be replaced");
    assert_eq!(
        (world.row("test.stand-in").providers, world.row("test.stand-in").about.as_str()),
        (1, "better")
    );
    ask("b");
    let event = heard(&worker);
    assert!(event.len() == 1 && event[0].ends_with(": b"), "{event:?}");
    assert_eq!(heard(&client), [""; 0]);
    let id = event[0].split(' ').nth(1).expect("an id");
    let mut batch = Batch::new(world.now);
    let answer = Ok(Payload::Text("from the worker"));
    world.services.respond(&worker, id, answer, &world.hub, &mut batch).expect("it has the request");
    assert_eq!(heard(&client), ["ok test.stand-in: from the worker"]);

    // No request is lost when the worker leaves.
    ask("c");
    world.close(&worker);
    world.work();
    assert_eq!(heard(&client), ["ok test.stand-in: own c"]);
    ask("d");
    assert_eq!(heard(&client), ["ok test.stand-in: own d"]);
    assert_eq!(
        (world.row("test.stand-in").requests, world.row("test.stand-in").about.as_str()),
        (5, "the hub's own")
    );

    let refusal = world.services.offer(&client, "factor", "", None).expect_err("only the hub may offer it");
    assert_eq!(refusal.code, Code::NotAllowed);
}
