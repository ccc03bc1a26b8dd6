//! The repair that `on.corruption=skip` runs while a broker opens.

use super::directory::{RepairContext, RepairOptions, RepairReport};
use super::partition::PartitionRepair;
use crate::check::locked_directory::LockedDirectory;
use crate::error::{Error, Result};
use crate::log::{LastShutdown, PossibleLoss};
use crate::sync::Arc;
use crate::topic::DirectoryLayout;
use crate::types::TopicPartition;

/// Drops the corrupt batches of `partition`, whose log must not be open. Returns whether it has changed the log.
///
/// A dry run comes first, so that the losses are on record before their evidence is gone.
pub(crate) fn skip_corrupt_batches(
    layout: &DirectoryLayout,
    partition: &TopicPartition,
    exit: LastShutdown,
) -> Result<bool> {
    let directory = LockedDirectory::of_opening_broker(&layout.dir, Arc::clone(&layout.disk), exit)?;
    let dir = directory.path.join(partition.to_string());
    let run = |dry_run| -> Result<RepairReport> {
        let options = RepairOptions::new().drop_damaged(true).accept_loss(true).dry_run(dry_run);
        let mut context = RepairContext::new(&directory, &options);
        PartitionRepair::new(&mut context, partition, &dir).run()?;
        let report = context.into_report();
        report.left.first().map_or(Ok(()), |left| Err(Error::storage(left.what.clone()).at_file(&left.file)))?;
        Ok(report)
    };
    let plan = run(true)?;
    let recorded = PossibleLoss::read_all(&*layout.disk, &layout.dir);
    // A missing file has no known records, so the steps describe that loss.
    let losses: Vec<_> = match &plan.lost[..] {
        [] => plan.steps.iter().map(|step| step.what.clone()).collect(),
        lost => lost.iter().map(ToString::to_string).collect(),
    };
    for loss in losses {
        let what = format!("on.corruption=skip repairs {partition}: {loss}");
        if !recorded.iter().any(|earlier| earlier.what == what) {
            layout.loss_recorder().record(&dir, &what)?;
        }
    }
    layout.disk_space_reserve.retry_releasing_space(|| run(false)).map(|done| !done.steps.is_empty())
}
