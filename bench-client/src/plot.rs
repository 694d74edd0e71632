//! Draws throughput and latency as an SVG file. The upper diagrams show them over time, the lower
//! one shows the latency of each percentile. A sustained load has one diagram for each run instead.

use std::ops::Range;

use hdrhistogram::Histogram;
use plotters::coord::Shift;
use plotters::coord::ranged1d::{AsRangedCoord, ValueFormatter};
use plotters::prelude::*;

use crate::recorder::Point;
use crate::report::number;

const SIZE: (u32, u32) = (960, 960);
const TIMELINE_HEIGHT: u32 = 320;
const TITLE_SIZE: u32 = 20;
const TIMELINE_TITLE_SIZE: u32 = 17;
const LABEL_SIZE: u32 = 13;
/// The approximate space for the labels of an axis, in pixels.
const AXIS_SIZE: u32 = 50;
/// The length of the vertical axis, as a multiple of the highest value. The space above the lines
/// is for the legend.
const LEGEND_ROOM: f64 = 1.3;
/// Colours that colour-blind readers can tell apart (Okabe and Ito).
const COLOURS: [RGBColor; 7] = [
    RGBColor(0, 114, 178),
    RGBColor(213, 94, 0),
    RGBColor(0, 158, 115),
    RGBColor(204, 121, 167),
    RGBColor(230, 159, 0),
    RGBColor(86, 180, 233),
    RGBColor(0, 0, 0),
];

/// The data to draw. Lines with the same name have the same colour in all diagrams.
pub(crate) struct Plot<'a> {
    pub(crate) title: String,
    /// For each run, its name and its results over time. Each run becomes one line of the upper
    /// diagrams.
    pub(crate) runs: Vec<(String, &'a [Point])>,
    /// For each line of the lower diagram, its name and the latencies in nanoseconds.
    pub(crate) latencies: Vec<(String, Histogram<u64>)>,
}

type Line = (String, Vec<(f64, f64)>);
type Area<'a> = DrawingArea<SVGBackend<'a>, Shift>;

/// One of the diagrams in the SVG file.
struct Panel<'a> {
    x: &'a str,
    y: &'a str,
    lines: Vec<Line>,
    /// Two opposite corners of each shaded area.
    snapshots: Vec<[(f64, f64); 2]>,
    show_x: fn(&f64) -> String,
    /// The position of the legend. `None`: no legend, because the diagram has the same lines as the
    /// one above it.
    legend: Option<SeriesLabelPosition>,
}

impl Plot<'_> {
    /// Returns the content of the SVG file.
    ///
    /// # Errors
    /// When the diagram cannot be drawn. The error says why.
    pub(crate) fn to_svg(&self) -> Result<String, String> {
        let mut svg = String::new();
        self.draw(&mut svg).map_err(|error| format!("cannot draw the SVG: {error}"))?;
        Ok(svg)
    }

    fn draw(&self, svg: &mut String) -> Result<(), Box<dyn std::error::Error>> {
        let root = SVGBackend::with_string(svg, SIZE).into_drawing_area();
        root.fill(&WHITE)?;
        let root = root.titled(&self.title, ("sans-serif", TITLE_SIZE))?;
        let [throughput, over_time, percentiles] = &root.split_evenly((3, 1))[..] else { return Ok(()) };
        let of_runs = |value: fn(&Point) -> f64| {
            let line = |points: &[Point]| points.iter().map(|point| (point.at, value(point))).collect();
            self.runs.iter().map(|(name, points)| (name.clone(), line(points))).collect()
        };
        let panel = Panel {
            x: "seconds",
            y: "operations/s",
            lines: of_runs(|point| point.ops_per_second),
            snapshots: Vec::new(),
            show_x: show,
            legend: Some(SeriesLabelPosition::UpperRight),
        };
        let end = highest(&panel.lines, |(x, _)| x);
        panel.draw(throughput, 0.0..end, 0.0..highest(&panel.lines, |(_, y)| y) * LEGEND_ROOM)?;

        let panel = Panel {
            x: "seconds",
            y: "p99 latency, ms",
            lines: of_runs(|point| millis(point.p99_ns)),
            snapshots: Vec::new(),
            show_x: show,
            legend: None,
        };
        panel.draw(over_time, 0.0..end, latency_range(&panel.lines).log_scale())?;

        let lines = self.latencies.iter().map(|(name, latencies)| (name.clone(), by_percentile(latencies)));
        let panel = Panel {
            x: "percentile",
            y: "latency, ms",
            lines: lines.collect(),
            snapshots: Vec::new(),
            show_x: show_percentile,
            legend: Some(SeriesLabelPosition::LowerRight),
        };
        let end = highest(&panel.lines, |(x, _)| x).max(10.0);
        panel.draw(percentiles, (1.0..end).log_scale(), latency_range(&panel.lines).log_scale())?;
        root.present()?;
        Ok(())
    }
}

/// The latency of one run over time.
pub(crate) struct Timeline<'a> {
    pub(crate) name: String,
    pub(crate) points: &'a [Point],
    /// For each node, the seconds in which it wrote snapshots.
    pub(crate) snapshots: Vec<Vec<Range<f64>>>,
}

impl Timeline<'_> {
    fn lines(&self) -> Vec<Line> {
        let line = |name: &str, latency_ns: fn(&Point) -> u64| {
            let points = self.points.iter().filter(|point| point.operations > 0);
            (name.to_owned(), points.map(|point| (point.at, millis(latency_ns(point)))).collect())
        };
        vec![
            line("slowest", |point| point.max_ns),
            line("p99", |point| point.p99_ns),
            line("median", |point| point.p50_ns),
        ]
    }

    /// Each node gets an equal band of the logarithmic axis `y`, the first node at the top.
    fn snapshot_areas(&self, y: &Range<f64>) -> Vec<[(f64, f64); 2]> {
        let band = (y.start / y.end).powf(1.0 / self.snapshots.len() as f64);
        let mut top = y.end;
        let mut areas = Vec::new();
        for of_node in &self.snapshots {
            areas.extend(of_node.iter().map(|time| [(time.start, top), (time.end, top * band)]));
            top *= band;
        }
        areas
    }
}

/// Returns an SVG file with one diagram for each run. All have the same axes.
pub(crate) fn timelines_to_svg(title: &str, runs: &[Timeline<'_>]) -> Result<String, String> {
    let mut svg = String::new();
    draw_timelines(title, runs, &mut svg).map_err(|error| format!("cannot draw the SVG: {error}"))?;
    Ok(svg)
}

fn draw_timelines(
    title: &str,
    runs: &[Timeline<'_>],
    svg: &mut String,
) -> Result<(), Box<dyn std::error::Error>> {
    /// The space to the right of the lines is for the legend.
    const WIDTH_FACTOR: f64 = 1.15;
    let height = TITLE_SIZE + TIMELINE_HEIGHT * u32::try_from(runs.len())?;
    let root = SVGBackend::with_string(svg, (SIZE.0, height)).into_drawing_area();
    root.fill(&WHITE)?;
    let root = root.titled(title, ("sans-serif", TIMELINE_TITLE_SIZE))?;
    let all_lines: Vec<Line> = runs.iter().flat_map(Timeline::lines).collect();
    let end = highest(&all_lines, |(x, _)| x) * WIDTH_FACTOR;
    let y = latency_range(&all_lines);
    for (run, area) in runs.iter().zip(root.split_evenly((runs.len(), 1))) {
        let panel = Panel {
            x: "seconds",
            y: "latency, ms",
            lines: run.lines(),
            snapshots: run.snapshot_areas(&y),
            show_x: show,
            legend: Some(SeriesLabelPosition::UpperRight),
        };
        panel.draw(
            &area.titled(&run.name, ("sans-serif", TIMELINE_TITLE_SIZE))?,
            0.0..end,
            y.clone().log_scale(),
        )?;
    }
    root.present()?;
    Ok(())
}

impl Panel<'_> {
    fn draw<X, Y>(&self, area: &Area<'_>, x: X, y: Y) -> Result<(), Box<dyn std::error::Error>>
    where
        X: AsRangedCoord<Value = f64>,
        Y: AsRangedCoord<Value = f64>,
        X::CoordDescType: ValueFormatter<f64>,
        Y::CoordDescType: ValueFormatter<f64>,
    {
        let mut chart = ChartBuilder::on(area)
            .margin(10)
            .margin_right(30)
            .x_label_area_size(AXIS_SIZE - 10)
            .y_label_area_size(AXIS_SIZE + 20)
            .build_cartesian_2d(x, y)?;
        chart
            .configure_mesh()
            .label_style(("sans-serif", LABEL_SIZE))
            .light_line_style(WHITE)
            .y_labels(6)
            .x_desc(self.x)
            .y_desc(self.y)
            .x_label_formatter(&self.show_x)
            .y_label_formatter(&show)
            .draw()?;
        if !self.snapshots.is_empty() {
            let shade = BLACK.mix(0.2).filled();
            chart
                .draw_series(self.snapshots.iter().map(|corners| Rectangle::new(*corners, shade)))?
                .label("snapshot")
                .legend(move |(x, y)| Rectangle::new([(x, y - 5), (x + 18, y + 5)], shade));
        }
        let mut names: Vec<&str> = Vec::new();
        for (name, points) in &self.lines {
            let known = names.iter().position(|known| known == name);
            let style = COLOURS[known.unwrap_or(names.len()) % COLOURS.len()].stroke_width(2);
            let drawn = chart.draw_series(LineSeries::new(points.iter().copied(), style))?;
            if known.is_none() {
                names.push(name);
                drawn.label(name).legend(move |(x, y)| PathElement::new([(x, y), (x + 18, y)], style));
            }
        }
        let Some(legend) = &self.legend else { return Ok(()) };
        chart
            .configure_series_labels()
            .position(legend.clone())
            .label_font(("sans-serif", LABEL_SIZE))
            .background_style(WHITE.mix(0.8))
            .border_style(BLACK.mix(0.2))
            .draw()?;
        Ok(())
    }
}

/// The highest value of all points. It is at least 0.001, because an axis from 0 to 0 cannot be
/// drawn.
fn highest(lines: &[Line], value: fn((f64, f64)) -> f64) -> f64 {
    let values = lines.iter().flat_map(|(_, points)| points).map(|point| value(*point));
    values.fold(0.001, f64::max)
}

/// Returns the ends of the logarithmic latency axis: the powers of ten below and above all values.
/// Only powers of ten have labels, so both ends of the axis get one.
fn latency_range(lines: &[Line]) -> Range<f64> {
    let values = lines.iter().flat_map(|(_, points)| points).map(|(_, latency)| *latency);
    let highest = highest(lines, |(_, y)| y);
    let lowest = values.filter(|latency| *latency > 0.0).fold(highest, f64::min);
    let (start, end) = (lowest.log10().floor(), highest.log10().ceil());
    10f64.powf(start)..10f64.powf(end.max(start + 1.0))
}

#[allow(clippy::cast_precision_loss, reason = "three digits are shown")]
fn millis(ns: u64) -> f64 {
    ns as f64 / 1e6
}

/// Converts latencies to the points of a line that shows the latency of each percentile. The
/// horizontal axis is logarithmic: 90, 99 and 99.9 % are at 10, 100 and 1000, and so have equal
/// distances.
fn by_percentile(latencies: &Histogram<u64>) -> Vec<(f64, f64)> {
    const STEPS: i32 = 10;
    #[allow(clippy::cast_precision_loss, reason = "there are fewer than 2^52 operations")]
    let count = latencies.len() as f64;
    let steps = (0..).map(|step| 10f64.powf(f64::from(step) / f64::from(STEPS)));
    let within = steps.take_while(|one_in| *one_in <= count);
    within.map(|one_in| (one_in, millis(latencies.value_at_quantile(1.0 - 1.0 / one_in)))).collect()
}

/// Formats a number for an axis, without zeros at the end of its decimals.
fn show(value: &f64) -> String {
    let text = number(*value);
    if text.contains('.') { text.trim_end_matches('0').trim_end_matches('.').to_owned() } else { text }
}

fn show_percentile(one_in: &f64) -> String {
    let digits = one_in.log10().round();
    let decimals = if digits > 2.0 { 1 + usize::from(digits > 3.0) + usize::from(digits > 4.0) } else { 0 };
    format!("{:.decimals$} %", 100.0 - 100.0 / one_in)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_without_operations_can_be_drawn() {
        let points = [Point { at: 1.0, ..Point::default() }];
        let latencies = crate::recorder::Counts::new(1).latencies.remove(0);
        let plot = Plot {
            title: "100 % < all & more".to_owned(),
            runs: vec![("run 1".to_owned(), &points[..]), ("run 2".to_owned(), &[])],
            latencies: vec![("set".to_owned(), latencies)],
        };
        let svg = plot.to_svg().unwrap();
        assert!(svg.contains("100 % &lt; all &amp; more"), "text is escaped");
        assert!(!svg.contains("NaN") && !svg.contains("inf"));
    }
}
