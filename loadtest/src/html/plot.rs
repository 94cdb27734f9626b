//! Renders line plots as SVG, with bands and markers. This module does no I/O.

use crate::limits::PLOT_POINTS_MAX;
use std::fmt::Write as _;

const WIDTH: f64 = 1_040.0;
const MARGIN_LEFT: f64 = 64.0;
const MARGIN_RIGHT: f64 = 16.0;
const MARGIN_TOP: f64 = 26.0;
const MARGIN_BOTTOM: f64 = 34.0;
/// Approximate number of ticks on an axis.
const TICKS_PER_AXIS: f64 = 6.0;

/// The CSS variables that plots and pages use.
pub(super) const COLOURS: &str = "\
:root{--ink:#1b1f24;--soft:#5b6570;--rule:#d9dee3;--paper:#fff;--wash:#f5f7f9;--good:#14713d;--bad:#b3261e;\
--a:#2458b8;--b:#c2571a;--c:#7a3fa0;--d:#b3261e}";
pub(super) const PLOT_STYLE: &str = "svg{width:100%;height:auto;display:block;font-family:inherit}svg \
    text{font-size:12px;fill:var(--soft)}svg text.title{font-size:14px;font-weight:600;fill:var(--ink)}svg \
    text.end{text-anchor:end}svg text.tick{text-anchor:middle}svg text.tick.end,svg text.limit.end{text-anchor:end}svg \
    text.name{text-anchor:middle;font-size:11px}.band{fill:#eef2f6}.band.odd{fill:#f8fafb}.grid{stroke:#e3e8ec;stroke-width:1}.axis{stroke:#9aa4ad;stroke-width:1}.line{fill:none;stroke-width:1.8;stroke-linejoin:round}.line.a{stroke:var(--a)}.line.b{stroke:var(--b)}.line.c{stroke:var(--c)}.line.d{stroke:var(--d)}.dot{stroke:#fff;stroke-width:1}.dot.a{fill:var(--a)}.dot.b{fill:var(--b)}.dot.c{fill:var(--c)}.dot.d{fill:var(--d)}line.limit{stroke:var(--bad);stroke-dasharray:5 \
    4;stroke-width:1.2}svg text.limit{fill:var(--bad)}.mark line{stroke:#4a525a;stroke-dasharray:2 3}.mark \
    circle{fill:#4a525a}.mark text{fill:#fff;font-size:10px;text-anchor:middle}";

/// A line of the plot.
pub struct Series<'a> {
    pub name: &'a str,
    /// CSS class that sets the colour: `a`, `b`, `c` or `d`.
    pub css_class: &'a str,
    pub points: Vec<(f64, f64)>,
    /// Draws a dot at each point, for series with few points.
    pub has_dots: bool,
    /// Points farther apart than this are not connected, because nothing was measured in between.
    pub max_connected_x_distance: f64,
}

/// A shaded, named range of the horizontal axis.
#[derive(Clone)]
pub struct Band {
    pub from: f64,
    pub to: f64,
    pub name: String,
}

/// A marked position on the horizontal axis.
#[derive(Clone)]
pub struct Marker {
    pub position: f64,
    pub label: String,
}

/// A plot.
pub struct Plot<'a> {
    pub title: &'a str,
    pub x_unit: &'a str,
    pub height: f64,
    pub series: Vec<Series<'a>>,
    pub bands: Vec<Band>,
    pub markers: Vec<Marker>,
    /// Uses a logarithmic vertical axis.
    pub is_logarithmic: bool,
}

struct AxisMapping {
    x_range: (f64, f64),
    y_range: (f64, f64),
    height: f64,
    logarithmic: bool,
}

impl AxisMapping {
    fn x_to_pixels(&self, value: f64) -> f64 {
        MARGIN_LEFT
            + (value - self.x_range.0) / (self.x_range.1 - self.x_range.0).max(f64::MIN_POSITIVE)
                * (WIDTH - MARGIN_LEFT - MARGIN_RIGHT)
    }

    fn y_to_pixels(&self, value: f64) -> f64 {
        let height_fraction = if self.logarithmic {
            (value.max(self.y_range.0).ln() - self.y_range.0.ln())
                / (self.y_range.1.ln() - self.y_range.0.ln()).max(f64::MIN_POSITIVE)
        } else {
            (value - self.y_range.0) / (self.y_range.1 - self.y_range.0).max(f64::MIN_POSITIVE)
        };
        self.height - MARGIN_BOTTOM - height_fraction.clamp(0.0, 1.0) * (self.height - MARGIN_TOP - MARGIN_BOTTOM)
    }
}

impl Plot<'_> {
    /// The plot as SVG for an HTML page, or a sentence if there are no points.
    pub fn to_inline_svg(&self) -> String {
        self.render("", "")
            .unwrap_or_else(|| format!("<p class=\"none\">{}: nothing was measured.</p>", escape(self.title)))
    }

    /// The plot as a self-contained SVG file, or `None` if there are no points.
    pub fn to_svg_document(&self) -> Option<String> {
        let prelude = format!(
            "<style>{COLOURS}{PLOT_STYLE}svg{{font-family:sans-serif}}</style>\n\
             <rect width=\"100%\" height=\"100%\" fill=\"#fff\"/>\n"
        );
        self.render(" xmlns=\"http://www.w3.org/2000/svg\"", &prelude)
    }

    /// Adds `attributes` to the `svg` element, and puts `prelude` before the drawing.
    fn render(&self, attributes: &str, prelude: &str) -> Option<String> {
        if self.series.iter().all(|series| series.points.is_empty()) {
            return None;
        }

        let axis_mapping = self.axis_mapping();
        let mut svg = format!(
            "<svg{attributes} viewBox=\"0 0 {WIDTH} {h}\" role=\"img\" aria-label=\"{title}\">\n{prelude}<text \
             x=\"{MARGIN_LEFT}\" y=\"16\" class=\"title\">{title}</text>\n",
            h = self.height,
            title = escape(self.title)
        );

        self.draw_bands(&mut svg, &axis_mapping);
        self.draw_axes(&mut svg, &axis_mapping);
        for series in &self.series {
            draw_series(&mut svg, &axis_mapping, series);
        }

        self.draw_markers(&mut svg, &axis_mapping);
        self.draw_legend(&mut svg);
        svg.push_str("</svg>\n");
        Some(svg)
    }

    fn axis_mapping(&self) -> AxisMapping {
        let points = || self.series.iter().flat_map(|series| series.points.iter());
        let min_of = |coordinate: fn(&(f64, f64)) -> f64| points().map(coordinate).fold(f64::INFINITY, f64::min);
        let max_of = |coordinate: fn(&(f64, f64)) -> f64| points().map(coordinate).fold(f64::NEG_INFINITY, f64::max);
        let (from, to) = self
            .bands
            .iter()
            .fold((min_of(|p| p.0), max_of(|p| p.0)), |(from, to), band| (from.min(band.from), to.max(band.to)));

        let top = max_of(|p| p.1);
        let y = if self.is_logarithmic {
            let bottom = points().map(|p| p.1).filter(|y| *y > 0.0).fold(f64::INFINITY, f64::min);
            let bottom = if bottom.is_finite() { bottom } else { 1.0 };
            (10_f64.powf(bottom.log10().floor()), 10_f64.powf(top.max(bottom * 10.0).log10().ceil()))
        } else {
            (0.0, (top * 1.08).max(1e-9))
        };

        let x = if to > from { (from, to) } else { (from - 0.5, from + 0.5) };
        AxisMapping { x_range: x, y_range: y, height: self.height, logarithmic: self.is_logarithmic }
    }

    fn draw_bands(&self, svg: &mut String, axis_mapping: &AxisMapping) {
        for (number, band) in self.bands.iter().enumerate() {
            let from = axis_mapping.x_to_pixels(band.from);
            let to = axis_mapping.x_to_pixels(band.to);
            let class = if number % 2 == 0 { "band" } else { "band odd" };
            append(
                svg,
                format_args!(
                    "<rect x=\"{from:.1}\" y=\"{MARGIN_TOP}\" width=\"{:.1}\" height=\"{:.1}\" \
                     class=\"{class}\"><title>{}</title></rect>\n",
                    (to - from).max(0.0),
                    self.height - MARGIN_TOP - MARGIN_BOTTOM,
                    escape(&band.name)
                ),
            );
        }

        // Names are drawn after all bands, so that no band covers them, and only where they fit.
        for band in &self.bands {
            let from = axis_mapping.x_to_pixels(band.from);
            let to = axis_mapping.x_to_pixels(band.to);
            if to - from > 6.2 * band.name.len() as f64 {
                let x = (from + to) / 2.0;
                let name = escape(&band.name);
                append(
                    svg,
                    format_args!("<text x=\"{x:.1}\" y=\"{:.1}\" class=\"name\">{name}</text>\n", MARGIN_TOP + 11.0),
                );
            }
        }
    }

    fn draw_axes(&self, svg: &mut String, axis_mapping: &AxisMapping) {
        for value in ticks(axis_mapping.y_range, self.is_logarithmic) {
            let y = axis_mapping.y_to_pixels(value);
            append(
                svg,
                format_args!(
                    "<line x1=\"{MARGIN_LEFT}\" x2=\"{:.1}\" y1=\"{y:.1}\" y2=\"{y:.1}\" class=\"grid\"/>\n\
                     <text x=\"{:.1}\" y=\"{:.1}\" class=\"tick end\">{}</text>\n",
                    WIDTH - MARGIN_RIGHT,
                    MARGIN_LEFT - 6.0,
                    y + 4.0,
                    format_compact(value)
                ),
            );
        }

        let bottom = self.height - MARGIN_BOTTOM;
        for value in ticks(axis_mapping.x_range, false) {
            let x = axis_mapping.x_to_pixels(value);
            append(
                svg,
                format_args!(
                    "<line x1=\"{x:.1}\" x2=\"{x:.1}\" y1=\"{bottom:.1}\" y2=\"{:.1}\" class=\"axis\"/>\n\
                     <text x=\"{x:.1}\" y=\"{:.1}\" class=\"tick\">{}</text>\n",
                    bottom + 4.0,
                    bottom + 17.0,
                    format_compact(value)
                ),
            );
        }

        append(
            svg,
            format_args!(
                "<line x1=\"{MARGIN_LEFT}\" x2=\"{:.1}\" y1=\"{bottom:.1}\" y2=\"{bottom:.1}\" class=\"axis\"/>\n\
                 <text x=\"{:.1}\" y=\"{:.1}\" class=\"tick end\">{}</text>\n",
                WIDTH - MARGIN_RIGHT,
                WIDTH - MARGIN_RIGHT,
                bottom + 30.0,
                escape(self.x_unit)
            ),
        );
    }

    fn draw_markers(&self, svg: &mut String, axis_mapping: &AxisMapping) {
        let bottom = self.height - MARGIN_BOTTOM;
        for (number, marker) in self.markers.iter().enumerate() {
            let x = axis_mapping.x_to_pixels(marker.position);
            append(
                svg,
                format_args!(
                    "<g class=\"mark\"><line x1=\"{x:.1}\" x2=\"{x:.1}\" y1=\"{:.1}\" y2=\"{bottom:.1}\"/><circle \
                     cx=\"{x:.1}\" cy=\"{:.1}\" r=\"7\"/><text x=\"{x:.1}\" \
                     y=\"{:.1}\">{}</text><title>{}</title></g>\n",
                    MARGIN_TOP + 22.0,
                    MARGIN_TOP + 22.0,
                    MARGIN_TOP + 25.5,
                    number + 1,
                    escape(&marker.label)
                ),
            );
        }
    }

    fn draw_legend(&self, svg: &mut String) {
        let mut x = WIDTH - MARGIN_RIGHT;
        for series in self.series.iter().rev() {
            x -= 7.0 * series.name.len() as f64 + 30.0;
            append(
                svg,
                format_args!(
                    "<line x1=\"{x:.1}\" x2=\"{:.1}\" y1=\"12\" y2=\"12\" class=\"line {}\"/><text x=\"{:.1}\" \
                     y=\"16\" class=\"legend\">{}</text>\n",
                    x + 18.0,
                    series.css_class,
                    x + 23.0,
                    escape(series.name)
                ),
            );
        }
    }
}

fn draw_series(svg: &mut String, axis_mapping: &AxisMapping, series: &Series<'_>) {
    let step = series.points.len().div_ceil(PLOT_POINTS_MAX).max(1);
    let sampled: Vec<(f64, f64)> = series.points.iter().step_by(step).copied().collect();
    let points: Vec<(f64, f64)> =
        sampled.iter().map(|(x, y)| (axis_mapping.x_to_pixels(*x), axis_mapping.y_to_pixels(*y))).collect();
    let mut path = String::new();
    for (number, (x, y)) in points.iter().enumerate() {
        let is_connected =
            number > 0 && sampled[number].0 - sampled[number - 1].0 <= series.max_connected_x_distance * step as f64;
        append(&mut path, format_args!("{}{x:.1} {y:.1}", if is_connected { " L" } else { " M" }));
    }

    append(svg, format_args!("<path d=\"{path}\" class=\"line {}\"/>\n", series.css_class));
    if series.has_dots {
        for (x, y) in &points {
            append(
                svg,
                format_args!("<circle cx=\"{x:.1}\" cy=\"{y:.1}\" r=\"3.2\" class=\"dot {}\"/>\n", series.css_class),
            );
        }
    }
}

/// Returns round numbers within a range at which to draw an axis's tick marks.
fn ticks((from, to): (f64, f64), logarithmic: bool) -> Vec<f64> {
    if logarithmic {
        let low = from.log10().round() as i32;
        let high = to.log10().round() as i32;
        return (low..=high).map(|power| 10_f64.powi(power)).collect();
    }

    let approximate_step = ((to - from) / TICKS_PER_AXIS).max(f64::MIN_POSITIVE);
    let unit = 10_f64.powf(approximate_step.log10().floor());
    let step = [1.0, 2.0, 5.0, 10.0]
        .into_iter()
        .map(|factor| factor * unit)
        .find(|step| *step >= approximate_step)
        .unwrap_or(unit);

    let first = (from / step).ceil() as i64;
    (first..).map(|number| number as f64 * step).take_while(|value| *value <= to + step * 1e-6).collect()
}

/// A short number for an axis label.
fn format_compact(value: f64) -> String {
    match value.abs() {
        magnitude if magnitude >= 1e6 => format!("{}M", format_trimmed(value / 1e6)),
        magnitude if magnitude >= 1e4 => format!("{}k", format_trimmed(value / 1e3)),
        _ => format_trimmed(value),
    }
}

fn format_trimmed(value: f64) -> String {
    let text = format!("{value:.3}");
    let text = text.trim_end_matches('0').trim_end_matches('.');
    if text.is_empty() || text == "-0" { "0".into() } else { text.into() }
}

/// Escapes text for HTML and SVG.
pub fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}

fn append(output: &mut String, arguments: std::fmt::Arguments<'_>) {
    output.write_fmt(arguments).expect("writing to a String cannot fail");
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plot(points: Vec<(f64, f64)>) -> Plot<'static> {
        Plot {
            title: "a < b",
            x_unit: "s",
            height: 200.0,
            series: vec![Series {
                name: "x",
                css_class: "a",
                points,
                has_dots: true,
                max_connected_x_distance: f64::INFINITY,
            }],
            bands: vec![Band { from: 0.0, to: 5.0, name: "hold".into() }],
            markers: vec![Marker { position: 2.0, label: "killed".into() }],
            is_logarithmic: false,
        }
    }

    #[test]
    fn points_are_within_axes_and_text_is_escaped() {
        let svg = plot(vec![(0.0, 0.0), (10.0, 100.0)]).to_inline_svg();
        assert!(svg.contains("a &lt; b") && svg.contains("killed"));
        assert!(svg.contains(&format!("M{MARGIN_LEFT:.1} {:.1}", 200.0 - MARGIN_BOTTOM)), "{svg}");
        assert!(!svg.contains("NaN") && !svg.contains("inf"));
        assert!(plot(Vec::new()).to_inline_svg().contains("nothing was measured"));
        assert!(!plot(vec![(1.0, 0.0)]).to_inline_svg().contains("NaN"), "a single point");
    }

    #[test]
    fn document_includes_its_namespace_and_style() {
        let document = plot(vec![(0.0, 1.0)]).to_svg_document().expect("the plot has a point");

        assert!(document.starts_with("<svg xmlns=\"http://www.w3.org/2000/svg\" "), "{document}");
        assert!(document.contains("--a:#") && document.contains(".line.a{stroke:var(--a)}"), "{document}");
        assert_eq!(plot(Vec::new()).to_svg_document(), None);
    }

    #[test]
    fn axes_have_round_ticks() {
        assert_eq!(ticks((0.0, 60.0), false), [0.0, 10.0, 20.0, 30.0, 40.0, 50.0, 60.0]);
        assert_eq!(ticks((0.1, 100.0), true).len(), 4);
        assert_eq!(
            (format_compact(12_000.0).as_str(), format_compact(0.5).as_str(), format_compact(0.0).as_str()),
            ("12k", "0.5", "0")
        );
    }

    #[test]
    fn line_breaks_at_measurement_gaps() {
        let mut with_gap = plot(vec![(0.0, 1.0), (1.0, 1.0), (5.0, 1.0), (6.0, 1.0)]);
        with_gap.series[0].max_connected_x_distance = 1.5;
        assert_eq!(with_gap.to_inline_svg().matches(" M").count(), 2, "two lines");
    }

    #[test]
    fn long_series_is_downsampled() {
        let points = (0..PLOT_POINTS_MAX * 3).map(|x| (x as f64, 1.0)).collect();
        let mut long_plot = plot(points);
        long_plot.series[0].has_dots = false;
        assert!(long_plot.to_inline_svg().matches(" L").count() <= PLOT_POINTS_MAX);
    }
}
