//! The result type of every benchmark: one measurement's samples, and its target.

use crate::report::number;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The name of the series under test. Every other series of a row is a baseline.
pub const QUORATE: &str = "Quorate";

/// A bound that Quorate must meet: a minimum if higher is better, otherwise a maximum.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Goal {
    /// For the ratio to the best baseline.
    Ratio(f64),
    /// For Quorate's own median.
    Value(f64),
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Row {
    pub workload: String,
    /// The measurement's name and unit.
    pub metric: String,
    pub higher_is_better: bool,
    pub targets: Vec<Goal>,
    /// One sample per round, by series.
    pub samples: BTreeMap<String, Vec<f64>>,
}

/// The median and range of some samples.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Spread {
    pub min: f64,
    pub median: f64,
    pub max: f64,
}

impl Spread {
    pub fn of(values: &[f64]) -> Option<Spread> {
        let mut sorted = values.to_vec();
        sorted.sort_by(f64::total_cmp);
        let (min, max) = (*sorted.first()?, *sorted.last()?);
        let median = (sorted[(sorted.len() - 1) / 2] + sorted[sorted.len() / 2]) / 2.0;
        Some(Spread { min, median, max })
    }

    fn text(self) -> String {
        let [min, median, max] = [self.min, self.median, self.max].map(number);
        if min == max {
            median
        } else {
            format!("{median} ({min}–{max})")
        }
    }
}

impl Row {
    pub fn add(&mut self, series: &str, value: f64) -> &mut Row {
        self.samples.entry(series.into()).or_default().push(value);
        self
    }

    pub fn target(&mut self, goal: Goal) -> &mut Row {
        if !self.targets.contains(&goal) {
            self.targets.push(goal);
        }
        self
    }

    pub fn maximize(&mut self) -> &mut Row {
        self.higher_is_better = true;
        self
    }

    pub fn spread(&self, series: &str) -> Option<Spread> {
        Spread::of(self.samples.get(series)?)
    }

    /// The baseline with the best median, among those that ran in every round.
    pub fn baseline(&self) -> Option<(&str, Spread)> {
        let rounds = self.samples.values().map(Vec::len).max()?;
        let sign = if self.higher_is_better { -1.0 } else { 1.0 };
        self.samples
            .iter()
            .filter(|(name, values)| *name != QUORATE && values.len() == rounds)
            .filter_map(|(name, values)| Some((name.as_str(), Spread::of(values)?)))
            .min_by(|a, b| (sign * a.1.median).total_cmp(&(sign * b.1.median)))
    }

    /// Quorate divided by the baseline, round by round, so that drift in machine speed cancels.
    pub fn ratio(&self) -> Option<Spread> {
        let pairs = self
            .samples
            .get(QUORATE)?
            .iter()
            .zip(&self.samples[self.baseline()?.0]);
        let ratios = pairs.map(|(ours, theirs)| (*theirs > 0.0).then(|| ours / theirs));
        Spread::of(&ratios.collect::<Option<Vec<_>>>()?)
    }

    /// Whether all targets are met. A target without a result is missed.
    pub fn is_met(&self) -> bool {
        self.targets.iter().all(|goal| {
            let (result, bound) = match *goal {
                Goal::Ratio(bound) => (self.ratio(), bound),
                Goal::Value(bound) => (self.spread(QUORATE), bound),
            };
            result.is_some_and(|result| match self.higher_is_better {
                true => result.median >= bound,
                false => result.median <= bound,
            })
        })
    }

    fn verdict(&self) -> String {
        let sign = if self.higher_is_better { '≥' } else { '≤' };
        let bounds = self.targets.iter().map(|goal| match *goal {
            Goal::Ratio(bound) => format!("{sign} {}x", number(bound)),
            Goal::Value(bound) => format!("{sign} {}", number(bound)),
        });
        let needs_baseline = |goal: &Goal| matches!(goal, Goal::Ratio(_));
        let reason = match self.baseline() {
            None if self.targets.iter().any(needs_baseline) => "**no baseline**",
            _ => "**missed**",
        };
        let missed = (!self.is_met()).then(|| reason.to_owned());
        bounds.chain(missed).collect::<Vec<_>>().join(", ")
    }
}

/// Formats rows as a Markdown table.
pub fn table(rows: &[Row]) -> String {
    let mut out = String::from("| Workload | Measurement | Baseline | Quorate | Ratio |\n");
    out += "|---|---|--:|--:|--:|\n";
    let mut previous = "";
    for row in rows {
        let is_new = std::mem::replace(&mut previous, &row.workload) != row.workload;
        let cells = [
            is_new.then(|| row.workload.clone()),
            Some(row.metric.clone()),
            row.baseline()
                .map(|(name, spread)| format!("{name}: {}", spread.text())),
            row.spread(QUORATE).map(Spread::text),
            row.ratio().map(Spread::text),
        ];
        out += &format!("| {} |\n", cells.map(Option::unwrap_or_default).join(" | "));
    }
    out
}

pub fn table_with_targets(rows: &[Row]) -> String {
    let cells = ["Target", "---"]
        .map(String::from)
        .into_iter()
        .chain(rows.iter().map(Row::verdict));
    table(rows)
        .lines()
        .zip(cells)
        .map(|(line, cell)| format!("{line} {cell} |\n"))
        .collect()
}

/// One line for each workload, with Quorate's medians and their ratios to the baseline.
pub fn compact_table(rows: &[Row]) -> String {
    let lines: Vec<_> = rows.chunk_by(|a, b| a.workload == b.workload).collect();
    let metrics: Vec<_> = lines
        .iter()
        .take(1)
        .copied()
        .flatten()
        .map(|row| row.metric.as_str())
        .collect();
    let mut out = format!(
        "| Load | {} |\n|---|{}\n",
        metrics.join(" | "),
        "--:|".repeat(metrics.len())
    );
    for line in lines {
        let cell = |metric: &str| {
            let row = line.iter().find(|row| row.metric == metric)?;
            let ratio = row
                .ratio()
                .map(|ratio| format!(" ({}x)", number(ratio.median)));
            Some(number(row.spread(QUORATE)?.median) + &ratio.unwrap_or_default())
        };
        let cells: Vec<_> = metrics
            .iter()
            .map(|metric| cell(metric).unwrap_or_default())
            .collect();
        out += &format!("| {} | {} |\n", line[0].workload, cells.join(" | "));
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn targets_apply_to_the_median_ratio_against_the_best_complete_baseline() {
        let mut row = Row::default();
        row.add("dropped", 1.0).target(Goal::Ratio(0.5));
        for (ours, theirs) in [(50.0, 100.0), (40.0, 200.0), (180.0, 300.0)] {
            row.add(QUORATE, ours).add("low", theirs).add("high", 400.0);
        }
        assert!(row.is_met());
        let cells = "| low: 200 (100–300) | 50 (40–180) | 0.50 (0.20–0.60) | ≤ 0.50x |";
        assert!(table_with_targets(&[row.clone()]).contains(cells));
        assert!(!row.clone().target(Goal::Value(49.0)).is_met());
        assert_eq!(row.maximize().baseline().unwrap().0, "high");
        assert_eq!(row.verdict(), "≥ 0.50x, **missed**");
    }

    #[test]
    fn a_ratio_without_a_baseline_misses_its_target() {
        let mut row = Row::default();
        assert!(!row.add(QUORATE, 0.0).target(Goal::Ratio(2.0)).is_met());
        assert_eq!(row.verdict(), "≤ 2x, **no baseline**");
        assert!(!row.add("freed", 0.0).is_met());
    }
}
