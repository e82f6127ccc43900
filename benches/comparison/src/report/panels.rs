//! Charts side by side with logarithmic axes, on which linear growth is a diagonal.

use std::error::Error;
use std::ops::Range;
use std::path::Path;

use anyhow::anyhow;
use plotters::coord::Shift;
use plotters::prelude::*;

use super::chart::COLOURS;

const SIZE_IN_PIXELS: (u32, u32) = (1_260, 420);
const TITLE_FONT: (&str, i32) = ("sans-serif", 18);
const LABEL_FONT: (&str, i32) = ("sans-serif", 13);

/// One chart in a row of charts, with a line per lock client.
pub(crate) struct Panel<'a> {
    pub(crate) title: &'a str,
    pub(crate) lines: Vec<Line<'a>>,
}

/// The values of one client, as `(x, y)`.
pub(crate) struct Line<'a> {
    pub(crate) name: &'a str,
    pub(crate) points: Vec<(f64, f64)>,
}

impl Line<'_> {
    /// The points that logarithmic axes can show.
    fn visible_points(&self) -> impl Iterator<Item = (f64, f64)> {
        self.points.iter().copied().filter(|(x, y)| *x > 0.0 && *y > 0.0)
    }
}

impl Panel<'_> {
    fn visible_points(&self) -> impl Iterator<Item = (f64, f64)> {
        self.lines.iter().flat_map(Line::visible_points)
    }

    /// The range of one coordinate of all visible points, extended to whole decades.
    fn range(&self, coordinate: fn((f64, f64)) -> f64) -> Range<f64> {
        let least = self.visible_points().map(coordinate).fold(f64::INFINITY, f64::min);
        let most = self.visible_points().map(coordinate).fold(0.0, f64::max);

        let first_exponent = least.log10().floor();
        let last_exponent = most.log10().ceil().max(first_exponent + 1.0);
        10_f64.powf(first_exponent)..10_f64.powf(last_exponent)
    }
}

/// Formats a label as, for example, `0.1` or `10`.
#[allow(clippy::trivially_copy_pass_by_ref, reason = "the signature that plotters expects")]
fn without_exponent(number: &f64) -> String {
    format!("{}", (number * 1e6).round() / 1e6)
}

/// Draws the panels into an SVG file. Writes no file if a panel has no visible points.
pub(crate) fn draw(path: &Path, unit: &str, panels: &[Panel<'_>]) -> anyhow::Result<()> {
    if panels.iter().any(|panel| panel.visible_points().next().is_none()) {
        return Ok(());
    }
    draw_panels(path, unit, panels).map_err(|error| anyhow!("{}: {error}", path.display()))
}

fn draw_panels(path: &Path, unit: &str, panels: &[Panel<'_>]) -> Result<(), Box<dyn Error>> {
    let root = SVGBackend::new(path, SIZE_IN_PIXELS).into_drawing_area();
    root.fill(&WHITE)?;

    let areas = root.split_evenly((1, panels.len()));
    for (area, panel) in areas.iter().zip(panels) {
        draw_panel(area, unit, panel)?;
    }
    root.present()?;
    Ok(())
}

fn draw_panel(area: &DrawingArea<SVGBackend<'_>, Shift>, unit: &str, panel: &Panel<'_>) -> Result<(), Box<dyn Error>> {
    let x_range = panel.range(|(x, _)| x);
    let mut y_range = panel.range(|(_, y)| y);
    // The legend needs one more decade above the lines.
    y_range.end *= 10.0;

    let mut chart = ChartBuilder::on(area)
        .caption(panel.title, TITLE_FONT)
        .margin(10)
        .margin_right(32)
        .x_label_area_size(44)
        .y_label_area_size(56)
        .build_cartesian_2d(x_range.log_scale(), y_range.log_scale())?;
    chart
        .configure_mesh()
        .x_desc(unit)
        .x_label_formatter(&without_exponent)
        .y_label_formatter(&without_exponent)
        .label_style(LABEL_FONT)
        .axis_desc_style(LABEL_FONT)
        .light_line_style(WHITE)
        .draw()?;

    for (line, colour) in panel.lines.iter().zip(COLOURS.iter().cycle()) {
        let style = colour.stroke_width(2);
        chart
            .draw_series(LineSeries::new(line.visible_points(), style).point_size(3))?
            .label(line.name)
            .legend(move |(x, y)| PathElement::new([(x, y), (x + 20, y)], style));
    }

    chart
        .configure_series_labels()
        .position(SeriesLabelPosition::UpperLeft)
        .label_font(LABEL_FONT)
        .background_style(WHITE)
        .border_style(BLACK)
        .draw()?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_axes_span_whole_decades_and_skip_zeros() {
        let line = Line { name: "a", points: vec![(1.0, 0.0), (10.0, 0.3), (100.0, 40.0)] };
        let panel = Panel { title: "title", lines: vec![line] };

        assert_eq!(panel.range(|(x, _)| x), 10.0..100.0);
        assert_eq!(panel.range(|(_, y)| y), 0.1..100.0);
    }

    #[test]
    fn panels_are_labelled_and_not_drawn_without_data() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("panels.svg");

        let invisible = Line { name: "first client", points: vec![(1.0, 0.0)] };
        draw(&path, "locks", &[Panel { title: "memory", lines: vec![invisible] }]).unwrap();
        assert!(!path.exists());

        let lines = vec![
            Line { name: "first client", points: vec![(1.0, 2.0), (10.0, 20.0)] },
            Line { name: "second client", points: vec![(1.0, 3.0)] },
        ];
        draw(&path, "locks", &[Panel { title: "memory", lines }]).unwrap();
        let svg = std::fs::read_to_string(&path).unwrap();
        for label in ["locks", "memory", "first client", "second client"] {
            assert!(svg.contains(label), "the chart lacks {label:?}");
        }
    }
}
