//! A chart of the cumulative distribution of a measured value, with one curve per lock client.

use std::path::Path;

use anyhow::anyhow;
use plotters::prelude::*;

use crate::statistics::sorted;

const SIZE_IN_PIXELS: (u32, u32) = (900, 480);
const TITLE_FONT: (&str, i32) = ("sans-serif", 20);
const LABEL_FONT: (&str, i32) = ("sans-serif", 14);

/// The colours of the clients, in the order of their curves.
pub(super) const COLOURS: [RGBColor; 6] = [
    RGBColor(31, 96, 168),
    RGBColor(46, 139, 87),
    RGBColor(190, 40, 40),
    RGBColor(230, 145, 20),
    RGBColor(120, 80, 160),
    RGBColor(90, 90, 90),
];

/// The cumulative distribution of one client's values.
pub(crate) struct Curve {
    name: String,
    values: Vec<f64>,
}

impl Curve {
    pub(crate) fn of(name: &str, values: &[f64]) -> Self {
        Self { name: name.into(), values: sorted(values) }
    }

    /// The corners of the step curve as `(x, fraction of the values up to x)`, for `x` from `begin` to `end`.
    fn steps(&self, begin: f64, end: f64) -> Vec<(f64, f64)> {
        let share = |count: usize| count as f64 / self.values.len() as f64;

        let mut steps = vec![(begin, 0.0)];
        for (index, value) in self.values.iter().enumerate() {
            steps.extend([(*value, share(index)), (*value, share(index + 1))]);
        }
        steps.push((end, 1.0));
        steps
    }
}

/// Draws the curves into an SVG file. Writes no file if there are no curves.
pub(crate) fn draw(path: &Path, title: &str, unit: &str, curves: &[Curve]) -> anyhow::Result<()> {
    if curves.is_empty() {
        return Ok(());
    }
    draw_chart(path, title, unit, curves).map_err(|error| anyhow!("{}: {error}", path.display()))
}

fn draw_chart(path: &Path, title: &str, unit: &str, curves: &[Curve]) -> Result<(), Box<dyn std::error::Error>> {
    let root = SVGBackend::new(path, SIZE_IN_PIXELS).into_drawing_area();
    root.fill(&WHITE)?;

    let values = || curves.iter().flat_map(|curve| curve.values.iter().copied());
    let begin = values().fold(0.0, f64::min);
    // The axis extends beyond the largest value, so that the legend covers no curve.
    let end = values().fold(0.0, f64::max) * 1.4;
    let mut chart = ChartBuilder::on(&root)
        .caption(title, TITLE_FONT)
        .margin(12)
        .x_label_area_size(44)
        .y_label_area_size(56)
        .build_cartesian_2d(begin..end, 0.0..1.05)?;
    chart
        .configure_mesh()
        .x_desc(unit)
        .y_desc("cumulative share")
        .label_style(LABEL_FONT)
        .axis_desc_style(LABEL_FONT)
        .light_line_style(WHITE)
        .draw()?;

    for (curve, colour) in curves.iter().zip(COLOURS.iter().cycle()) {
        let line = colour.stroke_width(2);
        chart
            .draw_series(LineSeries::new(curve.steps(begin, end), line))?
            .label(&curve.name)
            .legend(move |(x, y)| PathElement::new([(x, y), (x + 20, y)], line));
    }

    chart
        .configure_series_labels()
        .position(SeriesLabelPosition::LowerRight)
        .label_font(LABEL_FONT)
        .background_style(WHITE)
        .border_style(BLACK)
        .draw()?;
    root.present()?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn curve_is_cumulative_distribution() {
        let steps = Curve::of("a", &[3.0, 1.0]).steps(0.0, 4.0);
        assert_eq!(steps, [(0.0, 0.0), (1.0, 0.0), (1.0, 0.5), (3.0, 0.5), (3.0, 1.0), (4.0, 1.0)]);
    }

    #[test]
    fn chart_labels_every_client() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("chart.svg");
        let curves = [Curve::of("first client", &[1.0]), Curve::of("second client", &[-0.5, 2.0])];

        draw(&path, "title", "seconds", &curves).unwrap();

        let svg = std::fs::read_to_string(&path).unwrap();
        for label in ["title", "seconds", "first client", "second client"] {
            assert!(svg.contains(label), "the chart lacks {label:?}");
        }
    }
}
