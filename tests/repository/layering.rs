//! Checks of the module layering: every `crate::` path in `src/` must refer to a lower layer.

use std::fs;
use std::path::{Path, PathBuf};

/// Modules by layer. A module may use lower layers, but not the other modules of its own layer.
const LEVELS: &[&[&str]] = &[
    &[
        "cap",
        "client_types",
        "clock",
        "collections",
        "config",
        "entries",
        "error",
        "random",
        "scheduler",
        "search_size",
        "sync",
        "types",
    ],
    &["primitive", "record", "sys", "wait"],
    &["assignor", "segment", "serialization"],
    &["log"],
    &["topic"],
    &["group"],
    &["schedule", "share", "transaction"],
    &["jobs"],
    &["ipc", "check"],
    &["broker"],
    &["producer", "consumer", "replica"],
    &["queue"],
    &["ipc_broker", "kafka", "server", "typed"],
    &["admin", "fetch", "fuzzing", "manual", "open", "simulation", "store", "testing"],
];

/// The dependencies that are allowed within layer 0: each module, with the modules that it may use.
const BASE_LAYER: &[(&str, &[&str])] = &[
    ("cap", &["scheduler"]),
    ("client_types", &["collections", "error", "sync", "types"]),
    ("clock", &["scheduler", "types"]),
    ("collections", &["random"]),
    ("config", &["client_types", "collections", "error", "sync", "types"]),
    ("entries", &["error", "types"]),
    ("error", &["types"]),
    ("random", &["scheduler"]),
    ("scheduler", &["types"]),
    ("search_size", &[]),
    ("sync", &["scheduler"]),
    ("types", &[]),
];

/// The files that may start threads. [`UNSAFE`] lists the files that may contain `unsafe` blocks.
const THREADS: &[&str] = &[
    "queue/queue.rs",
    "broker/background/threads.rs",
    "ipc/client/mod.rs",
    "kafka/threads.rs",
    "replica/store/link.rs",
    "replica/writer/housekeeping.rs",
    "replica/writer/mod.rs",
    "scheduler/thread.rs",
    "scheduler/turns.rs",
    "server/threads.rs",
    "sys/parallel.rs",
    "ipc_broker/listener.rs",
    "sys/sync/ring_thread.rs",
    "broker/idle_readers.rs",
    "producer/async_calls.rs",
    "topic/fetch/read_ahead.rs",
];
const UNSAFE: &[&str] = &[
    "kafka/flush.rs",
    "kafka/headers.rs",
    "kafka/native.rs",
    "record/crc.rs",
    "sys/erased_error.rs",
    "sys/unix/barrier.rs",
    "sys/unix/lease.rs",
    "sys/unix/mapping.rs",
    "sys/prefetch.rs",
    "sys/unix/process.rs",
    "sys/unix/record_lock.rs",
    "sys/unix/socket/credentials.rs",
    "sys/sync/ring.rs",
    "sys/ticks.rs",
    "sys/unix/write_map.rs",
];

#[test]
fn modules_depend_only_on_lower_layers() {
    let wrong: Vec<_> = sources().iter().flat_map(|(path, text)| layering_violations(path, text)).collect();
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn upward_dependency_is_detected() {
    for (path, line) in [
        ("record/batch.rs", "use crate::log::Log;"),
        ("record/batch.rs", "    let disk = crate::sys::RealDisk;"),
        ("producer/ack.rs", "use crate::consumer::Consumer;"),
        ("types.rs", "use crate::error::Error;"),
        ("config/topic.rs", "use crate::{error::Result, log::Log};"),
        ("log/read.rs", "use crate::Broker;"),
    ] {
        assert_eq!(layering_violations(Path::new(path), line).len(), 1, "{path}: {line}");
    }
    assert!(layering_violations(Path::new("log/read.rs"), "use crate::{error::Result, segment::End};").is_empty());
    assert!(
        layering_violations(Path::new("log/read.rs"), "/// See [`crate::Broker`].").is_empty(),
        "documentation may link to higher layers"
    );
}

#[test]
fn threads_and_unsafe_appear_only_in_listed_files() {
    for (path, text) in sources() {
        let code = without_tests(&text);
        let is_one_of = |files: &[&str]| files.iter().any(|file| path == Path::new(file));
        if !is_one_of(THREADS) {
            assert!(!code.contains("thread::spawn") && !code.contains("thread::Builder"), "{}", path.display());
        }
        let has_unsafe = code.lines().any(|line| !line.trim_start().starts_with("//") && line.contains("unsafe {"));
        assert!(!has_unsafe || is_one_of(UNSAFE), "unsafe in {}", path.display());
    }
}

#[test]
fn state_machine_of_jobs_has_no_locks_clock_or_files() {
    let machine: Vec<_> = sources().into_iter().filter(|(path, _)| path.starts_with("jobs/state")).collect();
    assert!(!machine.is_empty());
    for (path, text) in machine {
        for name in ["sync::", "crate::clock", "crate::topic", "crate::sys", "crate::wait", "SharePartition", "Tracker"]
        {
            assert!(!text.contains(name), "{name} in {}", path.display());
        }
    }
}

/// Each entry has a name that a decision about `store.max.bytes` needs, and the files that may use it.
const ADMISSION: &[(&str, &[&str])] = &[
    (".counted_bytes()", &["log/retention/usage.rs", "topic/admission.rs"]),
    ("has_unused_bytes(", &["log/retention/usage.rs", "log/journal/shared.rs"]),
    ("get_store_full_policy()", &["topic/admission.rs"]),
    ("StoreFull { used, limit })", &["topic/admission.rs"]),
    ("evict_oldest(", &["topic/admission.rs", "topic/background/eviction.rs"]),
    ("wait_for_space(", &["topic/admission.rs", "log/retention/usage.rs"]),
    ("drops_oldest()", &["topic/admission.rs", "topic/background/reclaimer.rs", "server/store_limit.rs"]),
];

#[test]
fn only_admission_decides_on_space() {
    let sources = sources();
    for (name, allowed) in ADMISSION {
        let uses = |text: &str| without_tests(text).lines().any(|it| !it.trim().starts_with("//") && it.contains(name));
        let mut users = Vec::from_iter(sources.iter().filter(|(_, text)| uses(text)).map(|(path, _)| path.as_path()));
        let mut allowed = Vec::from_iter(allowed.iter().map(Path::new));
        users.sort();
        allowed.sort();
        assert_eq!(users, allowed, "{name}");
    }
}

fn layering_violations(path: &Path, text: &str) -> Vec<String> {
    let Some(from) = module_of(path) else { return Vec::new() };
    let mut wrong = Vec::new();
    for line in without_tests(text).lines().filter(|line| !line.trim_start().starts_with("//")) {
        for to in line.split("crate::").skip(1).flat_map(targets) {
            if to != from && !may_use(&from, &to) {
                wrong.push(format!("{}: {}", path.display(), line.trim()));
            }
        }
    }
    wrong
}

/// Returns the modules that follow one `crate::`, including those in braces.
fn targets(rest: &str) -> Vec<String> {
    let name = |text: &str| text.trim().split(|c: char| !c.is_alphanumeric() && c != '_').next().unwrap().to_owned();
    match rest.strip_prefix('{') {
        Some(list) => list.split(',').map(name).filter(|name| !name.is_empty()).collect(),
        None => vec![name(rest)],
    }
}

fn may_use(from: &str, to: &str) -> bool {
    let level = |module: &str| LEVELS.iter().position(|level| level.contains(&module));
    match (level(from), level(to)) {
        (Some(0), Some(0)) => BASE_LAYER.iter().any(|(module, below)| *module == from && below.contains(&to)),
        (Some(from), Some(to)) => to < from,
        // A constant at the crate root that re-exports a name from a lower module.
        _ => to == "MAX_PARTITIONS" && from == "error",
    }
}

/// Returns `log` for `log/fetch/read.rs` and `types` for `types.rs`. Returns `None` for the crate root, which may use
/// everything.
fn module_of(path: &Path) -> Option<String> {
    let first = path.components().next()?.as_os_str().to_str()?;
    let module = first.strip_suffix(".rs").unwrap_or(first);
    (module != "lib").then(|| module.to_owned())
}

/// Removes the test module, which may use any layer.
pub(crate) fn without_tests(text: &str) -> &str {
    text.split("#[cfg(test)]\nmod tests").next().unwrap()
}

pub(crate) fn sources() -> Vec<(PathBuf, String)> {
    fn collect(root: &Path, dir: &Path, found: &mut Vec<(PathBuf, String)>) {
        for entry in fs::read_dir(dir).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                collect(root, &path, found);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                let is_of_tests =
                    path.file_stem().unwrap().to_str().unwrap().ends_with("tests") || dir.ends_with("tests");
                let text = if is_of_tests { String::new() } else { fs::read_to_string(&path).unwrap() };
                found.push((path.strip_prefix(root).unwrap().to_owned(), text));
            }
        }
    }
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let mut found = Vec::new();
    collect(&root, &root, &mut found);
    assert!(found.len() > 30, "too few source files found under src");
    let modules: Vec<_> = found.iter().filter_map(|(path, _)| module_of(path)).collect();
    for module in modules {
        assert!(LEVELS.concat().contains(&module.as_str()), "{module} has no level");
    }
    found
}
