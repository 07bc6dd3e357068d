//! Measures how the costs of a real `hubbubd` grow with the stored messages and channels.
//!
//! ```text
//! cargo bench -p hubbub-benches --bench growth -- [OPTIONS]
//! ```
//!
//! Run it on an idle machine. `docs/internals/growth.md` describes the measurements.

mod cpu;
mod measure;
mod metric;
mod observer;
mod plot;
mod results;
mod seed;

use anyhow::{Context, Result};
use clap::{Parser, value_parser};
use hubbub_tests::environment::postgres;
use hubbub_tests::{Backend, wait};
use results::{Point, Results, Series, Store, Sweep};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Instant;

/// The number of channels in the sweep over messages. With ten million messages, each channel
/// reaches the default of `--history-messages`.
const FIXED_CHANNELS: usize = 1_000;

/// Measure how costs grow with the database. Fails if one grows faster than it may.
#[derive(Parser)]
#[command(
    name = "growth",
    bin_name = "cargo bench -p hubbub-benches --bench growth --"
)]
struct Options {
    /// Measure only this store.
    #[arg(long)]
    store: Option<Store>,
    /// Run only this sweep.
    #[arg(long)]
    sweep: Option<Sweep>,
    /// The sweep over messages measures the powers of ten from 10,000 to this number.
    #[arg(long, default_value_t = 10_000_000, value_parser = value_parser!(u32).range(10_000..=10_000_000))]
    max_messages: u32,
    /// The sweep over channels measures the powers of ten from 100 to this number.
    #[arg(long, default_value_t = 1_000_000, value_parser = value_parser!(u32).range(100..=1_000_000))]
    max_channels: u32,
    /// Write the results as JSON, after each size.
    #[arg(long, value_name = "PATH")]
    json: Option<PathBuf>,
    /// Plot the results.
    #[arg(long, value_name = "PATH")]
    svg: Option<PathBuf>,
    /// Replace the tables in a Markdown file, such as docs/internals/growth.md.
    #[arg(long, value_name = "PATH")]
    markdown: Option<PathBuf>,
    /// Read the results of earlier runs instead of measuring. May be repeated.
    #[arg(long, value_name = "PATH")]
    load: Vec<PathBuf>,
    /// Passed by `cargo bench`.
    #[arg(long, hide = true)]
    bench: bool,
}

fn main() -> Result<ExitCode> {
    if !hubbub_benches::is_requested("growth") {
        return Ok(ExitCode::SUCCESS);
    }

    let options = Options::parse();
    wait::allow_long_operations();
    let mut results = Results::load(&options.load)?;
    if options.load.is_empty() {
        for sweep in Sweep::ALL {
            for store in Store::ALL {
                let is_selected = options.sweep.is_none_or(|only| only == sweep)
                    && options.store.is_none_or(|only| only == store);
                if is_selected {
                    run_sweep(sweep, store, &options, &mut results)?;
                }
            }
        }
    }

    println!("\n{}", results.tables());
    if let Some(path) = &options.svg {
        plot::draw(&results, path)?;
    }
    if let Some(path) = &options.markdown {
        results.update_document(path)?;
    }

    let failures = results.failures();
    if failures.is_empty() {
        println!("No cost grew faster than it may.");
        return Ok(ExitCode::SUCCESS);
    }
    println!("Failed:\n  {}", failures.join("\n  "));
    Ok(ExitCode::FAILURE)
}

/// Grows one database through the sizes of a sweep, and measures a new server at each.
fn run_sweep(sweep: Sweep, store: Store, options: &Options, results: &mut Results) -> Result<()> {
    let backend = match store {
        Store::Sqlite => Backend::Sqlite,
        Store::Postgres => Backend::Postgres,
    };
    let storage = backend.storage();
    let server = storage.postgres_url().map(|_| postgres::shared());
    let (smallest, largest) = match sweep {
        Sweep::Messages => (10_000, options.max_messages as usize),
        Sweep::Channels => (100, options.max_channels as usize),
    };

    let mut series = Series::new(sweep, store);
    let sizes = std::iter::successors(Some(smallest), |size| Some(size * 10));
    for size in sizes.take_while(|size| *size <= largest) {
        let started = Instant::now();
        let seeded = match sweep {
            Sweep::Messages => seed::grow(&storage, size, FIXED_CHANNELS, size)?,
            Sweep::Channels => seed::grow(&storage, size, size, 0)?,
        };
        if let Some((server, url)) = server.zip(storage.postgres_url()) {
            // Autovacuum and the checkpointer would otherwise catch up during the measurements.
            server.sql(url, "VACUUM ANALYZE");
            server.sql(url, "CHECKPOINT");
        }

        let seeding = started.elapsed();
        let values = measure::all(&storage, server, &seeded)
            .with_context(|| format!("{store} with {size} {sweep}"))?;
        println!(
            "{store} with {size} {sweep}: seeded in {seeding:.0?}, measured in {:.0?}",
            started.elapsed() - seeding
        );

        series.points.push(Point { size, values });
        results.insert(series.clone());
        if let Some(path) = &options.json {
            results.save(path)?;
        }
    }

    if let Some((server, url)) = server.zip(storage.postgres_url()) {
        // Free the disk space for the next sweep.
        server.sql(url, "DROP SCHEMA hubbub CASCADE");
    }
    Ok(())
}
