//! The cost of HTTPS probes beside Prometheus's blackbox_exporter, and their punctuality while half
//! of the targets hang.
//!
//! Both programs check the same site at the same time, and trust the system's roots. The checks are
//! spread over the interval, as Prometheus spreads its scrapes. The exporter's figures include
//! answering the scrape, but not a Prometheus that would store and judge the result.

use crate::destinations::{Arrivals, Receiver, TEXT, Template};
use crate::{Options, Server, sleep_until};
use anyhow::{Context, Result, ensure};
use hubbub_benches::connection::Connection;
use hubbub_benches::report::{Report, Target, mebibytes};
use hubbub_tests::environment::blackbox::Blackbox;
use hubbub_tests::{Backend, Hub};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use serde_json::json;
use std::io::{self, BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread;
use std::time::{Duration, Instant};

const TARGET_WRITTEN_KB: f64 = 2.5;
const TARGET_LATENESS_S: f64 = 5.0;
const TARGET_PAGE_MS: f64 = 1_000.0;

/// The intervals of a run: one to add the probes, one with healthy targets, and two in which half of
/// them hang. Their alerts open in the last one.
const ROUNDS: u32 = 4;
/// The number of critical alerts that are opened while targets hang.
const PAGES: u32 = 20;
const PAGE_BYTES: usize = 10_000;
const SYSTEM_ROOTS: &str = "/etc/ssl/certs/ca-certificates.crt";

pub(crate) fn measure(options: &Options, backend: Backend, report: &mut Report) -> Result<()> {
    let count = options.probes;
    let seconds = options.probe_seconds;
    report.section(backend, &format!("{count} HTTPS probes every {seconds} s"));
    let dir = tempfile::tempdir()?;
    let roots = dir.path().join("roots.pem");
    let site = Site::start(&roots, count)?;
    let exporter = Blackbox::start(dir.path(), &roots);
    let roots = roots.to_str().context("the path is not UTF-8")?;
    let server = Server::start_with(backend, |builder| builder.env("SSL_CERT_FILE", roots))?;
    let rss = mebibytes(server.hub.process().rss());
    report.add("without probes: server RSS", rss, "MiB");

    let run = Run {
        hub: &server.hub,
        exporter,
        site,
        count,
        interval: Duration::from_secs(seconds),
        start: Instant::now(),
        failed_scrapes: AtomicU32::new(0),
    };
    thread::scope(|scope| {
        scope.spawn(|| run.scrape());
        run.add_probes()?;
        run.measure_healthy(backend, report)?;
        run.measure_hanging(report)
    })
}

struct Run<'a> {
    hub: &'a Hub,
    exporter: Blackbox,
    site: Arc<Site>,
    count: u32,
    interval: Duration,
    start: Instant,
    failed_scrapes: AtomicU32,
}

/// The cumulative resource usage and checks of the hub and the exporter.
struct Usage {
    hub_cpu: Duration,
    hub_checks: u32,
    hub_written_bytes: u64,
    exporter_cpu: Duration,
    exporter_checks: u32,
}

impl Run<'_> {
    /// Returns when a check is due. The probes take turns.
    fn due(&self, turn: u32) -> Instant {
        self.start + self.interval * turn / self.count
    }

    /// Asks the exporter for each check, as Prometheus would.
    fn scrape(&self) {
        thread::scope(|scope| {
            for turn in 0..ROUNDS * self.count {
                sleep_until(self.due(turn));
                let url = self.site.url("exporter", turn % self.count);
                scope.spawn(move || {
                    if !self.exporter.is_up(&url, false) {
                        self.failed_scrapes.fetch_add(1, Ordering::Relaxed);
                    }
                });
            }
        });
    }

    fn add_probes(&self) -> Result<()> {
        let mut operator = Connection::open(self.hub)?;
        let interval = format!("{}s", self.interval.as_secs());
        for index in 0..self.count {
            sleep_until(self.due(index));
            operator.call(json!({
                "op": "monitor", "action": "add", "channel": format!("web.{index}"),
                "probe": self.site.url("hub", index), "every": interval,
                "for": format!("{}s", self.interval.as_secs() / 2),
            }))?;
        }
        Ok(())
    }

    fn measure_healthy(&self, backend: Backend, report: &mut Report) -> Result<()> {
        sleep_until(self.due(self.count));
        let before = self.usage();
        sleep_until(self.due(2 * self.count));
        let after = self.compare("healthy", &before, report)?;
        ensure!(
            self.failed_scrapes.load(Ordering::Relaxed) == 0 && self.alert_count()? == 0,
            "a check of a healthy target has failed"
        );

        // PostgreSQL writes in another process.
        if matches!(backend, Backend::Sqlite) {
            let kilobytes = (after.hub_written_bytes - before.hub_written_bytes) as f64 / 1e3;
            let per_check = kilobytes / f64::from(after.hub_checks - before.hub_checks);
            let target = Target::Below(TARGET_WRITTEN_KB);
            report.check("healthy: written per check", per_check, "kB", target);
        }
        Ok(())
    }

    fn measure_hanging(&self, report: &mut Report) -> Result<()> {
        // The alerts of the probes page the same webhook as the critical ones.
        let arrivals = Arc::<Arrivals>::default();
        let mut operator = Connection::open(self.hub)?;
        operator.call(json!({
            "op": "policy", "action": "set", "name": "all", "channels": ["ops", "web.>"],
            "steps": [format!("0s={}", Receiver::start(&arrivals)?.url())],
        }))?;
        let headers = json!({ "alert": "open", "priority": "5" });
        let alert = json!({ "op": "publish", "channel": "ops", "data": TEXT, "headers": headers });
        let mut alert = Template::new(format!("{alert}\n"));

        self.site.is_half_hanging.store(true, Ordering::Relaxed);
        let before = self.usage();
        let mut sent = Vec::new();
        for number in 0..PAGES {
            sleep_until(self.due(2 * self.count + 2 * self.count * number / PAGES));
            sent.push(Instant::now());
            operator.send(alert.with_number(number as usize))?;
        }
        sleep_until(self.due(ROUNDS * self.count));
        self.compare("half hanging", &before, report)?;

        let lateness = self.greatest_lateness().as_secs_f64();
        let target = Target::Below(TARGET_LATENESS_S);
        report.check("greatest lateness of a check", lateness, "s", target);
        let pages = std::iter::zip(arrivals.wait_for(0..sent.len())?, sent);
        let slowest = pages.map(|(at, sent)| at - sent).max().unwrap_or_default();
        report.check(
            "half hanging: slowest page of a critical alert",
            slowest.as_secs_f64() * 1e3,
            "ms",
            Target::Below(TARGET_PAGE_MS),
        );
        ensure!(self.alert_count()? > 0, "no hanging target has an alert");
        Ok(())
    }

    fn usage(&self) -> Usage {
        Usage {
            hub_cpu: self.hub.process().cpu_time(),
            hub_checks: self.site.hub_checks().iter().map(Vec::len).sum::<usize>() as u32,
            hub_written_bytes: self.hub.process().bytes_written_to_disk(),
            exporter_cpu: self.exporter.process().cpu_time(),
            exporter_checks: self.site.exporter_checks.load(Ordering::Relaxed),
        }
    }

    /// Reports the CPU time per check since `before`, and the peak memory. Returns the usage now.
    fn compare(&self, phase: &str, before: &Usage, report: &mut Report) -> Result<Usage> {
        let after = self.usage();
        let hub_checks = after.hub_checks - before.hub_checks;
        let hub_cpu = (after.hub_cpu - before.hub_cpu).checked_div(hub_checks);
        let exporter_checks = after.exporter_checks - before.exporter_checks;
        let exporter_cpu = (after.exporter_cpu - before.exporter_cpu).checked_div(exporter_checks);
        let hub_ms = hub_cpu.context("the hub has made no check")?.as_secs_f64() * 1e3;
        let exporter_ms = exporter_cpu
            .context("the exporter has made no check")?
            .as_secs_f64()
            * 1e3;
        let hub_rss = mebibytes(self.hub.process().peak_rss());
        let exporter_rss = mebibytes(self.exporter.process().peak_rss());

        report.add(
            &format!("{phase}: checks by the server"),
            hub_checks.into(),
            "",
        );
        for (name, hub, exporter, unit) in [
            ("CPU per check", hub_ms, exporter_ms, "ms"),
            ("peak RSS", hub_rss, exporter_rss, "MiB"),
        ] {
            report.add(
                &format!("{phase}: blackbox_exporter {name}"),
                exporter,
                unit,
            );
            let target = Target::Below((exporter * 100.0).round() / 100.0);
            report.check(&format!("{phase}: server {name}"), hub, unit, target);
        }
        for (name, process) in [
            ("blackbox_exporter", self.exporter.process()),
            ("server", self.hub.process()),
        ] {
            let anonymous = mebibytes(process.rss().saturating_sub(process.file_rss()));
            report.add(
                &format!("{phase}: {name} RSS without code"),
                anonymous,
                "MiB",
            );
        }
        Ok(after)
    }

    /// Returns the longest that the site has waited for a check that was due: the first when its
    /// probe was added, and each other one an interval after the previous.
    fn greatest_lateness(&self) -> Duration {
        let mut greatest = Duration::ZERO;
        for (index, arrivals) in (0..).zip(self.site.hub_checks().iter()) {
            let mut due = self.due(index);
            // The next check may be overdue.
            for &arrival in arrivals.iter().chain([&Instant::now()]) {
                greatest = greatest.max(arrival.saturating_duration_since(due));
                due = arrival + self.interval;
            }
        }
        greatest
    }

    /// Returns the number of the probes' alerts, up to the limit of one reply.
    fn alert_count(&self) -> Result<usize> {
        let reply = self.hub.operator().call("alerts web.> state=all");
        let alerts = reply.json()["alerts"].as_array();
        Ok(alerts.context("the reply has no alerts")?.len())
    }
}

/// An HTTPS server that records the checks. It runs until the process exits.
struct Site {
    port: u16,
    /// Whether requests for the pages with odd numbers get no response.
    is_half_hanging: AtomicBool,
    /// When the hub's requests for each page have arrived.
    hub_checks: Mutex<Vec<Vec<Instant>>>,
    exporter_checks: AtomicU32,
}

impl Site {
    /// Starts a site with `pages` pages. Writes the system's roots and its own to `roots`.
    fn start(roots: &Path, pages: u32) -> Result<Arc<Site>> {
        let config = Arc::new(tls_config(roots)?);
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let site = Arc::new(Site {
            port: listener.local_addr()?.port(),
            is_half_hanging: AtomicBool::new(false),
            hub_checks: Mutex::new(vec![Vec::new(); pages as usize]),
            exporter_checks: AtomicU32::new(0),
        });
        let shared = site.clone();
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let site = shared.clone();
                let config = config.clone();
                thread::spawn(move || site.serve(stream, config));
            }
        });
        Ok(site)
    }

    /// Returns the URL of a page for `client`, which is `hub` or `exporter`.
    fn url(&self, client: &str, page: u32) -> String {
        format!("https://localhost:{}/{client}/{page}", self.port)
    }

    fn serve(&self, stream: TcpStream, config: Arc<ServerConfig>) -> Result<()> {
        stream.set_nodelay(true)?;
        let mut stream = StreamOwned::new(ServerConnection::new(config)?, stream);
        let lines = BufReader::new(&mut stream).lines().map_while(Result::ok);
        let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
        let path = head.first().and_then(|line| line.split(' ').nth(1));
        let (client, page) = path
            .and_then(|it| it.rsplit_once('/'))
            .context("no request")?;
        let page: usize = page.parse()?;
        if client == "/hub" {
            self.hub_checks()[page].push(Instant::now());
        } else {
            self.exporter_checks.fetch_add(1, Ordering::Relaxed);
        }

        if page.is_multiple_of(2) || !self.is_half_hanging.load(Ordering::Relaxed) {
            let head = format!("HTTP/1.1 200 OK\r\nContent-Length: {PAGE_BYTES}\r\n\r\n");
            stream.write_all((head + &"x".repeat(PAGE_BYTES)).as_bytes())?;
        }
        io::copy(&mut stream, &mut io::sink())?;
        Ok(())
    }

    fn hub_checks(&self) -> MutexGuard<'_, Vec<Vec<Instant>>> {
        let checks = self.hub_checks.lock();
        checks.expect("no thread panics while it holds the lock")
    }
}

/// Returns the settings of a server whose chain has an intermediate CA, as on the web. Writes the
/// system's roots and the chain's to `roots`.
fn tls_config(roots: &Path) -> Result<ServerConfig> {
    let root = CertifiedIssuer::self_signed(ca_params("Root"), KeyPair::generate()?)?;
    let issuer = CertifiedIssuer::signed_by(ca_params("Issuer"), KeyPair::generate()?, &root)?;
    let key = KeyPair::generate()?;
    let leaf = CertificateParams::new(["localhost".to_owned()])?.signed_by(&key, &issuer)?;
    let system = std::fs::read_to_string(SYSTEM_ROOTS).context(SYSTEM_ROOTS)?;
    std::fs::write(roots, system + &root.pem())?;

    let chain = vec![leaf.der().clone(), issuer.der().clone()];
    Ok(
        ServerConfig::builder_with_provider(Arc::new(default_provider()))
            .with_safe_default_protocol_versions()?
            .with_no_client_auth()
            .with_single_cert(chain, PrivatePkcs8KeyDer::from(key.serialize_der()).into())?,
    )
}

fn ca_params(name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.distinguished_name.push(DnType::CommonName, name);
    params
}
