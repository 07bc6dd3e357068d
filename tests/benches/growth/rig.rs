//! A hub of one size, with a client for each interface and the means to measure what they cost.

use crate::browser;
use crate::cpu::Meter;
use crate::observer::Observer;
use anyhow::{Context, Result, ensure};
use hubbub_benches::connection::{Connection, publish_line};
use hubbub_benches::report::quantile;
use hubbub_benches::text;
use hubbub_tests::environment::postgres;
use hubbub_tests::environment::receiver::Receiver;
use hubbub_tests::process::binaries;
use hubbub_tests::{Backend, Client, Encoding, Hub, Program, Storage, isolated_command, wait};
use serde_json::Value;
use std::collections::HashMap;
use std::io::Read;
use std::sync::LazyLock;
use std::thread::sleep;
use std::time::{Duration, Instant};

/// A job is sampled this often, unless that takes longer than [`SAMPLING_TIME`].
const SAMPLES: usize = 5;
const SAMPLING_TIME: Duration = Duration::from_millis(600);
/// The hub has settled when it uses less than a twentieth of a core for this long.
const SETTLING_TIME: Duration = Duration::from_millis(100);
/// The number of commands that are sent before their replies are read.
const PIPELINE: usize = 500;

/// The cost of opening a page of the web client.
#[derive(Clone, Copy)]
pub(crate) struct Visit {
    pub cpu_ms: f64,
    pub kilobytes: f64,
}

/// All clients are logged in as the admin `ann`, unless [`Rig::log_in`] has chosen somebody else.
pub(crate) struct Rig {
    /// How many of the scenario's thing the hub has.
    pub size: usize,
    /// The CPU time of the scenario's set-up.
    pub set_up_ms: f64,
    pub hub: Hub,
    pub storage: Storage,
    pub client: Client,
    pub token: String,
    /// Connections that only stay open.
    pub bystanders: Vec<Client>,
    pub observer: Observer,
    pub webhooks: Receiver,
    /// Has the same seed in every run.
    pub rng: fastrand::Rng,
    meter: Meter,
    /// The CPU time of all runs of `hubbub`.
    cli_time: Duration,
    last_number: usize,
    visits: HashMap<&'static str, Visit>,
}

impl Rig {
    /// Starts a hub on a new database, fills it with `set_up`, and lets it come to rest.
    pub(crate) fn start(
        backend: Backend,
        size: usize,
        set_up: impl FnOnce(&mut Rig) -> Result<()>,
    ) -> Result<Rig> {
        let storage = backend.storage();
        let hub = start_hub(&storage);
        let mut observer = Observer::open(&storage)?;
        let server = storage.postgres_url().map(|_| postgres::shared());
        let meter = match server {
            Some(server) => Meter::with_postgres(server.process(), observer.backend_pid()?),
            None => Meter::default(),
        };
        let mut rig = Rig {
            size,
            set_up_ms: 0.0,
            meter,
            client: hub.operator(),
            token: hub.token(),
            bystanders: Vec::new(),
            hub,
            observer,
            webhooks: Receiver::start(),
            rng: fastrand::Rng::with_seed(1),
            cli_time: Duration::ZERO,
            last_number: 0,
            visits: HashMap::new(),
            storage,
        };
        rig.call("account add ann role=admin correct-horse");
        rig.log_in("ann")?;

        rig.set_up_ms = rig.until_settled(set_up)?;
        if let Some((server, url)) = server.zip(rig.storage.postgres_url()) {
            // Autovacuum and the checkpointer would otherwise catch up during the jobs.
            server.sql(url, "VACUUM ANALYZE");
            server.sql(url, "CHECKPOINT");
        }
        Ok(rig)
    }

    /// Makes all clients act as `account`.
    pub(crate) fn log_in(&mut self, account: &str) -> Result<()> {
        let reply = self.hub.operator().call(&format!("token create {account}"));
        self.token = reply.json()["token"].as_str().context("no token")?.into();
        self.client = self.connect();
        Ok(())
    }

    /// Opens another connection.
    pub(crate) fn connect(&self) -> Client {
        let mut client = self.hub.client(Encoding::Json);
        client.call(&format!("login {}", self.token)).ok();
        client
    }

    /// Stops the hub and starts it again. Returns the CPU time until it accepts clients.
    pub(crate) fn restart(&mut self) -> Result<f64> {
        // The meter cannot read a process that has exited.
        self.cpu_time();
        self.hub.terminate();
        let status = self.hub.wait_exit();
        ensure!(status.success(), "{status}\n{}", self.hub.log());
        let cost = self.cost(|rig| {
            rig.hub = start_hub(&rig.storage);
            Ok(())
        })?;
        self.client = self.connect();
        self.settle();
        Ok(cost)
    }

    /// Returns a number that it has not returned before.
    pub(crate) fn number(&mut self) -> usize {
        self.last_number += 1;
        self.last_number
    }

    /// Replaces `{i}` with a new number.
    pub(crate) fn numbered(&mut self, template: &str) -> String {
        template.replace("{i}", &self.number().to_string())
    }

    /// Returns between 20 and 120 bytes of words.
    pub(crate) fn prose(&mut self) -> String {
        // Without optimization, making up each sentence would take longer than publishing it.
        static SENTENCES: LazyLock<Vec<String>> = LazyLock::new(|| {
            let mut rng = fastrand::Rng::with_seed(2);
            let sentence = |n: usize| text::sentence(&mut rng, 20 + n % 100);
            (0..20_000).map(sentence).collect()
        });
        SENTENCES[self.rng.usize(..SENTENCES.len())].clone()
    }

    /// Runs a command, which is written as text and sent as JSON, and returns its result.
    pub(crate) fn call(&mut self, command: &str) -> Value {
        self.client.call(command).json().clone()
    }

    /// Pipelines the commands that `command` returns for the numbers below `count`.
    pub(crate) fn call_each(
        &mut self,
        count: usize,
        mut command: impl FnMut(&mut Rig, usize) -> String,
    ) {
        for first in (0..count).step_by(PIPELINE) {
            let numbers = first..count.min(first + PIPELINE);
            let commands: Vec<_> = numbers.map(|n| command(self, n)).collect();
            for command in &commands {
                self.client.send(command);
            }
            for command in &commands {
                self.client.reply(command).ok();
            }
        }
    }

    /// Publishes `count` messages as the operator, and waits until the last one is saved.
    /// `message` returns the channel and the text of each.
    pub(crate) fn publish_each(
        &mut self,
        count: usize,
        mut message: impl FnMut(&mut Rig, usize) -> (String, String),
    ) -> Result<()> {
        let mut connection = Connection::open(&self.hub)?;
        let mut lines = String::new();
        for n in 0..count {
            let (channel, text) = message(self, n);
            if (n + 1).is_multiple_of(10 * PIPELINE) || n + 1 == count {
                connection.send(std::mem::take(&mut lines).as_bytes())?;
                connection
                    .call(serde_json::json!({"op": "publish", "channel": channel, "data": text}))?;
            } else {
                lines += &publish_line(&channel, &text);
            }
        }
        Ok(())
    }

    /// Sends `METHOD PATH [BODY]` on a new connection, and returns the response's body.
    pub(crate) fn http(&mut self, request: &str) -> Result<String> {
        let (method, rest) = request.split_once(' ').context("no path")?;
        let (path, body) = rest.split_once(' ').unwrap_or((rest, ""));
        let socket = &mut self.hub.socket();
        socket.send(format!(
            "{method} {path} HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {}\r\n\
             Connection: close\r\nContent-Length: {}\r\n\r\n{body}",
            self.token,
            body.len()
        ));
        let mut response = String::new();
        socket.stream().read_to_string(&mut response)?;
        ensure!(response.starts_with("HTTP/1.1 2"), "{response}");
        let (_, body) = response.split_once("\r\n\r\n").context("no body")?;
        Ok(body.to_owned())
    }

    /// Runs a line of Bash, in which `hubbub` is the client beside the hub's binary. Its CPU time
    /// counts toward the job.
    pub(crate) fn shell(&mut self, line: &str) -> Result<()> {
        let script = format!(r#"hubbub() {{ "$0" "$@"; }}; time {{ {line}; }} >/dev/null"#);
        let mut bash = isolated_command("bash");
        bash.args(["-c", &script])
            .arg(std::path::absolute(binaries::hubbubd())?.with_file_name("hubbub"))
            .current_dir(self.hub.dir())
            .env("HUBBUB_SERVER", self.hub.addr().to_string())
            .env("HUBBUB_TOKEN", &self.token)
            .envs(["HOME", "XDG_CONFIG_HOME", "XDG_STATE_HOME"].map(|name| (name, self.hub.dir())))
            .envs([("TIMEFORMAT", "%3U %3S"), ("LC_NUMERIC", "C")]);
        let finished = Program::start(bash).finish();
        ensure!(finished.code == Some(0), "{line}: {}", finished.stderr);
        for seconds in finished.stderr.split_whitespace().rev().take(2) {
            self.cli_time += Duration::from_secs_f64(seconds.parse()?);
        }
        Ok(())
    }

    /// Opens a page of the web client, unless that has been done before.
    pub(crate) fn visit(&mut self, path: &'static str) -> Result<Visit> {
        if let Some(visit) = self.visits.get(path) {
            return Ok(*visit);
        }
        let mut bytes = 0;
        let cpu_ms = self.cost(|rig| {
            bytes = browser::load(&format!("http://{}{path}", rig.hub.addr()), &rig.token)?;
            Ok(())
        })?;
        let kilobytes = bytes as f64 / 1e3;
        let visit = Visit { cpu_ms, kilobytes };
        self.visits.insert(path, visit);
        Ok(visit)
    }

    /// Returns the CPU time of the hub, PostgreSQL and `hubbub` during `job`, in milliseconds.
    pub(crate) fn cost(&mut self, job: impl FnOnce(&mut Rig) -> Result<()>) -> Result<f64> {
        let before = self.cpu_time();
        job(self)?;
        let after = self.cpu_time();
        Ok(after.saturating_sub(before).as_secs_f64() * 1e3)
    }

    /// Returns the median [cost](Rig::cost) of a job that can be repeated.
    pub(crate) fn median(&mut self, mut job: impl FnMut(&mut Rig) -> Result<()>) -> Result<f64> {
        let started = Instant::now();
        let mut costs = Vec::new();
        // An odd number of samples has a middle one.
        while costs.len().is_multiple_of(2)
            || (costs.len() < SAMPLES && started.elapsed() < SAMPLING_TIME)
        {
            costs.push(self.cost(&mut job)?);
        }
        Ok(quantile(&mut costs, 0.5))
    }

    /// Returns the [cost](Rig::cost) of a job together with what it leaves to the background.
    pub(crate) fn until_settled(
        &mut self,
        job: impl FnOnce(&mut Rig) -> Result<()>,
    ) -> Result<f64> {
        self.cost(|rig| {
            job(rig)?;
            rig.observer
                .wait_until("the search index", Observer::is_indexed)?;
            rig.settle();
            Ok(())
        })
    }

    /// Waits until the hub has no more work.
    pub(crate) fn settle(&mut self) {
        wait::until("the hub to settle", || {
            let before = self.cpu_time();
            sleep(SETTLING_TIME);
            (self.cpu_time().saturating_sub(before) < SETTLING_TIME / 20).then_some(())
        });
    }

    fn cpu_time(&mut self) -> Duration {
        self.meter.read(self.hub.process()) + self.cli_time
    }
}

impl Drop for Rig {
    /// Frees the disk space of a PostgreSQL database.
    fn drop(&mut self) {
        if let Some((_, name)) = self
            .storage
            .postgres_url()
            .and_then(|url| url.rsplit_once('/'))
        {
            let drop = format!("DROP DATABASE {name} WITH (FORCE)");
            if let Err(error) = postgres::shared().try_sql("postgres", &drop) {
                eprintln!("{drop}: {error}");
            }
        }
    }
}

/// Starts a hub on which the channels below `logs` are durable.
fn start_hub(storage: &Storage) -> Hub {
    storage.hub().args(["--keep", "logs.>=30d"]).start()
}
