//! The result tables, and thalweg's rank in each.

use std::fmt;

use crate::engines::ENGINES;
use crate::latency;

/// The unit of a measurement.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Unit {
    ThousandsPerSecond,
    Millis,
    Percent,
}

impl fmt::Display for Unit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Unit::ThousandsPerSecond => "thousand/s",
            Unit::Millis => "ms",
            Unit::Percent => "%",
        })
    }
}

/// The result tables, in the order of their first measurements.
#[derive(Default)]
pub(crate) struct Report(Vec<Table>);

struct Table {
    what: String,
    unit: Unit,
    /// Each engine with one measurement for each repetition.
    rows: Vec<(&'static str, Vec<f64>)>,
}

impl Report {
    pub(crate) fn add(&mut self, engine: &'static str, what: String, unit: Unit, figure: f64) {
        let known = self.0.iter().position(|table| table.what == what).unwrap_or_else(|| {
            self.0.push(Table { what, unit, rows: Vec::new() });
            self.0.len() - 1
        });
        let rows = &mut self.0[known].rows;
        match rows.iter_mut().find(|row| row.0 == engine) {
            Some(row) => row.1.push(figure),
            None => rows.push((engine, vec![figure])),
        }
    }
}

/// thalweg's rate as a multiple of another engine's in the same repetition.
pub(crate) struct Comparison<'a> {
    pub(crate) workload: String,
    pub(crate) engine: &'a str,
    /// The median, minimum and maximum.
    pub(crate) ratios: [f64; 3],
}

impl Report {
    /// Compares each configuration of thalweg with each other engine, in every table of rates.
    pub(crate) fn comparisons(&self) -> Vec<Comparison<'_>> {
        let mut comparisons = Vec::new();
        for table in self.0.iter().filter(|table| table.unit == Unit::ThousandsPerSecond) {
            let engines = table.rows.iter().filter(|row| row.0 != ENGINES[0].name);
            let (own, others): (Vec<_>, Vec<_>) = engines.partition(|row| row.0.starts_with("thalweg"));
            for (name, rates) in own {
                comparisons.extend(others.iter().map(|(engine, others)| Comparison {
                    workload: format!("{}{}", table.what, name.trim_start_matches("thalweg")),
                    engine,
                    ratios: spread(rates.iter().zip(others).map(|(own, other)| own / other).collect()),
                }));
            }
        }
        comparisons
    }
}

/// The result of one engine, as median, minimum and maximum.
struct Standing {
    engine: &'static str,
    figures: [f64; 3],
    /// The ratio to the bare loop of the same repetition, where higher is better.
    ratios: [f64; 3],
}

impl Table {
    /// Returns the results of all engines, best first.
    fn standings(&self) -> Vec<Standing> {
        let bare = self.rows.iter().find(|row| row.0 == ENGINES[0].name).map_or(&[][..], |row| &row.1);
        let ratio = |(own, bare): (&f64, &f64)| if self.unit == Unit::Millis { bare / own } else { own / bare };
        let standing = |(engine, figures): &(&'static str, Vec<f64>)| Standing {
            engine,
            figures: spread(figures.clone()),
            ratios: spread(figures.iter().zip(bare).map(ratio).collect()),
        };
        let mut standings: Vec<_> = self.rows.iter().map(standing).collect();
        standings.sort_by(|a, b| b.ratios[0].total_cmp(&a.ratios[0]));
        standings
    }
}

/// Returns the median, minimum and maximum.
fn spread(mut figures: Vec<f64>) -> [f64; 3] {
    figures.sort_by(f64::total_cmp);
    match &figures[..] {
        [] => [f64::NAN; 3],
        [min, .., max] => [(figures[(figures.len() - 1) / 2] + figures[figures.len() / 2]) / 2.0, *min, *max],
        [only] => [*only; 3],
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|table| writeln!(f, "\n{table}"))?;
        self.plot_latencies(f)?;
        self.summary(f)?;
        writeln!(f, "\n{:<64}{:>10}{:>20}", "thalweg to each engine", "ratio", "min .. max")?;
        self.comparisons().iter().try_for_each(|Comparison { workload, engine, ratios }| {
            let [median, min, max] = ratios.map(number);
            writeln!(f, "  {workload:<50}{engine:<12}{median:>10}{:>20}", format!("{min} .. {max}"))
        })
    }
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:<44}{:>10}{:>20}{:>10}{:>20}", self.what, self.unit, "min .. max", "to bare", "min .. max")?;
        for Standing { engine, figures, ratios } in self.standings() {
            write!(f, "\n  {engine:<42}")?;
            for [median, min, max] in [figures.map(number), ratios.map(number)] {
                write!(f, "{median:>10}{:>20}", format!("{min} .. {max}"))?;
            }
        }
        Ok(())
    }
}

/// The plot's axis is logarithmic. It starts at 0.1 ms, and has this many columns for each factor of ten.
const COLUMNS_PER_DECADE: usize = 16;

impl Report {
    /// Draws the median of each latency percentile as a bar. Text can be shown wherever the manual is read.
    fn plot_latencies(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let tables = self.0.iter().filter_map(|table| Some((table.what.strip_prefix(latency::TITLE)?, table)));
        for (index, (percentile, table)) in tables.enumerate() {
            if index == 0 {
                let ticks = ["0.1 ms", "1", "10", "100"].map(|tick| format!("▏{tick:<0$}", COLUMNS_PER_DECADE - 1));
                write!(f, "\n{:20}{}", "", ticks.concat().trim_end())?;
            }
            writeln!(f)?;
            for (index, (engine, figures)) in table.rows.iter().enumerate() {
                let ([millis, ..], label) = (spread(figures.clone()), if index == 0 { percentile } else { "" });
                writeln!(f, "{label:<8}{engine:<12}{} {}", bar(millis), number(millis))?;
            }
        }
        Ok(())
    }

    /// Writes one line for each table that compares thalweg with the best other engine.
    fn summary(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "\n{:<52}{:>10}   the best of the others", "in times the bare loop", "thalweg")?;
        for table in &self.0 {
            let (own, others): (Vec<_>, Vec<_>) =
                table.standings().into_iter().partition(|standing| standing.engine.starts_with("thalweg"));
            let Some(best) = others.into_iter().find(|standing| standing.engine != ENGINES[0].name) else { continue };
            for Standing { engine, ratios, .. } in own {
                let what = format!("{}{}", table.what, engine.trim_start_matches("thalweg"));
                let verdict = if ratios[0] < best.ratios[0] { "BEHIND" } else { "" };
                let [own, its] = [ratios[0], best.ratios[0]].map(number);
                writeln!(f, "  {what:<50}{own:>10}{its:>9}  {:<8}{verdict}", best.engine)?;
            }
        }
        Ok(())
    }
}

/// Returns a bar from 0.1 ms to `millis`, in half columns.
fn bar(millis: f64) -> String {
    let halves = (((millis.log10() + 1.0) * 2.0 * COLUMNS_PER_DECADE as f64).round() as usize).max(1);
    "█".repeat(halves / 2) + &"▌".repeat(halves % 2)
}

/// Formats a number with three significant digits and at most four decimals.
pub(crate) fn number(figure: f64) -> String {
    let decimals = (2 - figure.max(1e-2).log10().floor() as i32).max(0) as usize;
    format!("{figure:.decimals$}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn throughput_ratios_compare_engines_within_the_same_repetition() {
        let mut report = Report::default();
        for (engine, figures) in [("bare loop", [10.0, 1000.0, 40.0]), ("thalweg", [5.0, 100.0, 30.0])] {
            for figure in figures {
                report.add(engine, "append".to_owned(), Unit::ThousandsPerSecond, figure);
            }
        }
        assert_eq!(report.0[0].standings()[1].ratios, [0.5, 0.1, 0.75]);
        assert!(report.to_string().contains("0.500"), "{report}");
    }

    #[test]
    fn comparisons_pair_the_repetitions_and_omit_the_bare_loop() {
        let mut report = Report::default();
        for (engine, figures) in [("bare loop", [1.0; 3]), ("thalweg", [8.0, 2.0, 3.0]), ("redb", [2.0, 4.0, 1.0])] {
            for figure in figures {
                report.add(engine, "append".to_owned(), Unit::ThousandsPerSecond, figure);
            }
        }
        let found: Vec<_> = report.comparisons().iter().map(|it| (it.engine, it.ratios)).collect();
        assert_eq!(found, [("redb", [3.0, 0.5, 4.0])]);
    }

    #[test]
    fn engine_with_shorter_duration_ranks_higher_in_report() {
        let mut report = Report::default();
        for (engine, millis) in [("bare loop", 10.0), ("thalweg", 5.0), ("redb", 2.0)] {
            report.add(engine, "open".to_owned(), Unit::Millis, millis);
        }
        assert_eq!(
            report.0[0].standings().iter().map(|standing| standing.engine).collect::<Vec<_>>(),
            ["redb", "thalweg", "bare loop"]
        );
        assert!(report.to_string().contains("BEHIND"), "{report}");
    }

    #[test]
    fn bars_grow_by_the_same_length_for_each_factor_of_ten() {
        assert_eq!(
            [0.01, 1.0, 10.0].map(|millis| bar(millis).chars().count()),
            [1, COLUMNS_PER_DECADE, 2 * COLUMNS_PER_DECADE]
        );
    }

    #[test]
    fn numbers_are_formatted_with_three_significant_digits() {
        assert_eq!([0.0123, 1.2345, 22.44, 5678.9].map(number), ["0.0123", "1.23", "22.4", "5679"]);
    }
}
