//! The terms in which the scenarios are written: jobs, their interfaces and their limits.

use crate::rig::Rig;
use anyhow::Result;

/// For a job whose work does not depend on the size. It allows for deeper indexes, colder caches
/// and noise.
pub(crate) const FLAT: Limit = Limit::Growth(3.0);
/// For a job whose input or reply is proportional to the size.
pub(crate) const LINEAR: Limit = Limit::Growth(15.0);

/// Fills a new hub with [`Rig::size`] things.
pub(crate) type SetUp = fn(&mut Rig) -> Result<()>;
/// Does a job, and returns its cost.
type Measure = Box<dyn Fn(&mut Rig) -> Result<f64>>;

/// A hub that has many of one thing, and the jobs that could suffer from that.
pub(crate) struct Scenario {
    /// The thing, in the plural.
    pub name: &'static str,
    /// How many of it a usual hub has.
    pub usual: usize,
    pub set_up: SetUp,
    /// They run in this order on one hub. None may rely on an earlier one.
    pub jobs: Vec<Job>,
}

impl Scenario {
    pub(crate) fn name_of(&self, row: &Row) -> String {
        format!("{}: {} ({})", self.name, row.title, row.interface)
    }
}

/// The most that a job may cost at ten times the usual size.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Limit {
    /// A multiple of its cost at the usual size.
    Growth(f64),
    /// A multiple of what the previous row costs on the same hub.
    TimesRowAbove(f64),
    /// A number in the row's unit, at both sizes.
    AtMost(f64),
}

#[derive(Clone, Copy)]
pub(crate) enum Unit {
    /// Milliseconds of CPU time.
    Cpu,
    /// Milliseconds of elapsed time.
    Elapsed,
    /// Kilobytes that the client receives.
    Received,
    /// MiB of resident memory.
    Memory,
}

/// One job through one interface.
pub(crate) struct Row {
    pub title: &'static str,
    pub interface: &'static str,
    pub unit: Unit,
    pub limit: Limit,
    pub measure: Measure,
}

/// Something that people do, with a row for each interface through which they do it.
///
/// In the commands of a row, `{i}` stands for a number that differs in each sample.
pub(crate) struct Job {
    title: &'static str,
    limit: Limit,
    pub rows: Vec<Row>,
}

impl Job {
    pub(crate) fn new(title: &'static str, limit: Limit) -> Job {
        Job {
            title,
            limit,
            rows: Vec::new(),
        }
    }

    /// Adds a row for commands of the native protocol, which are separated by semicolons.
    pub(crate) fn native(self, commands: &'static str) -> Job {
        self.cpu("native", move |rig| {
            rig.median(|rig| {
                for command in rig.numbered(commands).split("; ") {
                    rig.call(command);
                }
                Ok(())
            })
        })
    }

    /// Adds a row for an HTTP request: a method, a path and optionally a body.
    pub(crate) fn http(self, request: &'static str) -> Job {
        self.cpu("HTTP", move |rig| {
            rig.median(|rig| {
                let request = rig.numbered(request);
                rig.http(&request).map(drop)
            })
        })
    }

    /// Adds a row for a line of Bash that runs `hubbub`.
    pub(crate) fn cli(self, line: &'static str) -> Job {
        self.cpu("CLI", move |rig| {
            rig.median(|rig| {
                let line = rig.numbered(line);
                rig.shell(&line)
            })
        })
    }

    /// Adds two rows for a page of the web client: the hub's CPU time, and the bytes received.
    pub(crate) fn web(self, path: &'static str) -> Job {
        self.cpu("web", move |rig| Ok(rig.visit(path)?.cpu_ms)).row(
            "web",
            Unit::Received,
            move |rig| Ok(rig.visit(path)?.kilobytes),
        )
    }

    /// Adds a row for the scenario's set-up.
    pub(crate) fn set_up(self, interface: &'static str) -> Job {
        self.cpu(interface, |rig| Ok(rig.set_up_ms))
    }

    /// Adds a row whose function returns CPU time.
    pub(crate) fn cpu(
        self,
        interface: &'static str,
        measure: impl Fn(&mut Rig) -> Result<f64> + 'static,
    ) -> Job {
        self.row(interface, Unit::Cpu, measure)
    }

    pub(crate) fn row(
        mut self,
        interface: &'static str,
        unit: Unit,
        measure: impl Fn(&mut Rig) -> Result<f64> + 'static,
    ) -> Job {
        self.rows.push(Row {
            title: self.title,
            interface,
            unit,
            limit: self.limit,
            measure: Box::new(measure),
        });
        self
    }
}
