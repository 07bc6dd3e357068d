//! The workloads, as streams of MQTT packets.

use clap::ValueEnum;
use hubbub_tests::client::brokers::{packet, text};
use serde::Serialize;
use std::time::{SystemTime, UNIX_EPOCH};

/// The number of topics among which small messages are spread.
pub(crate) const TOPICS: usize = 200;
const CAMERAS: usize = 2;
const IMAGE_BYTES: usize = 100_000;
const VOCABULARY: f64 = 20_000.0;
/// The first byte of an MQTT `PUBLISH` packet with QoS 0, and its RETAIN flag.
const PUBLISH: u8 = 0x30;
const RETAIN: u8 = 1;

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
}

impl Workload {
    pub(crate) fn title(self) -> &'static str {
        match self {
            Workload::Idle => "idle",
            Workload::Json => "ten JSON sensor readings per second",
            Workload::Text => "ten 15-word texts per second",
            Workload::Images => "two retained 100 kB images per second",
        }
    }

    /// Returns the number of messages per second.
    pub(crate) fn rate(self) -> u64 {
        match self {
            Workload::Idle => 0,
            Workload::Json | Workload::Text => 10,
            Workload::Images => 2,
        }
    }

    /// Returns how many bytes Hubbub may write per message.
    pub(crate) fn target_bytes(self) -> u64 {
        match self {
            Workload::Idle => 0,
            Workload::Json | Workload::Text => 2_000,
            Workload::Images => IMAGE_BYTES as u64 * 22 / 10,
        }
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

    /// Returns the next message as an MQTT 3.1.1 packet.
    pub(crate) fn next_packet(&mut self) -> Vec<u8> {
        self.count += 1;
        let sensor = format!("home/{}", self.count % TOPICS);
        let (flags, topic, payload) = match self.workload {
            Workload::Idle => return Vec::new(),
            Workload::Json => (0, sensor, self.reading().into_bytes()),
            Workload::Text => (0, sensor, self.sentence().into_bytes()),
            Workload::Images => {
                let mut image = vec![0; IMAGE_BYTES];
                self.rng.fill(&mut image);
                (RETAIN, format!("camera/{}", self.count % CAMERAS), image)
            }
        };
        packet(PUBLISH | flags, &[&text(&topic), &payload])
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

    /// Returns 15 words of 3 to 8 letters, whose frequencies follow Zipf's law.
    fn sentence(&mut self) -> String {
        let words: [String; 15] = std::array::from_fn(|_| {
            let rank = VOCABULARY.powf(self.rng.f64()) as u64;
            let mut letters = fastrand::Rng::with_seed(rank);
            let length = letters.usize(3..=8);
            (0..length).map(|_| letters.lowercase()).collect()
        });
        words.join(" ")
    }
}
