//! Recovery: opening directories after crashes and corruption.

mod bit_flips;
mod corrupt_segments;
mod corruption;
mod metadata_files;
mod one_bad_byte;
pub(crate) mod open;
mod restarts;
#[cfg(target_os = "linux")]
mod stale_files;
mod unavailable;
mod wrong_file_type;
