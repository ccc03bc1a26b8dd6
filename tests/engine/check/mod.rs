//! The offline tools: `verify`, `dump` and `repair`.

mod interrupted_changes;
mod missing_data;
mod power_cuts;
mod repair;
mod verify;
