//! Plots of latency against throughput, in SVG. Each point is the median of the turns with one number of
//! clients.

use std::{fmt::Write, fs, path::Path};

use super::{
    etcd::kv::{CLIENTS, LINEARIZABLE, PUT},
    figure::{Row, Samples},
    float,
    loads::load_name,
    options::Column,
    report::Report,
    turn::{P50, P99, THROUGHPUT},
};
use crate::BenchResult;

/// Edges of the area between the axes.
const LEFT: f64 = 70.0;
const RIGHT: f64 = 600.0;
const TOP: f64 = 50.0;
const BOTTOM: f64 = 370.0;

struct Curve {
    name: String,
    color: &'static str,
    dashes: &'static str,
    points: Vec<Point>,
}

struct Point {
    clients: usize,
    rate: f64,
    latency_ms: f64,
}

/// Writes a plot for each operation and column that the report has figures of.
pub(crate) fn write_all(report: &Report, directory: &Path) -> BenchResult {
    for operation in [PUT, LINEARIZABLE] {
        for column in Column::ALL {
            let curves = curves(report, operation, column);
            if curves.iter().all(|curve| !curve.points.is_empty()) {
                let file = format!("{}-{}.svg", operation.replace(' ', "-"), column.name());
                fs::write(directory.join(file), draw(&format!("{operation}, {}", column.name()), &curves)?)?;
            }
        }
    }
    Ok(())
}

fn curves(report: &Report, operation: &str, column: Column) -> Vec<Curve> {
    let of_side = |side: &str, color, samples: fn(&Row) -> Option<Samples>| {
        let median = |clients, figure| {
            let name = format!("{}: {figure}", load_name(operation, clients));
            Some(samples(report.row(&name, column)?)?.median())
        };
        [(P50, "none"), (P99, "6 4")].map(|(percentile, dashes)| {
            let points = CLIENTS.into_iter().filter_map(|clients| {
                Some(Point {
                    clients,
                    rate: median(clients, THROUGHPUT)?,
                    latency_ms: median(clients, percentile)?,
                })
            });
            Curve { name: format!("{side} {percentile}"), color, dashes, points: points.collect() }
        })
    };
    let sides = [of_side("Spine", "#0072b2", Row::spine), of_side("etcd", "#d55e00", Row::of_peer)];
    sides.into_iter().flatten().collect()
}

/// Draws throughput on a linear axis from 0, and latency on a logarithmic one.
fn draw(title: &str, curves: &[Curve]) -> BenchResult<String> {
    let points = || curves.iter().flat_map(|curve| &curve.points);
    let fifth = points().map(|point| point.rate).fold(5.0, f64::max) / 5.0;
    let magnitude = 10_f64.powf(fifth.log10().floor());
    let rate_step = (fifth / magnitude).ceil() * magnitude;
    let exponents = || points().map(|point| point.latency_ms.log10());
    let lowest = exponents().fold(f64::MAX, f64::min).floor();
    let highest = exponents().fold(lowest + 1.0, f64::max).ceil();
    let x = |rate: f64| (LEFT + (RIGHT - LEFT) * rate / (5.0 * rate_step)).round();
    let y = |exponent: f64| (BOTTOM - (BOTTOM - TOP) * (exponent - lowest) / (highest - lowest)).round();

    let mut svg = format!(
        r#"<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 740 430" font-family="sans-serif" font-size="13" text-anchor="middle">
<rect width="740" height="430" fill="white"/>
<text x="335" y="26" font-size="16">{title}</text>
<text x="335" y="415">operations a second (at the points: number of clients)</text>
<text transform="translate(20 210) rotate(-90)">latency, ms</text>
"#
    );
    for rate in (0..=5).map(|step| float(step) * rate_step) {
        let x = x(rate);
        writeln!(svg, r#"<path d="M{x} {TOP}V{BOTTOM}" stroke="gainsboro"/>"#)?;
        writeln!(svg, r#"<text x="{x}" y="{BOTTOM}" dy="20">{rate:.0}</text>"#)?;
    }
    for exponent in (-3..=6).filter(|&exponent| (lowest..=highest).contains(&f64::from(exponent))) {
        let (y, latency) = (y(exponent.into()), 10_f64.powi(exponent));
        writeln!(svg, r#"<path d="M{LEFT} {y}H{RIGHT}" stroke="gainsboro"/>"#)?;
        writeln!(svg, r#"<text x="{LEFT}" y="{y}" dx="-8" dy="4" text-anchor="end">{latency}</text>"#)?;
    }
    for (at, Curve { name, color, dashes, points }) in curves.iter().enumerate() {
        let (legend, mut line) = (TOP + 10.0 + 22.0 * float(at), String::new());
        for point in points {
            let (x, y, clients) = (x(point.rate), y(point.latency_ms.log10()), point.clients);
            write!(line, " {x} {y}")?;
            writeln!(svg, r#"<circle cx="{x}" cy="{y}" r="3" fill="{color}"/>"#)?;
            writeln!(
                svg,
                r#"<text x="{x}" y="{y}" dx="-12" dy="-6" font-size="10" fill="{color}">{clients}</text>"#
            )?;
        }
        writeln!(
            svg,
            r#"<path d="M615 {legend}h30 M{line}" fill="none" stroke="{color}" stroke-width="2" stroke-dasharray="{dashes}"/>
<text x="652" y="{legend}" dy="4" text-anchor="start">{name}</text>"#
        )?;
    }
    Ok(svg + "</svg>\n")
}
