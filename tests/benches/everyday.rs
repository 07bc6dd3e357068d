//! Measures what an idle hub and one with a few sensors cost, beside Mosquitto and ntfy.
//!
//! ```text
//! cargo bench -p hubbub-benches --bench everyday -- [--minutes N]
//! ```
//!
//! All rows run at the same time, in real time, each on a server of its own. `TMPDIR` must be on a
//! disk.
//!
//! The hub is in a steady state: its sensors' history is full, so each reading displaces an old one.
//! The history is short enough that a full run includes a merge of the staged messages, with their
//! expiry, and the run ends with a checkpoint. By default, both are rarer.

use anyhow::{Context, Result, ensure};
use clap::{Parser, value_parser};
use hubbub_benches::report::{Report, Target};
use hubbub_benches::server;
use hubbub_tests::client::brokers::{Connect, packet, text};
use hubbub_tests::client::http;
use hubbub_tests::process::Process;
use hubbub_tests::{Backend, Socket, hub};
use std::net::SocketAddr;
use std::process::ExitCode;
use std::thread;
use std::time::{Duration, Instant};

const SENSORS: u32 = 50;
/// The time between two readings of one sensor.
const PERIOD: Duration = Duration::from_secs(10);
/// The hub merges and trims a channel when a quarter of this is staged, which takes 25 minutes.
const HISTORY_MESSAGES: u32 = 600;
const FULL_RUN_MINUTES: u32 = 26;
/// The time for which a server may finish the work of its set-up.
const SETTLE_TIME: Duration = Duration::from_secs(15);

/// Measure wake-ups, CPU time and disk writes at low load. Fails if the hub misses a target.
#[derive(Parser)]
#[command(
    name = "everyday",
    bin_name = "cargo bench -p hubbub-benches --bench everyday --"
)]
struct Options {
    /// Duration of the measurement. A shorter run misstates the writes.
    #[arg(long, default_value_t = FULL_RUN_MINUTES, value_parser = value_parser!(u32).range(1..=10_000))]
    minutes: u32,
    /// Passed by `cargo bench`.
    #[arg(long, hide = true)]
    bench: bool,
}

/// The server of a row.
#[derive(Clone, Copy)]
enum Subject {
    /// The hub, with a monitor of these options for each sensor, or else for one job.
    Hub(Option<&'static str>),
    Mosquitto,
    Ntfy,
}

/// Each row's title, its server, whether it has sensors, and its target for writes: in MB per day
/// without sensors, and otherwise in kB per reading.
const ROWS: [(&str, Subject, bool, Option<f64>); 10] = [
    ("Idle: Hubbub", Subject::Hub(None), false, Some(20.0)),
    (
        "Idle: Hubbub, a daily monitor",
        Subject::Hub(Some("every=1d")),
        false,
        Some(20.0),
    ),
    ("Idle: Mosquitto", Subject::Mosquitto, false, None),
    ("Idle: ntfy", Subject::Ntfy, false, None),
    ("Sensors: Hubbub", Subject::Hub(None), true, Some(2.0)),
    (
        "Sensors: Hubbub, monitors of 5 min",
        Subject::Hub(Some("every=5m")),
        true,
        Some(2.5),
    ),
    (
        "Sensors: Hubbub, monitors of 5 min with two conditions",
        Subject::Hub(Some(
            r#"every=5m expect="temperature < 100" warn="battery > 5""#,
        )),
        true,
        Some(2.5),
    ),
    (
        "Sensors: Hubbub, monitors of 10 s",
        Subject::Hub(Some("every=10s")),
        true,
        Some(2.5),
    ),
    (
        "Sensors: Mosquitto (no history)",
        Subject::Mosquitto,
        true,
        None,
    ),
    ("Sensors: ntfy", Subject::Ntfy, true, None),
];
const MAX_IDLE_WAKEUPS: f64 = 15.0;

/// The resources that a server has used.
struct Usage {
    wakeups: u64,
    cpu: Duration,
    written_bytes: u64,
}

impl Usage {
    fn read(process: Process) -> Usage {
        Usage {
            wakeups: process.wakeups(),
            cpu: process.cpu_time(),
            written_bytes: process.bytes_written_to_disk(),
        }
    }

    fn since(self, before: &Usage) -> Usage {
        Usage {
            wakeups: self.wakeups.saturating_sub(before.wakeups),
            cpu: self.cpu - before.cpu,
            written_bytes: self.written_bytes - before.written_bytes,
        }
    }
}

/// Publishes the readings of all sensors in turn, over one connection.
struct Sensors {
    socket: Socket,
    is_http: bool,
    sent: u32,
    rng: fastrand::Rng,
}

impl Sensors {
    fn connect(addr: SocketAddr, is_http: bool) -> Sensors {
        let mut socket = Socket::connect(addr);
        if !is_http {
            let connect = Connect {
                id: "sensors",
                ..Connect::default()
            };
            socket = connect.connect_on(socket).socket;
        }
        Sensors {
            socket,
            is_http,
            sent: 0,
            rng: fastrand::Rng::with_seed(1),
        }
    }

    fn publish(&mut self) {
        let sensor = self.sent % SENSORS;
        self.sent += 1;
        let [temperature, humidity, battery] = [(); 3].map(|()| self.rng.u8(10..100));
        let reading = format!(
            r#"{{"temperature":{temperature},"humidity":{humidity},"battery":{battery},"state":"online"}}"#
        );
        if !self.is_http {
            let topic = text(&format!("sensors/{sensor}"));
            let no_properties = [0];
            let publish = packet(0x30, &[&topic, &no_properties, reading.as_bytes()]);
            return self.socket.send(publish);
        }

        let length = reading.len();
        self.socket.send(format!(
            "POST /sensor{sensor} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {length}\r\n\r\n{reading}"
        ));
        let head = http::head(&mut self.socket);
        assert!(head.starts_with("HTTP/1.1 200"), "{head}");
        // The body is one line of JSON.
        while self.socket.bytes(1) != b"\n" {}
    }
}

fn main() -> Result<ExitCode> {
    if !hubbub_benches::is_requested("everyday") {
        return Ok(ExitCode::SUCCESS);
    }
    let options = Options::parse();
    server::require_disk()?;
    let duration = Duration::from_secs(60) * options.minutes;
    let threads = ROWS.map(|(_, subject, has_sensors, _)| {
        thread::spawn(move || measure(subject, has_sensors, duration))
    });

    let mut report = Report::default();
    let seconds = duration.as_secs_f64();
    for ((title, _, has_sensors, target), thread) in ROWS.into_iter().zip(threads) {
        let result = thread.join().ok().context("the measurement panicked");
        report.section(Backend::Sqlite, title);
        let usage = match result.flatten() {
            Ok(usage) => usage,
            Err(error) => {
                report.fail(&error);
                continue;
            }
        };
        let mut add = |title, value, unit, target: Option<f64>| match target {
            Some(limit) => report.check(title, value, unit, Target::Below(limit)),
            None => report.add(title, value, unit),
        };
        let idle_target = target.filter(|_| !has_sensors);
        let wakeups = usage.wakeups as f64 / seconds;
        add(
            "Wake-ups",
            wakeups,
            "/s",
            idle_target.and(Some(MAX_IDLE_WAKEUPS)),
        );
        add(
            "CPU time",
            usage.cpu.as_secs_f64() / seconds * 100.0,
            "%",
            None,
        );
        let bytes_per_s = usage.written_bytes as f64 / seconds;
        add(
            "Written per day",
            bytes_per_s * 86_400.0 / 1e6,
            "MB",
            idle_target,
        );
        if has_sensors {
            let rate = f64::from(SENSORS) / PERIOD.as_secs_f64();
            add(
                "Written per reading",
                bytes_per_s / rate / 1e3,
                "kB",
                target,
            );
        }
    }
    Ok(report.finish())
}

fn measure(subject: Subject, has_sensors: bool, duration: Duration) -> Result<Usage> {
    let (key, is_http) = match subject {
        Subject::Hub(monitor) => return measure_hub(monitor, has_sensors, duration),
        Subject::Mosquitto => ("mosquitto", false),
        // The hub's sensors use QoS 0, so it writes in the background too.
        Subject::Ntfy => ("ntfy-batched", true),
    };
    let dir = tempfile::tempdir()?;
    let (addr, program) = server::start_peer(key, dir.path())?;
    let mut sensors = has_sensors.then(|| Sensors::connect(addr, is_http));
    run(&mut sensors, SETTLE_TIME);
    let before = Usage::read(program.process());
    run(&mut sensors, duration);
    Ok(Usage::read(program.process()).since(&before))
}

fn measure_hub(monitor: Option<&str>, has_sensors: bool, duration: Duration) -> Result<Usage> {
    let builder = hub::builder().args(["--history-messages", &HISTORY_MESSAGES.to_string()]);
    let hub = builder.try_start().map_err(anyhow::Error::msg)?;
    let mut operator = hub.operator();
    let mut sensors = has_sensors.then(|| Sensors::connect(hub.addr(), false));
    if let Some(sensors) = &mut sensors {
        (0..SENSORS * HISTORY_MESSAGES).for_each(|_| sensors.publish());
    }
    match (monitor, has_sensors) {
        (None, _) => {}
        (Some(options), false) => drop(operator.call(&format!("monitor add job {options}")).ok()),
        (Some(options), true) => {
            for sensor in 0..SENSORS {
                let add = format!("monitor add sensors/{sensor} {options}");
                operator.call(&add).ok();
            }
        }
    }
    run(&mut sensors, SETTLE_TIME);

    // A change to access control makes the hub write a checkpoint, at once unless it is busy.
    operator.call("ban 192.0.2.1").ok();
    run(&mut sensors, SETTLE_TIME);
    let before = Usage::read(hub.process());
    run(&mut sensors, duration);
    if has_sensors {
        operator.call("unban 192.0.2.1").ok();
    }
    let usage = Usage::read(hub.process()).since(&before);

    let alerts = operator.call("alerts match=sensors.>");
    ensure!(alerts.json()["alerts"][0].is_null(), "a monitor is down");
    if has_sensors {
        let history = operator.call("history sensors.0 1");
        let seq = history.json()["messages"][0]["seq"].as_u64();
        let periods = (duration.as_secs() / PERIOD.as_secs()) + u64::from(HISTORY_MESSAGES);
        ensure!(seq >= Some(periods), "readings are missing");
    }
    Ok(usage)
}

/// Publishes readings for `duration`, or waits if there are no sensors.
fn run(sensors: &mut Option<Sensors>, duration: Duration) {
    let Some(sensors) = sensors else {
        return thread::sleep(duration);
    };
    let end = Instant::now() + duration;
    let mut due = Instant::now();
    while due < end {
        sensors.publish();
        due += PERIOD / SENSORS;
        thread::sleep(due.saturating_duration_since(Instant::now()));
    }
}
