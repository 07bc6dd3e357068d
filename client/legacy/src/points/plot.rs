//! Plots the results of the `hubbub legacy points` load test as SVG.
//!
//! For each server, the plot shows the fraction of clients that were served within a given time, on
//! a logarithmic time axis. The SVG is self-contained and supports light and dark color schemes.

use super::report::{LoadReport, ServerResult};
use hubbub_console::units::{format_count, format_latency};
use std::fmt::Write as _;
use std::time::Duration;

const WIDTH: f64 = 720.0;
const HEIGHT: f64 = 400.0;
const MARGIN_LEFT: f64 = 60.0;
const MARGIN_RIGHT: f64 = 25.0;
const MARGIN_TOP: f64 = 70.0;
const MARGIN_BOTTOM: f64 = 50.0;
/// The minimum width in pixels of a step in a plotted line. Narrower steps are merged.
const MIN_STEP_WIDTH: f64 = 0.5;

/// The CSS class of each server's line. Colors are from the colorblind-safe Okabe-Ito palette.
const CLASSES: [&str; 2] = ["server", "blocking"];
const STYLE: &str = "\
.back{fill:#ffffff}text{fill:#222222}.grid{stroke:#dddddd}.line{fill:none;stroke-width:2}\
.server{stroke:#0072b2}.blocking{stroke:#d55e00}\
@media (prefers-color-scheme: dark){.back{fill:#14171a}text{fill:#e6e6e6}.grid{stroke:#3a3f44}\
.server{stroke:#56b4e9}.blocking{stroke:#e69f00}}";

/// The logarithmic time axis.
struct TimeAxis {
    /// The bounds of the axis, as powers of ten in microseconds. For example, 3 means 1 ms.
    low: i32,
    high: i32,
}

impl TimeAxis {
    /// Returns the smallest axis that covers the latencies of all `servers`.
    fn covering(servers: &[ServerResult]) -> TimeAxis {
        let latencies = || {
            servers
                .iter()
                .flat_map(|server| server.result.latencies.cumulative_counts())
                .map(|(latency, _)| to_micros(latency))
        };
        let low = latencies().fold(f64::INFINITY, f64::min);
        let high = latencies().fold(0.0, f64::max);
        if high == 0.0 {
            return TimeAxis { low: 0, high: 1 };
        }
        let low = low.log10().floor() as i32;
        TimeAxis {
            low,
            high: (high.log10().ceil() as i32).max(low + 1),
        }
    }

    /// Returns the x coordinate of a time in microseconds.
    fn x(&self, us: f64) -> f64 {
        let fraction = (us.log10() - f64::from(self.low)) / f64::from(self.high - self.low);
        MARGIN_LEFT + fraction.clamp(0.0, 1.0) * (WIDTH - MARGIN_LEFT - MARGIN_RIGHT)
    }
}

fn to_micros(latency: Duration) -> f64 {
    (latency.as_nanos() as f64 / 1e3).max(0.001)
}

/// Returns the y coordinate of a fraction of clients, from 0 to 1.
fn y(fraction: f64) -> f64 {
    HEIGHT - MARGIN_BOTTOM - fraction * (HEIGHT - MARGIN_TOP - MARGIN_BOTTOM)
}

/// Renders the report as an SVG document.
pub(super) fn draw(report: &LoadReport) -> String {
    let axis = TimeAxis::covering(&report.servers);
    let mut out = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"{WIDTH}\" height=\"{HEIGHT}\" \
         viewBox=\"0 0 {WIDTH} {HEIGHT}\" font-family=\"sans-serif\" \
         font-size=\"12\">\n<style>{STYLE}</style>\n<rect class=\"back\" width=\"100%\" \
         height=\"100%\"/>\n<text x=\"{MARGIN_LEFT}\" y=\"22\" font-weight=\"bold\">{} clients, \
         {} at once: fraction served over time</text>\n",
        format_count(report.clients),
        format_count(report.concurrency)
    );
    draw_grid(&axis, &mut out);
    for (n, (server, class)) in report.servers.iter().zip(CLASSES).enumerate() {
        let x = MARGIN_LEFT + n as f64 * (WIDTH - MARGIN_LEFT - MARGIN_RIGHT) / 2.0;
        let _ = writeln!(
            out,
            "<path class=\"line {class}\" d=\"M{x} 44h24\"/>\
             <text x=\"{}\" y=\"48\">{}: {} served</text>",
            x + 30.0,
            escape_xml(&server.name),
            format_count(server.result.served())
        );
        let _ = writeln!(
            out,
            "<path class=\"line {class}\" d=\"{}\"/>",
            cdf_path(server, &axis)
        );
    }
    out.push_str("</svg>\n");
    out
}

fn draw_grid(axis: &TimeAxis, out: &mut String) {
    for percent in [0, 25, 50, 75, 100] {
        let y = y(f64::from(percent) / 100.0);
        let _ = writeln!(
            out,
            "<path class=\"grid\" d=\"M{MARGIN_LEFT} {y:.1}H{}\"/>\
             <text x=\"{}\" y=\"{:.1}\" text-anchor=\"end\">{percent} %</text>",
            WIDTH - MARGIN_RIGHT,
            MARGIN_LEFT - 8.0,
            y + 4.0
        );
    }
    for power in axis.low..=axis.high {
        let us = 10f64.powi(power);
        let x = axis.x(us);
        let _ = writeln!(
            out,
            "<path class=\"grid\" d=\"M{x:.1} {MARGIN_TOP}V{}\"/>\
             <text x=\"{x:.1}\" y=\"{}\" text-anchor=\"middle\">{}</text>",
            HEIGHT - MARGIN_BOTTOM,
            HEIGHT - MARGIN_BOTTOM + 18.0,
            tick_label(us)
        );
    }
    let _ = writeln!(
        out,
        "<text x=\"{}\" y=\"{}\" text-anchor=\"middle\">time from connect to end of \
         response</text>",
        (MARGIN_LEFT + WIDTH - MARGIN_RIGHT) / 2.0,
        HEIGHT - 10.0
    );
}

/// Returns the SVG path data of a server's cumulative distribution, as a step function.
fn cdf_path(server: &ServerResult, axis: &TimeAxis) -> String {
    let mut path = format!("M{MARGIN_LEFT} {:.1}", y(0.0));
    let mut last_x = MARGIN_LEFT;
    let mut last_fraction = 0.0;
    let steps = server.result.latencies.cumulative_counts().peekable();
    let total_served = server.result.served();
    for (latency, served) in steps {
        let x = axis.x(to_micros(latency));
        let fraction = served as f64 / server.result.clients.max(1) as f64;
        if x - last_x >= MIN_STEP_WIDTH || served == total_served {
            let _ = write!(path, "H{x:.1}V{:.1}", y(fraction));
            last_x = x;
        }
        last_fraction = fraction;
    }
    // Extend the line to the right edge. It stays below 100% if some clients were never served.
    let _ = write!(path, "V{:.1}H{}", y(last_fraction), WIDTH - MARGIN_RIGHT);
    path
}

fn tick_label(us: f64) -> String {
    match us {
        us if us < 1.0 => format!("{us} µs"),
        us if us < 1e6 => format_latency(Duration::from_micros(us as u64)).replace(".0 ", " "),
        us => format!("{} s", us / 1e6),
    }
}

fn escape_xml(text: &str) -> String {
    text.replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
}

#[cfg(test)]
mod tests {
    use super::super::report::tests::example;
    use super::*;
    use hubbub_console::latency::Latencies;

    #[test]
    fn each_line_ends_at_served_fraction() {
        let svg = draw(&example());
        assert!(svg.starts_with("<svg ") && svg.ends_with("</svg>\n"));
        assert!(svg.contains("1,000 clients, 500 at once"));
        assert!(svg.contains(">the server at 127.0.0.1:5000: 1,000 served<"));
        assert!(svg.contains(">blocking, backlog 128: 995 served<"));
        for mark in [">10 µs<", ">1 ms<", ">1 s<", ">100 %<"] {
            assert!(svg.contains(mark), "{mark} in {svg}");
        }
        let ends: Vec<&str> = svg
            .lines()
            .filter(|line| line.contains(&format!("H{}\"", WIDTH - MARGIN_RIGHT)))
            .collect();
        let end_of = |class: &str| {
            ends.iter()
                .find(|line| line.contains(class))
                .copied()
                .unwrap_or("")
        };
        assert!(
            end_of("line server").contains(&format!("V{:.1}H", y(1.0))),
            "{ends:?}"
        );
        assert!(
            end_of("line blocking").contains(&format!("V{:.1}H", y(0.995))),
            "{ends:?}"
        );
        assert!(svg.contains("prefers-color-scheme: dark") && svg.len() < 64 << 10);
    }

    #[test]
    fn plot_handles_zero_served_clients() {
        let mut report = example();
        for server in &mut report.servers {
            server.result.latencies = Latencies::default();
        }
        assert!(draw(&report).contains(": 0 served"));
    }

    #[test]
    fn tick_labels_are_compact() {
        assert_eq!(
            [10.0, 1e3, 1e5, 1e6, 1e7].map(tick_label),
            ["10 µs", "1 ms", "100 ms", "1 s", "10 s"]
        );
    }
}
