//! Consumers: assignment, polling, seeking and errors.

mod async_api;
mod callbacks;
mod catch_up;
mod contract;
mod delivery_guarantees;
mod errors;
mod fetch_wait;
mod lookups;
mod metrics;
mod mock;
mod pause;
mod poll;
mod recreated_topic;
mod seek;
mod wakeup;
