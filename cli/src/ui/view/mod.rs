//! The parts that pages are made of.

pub(super) mod chart;
pub(super) mod layout;
pub(super) mod payload;
pub(super) mod text;
pub(super) mod widgets;
