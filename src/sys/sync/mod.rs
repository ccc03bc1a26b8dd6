//! Syncing files to stable storage.
//!
//! - `sync_point` names every sync of the engine and states why it is needed.
//! - `sync_many` syncs several files concurrently, through io_uring (`ring`, `ring_thread`) or scoped threads.
//! - `sync_times` records how long syncs take.

#[allow(unsafe_code, reason = "io_uring submissions use raw descriptors; see the SAFETY comment")]
#[cfg_attr(
    not(all(
        target_os = "linux",
        not(thalweg_portable),
        any(
            target_arch = "x86_64",
            target_arch = "aarch64",
            target_arch = "riscv64",
            target_arch = "loongarch64",
            target_arch = "powerpc64"
        )
    )),
    path = "no_ring.rs"
)]
mod ring;
mod ring_thread;
pub(super) mod sync_many;
pub(super) mod sync_point;
pub(super) mod sync_times;
