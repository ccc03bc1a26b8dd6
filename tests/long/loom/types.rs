//! A stand-in for the crate's `types` module, with only what the included files need.

pub(crate) type Offset = i64;
pub(crate) type FilePos = u32;
