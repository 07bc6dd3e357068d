//! The clients of the workload, what they send, and how often.

use clap::ValueEnum;
use fastrand::Rng;

pub(crate) const SENSORS: usize = 5_000;
/// The number of MQTT clients that subscribe to all sensors.
pub(crate) const DASHBOARDS: usize = 3;
pub(crate) const BROWSERS: usize = 200;
/// The number of browsers whose tab is visible. The others only receive messages.
pub(crate) const VISIBLE_BROWSERS: usize = 60;
pub(crate) const MONITORS: usize = 500;
/// The number of chat rooms, and of channels to which scripts publish.
pub(crate) const ROOMS: usize = 20;
pub(crate) const ROOMS_PER_BROWSER: usize = 4;
/// The number of chat messages that are stored in advance, for searches to find.
pub(crate) const HISTORY_MESSAGES: usize = 20_000;
/// The number of alerts that stay open after their page. The oldest is then resolved.
pub(crate) const OPEN_ALERTS: usize = 20;
pub(crate) const ALERT_CHANNEL: &str = "ops";

/// Precedes the number of the operation in each message.
const NUMBER_PREFIX: &str = "ref #";
const VOCABULARY: f64 = 20_000.0;
/// The number of most frequent words that people search for. Each is in the history.
const SEARCHED_WORDS: usize = 1_000;

/// A kind of operation, whose latencies are reported together.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(crate) enum Kind {
    /// From a browser to each browser in the room.
    Chat,
    /// From a sensor to each dashboard.
    Sensor,
    /// From the request that opens an alert to the webhook.
    Page,
    /// From an HTTP request to each browser that follows the channel.
    Script,
    /// From a search to its results.
    Search,
    /// From a monitor's ping to the response.
    Monitor,
    /// From a read marker to the reply.
    Marker,
    /// From a command with which the web client reloads a changed list to the reply.
    Reload,
}

/// A Poisson process of operations, which its clients perform in turn.
#[derive(Clone, Copy)]
pub(crate) struct Source {
    pub kind: Kind,
    pub clients: usize,
    /// The mean time between two operations of one client, in seconds.
    pub period_s: f64,
}

/// The sources at a multiple of 1.
pub(crate) const SOURCES: [Source; 6] = [
    Source::new(Kind::Chat, VISIBLE_BROWSERS, 12.0),
    Source::new(Kind::Sensor, SENSORS, 10.0),
    Source::new(Kind::Page, 1, 1.0),
    Source::new(Kind::Script, ROOMS, 2.0),
    Source::new(Kind::Search, VISIBLE_BROWSERS, 60.0),
    Source::new(Kind::Monitor, MONITORS, 60.0),
];

/// The watches of a visible tab that shows a channel: the kinds of change, the seconds between two
/// reloads while they continue, and the commands of a reload. See the calls of `changes.watch` in
/// `server/web/core/controllers/`. A tab that keeps receiving messages sends no pings.
pub(crate) const RELOADS: [(&[&str], u64, &[&str]); 6] = [
    (
        &["clients", "channels", "schedules"],
        10,
        &["who", "topic", "schedules"],
    ),
    (&["accounts", "clients"], 15, &["people"]),
    (&["edits", "channels", "accounts"], 15, &[]),
    (&["accounts"], 15, &["members"]),
    (&["alerts"], 30, &["alerts"]),
    (
        &["monitors", "paging", "accounts"],
        30,
        &["alerts", "silences", "monitors", "contacts"],
    ),
];

impl Source {
    const fn new(kind: Kind, clients: usize, period_s: f64) -> Source {
        Source {
            kind,
            clients,
            period_s,
        }
    }
}

/// Returns the name of a browser's account.
pub(crate) fn account(browser: usize) -> String {
    format!("person{browser}")
}

/// Returns the name of a chat room. A browser shows the room with its own number.
pub(crate) fn room(number: usize) -> String {
    format!("room-{}", number % ROOMS)
}

/// Returns the name of a channel to which scripts publish.
pub(crate) fn script_channel(number: usize) -> String {
    format!("builds-{}", number % ROOMS)
}

/// Returns the channels that a browser follows. All rooms have equally many followers, and so have
/// all channels of scripts.
pub(crate) fn followed_channels(browser: usize) -> Vec<String> {
    let rooms = (browser..browser + ROOMS_PER_BROWSER).map(room);
    rooms.chain([script_channel(browser)]).collect()
}

/// Returns 4 to 20 words, whose frequencies follow Zipf's law.
pub(crate) fn sentence(rng: &mut Rng) -> String {
    let words = (0..rng.usize(4..=20)).map(|_| word(VOCABULARY.powf(rng.f64()) as usize));
    words.collect::<Vec<_>>().join(" ")
}

pub(crate) fn search_term(rng: &mut Rng) -> String {
    word(rng.usize(1..=SEARCHED_WORDS))
}

/// Returns the text of the message with this number.
pub(crate) fn message(number: usize, rng: &mut Rng) -> String {
    format!("{} {NUMBER_PREFIX}{number}", sentence(rng))
}

/// Returns the sensor reading with this number, as about 80 bytes of JSON.
pub(crate) fn reading(number: usize, rng: &mut Rng) -> String {
    format!(
        r#"{{"temperature":{},"humidity":{},"battery":{},"state":"online","note":"{NUMBER_PREFIX}{number}"}}"#,
        rng.u8(10..30),
        rng.u8(10..100),
        rng.u8(10..100),
    )
}

/// Returns the number of the [`message`] or [`reading`] in `packet`, if there is one.
pub(crate) fn find_number(packet: &[u8]) -> Option<usize> {
    let start = memchr::memmem::find(packet, NUMBER_PREFIX.as_bytes())? + NUMBER_PREFIX.len();
    let digits = packet[start..].split(|b| !b.is_ascii_digit()).next()?;
    str::from_utf8(digits).ok()?.parse().ok()
}

/// As in a language, few words share their first four letters, by which the search index groups them.
fn word(rank: usize) -> String {
    format!("w{rank}")
}
