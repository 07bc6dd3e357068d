//! `hubbub monitors`: one row for each monitor, with its state and its uptime.

use super::monitors::describe;
use crate::commands::lists::report_empty;
use crate::commands::messaging::schedules::format_timestamp;
use hubbub_client::delivery::{MonitorInfo, MonitorKind, MonitorState, MonitorsReply};
use hubbub_console::exit::Failure;
use hubbub_console::output::{Output, print_notice};
use hubbub_console::style::Style;
use hubbub_console::table::{Table, key_values, or_dash};
use hubbub_shared::duration::format_seconds;
use hubbub_shared::encoding::text::delivery::format_millis;
use hubbub_shared::encoding::text::pluralize;
use hubbub_shared::protocol::uptime::{BarKind, UptimeBar};
use std::collections::{HashMap, HashSet};
use std::io::IsTerminal;

/// In a terminal, the rows of a list are cut to this many characters.
const MAX_ROW_CHARS: usize = 120;

const UP: &str = "▁";
const SHORT_FAILURE: &str = "▄";
const LONG_FAILURE: &str = "█";
const MAINTENANCE: &str = "░";
const NO_DATA: &str = "·";

/// A monitor, or a device below its pattern.
struct Row<'a> {
    name: String,
    monitor: &'a MonitorInfo,
    /// The first token of the channel. The faults are one group, which has none.
    group: Option<&'a str>,
}

/// Prints the list. The monitor that `pattern` names also gets its options and its runs.
pub(super) fn print(
    list: &MonitorsReply,
    pattern: Option<&str>,
    out: &mut Output,
) -> Result<(), Failure> {
    let is_named = |monitor: &&MonitorInfo| {
        let is_only_match = pattern.is_some() && list.monitors.len() == 1;
        is_only_match || pattern == Some(&monitor.channel) || !monitor.runs.is_empty()
    };
    let named = list.monitors.iter().find(is_named);

    print_rows(&arrange(&list.monitors), named.is_none(), out)?;
    if let Some(monitor) = named {
        print_details(monitor, out)?;
    }
    if list.truncated {
        print_notice("list truncated; use a pattern to narrow it");
    }
    report_empty(list.monitors.is_empty(), "no monitors")
}

fn is_fault(monitor: &MonitorInfo) -> bool {
    monitor.state <= MonitorState::NoData && monitor.maintenance_until.is_none()
}

/// Returns the faults, and then the other monitors by name.
fn arrange(monitors: &[MonitorInfo]) -> Vec<Row<'_>> {
    let (mut faults, mut others): (Vec<_>, Vec<_>) =
        monitors.iter().partition(|monitor| is_fault(monitor));
    sort_faults(&mut faults);
    others.sort_by_cached_key(|monitor| Vec::from_iter(monitor.channel.split('.')));

    let mut rows = Vec::new();
    for monitor in faults.into_iter().chain(others) {
        let first_token = monitor.channel.split('.').next();
        let group = first_token.filter(|_| !is_fault(monitor));
        rows.push(Row {
            name: monitor.channel.clone(),
            monitor,
            group,
        });
        rows.extend(monitor.devices.iter().map(|device| Row {
            name: format!("- {}", device.channel),
            monitor: device,
            group,
        }));
    }
    rows
}

/// Sorts the causes to the top, each followed by what it holds, and the rest worst first.
fn sort_faults(faults: &mut [&MonitorInfo]) {
    let by_channel: HashMap<&str, &MonitorInfo> = faults
        .iter()
        .map(|fault| (fault.channel.as_str(), *fault))
        .collect();
    let causes: HashSet<&str> = faults
        .iter()
        .filter_map(|fault| fault.held_by.as_deref())
        .collect();
    faults.sort_by_cached_key(|fault| {
        // The key is the chain of causes that ends with the fault.
        let mut chain = Vec::new();
        let mut next = Some(*fault);
        while let Some(monitor) = next {
            let channel = monitor.channel.as_str();
            let rank = (!causes.contains(channel), monitor.state, channel);
            if chain.contains(&rank) {
                break;
            }
            chain.insert(0, rank);
            next = (monitor.held_by.as_deref()).and_then(|cause| by_channel.get(cause).copied());
        }
        chain
    });
}

fn print_rows(rows: &[Row<'_>], may_cut: bool, out: &mut Output) -> Result<(), Failure> {
    let Some(first) = rows.first() else {
        return Ok(());
    };
    let span_s = first.monitor.uptime.as_ref().map(|uptime| uptime.span_s);
    let period = format!("LAST {}", or_dash(span_s.map(format_seconds)));
    let table = Table::new(rows)
        .left("CHANNEL", |row| &row.name)
        .left("STATE", |row| row.monitor.state)
        .left(&period, |row| bars(row.monitor, Style::PLAIN))
        .right("UPTIME", |row| or_dash(percent(row.monitor)))
        .left("DETAILS", |row| summary(row.monitor))
        .render(out.style);

    // A script gets nothing but the header and whole rows.
    if !std::io::stdout().is_terminal() {
        return out.text(&table);
    }
    let mut lines = table.lines();
    let mut text = format!("{}\n", lines.next().unwrap_or_default());
    let mut group = first.group;
    for (row, line) in rows.iter().zip(lines) {
        if row.group != group {
            text.push('\n');
        }
        group = row.group;
        let line = if may_cut { cut(line) } else { line.to_owned() };
        text += &paint_row(&line, row.monitor, out.style);
        text.push('\n');
    }
    let legend = format!(
        "{UP} up  {SHORT_FAILURE} short failure  {LONG_FAILURE} long failure  \
         {MAINTENANCE} maintenance  {NO_DATA} no data"
    );
    out.text(&format!("{text}\n{}\n", out.style.dim(&legend)))
}

fn cut(line: &str) -> String {
    if line.chars().count() <= MAX_ROW_CHARS {
        return line.to_owned();
    }
    line.chars().take(MAX_ROW_CHARS - 1).chain(['…']).collect()
}

/// Colors the state and the bars in a rendered row. A table's cells cannot have colors.
fn paint_row(line: &str, monitor: &MonitorInfo, style: Style) -> String {
    let state = format!("  {}", monitor.state);
    let painted_state = match monitor.state {
        _ if !is_fault(monitor) => state.clone(),
        MonitorState::Down => style.error(&state),
        _ => warning(&state, style),
    };
    let line = line.replacen(&state, &painted_state, 1);
    line.replacen(&bars(monitor, Style::PLAIN), &bars(monitor, style), 1)
}

fn warning(text: &str, style: Style) -> String {
    let (start, end) = style.priority(Some(4));
    format!("{start}{text}{end}")
}

fn bars(monitor: &MonitorInfo, style: Style) -> String {
    let Some(uptime) = &monitor.uptime else {
        return "-".to_owned();
    };
    uptime.bars.iter().map(|bar| cell(bar, style)).collect()
}

fn cell(bar: &UptimeBar, style: Style) -> String {
    match bar.kind() {
        BarKind::LongFailure => style.error(LONG_FAILURE),
        BarKind::ShortFailure => warning(SHORT_FAILURE, style),
        BarKind::Maintenance => style.channel(MAINTENANCE),
        BarKind::Up => UP.to_owned(),
        BarKind::NoData => style.dim(NO_DATA),
    }
}

fn percent(monitor: &MonitorInfo) -> Option<String> {
    let percent = monitor.uptime.as_ref()?.percent?;
    Some(format!("{percent:.2}%"))
}

/// Says why a monitor does not page, and what is wrong with it.
fn summary(monitor: &MonitorInfo) -> String {
    let mut parts = Vec::new();
    if let Some(until) = monitor.maintenance_until {
        parts.push(format!("maintenance until {}", format_timestamp(until)));
    }
    if let Some(cause) = &monitor.held_by {
        parts.push(format!("held by {cause}"));
    }
    if let Some(count) = monitor.device_count {
        parts.push(pluralize(count, "device"));
    }
    parts.extend(monitor.problem.clone());
    let lacks_time = monitor.problem.is_none() || monitor.kind == MonitorKind::Ping;
    if is_fault(monitor) && lacks_time && monitor.device_count.is_none() {
        let success = success_name(monitor);
        parts.push(match monitor.last_success_at {
            Some(at) => format!("{success} {}", format_timestamp(at)),
            None => "no success yet".to_owned(),
        });
    }
    parts.join("; ")
}

/// Says what [`MonitorInfo::last_success_at`] is the time of.
fn success_name(monitor: &MonitorInfo) -> &'static str {
    match monitor.kind {
        MonitorKind::Activity => "last reading",
        MonitorKind::Ping | MonitorKind::Probe => "last success",
    }
}

fn print_details(monitor: &MonitorInfo, out: &mut Output) -> Result<(), Failure> {
    let mut lines = describe(monitor);
    let last_success = monitor.last_success_at.map(format_timestamp);
    lines.push((success_name(monitor), last_success));
    out.line("")?;
    out.text(&key_values(&lines, out.style))?;
    if monitor.runs.is_empty() {
        return Ok(());
    }

    let runs = Table::new(&monitor.runs)
        .left("RUN", |run| format_timestamp(run.at))
        .left("STATUS", |run| run.status)
        .right("DURATION", |run| {
            or_dash(run.duration_ms.map(format_millis))
        });
    out.line("")?;
    out.text(&runs.render(out.style))
}
