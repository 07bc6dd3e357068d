//! Shows how far a long run has got, on a terminal and in the log of a CI job.

use hubbub_console::output::print_notice;
use hubbub_console::progress::StatusLine;
use std::io::{IsTerminal, stderr};

/// The number of steps between two lines in a log.
const LOG_INTERVAL: usize = 100;

pub(super) struct Progress {
    verb: &'static str,
    done: usize,
    total: usize,
    line: StatusLine,
}

impl Progress {
    pub(super) fn new(verb: &'static str, total: usize) -> Progress {
        Progress {
            verb,
            done: 0,
            total,
            line: StatusLine::default(),
        }
    }

    pub(super) fn advance(&mut self) {
        self.done += 1;
        let text = format!("{} {} of {}", self.verb, self.done, self.total);
        if stderr().is_terminal() {
            self.line.show(text);
        } else if self.done.is_multiple_of(LOG_INTERVAL) {
            print_notice(&text);
        }
    }
}
