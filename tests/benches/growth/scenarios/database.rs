//! The jobs that show whether a hub with a large database is as cheap to run as a new one.

use crate::job::{FLAT, Job, Limit, Unit};
use crate::rig::Rig;
use anyhow::Result;
use hubbub_benches::report::{mebibytes, quantile};
use std::thread::sleep;
use std::time::Duration;

/// One interval of the hub's cleanup, in seconds.
const CLEANUP_INTERVAL_S: usize = 10;
const MESSAGES: usize = 2_000;

/// Returns the jobs. `start` limits the start and the memory, and the published messages go to
/// `channels` new channels in turn.
pub(super) fn jobs(start: Limit, channels: usize) -> [Job; 6] {
    [
        Job::new("Start", start).cpu("none", |rig| {
            let mut costs = [rig.restart()?, rig.restart()?, rig.restart()?];
            Ok(quantile(&mut costs, 0.5))
        }),
        Job::new("Memory after a start", start).row("none", Unit::Memory, |rig| {
            rig.restart()?;
            Ok(mebibytes(rig.hub.process().rss()))
        }),
        Job::new("Ten seconds with two messages each", Limit::Growth(2.0)).cpu("native", trickle),
        Job::new("Publish 2,000 ordinary messages", FLAT)
            .cpu("native", move |rig| publish(rig, &names("burst", channels))),
        Job::new("Publish 2,000 durable messages", FLAT).cpu("native", move |rig| {
            publish(rig, &names("logs.burst", channels))
        }),
        // Otherwise, a publisher could fill the disk in spite of a retention.
        Job::new("Expire them", Limit::TimesRowAbove(1.0)).cpu("none", move |rig| {
            expire(rig, &names("logs.burst", channels))
        }),
    ]
}

fn names(prefix: &str, count: usize) -> Vec<String> {
    (0..count).map(|n| format!("{prefix}.{n}")).collect()
}

/// Publishes an ordinary and a durable message each second, so that no periodic task is skipped.
fn trickle(rig: &mut Rig) -> Result<f64> {
    rig.cost(|rig| {
        for _ in 0..CLEANUP_INTERVAL_S {
            rig.call("publish trickle up");
            rig.call("publish logs.trickle.0 up");
            sleep(Duration::from_secs(1));
        }
        Ok(())
    })
}

fn publish(rig: &mut Rig, channels: &[String]) -> Result<f64> {
    rig.until_settled(|rig| {
        rig.publish_each(MESSAGES, |rig, n| {
            (channels[n % channels.len()].clone(), rig.prose())
        })?;
        rig.observer.wait_until("the messages", |observer| {
            Ok(observer.count(channels)? == MESSAGES)
        })
    })
}

fn expire(rig: &mut Rig, channels: &[String]) -> Result<f64> {
    // All messages then expire at the same moment.
    rig.storage
        .sql("UPDATE channel SET max_age_ms = 1 WHERE name LIKE 'logs.burst.%'");
    rig.until_settled(|rig| {
        // A change of any retention makes the hub run its cleanup at once.
        rig.call("create wakeup keep=1d");
        rig.observer.wait_until("expiry", |observer| {
            Ok(!observer.has_expired()? && observer.count(channels)? == 0)
        })
    })
}
