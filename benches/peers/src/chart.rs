//! An SVG chart of thalweg's rates as multiples of the other engines' rates.

use std::fmt::{self, Write};

use crate::report::{Comparison, number};

const WIDTH: f64 = 860.0;
const LABEL_WIDTH: f64 = 340.0;
const HEADER_HEIGHT: f64 = 64.0;
const LINE_HEIGHT: f64 = 15.0;

/// The axis is logarithmic, and covers these powers of two. Ratios beyond it are drawn at its ends.
const AXIS: [i32; 2] = [-3, 5];

/// Returns the chart: a line for each comparison, with the median as a dot and the range as a bar.
pub(crate) fn draw(comparisons: &[Comparison<'_>], processor: &str) -> Result<String, fmt::Error> {
    let workloads: Vec<_> = comparisons.chunk_by(|a, b| a.workload == b.workload).collect();
    let height = HEADER_HEIGHT + LINE_HEIGHT * (comparisons.len() as f64 + workloads.len() as f64 / 2.0);
    let mut svg = String::new();
    writeln!(
        svg,
        r#"<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {height}" role="img" font-family="sans-serif" font-size="12">"#
    )?;
    let title = "thalweg's rate as a multiple of each other engine's: median and range";
    writeln!(svg, r#"<title>{title}</title><rect width="100%" height="100%" fill="white"/>"#)?;
    writeln!(svg, r#"<text x="8" y="18" font-weight="bold">{title}</text>"#)?;
    writeln!(svg, r#"<text x="8" y="34">{}</text>"#, escape(processor))?;
    for power in AXIS[0]..=AXIS[1] {
        let (ratio, stroke) = (2_f64.powi(power), if power == 0 { "black" } else { "gainsboro" });
        let x = position(ratio);
        writeln!(svg, r#"<path d="M{x:.0} 54V{height}" stroke="{stroke}"/>"#)?;
        writeln!(svg, r#"<text x="{x:.0}" y="50" text-anchor="middle">{ratio}×</text>"#)?;
    }
    let mut y = HEADER_HEIGHT;
    for lines in workloads {
        writeln!(svg, r#"<text x="8" y="{}">{}</text>"#, y + 4.0, escape(&lines[0].workload))?;
        for Comparison { engine, ratios, .. } in lines {
            let [median, min, max] = ratios.map(position);
            let colour = if ratios[0] < 1.0 { "#b4451f" } else { "#1f64b4" };
            writeln!(svg, r#"<path d="M{min:.0} {y}H{max:.0}" stroke="{colour}" stroke-width="2"/>"#)?;
            writeln!(svg, r#"<circle cx="{median:.0}" cy="{y}" r="4" fill="{colour}"/>"#)?;
            writeln!(svg, r#"<text x="{}" y="{}">{} {engine}</text>"#, WIDTH - 120.0, y + 4.0, number(ratios[0]))?;
            y += LINE_HEIGHT;
        }
        y += LINE_HEIGHT / 2.0;
    }
    Ok(svg + "</svg>\n")
}

fn position(ratio: f64) -> f64 {
    let [low, high] = AXIS.map(f64::from);
    LABEL_WIDTH + (ratio.log2().clamp(low, high) - low) / (high - low) * (WIDTH - LABEL_WIDTH - 136.0)
}

fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dot_lies_on_the_tick_of_its_ratio() {
        let comparison = Comparison { workload: "a < b".to_owned(), engine: "redb", ratios: [2.0, 0.001, 4.0] };
        let svg = draw(&[comparison], "processor").unwrap();
        assert!(svg.contains(r#"<text x="532" y="50" text-anchor="middle">2×"#), "{svg}");
        assert!(
            svg.contains(r#"<circle cx="532""#) && svg.contains("M340 64H580") && svg.contains("a &lt; b"),
            "{svg}"
        );
    }
}
