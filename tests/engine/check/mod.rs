//! The offline tools: `verify`, `dump` and `repair`.

mod interrupted_changes;
mod repair;
mod verify;
