//! The `thalweg stats` subcommand, which prints the metrics of a data directory.

use clap::Args;
use serde_json::{Map, json};

use crate::cli::GlobalOptions;
use crate::directory::report_stored_state;
use crate::failure::Result;
use crate::numbers::MetricsSnapshot;
use crate::output::notice;
use crate::table::Table;

/// Print the directory's metrics under their Prometheus names
///
/// Metrics that only the running application has, such as sync latency, are included while it runs.
#[derive(Args, Debug)]
pub(crate) struct Stats {}

impl Stats {
    pub(crate) fn run(&self, common: &GlobalOptions) -> Result<()> {
        let mut out = common.output();
        let mut table = Table::new(&["NAME", "VALUE", "OF"]).with_numbers(1..2);
        let metrics = MetricsSnapshot::read(common)?;
        match (&metrics.connection_error, metrics.is_from_running_broker) {
            (None, true) => {}
            (Some(_), true) => {
                notice("the application does not answer on its socket; these figures are from its metrics file")
            }
            (Some(error), false) => report_stored_state(&common.dir, error),
            (None, false) => notice("the application is not running; a command has the directory open"),
        }
        for sample in metrics.samples {
            let (labels, value) = (&sample.labels, sample.value);
            if common.json {
                let labels: Map<_, _> = labels.iter().map(|(name, value)| (name.clone(), json!(value))).collect();
                out.json(&json!({"name": sample.name, "labels": labels, "value": value}))?;
                continue;
            }
            let of: Vec<_> = labels.iter().map(|(name, value)| format!("{name} {value}")).collect();
            let value = (value * 1000.0).round() / 1000.0;
            table.add_row([sample.name, value.to_string(), of.join(", ")]);
        }
        out.table(&table)?;
        Ok(out.flush()?)
    }
}
