//! Draws the opening chart of the results page: each row's ratio to the best other server.

use super::verdict::Verdict;
use super::{Report, RowResults, format_ratio};
use anyhow::Result;
use plotters::coord::Shift;
use plotters::coord::combinators::LogCoord;
use plotters::prelude::*;
use plotters::style::text_anchor::{HPos, Pos, VPos};

// The layout, in pixels.
const WIDTH: i32 = 900;
const LINE_HEIGHT: i32 = 17;
const MARGIN: i32 = 16;
const HEADER_HEIGHT: i32 = 88;
const FOOTER_HEIGHT: i32 = 28;
const PLOT_LEFT: i32 = 340;
const PLOT_RIGHT: i32 = 660;

// Blue and orange remain distinct with all common forms of color blindness.
const WIN: RGBColor = RGBColor(9, 105, 218);
const LOSS: RGBColor = RGBColor(204, 76, 2);
const INK: RGBColor = RGBColor(31, 35, 40);
const GRID: RGBColor = RGBColor(222, 226, 230);

/// The limit on the axis, as a power of two in both directions. Ratios beyond it are clamped.
const MAX_EXPONENT: f64 = 5.0;

/// One line of the chart.
enum Line<'a> {
    Heading(&'a str),
    Row(&'a RowResults),
}

/// Returns the chart as SVG. Its background is opaque, so it is readable in dark themes too.
pub(super) fn chart(report: &Report) -> Result<String> {
    let mut lines = Vec::new();
    for suite in report.suites() {
        if suite.iter().any(RowResults::is_ranked) {
            lines.push(Line::Heading(&suite[0].row.suite));
            lines.extend(suite.iter().filter(|row| row.is_ranked()).map(Line::Row));
        }
    }

    let mut svg = String::new();
    let height = HEADER_HEIGHT + lines.len() as i32 * LINE_HEIGHT + FOOTER_HEIGHT;
    let backend = SVGBackend::with_string(&mut svg, (WIDTH as u32, height as u32));
    draw(
        &backend.into_drawing_area(),
        &lines,
        height,
        exponents(report),
    )?;
    Ok(svg)
}

/// Returns the powers of two at both ends of the axis.
fn exponents(report: &Report) -> (i32, i32) {
    let verdicts = report.rows.iter().flat_map(|row| row.verdicts());
    let (low, high) = verdicts
        .map(|verdict| verdict.ratio.log2().clamp(-MAX_EXPONENT, MAX_EXPONENT))
        .fold((-2.0_f64, 2.0_f64), |(low, high), x| {
            (low.min(x), high.max(x))
        });
    (low.floor() as i32, high.ceil() as i32)
}

fn draw(
    area: &DrawingArea<SVGBackend<'_>, Shift>,
    lines: &[Line<'_>],
    height: i32,
    (low, high): (i32, i32),
) -> Result<()> {
    let top = HEADER_HEIGHT;
    let bottom = height - FOOTER_HEIGHT;
    let range = 2_f64.powi(low)..2_f64.powi(high);
    let axis = LogCoord::from(range.clone().log_scale());
    let x = |ratio: f64| {
        axis.map(
            &ratio.clamp(range.start, range.end),
            (PLOT_LEFT, PLOT_RIGHT),
        )
    };
    let write = |text: &str, at, align, font: FontDesc<'static>, color: &RGBColor| {
        let style = font.color(color).pos(Pos::new(align, VPos::Center));
        area.draw_text(text, &style, at)
    };
    let plain = || ("sans-serif", 15).into_font();
    let bold = || plain().style(FontStyle::Bold);

    area.fill(&WHITE)?;
    let title = "How many times better Hubbub is than the best other server";
    write(title, (MARGIN, 20), HPos::Left, bold().resize(20.0), &INK)?;
    let legend = "Each dot is one of Hubbub's protocols. The bar and the label show the weakest.";
    write(legend, (MARGIN, 41), HPos::Left, plain(), &INK)?;
    write(
        "← Hubbub loses",
        (x(1.0) - 8, top - 25),
        HPos::Right,
        bold(),
        &LOSS,
    )?;
    write(
        "Hubbub wins →",
        (x(1.0) + 8, top - 25),
        HPos::Left,
        bold(),
        &WIN,
    )?;

    for exponent in low..=high {
        let x = x(2_f64.powi(exponent));
        let color = if exponent == 0 { INK } else { GRID };
        area.draw(&PathElement::new([(x, top), (x, bottom)], color))?;
        let fraction = if exponent < 0 { "1/" } else { "" };
        let label = format!("{fraction}{}", 1 << exponent.abs());
        for y in [top - 8, bottom + 10] {
            write(&label, (x, y), HPos::Center, plain(), &INK)?;
        }
    }

    let color_of = |verdict: &Verdict<'_>| if verdict.is_loss() { LOSS } else { WIN };
    for (n, line) in (0..).zip(lines) {
        let y = top + n * LINE_HEIGHT + LINE_HEIGHT / 2;
        let results = match line {
            Line::Heading(title) => {
                write(title, (MARGIN, y), HPos::Left, bold(), &INK)?;
                continue;
            }
            Line::Row(results) => results,
        };
        write(
            &results.row.title,
            (2 * MARGIN, y),
            HPos::Left,
            plain(),
            &INK,
        )?;

        let label_at = (PLOT_RIGHT + MARGIN, y);
        if results.failed_hubs().next().is_some() {
            write("Hubbub failed", label_at, HPos::Left, bold(), &LOSS)?;
            continue;
        }
        let verdicts = results.verdicts();
        let Some(worst) = verdicts.first() else {
            write("no result", label_at, HPos::Left, plain(), &INK)?;
            continue;
        };
        let color = color_of(worst);
        let a = x(1.0);
        let b = x(worst.ratio);
        let corners = [(a.min(b), y - 5), (a.max(b), y + 5)];
        area.draw(&Rectangle::new(corners, color.mix(0.45).filled()))?;
        for verdict in &verdicts {
            area.draw(&Circle::new(
                (x(verdict.ratio), y),
                3,
                color_of(verdict).filled(),
            ))?;
        }
        let label = format!("{} × {}", format_ratio(worst.ratio), worst.best.title);
        write(&label, label_at, HPos::Left, plain(), &color)?;
    }
    Ok(area.present()?)
}
