//! A long history: reading it, searching it, and paging while others do.

use super::database;
use crate::job::{FLAT, Job, LINEAR, Limit, Scenario, Unit};
use crate::rig::Rig;
use anyhow::{Context, Result, ensure};
use hubbub_benches::report::quantile;
use hubbub_tests::{Client, wait};
use serde_json::json;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

/// The number of messages in the ten channels below `rare`, at any size.
const RARE_MESSAGES: usize = 1_000;
/// Every message has both words, and none has the phrase.
const PHRASE: &str = r#""connection refused""#;

pub(super) fn history(scale: usize) -> Scenario {
    let mut jobs = vec![
        Job::new("The newest 50 of a channel", FLAT)
            .native("history logs.0 50")
            .http("GET /v1/history?channel=logs.0&limit=50")
            .cli("hubbub history logs.0 50")
            .web("/#logs.0"),
        Job::new("Ten backward pages of 50, in one channel", FLAT)
            .cpu("native", |rig| rig.median(|rig| scroll(rig, "logs.0"))),
        Job::new("The same over 20 channels", Limit::TimesRowAbove(4.0))
            .cpu("native", |rig| rig.median(|rig| scroll(rig, "logs.*"))),
        Job::new("The oldest 1,000 of all channels", FLAT).native("history > 1000 after=1d"),
        Job::new("Replay 100 scattered ones of a channel", FLAT)
            .cpu("native", |rig| replay(rig, "rare.0", RARE_MESSAGES / 10)),
        Job::new("Replay 1,000 scattered ones of ten channels", FLAT)
            .cpu("native", |rig| replay(rig, "rare.*", RARE_MESSAGES))
            .http("GET /rare.*/json?poll=1&since=all")
            .cli("hubbub sub 'rare.*' --since 1d --count 1000"),
        Job::new("Export a channel", LINEAR).cli("hubbub history logs.0 --export"),
        Job::new("Search for a common word", FLAT)
            .native("search connection")
            .http("GET /v1/search?text=connection")
            .cli("hubbub search connection"),
        Job::new("Search for a word that none has", FLAT).native("search connection zeppelin"),
        Job::new("Search a quiet channel", FLAT).native("search channel=rare.0 connection"),
        Job::new(
            "One request for a phrase that none has",
            Limit::AtMost(200.0),
        )
        .cpu("native", |rig| {
            rig.median(|rig| {
                search_for_phrase(&mut rig.client);
                Ok(())
            })
        })
        .http("GET /v1/search?text=%22connection+refused%22"),
        Job::new("Count the unread ones", LINEAR)
            .native("conversations")
            .cli("hubbub unread"),
        Job::new("Publish, edit and delete one", FLAT).cpu("native", |rig| rig.median(amend)),
        Job::new("Publish one", FLAT)
            .http("POST /team.0 lunch at {i}")
            .cli("hubbub pub team.0 lunch at {i}"),
        Job::new("From a bad reading to its page", FLAT)
            .row("native", Unit::Elapsed, |rig| page_beside_searches(rig, 0)),
        Job::new("The same beside four searches", Limit::TimesRowAbove(5.0)).row(
            "native",
            Unit::Elapsed,
            |rig| page_beside_searches(rig, 4),
        ),
    ];
    jobs.extend(database::jobs(Limit::Growth(2.0), 50));
    Scenario {
        name: "stored messages",
        usual: 20_000 * scale,
        set_up,
        jobs,
    }
}

/// Puts most messages into 20 durable channels and a quarter into 500 ordinary ones.
fn set_up(rig: &mut Rig) -> Result<()> {
    for channel in ["logs.0", "logs.1", "team.0", "rare.*"] {
        rig.call(&format!("conversation add {channel}"));
    }
    let stride = rig.size / RARE_MESSAGES;
    rig.publish_each(rig.size, |rig, n| {
        let channel = if n.is_multiple_of(stride) {
            format!("rare.{}", n / stride % 10)
        } else if rig.rng.u8(..4) == 0 {
            format!("team.{}", rig.rng.usize(..500))
        } else {
            format!("logs.{}", rig.rng.usize(..20))
        };
        let text = format!(
            "connection {} was refused: {}",
            rig.rng.u16(..),
            rig.prose()
        );
        (channel, text)
    })?;
    // A search reads all messages that are not indexed yet, so leave few of them at any size.
    rig.until_settled(|rig| rig.restart().map(drop))?;
    let missing = rig.observer.missing_for_index()?;
    rig.publish_each(missing, |rig, _| {
        ("logs.19".to_owned(), format!("connection {}", rig.prose()))
    })?;
    // The jobs should read the database, not the cache.
    rig.restart().map(drop)
}

fn scroll(rig: &mut Rig, channel: &str) -> Result<()> {
    let mut before = "now".to_owned();
    for _ in 0..10 {
        let page = rig.call(&format!("history {channel} 50 before={before}"));
        before = page["older"].as_str().context("no older page")?.to_owned();
    }
    Ok(())
}

fn replay(rig: &mut Rig, pattern: &str, expected: usize) -> Result<f64> {
    rig.median(|rig| {
        let mut client = rig.connect();
        client.call(&format!("subscribe {pattern} since=1d")).ok();
        let events = client.drain_events();
        let count = events.iter().filter(|event| event.is_message()).count();
        ensure!(count == expected, "replayed {count} of {expected} messages");
        Ok(())
    })
}

fn amend(rig: &mut Rig) -> Result<()> {
    rig.call("publish logs.19 a tpyo");
    let newest = rig.call("history logs.19 1");
    let id = newest["messages"][0]["id"].as_str().context("no message")?;
    rig.call(&format!("edit logs.19 {id} a typo"));
    rig.call(&format!("redact logs.19 {id}"));
    Ok(())
}

fn search_for_phrase(client: &mut Client) {
    client
        .call_json(json!({"op": "search", "text": PHRASE}))
        .ok();
}

/// Returns the median time until a reading's page arrives, while `searchers` clients search without
/// a pause.
fn page_beside_searches(rig: &mut Rig, searchers: usize) -> Result<f64> {
    let pager = rig.webhooks.url("pager");
    rig.call(&format!("policy set cold channels=freezer.> {pager}"));
    rig.call(r#"monitor add freezer.* expect="< -15""#);

    let is_done = AtomicBool::new(false);
    let deadline = Instant::now() + wait::current_timeout();
    let is_running = || !is_done.load(Ordering::Relaxed) && Instant::now() < deadline;
    let mut delays = thread::scope(|scope| {
        for _ in 0..searchers {
            let mut client = rig.connect();
            scope.spawn(move || {
                while is_running() {
                    search_for_phrase(&mut client);
                }
            });
        }
        let delays: Result<Vec<_>> = (0..9).map(|_| page(rig, deadline)).collect();
        is_done.store(true, Ordering::Relaxed);
        delays
    })?;
    Ok(quantile(&mut delays, 0.5))
}

/// Publishes a bad reading after a pause, and returns the milliseconds until its page arrives.
fn page(rig: &mut Rig, deadline: Instant) -> Result<f64> {
    sleep(Duration::from_millis(40));
    let reading = rig.numbered("publish freezer.{i} -9");
    let started = Instant::now();
    rig.call(&reading);
    while rig.webhooks.take("pager").is_empty() {
        ensure!(Instant::now() < deadline, "no page has arrived");
        sleep(Duration::from_micros(200));
    }
    Ok(started.elapsed().as_secs_f64() * 1e3)
}
