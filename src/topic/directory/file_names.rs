//! The names under which the clock's file is stored.

pub(crate) use crate::entries::{WALL_CLOCK_FILE, WALL_CLOCK_TEMP};
