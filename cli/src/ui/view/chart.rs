//! Charts of the last minutes, as inline SVG.

use maud::{Html, html};

use super::text::number;
use crate::units::age_text;

const WIDTH: f64 = 300.0;
const HEIGHT: f64 = 60.0;

/// The shortest time that a chart spans, in seconds.
const SPAN_MIN: f64 = 20.0;

fn span_and_peak(points: &[(f64, f64)]) -> (f64, f64) {
    (
        points.first().map_or(0.0, |(age, _)| *age).max(SPAN_MIN),
        points.iter().map(|(_, value)| *value).fold(0.0, f64::max),
    )
}

fn peak_text(peak: f64) -> String {
    if peak < 10.0 && peak.fract() != 0.0 { format!("{peak:.1}") } else { number(peak.round() as u64) }
}

/// Draws points, each an age in seconds and a value, oldest first. The vertical axis starts at zero.
pub(in crate::ui) fn sparkline(label: &str, points: &[(f64, f64)]) -> Html {
    let (span, peak) = span_and_peak(points);
    let x = |age: f64| WIDTH * (1.0 - age / span);
    let y = |value: f64| (HEIGHT - 1.0) - (HEIGHT - 4.0) * value / peak.max(1.0);
    let line: String = points.iter().map(|(age, value)| format!("{:.1},{:.1} ", x(*age), y(*value))).collect();
    let start = points.first().map_or(WIDTH, |(age, _)| x(*age));
    let description = format!("{label} over the last {}, with a peak of {}", age_text(span), peak_text(peak));
    html! {
        svg.chart viewBox={ "0 0 " (WIDTH) " " (HEIGHT) } preserveAspectRatio="none" role="img" aria-label=(description) {
            path.axis d={ "M0 " (HEIGHT - 1.0) "H" (WIDTH) } {}
            polygon points={ (format!("{start:.1},{HEIGHT} ")) (line) (WIDTH) "," (HEIGHT) } {}
            polyline points=(line) {}
        }
    }
}

/// Draws a large chart with its current value and its scale.
pub(in crate::ui) fn card(label: &str, current: &str, points: &[(f64, f64)]) -> Html {
    let (span, peak) = span_and_peak(points);
    html! {
        section.card.chart-card {
            .chart-head { h2 { (label) } strong { (current) } span.muted.push { "peak " (peak_text(peak)) } }
            (sparkline(label, points))
            .chart-axis.muted { span { (age_text(span)) " ago" } span { "now" } }
        }
    }
}
