//! Measures the overhead of the benchmark itself, as the echo latency of `cat` in a terminal.
//!
//! A baseline sample is taken right after each real one, so both are subject to the same load.

use crate::{COLUMNS, ROWS, TIMEOUT, find_text};
use anyhow::{Context, Result};
use hubbub_tests::Terminal;
use std::time::{Duration, Instant};

pub(crate) struct Baseline {
    cat: Terminal,
    samples: u64,
}

impl Baseline {
    pub(crate) fn start() -> Result<Baseline> {
        let cat = Terminal::builder()
            .program("sh")
            .args(["-c", "stty raw -echo; echo ready; exec cat"]);
        let cat = cat.size(ROWS, COLUMNS).discard_output().start();
        cat.wait_for_within(TIMEOUT, |screen| find_text(screen, "ready"))
            .context("cat did not start")?;
        Ok(Baseline { cat, samples: 0 })
    }

    /// Measures one echo.
    pub(crate) fn sample(&mut self) -> Result<Duration> {
        self.samples += 1;
        // Overwrite the previous sample by clearing the line first.
        let text = format!("\r\x1b[Kkey-{}-", self.samples);
        let marker = &text[4..];
        let started = Instant::now();
        self.cat.type_text(&text);
        self.cat
            .wait_for_within(TIMEOUT, |screen| find_text(screen, marker))
            .context("cat did not echo its input")?;
        Ok(started.elapsed())
    }
}
