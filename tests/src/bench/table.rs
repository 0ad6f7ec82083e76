//! Figures of several runs: the minimum, median and maximum of each.

use std::fmt;

use crate::load::percentile;

/// Rows in the order of their first figures.
#[derive(Default)]
pub(crate) struct Table {
    rows: Vec<(String, Vec<f64>)>,
}

impl Table {
    /// Adds one run's figure.
    pub(crate) fn add(&mut self, name: impl Into<String>, figure: f64) {
        let name = name.into();
        println!("  {name}: {}", short(figure));
        self.row(name).push(figure);
    }

    /// Adds many figures of one kind, and their 99th percentile in a row of its own.
    pub(crate) fn add_all(&mut self, name: &str, mut figures: Vec<f64>) {
        figures.sort_unstable_by(f64::total_cmp);
        let Some(p99) = percentile(&figures, 990) else { return };
        println!("  {name}: {} figures", figures.len());
        self.row(name.to_owned()).append(&mut figures);
        self.add(format!("{name}, p99"), p99);
    }

    fn row(&mut self, name: String) -> &mut Vec<f64> {
        let at = self.rows.iter().position(|(row, _)| *row == name);
        let at = at.unwrap_or_else(|| {
            self.rows.push((name, Vec::new()));
            self.rows.len() - 1
        });
        &mut self.rows[at].1
    }
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "| figure | min | median | max |\n|---|---|---|---|")?;
        for (name, figures) in &self.rows {
            let mut figures = figures.clone();
            figures.sort_unstable_by(f64::total_cmp);
            let [least, median, greatest] =
                [0, 500, 1000].map(|per_mille| percentile(&figures, per_mille).map_or("-".into(), short));
            writeln!(f, "| {name} | {least} | {median} | {greatest} |")?;
        }
        Ok(())
    }
}

/// Figure without decimals if it is an integer or at least 100, otherwise with two.
fn short(figure: f64) -> String {
    if figure >= 100.0 || figure.fract() == 0.0 { format!("{figure:.0}") } else { format!("{figure:.2}") }
}
