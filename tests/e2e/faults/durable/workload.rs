//! The clients of one round. Each runs on its own thread and reports the hub's acknowledgments and
//! deliveries to the [`Recorder`].
//!
//! A failed operation may or may not have taken effect, so it is not recorded.

use super::Recorder;
use super::checker::{Kind, Observation, Outstanding, SERVERS};
use super::raw_clients::{self, Mqtt};
use fastrand::Rng;
use futures::executor::{block_on, block_on_stream};
use futures::{FutureExt, StreamExt};
use hubbub_client::reply::{ScheduleReply, TokenReply};
use hubbub_client::{
    Backoff, Client, Code, ConsumerConfig, Cursor, Delivery, Error, Options, Subscription,
};
use hubbub_tests::wait;
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, Scope};
use std::time::Duration;

const MQTT_CLIENT_ID: &str = "device";
const MQTT_TOPIC: &str = "home/door";
const SCHEDULED_CHANNEL: &str = "alarms.durable.a";
/// A pattern that matches three durable channels and the non-durable channel `feed.live`.
const FEED: &str = "feed.>";
/// The index of the subscriber that moves between servers and tracks its own cursor. The other
/// subscribers rely on the client library to reconnect and resume.
const ROAMING_SUBSCRIBER: usize = 2;
const ACK_TIMEOUT: Duration = Duration::from_secs(3);

/// State shared by all clients.
pub(super) struct Workload<'a> {
    recorder: &'a Recorder,
    addrs: [SocketAddr; SERVERS],
    /// An admin's token.
    token: String,
    last_id: AtomicU64,
    is_producing: AtomicBool,
    is_consuming: AtomicBool,
}

/// Stops the threads of a round when dropped, including during a panic.
struct StopGuard<'a> {
    workload: &'a Workload<'a>,
    consumers: Vec<Client>,
}

impl Drop for StopGuard<'_> {
    fn drop(&mut self) {
        self.workload.is_producing.store(false, Ordering::Relaxed);
        self.workload.is_consuming.store(false, Ordering::Relaxed);
        for client in self.consumers.drain(..) {
            let _ = block_on(client.close());
        }
    }
}

impl<'a> Workload<'a> {
    /// Creates the workload and subscribes its persistent MQTT session, which lasts for all rounds.
    pub(super) fn new(recorder: &'a Recorder, addrs: [SocketAddr; SERVERS], token: String) -> Self {
        wait::until("the MQTT session", || {
            Mqtt::connect(addrs[0], MQTT_CLIENT_ID, &token)
                .and_then(|mut mqtt| mqtt.subscribe(MQTT_TOPIC))
                .ok()
        });
        let (is_producing, is_consuming) = Default::default();
        Workload {
            recorder,
            addrs,
            token,
            last_id: AtomicU64::new(0),
            is_producing,
            is_consuming,
        }
    }

    /// Runs all clients during `faults`, and then only the consumers during `recovery`.
    pub(super) fn run(&'a self, rng: &mut Rng, faults: impl FnOnce(), recovery: impl FnOnce()) {
        self.is_producing.store(true, Ordering::Relaxed);
        self.is_consuming.store(true, Ordering::Relaxed);
        thread::scope(|scope| {
            let mut guard = StopGuard {
                workload: self,
                consumers: Vec::new(),
            };
            for slot in 0..SERVERS {
                let worker = self.client(slot);
                let config = ConsumerConfig {
                    max_in_flight: 8,
                    ack_timeout: ACK_TIMEOUT,
                    max_attempts: 1_000,
                    since: None,
                };
                guard.consumers.push(worker.clone());
                let jobs = wait::until("the worker to join its group", || {
                    block_on(worker.subscribe_jobs("workers", ["jobs.>"], config.clone())).ok()
                });
                scope.spawn(move || self.run_worker(&worker, jobs));

                let subscriber = self.client(slot);
                let feed = wait::until("a subscription", || {
                    block_on(subscriber.subscribe([FEED])).ok()
                });
                if slot == ROAMING_SUBSCRIBER {
                    let start = feed.start_cursor().unwrap();
                    let rng = rng.fork();
                    scope.spawn(move || self.run_roaming_subscriber(start, rng));
                } else {
                    guard.consumers.push(subscriber);
                    scope.spawn(move || {
                        block_on_stream(feed)
                            .for_each(|delivery| self.record_delivery(slot, &delivery))
                    });
                }
            }
            let device_rng = rng.fork();
            scope.spawn(|| self.run_mqtt_device(device_rng));

            let producers = self.spawn_producers(scope, rng);
            faults();
            self.is_producing.store(false, Ordering::Relaxed);
            for producer in producers {
                producer.join().unwrap();
            }
            recovery();
        });
    }

    fn spawn_producers<'s>(
        &'a self,
        scope: &'s Scope<'s, '_>,
        rng: &mut Rng,
    ) -> Vec<thread::ScopedJoinHandle<'s, ()>>
    where
        'a: 's,
    {
        let mut threads = Vec::new();
        let mut spawn_loop = |max_pause_ms: u64, mut step: Box<dyn FnMut(&mut Rng) + Send + 's>| {
            let mut rng = rng.fork();
            threads.push(scope.spawn(move || {
                while self.is_producing.load(Ordering::Relaxed) {
                    step(&mut rng);
                    thread::sleep(Duration::from_millis(rng.u64(..max_pause_ms)));
                }
            }));
        };
        for slot in 0..SERVERS {
            let [durable, live, jobs] = [(); 3].map(|()| self.client(slot));
            let channels = ["feed.durable.a", "feed.durable.b", "feed.durable.c"];
            spawn_loop(
                400,
                Box::new(move |rng| self.publish(&durable, slot, Kind::Message, &channels, rng)),
            );
            let channels = ["jobs.durable.a", "jobs.live"];
            spawn_loop(
                1_200,
                Box::new(move |rng| self.publish(&jobs, slot, Kind::Job, &channels, rng)),
            );
            // Non-durable messages are still delivered during a database outage. They must not move
            // a subscriber's cursor past durable messages that it has not received.
            spawn_loop(
                300,
                Box::new(move |_| drop(block_on(live.publish("feed.live", ())))),
            );
        }
        spawn_loop(500, Box::new(|rng| drop(self.schedule(rng))));
        spawn_loop(300, Box::new(|rng| drop(self.mqtt_publish(rng))));
        spawn_loop(1_000, Box::new(|rng| self.upload(rng)));
        spawn_loop(1_000, Box::new(|rng| drop(self.revoke(rng))));
        spawn_loop(300, Box::new(|rng| self.try_revoked_token(rng)));
        threads
    }

    /// Connects a client to the server in `slot`. It fails over to the other servers, and keeps
    /// retrying for longer than any fault lasts.
    fn client(&self, slot: usize) -> Client {
        let addrs: Vec<_> = (0..SERVERS)
            .map(|n| self.addrs[(slot + n) % SERVERS].to_string())
            .collect();
        let options = Options::from_servers(&addrs.join(","))
            .token(&self.token)
            .follow_redirects(false);
        let options = options
            .idle_timeout(raw_clients::TIMEOUT)
            .command_timeout(wait::DEFAULT_TIMEOUT);
        let options = options.backoff(Backoff {
            max: Duration::from_secs(1),
            ..Backoff::default()
        });
        block_on(options.connect_timeout(wait::DEFAULT_TIMEOUT).connect()).unwrap()
    }

    /// Connects to the server in `slot` with a client that never reconnects or fails over.
    fn connect_once(&self, slot: usize, token: &str) -> Result<Client, Error> {
        let options = Options::new(self.addrs[slot].to_string())
            .token(token)
            .reconnect(false)
            .follow_redirects(false);
        block_on(
            options
                .connect_timeout(raw_clients::TIMEOUT)
                .command_timeout(raw_clients::TIMEOUT)
                .connect(),
        )
    }

    fn next_id(&self) -> u64 {
        self.last_id.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Pipelines a few messages, with pauses so that a fault can occur between them.
    fn publish(
        &self,
        client: &Client,
        publisher: usize,
        kind: Kind,
        channels: &[&str],
        rng: &mut Rng,
    ) {
        let mut sent = Vec::new();
        for _ in 0..rng.u32(1..8) {
            let id = self.next_id();
            let channel = channels[rng.usize(..channels.len())];
            self.recorder.log(format_args!(
                "publishing {id} to {channel} through {}",
                client.server_info().server
            ));
            if block_on(client.publish_with(channel, (id, publisher)).send_unacked()).is_ok() {
                sent.push(id);
            }
            thread::sleep(Duration::from_millis(rng.u64(..20)));
        }
        match block_on(client.flush()) {
            Ok(()) => sent
                .into_iter()
                .for_each(|id| self.recorder.record(Observation::Acknowledged(kind, id))),
            Err(error) => self
                .recorder
                .log(format_args!("outcome unknown for {sent:?}: {error}")),
        }
    }

    fn record_delivery(&self, subscriber: usize, delivery: &Delivery) {
        match delivery {
            Delivery::Message(message) if message.channel == "feed.live" => {}
            Delivery::Message(message) => {
                let (id, publisher): (u64, usize) =
                    serde_json::from_str(message.data.get()).unwrap();
                let stream = format!("{publisher} {}", message.channel);
                self.recorder.record(Observation::Received {
                    id,
                    subscriber,
                    stream,
                });
            }
            other => self
                .recorder
                .log(format_args!("subscriber {subscriber}: {other:?}")),
        }
    }

    /// Repeatedly connects to a random server and resumes from `cursor`, like a program that saves
    /// its position between runs.
    fn run_roaming_subscriber(&self, mut cursor: Cursor, mut rng: Rng) {
        while self.is_consuming.load(Ordering::Relaxed) {
            thread::sleep(Duration::from_millis(rng.u64(..300)));
            let slot = rng.usize(..SERVERS);
            let Ok(client) = self.connect_once(slot, &self.token) else {
                continue;
            };
            let Ok(mut feed) = block_on(client.subscribe_since([FEED], cursor)) else {
                continue;
            };
            self.recorder.log(format_args!(
                "subscriber {ROAMING_SUBSCRIBER} resumes at {cursor} on slot {slot}"
            ));

            // The client may disconnect in the middle of the replay.
            thread::sleep(Duration::from_millis(rng.u64(..1_500)));
            while let Some(Some(delivery)) = feed.next().now_or_never() {
                self.record_delivery(ROAMING_SUBSCRIBER, &delivery);
                if let Delivery::Message(message) = delivery {
                    cursor = Cursor::advance(Some(cursor), message.id.unwrap());
                }
                if rng.u32(..200) == 0 {
                    break;
                }
            }
        }
    }

    fn run_worker(&self, client: &Client, jobs: Subscription) {
        for delivery in block_on_stream(jobs) {
            let Delivery::Message(job) = delivery else {
                continue;
            };
            let (id, _) = serde_json::from_str::<(u64, usize)>(job.data.get()).unwrap();
            let attempt = job.attempt;
            self.recorder
                .record(Observation::JobDelivered { id, attempt });
            // Abandon the first attempt of some jobs, so that the hub has to redeliver them after
            // the ack timeout.
            if attempt == 1 && id % 50 == 0 {
                continue;
            }
            self.recorder.record(Observation::JobProcessed(id));
            if block_on(client.ack(&job)).is_ok() {
                self.recorder.record(Observation::JobAcked { id, attempt });
            }
        }
    }

    /// Schedules a message, and sometimes cancels it through a random server at about the time it
    /// is due.
    fn schedule(&self, rng: &mut Rng) -> Result<(), Error> {
        // Faults start only after the round's first successful cancellation. Use a long delay until
        // then, so that the cancellation succeeds even on a busy machine.
        let needs_first_cancellation = self
            .recorder
            .checker()
            .acknowledged_count(Kind::Cancellation)
            == 0;
        let id = self.next_id();
        let delay_ms = if needs_first_cancellation {
            20_000
        } else {
            rng.u64(100..2_000)
        };
        let schedule =
            json!({"channel": SCHEDULED_CHANNEL, "at": format!("{delay_ms}ms"), "data": id});
        let scheduled: ScheduleReply = block_on(
            self.connect_once(rng.usize(..SERVERS), &self.token)?
                .command("schedule", schedule),
        )?;
        if !needs_first_cancellation && rng.u32(..3) > 0 {
            self.recorder
                .record(Observation::Acknowledged(Kind::Schedule, id));
            return Ok(());
        }

        thread::sleep(Duration::from_millis(rng.u64(..600)));
        let client = self.connect_once(rng.usize(..SERVERS), &self.token)?;
        let kind =
            match block_on(client.command::<Value>("cancel", json!({"schedule_id": scheduled.id})))
            {
                Ok(_) => Kind::Cancellation,
                // The schedule has already fired.
                Err(Error::Rejected(error)) if error.code == Code::BadArgument => Kind::Schedule,
                Err(error) => return Err(error),
            };
        self.recorder.record(Observation::Acknowledged(kind, id));
        Ok(())
    }

    /// Repeatedly connects to a random server, receives a few messages, and goes offline for a
    /// while.
    fn run_mqtt_device(&self, mut rng: Rng) {
        while self.is_consuming.load(Ordering::Relaxed) {
            let slot = rng.usize(..SERVERS);
            if let Ok(mut device) = Mqtt::connect(self.addrs[slot], MQTT_CLIENT_ID, &self.token) {
                self.recorder
                    .log(format_args!("the MQTT device is connected to slot {slot}"));
                if !device.is_resumed {
                    self.recorder.record(Observation::SessionLost);
                }
                let record = |payload: &str| {
                    self.recorder
                        .record(Observation::MqttReceived(payload.parse().unwrap()))
                };
                let _ = (0..rng.u32(1..60)).try_for_each(|_| device.receive(record));
                self.recorder
                    .log(format_args!("the MQTT device is offline"));
            }
            thread::sleep(Duration::from_millis(rng.u64(..700)));
        }
    }

    fn mqtt_publish(&self, rng: &mut Rng) -> std::io::Result<()> {
        let slot = rng.usize(..SERVERS);
        let mut sensor = Mqtt::connect(self.addrs[slot], "", &self.token)?;
        for _ in 0..rng.u32(1..4) {
            let id = self.next_id();
            self.recorder
                .log(format_args!("publishing MQTT message {id} to slot {slot}"));
            sensor.publish(MQTT_TOPIC, &id.to_string())?;
            self.recorder
                .record(Observation::Acknowledged(Kind::Mqtt, id));
        }
        Ok(())
    }

    fn upload(&self, rng: &mut Rng) {
        let id = self.next_id();
        let addr = self.addrs[rng.usize(..SERVERS)];
        if let Ok((200, body)) = raw_clients::http(
            addr,
            "PUT /photos?filename=a.bin",
            &self.token,
            &attachment_content(id),
        ) {
            let reply: Value = serde_json::from_slice(&body).unwrap();
            let url = reply["attachment"]["url"].as_str().unwrap();
            self.recorder.record(Observation::Uploaded {
                id,
                path: url[url.find("/file/").unwrap()..].to_owned(),
            });
        }
    }

    /// Creates a token, logs in with it and revokes it. Each step uses a random server.
    fn revoke(&self, rng: &mut Rng) -> Result<(), Error> {
        // Some deletions fail, so give tokens an expiry to keep them from exhausting the account's
        // quota. The expiry is longer than the time for which the checker tracks a token.
        let create = json!({"action": "create", "of": "bob", "expires": "15m"});
        let token: TokenReply = block_on(
            self.connect_once(rng.usize(..SERVERS), &self.token)?
                .command("token", create),
        )?;
        drop(self.connect_once(rng.usize(..SERVERS), &token.token));

        let admin = self.connect_once(rng.usize(..SERVERS), &self.token)?;
        block_on(admin.command::<Value>("token", json!({"action": "delete", "of": token.id})))?;
        self.recorder.record(Observation::Revoked {
            id: self.next_id(),
            secret: token.token,
            server: admin.server_info().server,
        });
        Ok(())
    }

    fn try_revoked_token(&self, rng: &mut Rng) {
        let revoked = self.recorder.checker().last_revoked(5);
        if let Some((id, secret)) = rng.choice(revoked) {
            self.try_login(id, &secret, rng.usize(..SERVERS));
        }
    }

    fn try_login(&self, id: u64, secret: &str, slot: usize) {
        let (server, is_accepted) = match self.connect_once(slot, secret) {
            Ok(client) => (client.server_info().server, true),
            Err(Error::Rejected(error)) if error.code == Code::NotAllowed => (String::new(), false),
            Err(_) => return,
        };
        self.recorder.record(Observation::Login {
            id,
            slot,
            server,
            is_accepted,
        });
    }

    /// Verifies the outstanding attachments and revocations, and records the scheduled messages
    /// that have been published.
    ///
    /// Returns `true` if no schedules or jobs were left when the call began. In that case, no
    /// further deliveries are possible.
    pub(super) fn audit(&self) -> Result<bool, Error> {
        let admin = self.connect_once(0, &self.token)?;
        let command = |op, args| block_on(admin.command::<Value>(op, args));
        let schedules = command("schedules", json!({}))?;
        let groups = command("groups", json!({}))?;
        let history = command(
            "history",
            json!({"channel": SCHEDULED_CHANNEL, "limit": 1_000}),
        )?;
        for message in history["messages"].as_array().unwrap() {
            let id = message["data"].as_u64().unwrap();
            let seq = message["seq"].as_u64().unwrap();
            self.recorder.record(Observation::Fired { id, seq });
        }

        let outstanding = self.recorder.checker().outstanding();
        for Outstanding {
            kind,
            id,
            path_or_secret,
            observer: slot,
        } in outstanding
        {
            match kind {
                Kind::Revocation => self.try_login(id, &path_or_secret, slot),
                Kind::Attachment => {
                    match raw_clients::http(
                        self.addrs[slot],
                        &format!("GET {path_or_secret}"),
                        &self.token,
                        b"",
                    ) {
                        Ok((200, body)) if body == attachment_content(id) => {
                            self.recorder.record(Observation::Downloaded { id, slot })
                        }
                        Ok((200 | 404, _)) => {
                            self.recorder.record(Observation::Damaged { id, slot })
                        }
                        _ => {}
                    }
                }
                _ => {}
            }
        }
        let group = &groups["groups"][0];
        Ok(schedules["schedules"] == json!([]) && group["waiting"] == 0 && group["in_flight"] == 0)
    }
}

/// Returns the content of the attachment `id`. One in ten is large enough to be stored in several
/// chunks.
fn attachment_content(id: u64) -> Vec<u8> {
    let mut rng = Rng::with_seed(id);
    let mut content = vec![
        0;
        if rng.u32(..10) == 0 {
            300_000
        } else {
            rng.usize(1..4_000)
        }
    ];
    rng.fill(&mut content);
    content
}
