//! Benchmarks search, scrollback and unread counts against a real `hubbubd` with a long history.
//!
//! ```text
//! cargo bench -p hubbub-benches --bench conversations -- [OPTIONS]
//! ```
//!
//! Run it on an idle machine. Most of its time goes into loading and indexing the history.

mod history;

use anyhow::{Context, Result, ensure};
use clap::{Parser, value_parser};
use history::{CHANNELS, History, QUIET_CHANNEL, QUIET_SENDER, READER, channel};
use hubbub_benches::report::{Report, Target, mebibytes, quantile};
use hubbub_shared::message::id::Hlc;
use hubbub_tests::environment::postgres;
use hubbub_tests::{Backend, Client, Encoding, Hub, Storage, wait};
use serde_json::{Map, Value, json};
use std::process::ExitCode;
use std::time::{Duration, Instant};

/// The limit for the slowest of [`SAMPLES`] requests, in milliseconds.
const TARGET: Target = Target::Below(100.0);
const SAMPLES: usize = 15;
/// The size of a page of search results, and of scrollback.
const SEARCH_PAGE: usize = 20;
const HISTORY_PAGE: usize = 100;
/// The server leaves fewer messages than this unindexed.
const INDEX_BATCH: usize = 512;

/// Benchmark search, scrollback and unread counts. Fails if a request takes 100 ms or more.
#[derive(Parser)]
#[command(
    name = "conversations",
    bin_name = "cargo bench -p hubbub-benches --bench conversations --"
)]
struct Options {
    /// Number of stored messages.
    #[arg(long, default_value_t = 2_000_000, value_parser = value_parser!(u32).range(10_000..))]
    messages: u32,
    /// Run everything on PostgreSQL as well as on SQLite.
    #[arg(long)]
    postgres: bool,
    /// Passed by `cargo bench`.
    #[arg(long, hide = true)]
    bench: bool,
}

fn main() -> ExitCode {
    if !hubbub_benches::is_requested("conversations") {
        return ExitCode::SUCCESS;
    }

    let options = Options::parse();
    wait::allow_long_operations();
    let mut report = Report::default();
    let postgres = options.postgres.then_some(Backend::Postgres);
    for backend in [Backend::Sqlite].into_iter().chain(postgres) {
        if let Err(error) = run(backend, options.messages as usize, &mut report) {
            report.fail(&error);
        }
    }
    report.finish()
}

fn run(backend: Backend, messages: usize, report: &mut Report) -> Result<()> {
    report.section(backend, &format!("Indexing {messages} messages"));
    let storage = backend.storage();
    let history = History::load(&mut *storage.open("alpha"), messages)?;
    let hub = storage.hub().try_start().map_err(anyhow::Error::msg)?;
    let started = Instant::now();
    wait_for_index(&storage, history.id(messages - INDEX_BATCH - 1).hlc)?;
    let rate = messages as f64 / started.elapsed().as_secs_f64();
    report.add("rate, at half of the writer's time", rate, "messages/s");
    for (title, prefix) in [
        ("size of the index", "search"),
        ("size of the messages", "message"),
    ] {
        report.add(title, mebibytes(table_bytes(&storage, prefix)?), "MiB");
    }

    if let Some(url) = storage.postgres_url() {
        // A year's messages have arrived within minutes, so autovacuum and the checkpointer would
        // otherwise run during the measurements.
        let server = postgres::shared();
        server.sql(url, "VACUUM ANALYZE");
        server.sql(url, "CHECKPOINT");
    }

    let mut operator = hub.operator();
    operator.call("account add root role=admin").ok();
    let mut reader = add_account(&hub, READER, ">");
    let mut guest = add_account(&hub, "guest", QUIET_CHANNEL);

    report.section(backend, "Search");
    let middle = history.id(messages / 2);
    for (title, mut search, is_found) in [
        ("a very common word", json!({"text": "w0"}), true),
        ("three common words", json!({"text": "w1 w2 passed"}), true),
        ("two uncommon words", json!({"text": "w30 w40"}), true),
        (
            "a common and a rare word",
            json!({"text": "w0 w2000"}),
            true,
        ),
        (
            "a word that was common long ago",
            json!({"text": "legacy"}),
            true,
        ),
        ("no match", json!({"text": "w0 absent"}), false),
        (
            "a quiet channel",
            json!({"text": "w0", "channel": QUIET_CHANNEL}),
            true,
        ),
        (
            "a quiet sender",
            json!({"text": "w0", "from": QUIET_SENDER}),
            true,
        ),
        (
            "half a year ago",
            json!({"text": "w0", "before": middle}),
            true,
        ),
    ] {
        search["op"] = "search".into();
        search["limit"] = SEARCH_PAGE.into();
        let reply = measure(report, title, &mut reader, || search.clone());
        check_search(title, &reply, is_found)?;
    }
    let title = "a caller who may read one quiet channel";
    let search = || json!({"op": "search", "text": "w0", "limit": SEARCH_PAGE});
    check_search(title, &measure(report, title, &mut guest, search), true)?;
    // The worst case, which reads through the whole history.
    let search = || json!({"op": "search", "text": "passed failed"});
    measure(report, "common words that never meet", &mut reader, search);

    report.section(backend, "Scrollback");
    let mut rng = fastrand::Rng::with_seed(2);
    let title = format!("{HISTORY_PAGE} messages at a random depth");
    let reply = measure(report, &title, &mut reader, || {
        let before = history.id(rng.usize(messages / 10..messages));
        let channel = channel(rng.usize(..CHANNELS));
        json!({"op": "history", "channel": channel, "limit": HISTORY_PAGE, "before": before})
    });
    ensure!(count(&reply["messages"]) > 0, "the page is empty");

    report.section(backend, &format!("Unread counts of {CHANNELS} channels"));
    for (title, n) in [
        ("markers at the start", 0),
        ("markers in the middle", messages / 2),
        ("markers near the end", messages - 1_000),
    ] {
        let marker = |index| (channel(index), json!(history.id(n)));
        let markers: Map<_, _> = (0..CHANNELS).map(marker).collect();
        for (channel, read) in &markers {
            let add =
                json!({"op": "conversation", "action": "add", "channel": channel, "read": read});
            reader.call_json(add).ok();
            reader
                .call_json(json!({"op": "read", "channel": channel, "message_id": read}))
                .ok();
        }
        let reply = measure(
            report,
            title,
            &mut reader,
            || json!({"op": "conversations"}),
        );

        let rows = reply["conversations"].as_array().into_iter().flatten();
        let unread: u64 = rows.filter_map(|row| row["unread"].as_u64()).sum();
        let expected = (n + 1..messages).filter(|n| n % 5_000 != 0).count() as u64;
        ensure!(unread == expected, "{unread} unread instead of {expected}");
    }
    Ok(())
}

/// Times the commands that `command` returns, and returns the last reply.
fn measure(
    report: &mut Report,
    title: &str,
    client: &mut Client,
    mut command: impl FnMut() -> Value,
) -> Value {
    let mut samples_ms = Vec::new();
    let mut last = Value::Null;
    for _ in 0..SAMPLES {
        let command = command();
        let started = Instant::now();
        let reply = client.call_json(command);
        samples_ms.push(started.elapsed().as_secs_f64() * 1e3);
        last = reply.json().clone();
    }
    let [median, worst] = [0.5, 1.0].map(|q| quantile(&mut samples_ms, q));
    report.add(&format!("{title}, median"), median, "ms");
    report.check(&format!("{title}, worst"), worst, "ms", TARGET);
    last
}

/// Fails if a search was fast only because it stopped early.
fn check_search(title: &str, reply: &Value, is_found: bool) -> Result<()> {
    let found = count(&reply["messages"]);
    ensure!(is_found == (found > 0), "{title}: {found} matches");
    let is_complete = found == SEARCH_PAGE || reply["next"].is_null();
    ensure!(
        is_complete,
        "{title}: the search stopped after {found} matches"
    );
    Ok(())
}

fn count(list: &Value) -> usize {
    list.as_array().map_or(0, Vec::len)
}

/// Creates an account that may read `pattern`, and returns a connection of it.
fn add_account(hub: &Hub, name: &str, pattern: &str) -> Client {
    let mut operator = hub.operator();
    operator
        .call(&format!("account add {name} can=read={pattern}"))
        .ok();
    let token = operator.call(&format!("token create {name}")).json()["token"].clone();
    let mut client = hub.client(Encoding::Json);
    client
        .call_json(json!({"op": "hello", "token": token}))
        .ok();
    client
}

/// Waits until the messages up to `hlc` are indexed. Fails if the index stops growing.
fn wait_for_index(storage: &Storage, hlc: Hlc) -> Result<()> {
    let mut indexed = 0;
    let mut advanced_at = Instant::now();
    while indexed < hlc.get() {
        std::thread::sleep(Duration::from_millis(500));
        let now = query_number(storage, "SELECT durable_hlc FROM search_progress")?;
        if now > indexed {
            (indexed, advanced_at) = (now, Instant::now());
        }
        ensure!(advanced_at.elapsed().as_secs() < 60, "indexing has stalled");
    }
    Ok(())
}

/// Returns the size of the tables whose names start with `prefix`, including their indexes.
fn table_bytes(storage: &Storage, prefix: &str) -> Result<u64> {
    let select = if storage.postgres_url().is_some() {
        format!(
            "SELECT sum(pg_total_relation_size(oid)) FROM pg_class
            WHERE relkind = 'r' AND relname LIKE '{prefix}%'"
        )
    } else {
        format!(
            "SELECT sum(pgsize) FROM dbstat
            WHERE name IN (SELECT name FROM sqlite_schema WHERE tbl_name LIKE '{prefix}%')"
        )
    };
    query_number(storage, &select)
}

fn query_number(storage: &Storage, select: &str) -> Result<u64> {
    let rows = storage.sql(select);
    Ok(rows.last().context("the query failed")?.parse()?)
}
