//! The second release, commit 3c85d3d. Its command and its server are tested in `cli/tests`.
//!
//! `write.rs` is not a module: `write.sh` builds it against that commit.

mod api;
mod data;
mod settings;
