//! Plots the results, with one panel per sweep and measurement.

use crate::metric::Metric;
use crate::results::{Results, Series, Store, Sweep, format_size};
use anyhow::Result;
use plotters::coord::Shift;
use plotters::prelude::*;
use std::collections::BTreeSet;
use std::path::Path;

const COLUMNS: usize = 5;
/// The sizes of a panel and of the heading of a sweep, in pixels.
const PANEL_WIDTH: u32 = 230;
const PANEL_HEIGHT: u32 = 160;
const HEADING_HEIGHT: u32 = 48;
const FONT: &str = "sans-serif";

type Area<'a> = DrawingArea<SVGBackend<'a>, Shift>;

/// Writes the plots to an SVG file.
pub(crate) fn draw(results: &Results, path: &Path) -> Result<()> {
    let metrics: BTreeSet<Metric> = results.series.iter().flat_map(Series::metrics).collect();
    let mut sweeps = Sweep::ALL.to_vec();
    sweeps.retain(|sweep| results.series.iter().any(|series| series.sweep == *sweep));
    let rows = metrics.len().div_ceil(COLUMNS);
    let size = (
        COLUMNS as u32 * PANEL_WIDTH,
        sweeps.len() as u32 * (HEADING_HEIGHT + rows as u32 * PANEL_HEIGHT),
    );
    let root = SVGBackend::new(path, size).into_drawing_area();
    root.fill(&WHITE)?;

    for (area, sweep) in root.split_evenly((sweeps.len(), 1)).iter().zip(sweeps) {
        let all = results.series.iter();
        let series: Vec<&Series> = all.filter(|series| series.sweep == sweep).collect();
        let (heading, grid) = area.split_vertically(HEADING_HEIGHT);
        draw_heading(&heading, sweep, &series)?;
        for (panel, metric) in grid.split_evenly((rows, COLUMNS)).iter().zip(&metrics) {
            draw_panel(panel, *metric, &series)?;
        }
    }
    Ok(root.present()?)
}

/// Draws the title of a sweep, and the legend.
fn draw_heading(area: &Area<'_>, sweep: Sweep, series: &[&Series]) -> Result<()> {
    let title = format!("By the number of stored {sweep}");
    area.draw(&Text::new(title, (12, 16), (FONT, 24)))?;
    for (x, series) in (460..).step_by(130).zip(series) {
        let line = [(x, 24), (x + 24, 24)];
        area.draw(&PathElement::new(line, color(series.store).stroke_width(3)))?;
        area.draw(&Text::new(
            series.store.to_string(),
            (x + 30, 18),
            (FONT, 17),
        ))?;
    }
    Ok(())
}

fn draw_panel(area: &Area<'_>, metric: Metric, series: &[&Series]) -> Result<()> {
    let points = |series: &Series| -> Vec<(f64, f64)> {
        let values = series.values(metric).into_iter();
        values.map(|(size, value)| (size as f64, value)).collect()
    };
    let (sizes, values): (Vec<f64>, Vec<f64>) = series.iter().flat_map(|s| points(s)).unzip();
    if values.is_empty() {
        return Ok(());
    }

    // Whole decades, and at least two of them, so that noise does not look like growth.
    let (left, right) = bounds(&sizes);
    let (lowest, highest) = bounds(&values);
    let bottom = 10_f64.powf(lowest.max(1e-3).log10().floor());
    let top = 10_f64.powf(highest.log10().ceil()).max(bottom * 100.0);

    let caption = format!("{} ({})", metric.title(), metric.unit());
    let mut chart = ChartBuilder::on(area)
        .caption(caption, (FONT, 16))
        .margin(8)
        .x_label_area_size(20)
        .y_label_area_size(50)
        .build_cartesian_2d(
            (left / 1.5..right * 1.5).log_scale(),
            (bottom * 0.99..top * 1.01).log_scale(),
        )?;
    chart
        .configure_mesh()
        .x_labels(6)
        .y_labels(6)
        .max_light_lines(0)
        .bold_line_style(BLACK.mix(0.1))
        .label_style((FONT, 14))
        .x_label_formatter(&|size| format_size(size.round() as usize))
        .y_label_formatter(&|value| ((value * 1e3).round() / 1e3).to_string())
        .draw()?;
    for series in series {
        let style = color(series.store).filled().stroke_width(2);
        chart.draw_series(LineSeries::new(points(series), style).point_size(2))?;
    }
    Ok(())
}

/// Returns the least and the greatest of some positive values.
fn bounds(values: &[f64]) -> (f64, f64) {
    let widen = |(low, high): (f64, f64), value: &f64| (low.min(*value), high.max(*value));
    values.iter().fold((f64::INFINITY, 0.0), widen)
}

/// Returns colors from the Okabe-Ito palette, which color-blind readers can tell apart.
fn color(store: Store) -> RGBColor {
    match store {
        Store::Sqlite => RGBColor(0, 114, 178),
        Store::Postgres => RGBColor(213, 94, 0),
    }
}
