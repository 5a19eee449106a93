//! Draws a horizontal bar chart as SVG.

use std::fmt::{self, Write};

const WIDTH: f64 = 760.0;
const ROW_HEIGHT: f64 = 24.0;
/// Space for the caption above the bars.
const TOP: f64 = 40.0;
/// The horizontal range of the bars. Labels are on its left, and values on its right.
const BARS: (f64, f64) = (400.0, 700.0);

/// Bars differ in direction too, so the chart is readable without colors.
const STYLE: &str = "text{font:13px system-ui,sans-serif;fill:#1f2328}.page{fill:#fff}\
    .bar{fill:#0969da}.slower{fill:#bc4c00}line{stroke:#59636e}\
    @media(prefers-color-scheme:dark){text{fill:#f0f6fc}.page{fill:#0d1117}\
    .bar{fill:#4493f8}.slower{fill:#db6d28}line{stroke:#9198a1}}";

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Axis {
    /// Logarithmic. Bars start at 1, so half and twice the speed are equally long.
    Ratio,
    /// Linear. Bars start at 0.
    Seconds,
}

/// Formats the value of a bar.
pub fn short(value: f64) -> String {
    format!("{value:.*}", if value < 10.0 { 2 } else { 0 })
}

fn escaped(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;")
}

/// Returns the chart of some labelled, positive values.
pub fn draw(caption: &str, axis: Axis, bars: &[(&str, f64)]) -> Result<String, fmt::Error> {
    let length = |value: f64| if axis == Axis::Ratio { value.log2() } else { value };
    let (low, high) = bars.iter().fold((0.0_f64, 1.0_f64), |(low, high), (_, value)| {
        (low.min(length(*value)), high.max(length(*value)))
    });
    let position = |length: f64| BARS.0 + (length - low) / (high - low) * (BARS.1 - BARS.0);
    let (origin, bottom) = (position(0.0), TOP + ROW_HEIGHT * bars.len() as f64);
    let (caption, height) = (escaped(caption), bottom + 26.0);
    let mut svg = String::new();
    writeln!(
        svg,
        r#"<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}" role="img">"#
    )?;
    writeln!(svg, "<title>{caption}</title>\n<style>{STYLE}</style>")?;
    writeln!(svg, r#"<rect class="page" width="100%" height="100%"/>"#)?;
    writeln!(svg, r#"<text x="12" y="24" style="font-weight:600">{caption}</text>"#)?;
    for (row, (label, value)) in bars.iter().enumerate() {
        let (top, end) = (TOP + ROW_HEIGHT * row as f64 + 4.0, position(length(*value)));
        let (left, right, baseline) = (origin.min(end), origin.max(end), top + 12.0);
        let class = if end < origin { "slower" } else { "bar" };
        let (label, value, width) = (escaped(label), short(*value), right - left);
        writeln!(svg, r#"<text x="12" y="{baseline}">{label}</text>"#)?;
        writeln!(
            svg,
            r#"<rect class="{class}" x="{left:.1}" y="{top}" width="{width:.1}" height="16"/>"#
        )?;
        writeln!(svg, r#"<text x="{:.1}" y="{baseline}">{value}</text>"#, right + 6.0)?;
    }
    let (mark, below) = (if axis == Axis::Ratio { "equal" } else { "0" }, bottom + 16.0);
    writeln!(svg, r#"<line x1="{origin:.1}" x2="{origin:.1}" y1="{TOP}" y2="{bottom}"/>"#)?;
    writeln!(svg, r#"<text x="{origin:.1}" y="{below}" text-anchor="middle">{mark}</text>"#)?;
    Ok(svg + "</svg>\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reciprocal_ratios_have_equal_bars_in_opposite_directions() {
        let svg = draw("a < b", Axis::Ratio, &[("half", 0.5), ("twice", 2.0)]).expect("a chart");
        assert!(svg.contains(r#"class="slower" x="400.0" y="44" width="150.0""#), "{svg}");
        assert!(svg.contains(r#"class="bar" x="550.0" y="68" width="150.0""#), "{svg}");
        assert!(svg.contains("<title>a &lt; b</title>"), "{svg}");
    }
}
