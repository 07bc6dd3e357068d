//! The workloads, as streams of MQTT packets or HTTP requests.

use crate::broker::Client;
use clap::ValueEnum;
use hubbub_benches::text::{sentence, word};
use hubbub_tests::client::brokers::{packet, text};
use hubbub_tests::client::http;
use serde::Serialize;
use std::time::{SystemTime, UNIX_EPOCH};

/// The number of topics among which small messages are spread.
pub(crate) const TOPICS: usize = 200;
/// The number of channels in the workloads that measure saving, and the size of their payloads.
pub(crate) const SENSORS: usize = 50;
const SENSOR_BYTES: usize = 128;
const CAMERAS: usize = 2;
const IMAGE_BYTES: usize = 100_000;
/// The first byte of an MQTT `PUBLISH` packet with QoS 0, and its flags.
const PUBLISH: u8 = 0x30;
const RETAIN: u8 = 1;
const QOS_1: u8 = 2;

#[derive(Clone, Copy, PartialEq, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Workload {
    /// One connected client that sends nothing.
    Idle,
    /// Ten JSON sensor readings of 100 bytes per second.
    Json,
    /// Ten messages of 15 words, about 100 bytes, per second.
    Text,
    /// Two retained images of 100 kB per second.
    Images,
    /// Five messages of 128 bytes per second with QoS 0, and default settings.
    Qos0,
    /// The same with QoS 1.
    Qos1,
    /// The same over HTTP.
    Post,
}

impl Workload {
    pub(crate) fn title(self) -> &'static str {
        match self {
            Workload::Idle => "idle",
            Workload::Json => "ten JSON sensor readings per second",
            Workload::Text => "ten 15-word texts per second",
            Workload::Images => "two retained 100 kB images per second",
            Workload::Qos0 => "five messages per second, QoS 0",
            Workload::Qos1 => "five messages per second, QoS 1",
            Workload::Post => "five messages per second, POST",
        }
    }

    /// Returns the number of messages per second.
    pub(crate) fn rate(self) -> u64 {
        match self {
            Workload::Idle => 0,
            Workload::Json | Workload::Text => 10,
            Workload::Images => 2,
            Workload::Qos0 | Workload::Qos1 | Workload::Post => 5,
        }
    }

    /// Returns `true` for the workloads that measure what saving a message costs by default.
    pub(crate) fn measures_saving(self) -> bool {
        matches!(self, Workload::Qos0 | Workload::Qos1 | Workload::Post)
    }

    /// Returns how many bytes Hubbub may write per message, if the older build writes `before`.
    pub(crate) fn target_bytes(self, before: Option<u64>) -> Option<u64> {
        Some(match self {
            Workload::Idle => 0,
            Workload::Json | Workload::Text => 2_000,
            Workload::Images => IMAGE_BYTES as u64 * 22 / 10,
            Workload::Qos0 => before? * 11 / 10,
            Workload::Qos1 => 3_000,
            Workload::Post => 7_000,
        })
    }
}

/// Generates the messages of a workload.
pub(crate) struct Generator {
    workload: Workload,
    rng: fastrand::Rng,
    count: usize,
}

impl Generator {
    pub(crate) fn new(workload: Workload) -> Generator {
        Generator {
            workload,
            rng: fastrand::Rng::with_seed(1),
            count: 0,
        }
    }

    /// Publishes the next message, and waits for its acknowledgment if it has one. Returns the size
    /// of its payload.
    pub(crate) fn publish(&mut self, client: &mut Client) -> usize {
        self.count += 1;
        let sensor = format!("home/{}", self.count % TOPICS);
        let (flags, topic, payload) = match self.workload {
            Workload::Idle => return 0,
            Workload::Json => (0, sensor, self.reading().into_bytes()),
            Workload::Text => (0, sensor, self.words().into_bytes()),
            Workload::Images => {
                let mut image = vec![0; IMAGE_BYTES];
                self.rng.fill(&mut image);
                (RETAIN, format!("camera/{}", self.count % CAMERAS), image)
            }
            Workload::Qos0 | Workload::Qos1 | Workload::Post => {
                let payload = sentence(&mut self.rng, SENSOR_BYTES).into_bytes();
                (0, format!("sensor{}", self.count % SENSORS), payload)
            }
        };

        match client {
            Client::Http(socket) => {
                let request = format!("POST /{topic}");
                let response = http::request_on(socket, &request, &[], &payload);
                assert_eq!(response.status, 200, "{}", response.body);
            }
            Client::Mqtt(client) if self.workload == Workload::Qos1 => {
                let id = [0, 1];
                let publish = packet(PUBLISH | QOS_1, &[&text(&topic), &id, &payload]);
                client.socket.send(publish);
                assert_eq!(client.puback(), 0, "the message was refused");
            }
            Client::Mqtt(client) => client
                .socket
                .send(packet(PUBLISH | flags, &[&text(&topic), &payload])),
        }
        payload.len()
    }

    fn reading(&mut self) -> String {
        let now = SystemTime::now().duration_since(UNIX_EPOCH);
        format!(
            r#"{{"temperature":{:.2},"humidity":{},"battery":{},"state":"online","unit":"celsius","at":{}}}"#,
            20.0 + self.rng.f64() * 10.0,
            self.rng.u8(10..100),
            self.rng.u8(10..100),
            now.unwrap_or_default().as_millis(),
        )
    }

    fn words(&mut self) -> String {
        [(); 15].map(|()| word(&mut self.rng)).join(" ")
    }
}
