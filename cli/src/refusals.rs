//! The writes that an application's full store has refused, as the health check and the pages show them.

use serde_json::{Value, json};
use thalweg::Connection;
use thalweg::admin::RefusedWrites;

use crate::numbers::MetricsSnapshot;

/// Asks the application for the details, if its `metrics` show any refused write.
pub(crate) fn refused_writes(
    application: &Connection,
    metrics: &MetricsSnapshot,
) -> thalweg::Result<Option<RefusedWrites>> {
    if metrics.sum("thalweg_store_refused_writes_total").is_none_or(|count| count == 0.0) {
        return Ok(None);
    }
    Ok(application.stats()?.refused_writes)
}

pub(crate) fn refusals_to_json(refused: &RefusedWrites) -> Value {
    json!({
        "count": refused.count,
        "last_at": refused.last_at,
        "store_full": refused.is_store_full,
        "message": refused.to_string(),
    })
}
