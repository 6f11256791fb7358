//! Draws latency and CPU against request rate as SVG, with logarithmic axes.

use crate::report::number;
use crate::results::Results;
use crate::row::Row;
use crate::suite::sweep;
use crate::suite::trial::Metric::{Cpu, P50, P99};

/// The Okabe-Ito palette, which suits color-blind readers.
const COLORS: [&str; 4] = ["#0072b2", "#d55e00", "#009e73", "#cc79a7"];
const PANEL: f64 = 320.0;
const LEFT: f64 = 56.0;
const RIGHT: f64 = 296.0;
const TOP: f64 = 40.0;
const BOTTOM: f64 = 250.0;

/// Returns `None` if the section `sweep` has no results.
pub(crate) fn svg(results: &Results) -> Option<String> {
    let mut out = String::from(r#"<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 960 330" "#);
    out += r#"font-family="sans-serif" font-size="11">"#;
    out += r#"<rect width="960" height="330" fill="white"/>"#;
    let panels = [
        (P50, "Median latency, ms"),
        (P99, "p99 latency, ms"),
        (Cpu, "CPU of three members per put, µs"),
    ];
    for (at, (metric, title)) in panels.into_iter().enumerate() {
        let rows = sweep::default_rates(3).iter().map(|&rate| {
            Some((
                rate,
                results.row("sweep", &sweep::title(3, rate), metric.label())?,
            ))
        });
        let rows: Vec<_> = rows.collect::<Option<_>>()?;
        let (x, panel) = (at as f64 * PANEL, panel(title, &rows)?);
        out += &format!(r#"<g transform="translate({x})">{panel}</g>"#);
    }
    let names = results.row("sweep", "", Cpu.label())?.samples.keys();
    for (at, (name, color)) in names.zip(COLORS.iter().cycle()).enumerate() {
        let x = LEFT + at as f64 * 120.0;
        out += &format!(r#"<circle cx="{x}" cy="311" r="5" fill="{color}"/>"#);
        out += &text(x + 10.0, 315.0, "start", name);
    }
    out += &text(
        2.0 * PANEL + RIGHT,
        315.0,
        "end",
        "Medians and ranges. Log scales; lower is better.",
    );
    Some(out + "</svg>\n")
}

fn panel(title: &str, rows: &[(f64, &Row)]) -> Option<String> {
    let values = rows
        .iter()
        .flat_map(|(_, row)| row.samples.values().flatten().copied());
    let (min, max) = (values.clone().reduce(f64::min)?, values.reduce(f64::max)?);
    let ticks = (-3..9).flat_map(|power| [1.0, 2.0, 5.0].map(|digit| digit * 10f64.powi(power)));
    let low = ticks.clone().rfind(|tick| *tick <= min)?;
    let high = ticks.clone().find(|tick| *tick > max)?;
    let (first, last) = (rows.first()?.0, rows.last()?.0);
    let x = |rate: f64| (LEFT + (RIGHT - LEFT) * (rate / first).log(last / first)).round();
    let y = |value: f64| (BOTTOM - (BOTTOM - TOP) * (value / low).log(high / low)).round();
    let center = (LEFT + RIGHT) / 2.0;
    let mut out = format!(
        r#"<g font-size="14">{}</g>"#,
        text(center, 22.0, "middle", title)
    );
    out += &text(center, BOTTOM + 36.0, "middle", "700 B puts per second");
    for tick in ticks.filter(|tick| (low..=high).contains(tick)) {
        out += &format!(
            r#"<path d="M{LEFT} {}H{RIGHT}" stroke="gainsboro"/>"#,
            y(tick)
        );
        out += &text(LEFT - 8.0, y(tick) + 4.0, "end", &number(tick));
    }
    for (rate, _) in rows {
        let label = rate.to_string().replace("000", "k");
        out += &text(x(*rate), BOTTOM + 18.0, "middle", &label);
    }
    for (name, color) in rows[0].1.samples.keys().zip(COLORS.iter().cycle()) {
        out += &format!(r#"<g stroke="{color}" fill="{color}">"#);
        let mut points = String::new();
        for (rate, row) in rows {
            let (x, spread) = (x(*rate), row.spread(name)?);
            let [min, median, max] = [spread.min, spread.median, spread.max].map(y);
            out += &format!(r#"<path d="M{x} {min}h-4h8h-4V{max}h-4h8" fill="none"/>"#);
            out += &format!(r#"<circle cx="{x}" cy="{median}" r="2.5"/>"#);
            points += &format!("{x},{median} ");
        }
        out += &format!(r#"<polyline points="{points}" fill="none" stroke-width="2"/></g>"#);
    }
    Some(out)
}

fn text(x: f64, y: f64, anchor: &str, content: &str) -> String {
    let content = content.replace('&', "&amp;").replace('<', "&lt;");
    format!("<text x=\"{x}\" y=\"{y}\" text-anchor=\"{anchor}\">{content}</text>\n")
}
