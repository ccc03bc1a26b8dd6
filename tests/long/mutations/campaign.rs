//! Runs mutation cases on several threads, and detects panics and hangs.

use std::collections::BTreeMap;
use std::panic;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::thread;
use std::time::Duration;

use thalweg::OnCorruption;

use super::content::DirectoryContent;
use super::inspect::{MutationCase, OUTCOMES, Outcome};
use super::mutation::{Coverage, Mutation, mutations};
use crate::search_size::{is_full_search, search_size};

/// The time after which a case counts as hung. It is far more than any case needs.
const HANG_TIMEOUT: Duration = Duration::from_secs(20);

/// Number of worker threads.
const WORKERS: usize = 2;

/// Outcome counts, by kind of mutation and kind of file.
#[derive(Default)]
pub(crate) struct OutcomeTable(BTreeMap<(&'static str, String), BTreeMap<Outcome, usize>>);

impl OutcomeTable {
    pub(crate) fn count(&self, outcome: Outcome) -> usize {
        self.0.values().filter_map(|row| row.get(&outcome)).sum()
    }

    pub(crate) fn tried(&self) -> usize {
        self.0.values().flat_map(BTreeMap::values).sum()
    }

    pub(crate) fn add(&mut self, other: OutcomeTable) {
        for (key, row) in other.0 {
            for (outcome, count) in row {
                *self.0.entry(key.clone()).or_default().entry(outcome).or_default() += count;
            }
        }
    }

    pub(crate) fn print(&self, title: &str) {
        println!("\n{title}: {} tried", self.tried());
        let line = |mutation: &str, file: &str, cells: Vec<String>| {
            let cells: Vec<_> = cells.iter().map(|cell| format!("{cell:>10}")).collect();
            println!("{mutation:<20} {file:<24}{}", cells.concat());
        };
        let names = OUTCOMES.iter().map(|(_, name)| (*name).to_owned());
        line("mutation", "file", ["tried".to_owned()].into_iter().chain(names).collect());
        for ((mutation, file), row) in &self.0 {
            let counts = OUTCOMES.iter().map(|(outcome, _)| row.get(outcome).copied().unwrap_or(0));
            let cells = [row.values().sum()].into_iter().chain(counts).map(|count: usize| count.to_string());
            line(mutation, file, cells.collect());
        }
        let counts = OUTCOMES.iter().map(|(outcome, _)| self.count(*outcome));
        line("all", "all", [self.tried()].into_iter().chain(counts).map(|count| count.to_string()).collect());
    }
}

/// Returns the kind of a file: its extension for segment and topic files, and otherwise its name.
fn kind(path: &Path) -> String {
    let name = path.file_name().unwrap().to_str().unwrap();
    match name.split_once('.') {
        Some((stem, ending)) if stem.len() == 20 || ending == "topic" => format!(".{ending}"),
        _ => name.to_owned(),
    }
}

struct MutationJob {
    content: Arc<DirectoryContent>,
    path: PathBuf,
    mutation: Mutation,
}

/// Returns the mutation cases for one directory.
fn jobs(content: &Arc<DirectoryContent>, coverage: Coverage, salt: usize) -> Vec<MutationJob> {
    let files = &content.files.0;
    let others = |path: &Path| -> Vec<Vec<u8>> {
        // A segment from another partition would be undetectable, so swap in only segments from the same directory.
        let is_near = |other: &Path| kind(path) != ".log" || other.parent() == path.parent();
        let of_kind = files.iter().filter(|(other, _)| kind(other) == kind(path) && is_near(other));
        of_kind.map(|(_, bytes)| bytes.clone()).collect()
    };
    let mut jobs = Vec::new();
    for (number, (path, good)) in files.iter().enumerate() {
        for mutation in mutations(good, &others(path), coverage, salt + number) {
            jobs.push(MutationJob { content: Arc::clone(content), path: path.clone(), mutation });
        }
    }
    match coverage {
        Coverage::Sampled(count) => {
            let step = (jobs.len() / count).max(1);
            let all_of_one = content.name == "closed" && content.on_corruption == OnCorruption::Fail;
            let is_tried = |(at, job): &(usize, MutationJob)| {
                (at + salt).is_multiple_of(step)
                    || all_of_one && job.mutation.is_content_independent() && at.is_multiple_of(search_size(7, 1))
            };
            jobs.into_iter().enumerate().filter(is_tried).map(|(_, job)| job).collect()
        }
        _ => jobs,
    }
}

/// Runs the selected mutations of a directory. Returns the outcome counts and the failures.
pub(crate) fn run(content: DirectoryContent, coverage: Coverage, salt: usize) -> (OutcomeTable, Vec<String>) {
    let content = Arc::new(content);
    let jobs = Arc::new(jobs(&content, coverage, salt));
    let panics = watch_panics();
    let (sender, receiver) = mpsc::channel();
    let next = Arc::new(AtomicUsize::new(0));
    let current = Arc::new(Mutex::new([None; WORKERS]));
    for worker in 0..WORKERS {
        let (jobs, next, sender) = (Arc::clone(&jobs), Arc::clone(&next), sender.clone());
        let current = Arc::clone(&current);
        thread::spawn(move || {
            // The sample runs in memory if possible, because syncs take most of the time on a real disk.
            let in_memory = if is_full_search() { None } else { tempfile::tempdir_in("/dev/shm").ok() };
            let dir = in_memory.unwrap_or_else(|| tempfile::tempdir().unwrap());
            loop {
                let at = next.fetch_add(1, Ordering::Relaxed);
                let Some(job) = jobs.get(at) else { break };
                current.lock().unwrap()[worker] = Some(at);
                let found = try_one(dir.path(), job);
                sender.send(found).unwrap();
            }
            current.lock().unwrap()[worker] = None;
        });
    }
    drop(sender);
    let (mut table, mut failures) = (OutcomeTable::default(), Vec::new());
    let mut done = 0;
    loop {
        match receiver.recv_timeout(HANG_TIMEOUT) {
            Ok((key, outcome, failed)) => {
                done += 1;
                *table.0.entry(key).or_default().entry(outcome).or_default() += 1;
                failures.extend(failed);
            }
            Err(mpsc::RecvTimeoutError::Timeout) => {
                let current = current.lock().unwrap();
                let names: Vec<_> = current.iter().flatten().map(|at| jobs[*at].name()).collect();
                panic!("one of these cases hangs: {names:#?}");
            }
            Err(mpsc::RecvTimeoutError::Disconnected) => break,
        }
    }
    let panics = std::mem::take(&mut *panics.lock().unwrap()); // unlock: the panic hook also takes this lock
    failures.extend(panics.into_iter().map(|panic| format!("a panic: {panic}")));
    assert!(done == jobs.len() || !failures.is_empty());
    (table, failures)
}

impl MutationJob {
    fn name(&self) -> String {
        let DirectoryContent { name, on_corruption, .. } = &*self.content;
        format!("{name}, on.corruption={on_corruption:?}, {}: {}", self.path.display(), self.mutation)
    }
}

type CaseResult = ((&'static str, String), Outcome, Vec<String>);

fn try_one(dir: &Path, job: &MutationJob) -> CaseResult {
    let MutationJob { content, path, mutation } = job;
    content.files.write_to(dir);
    let key = (mutation.kind(), kind(path));
    if !mutation.apply(&dir.join(path), &content.files.0[path]) {
        return (key, Outcome::Harmless, Vec::new());
    }
    let removes_data = matches!(
        mutation,
        Mutation::Missing | Mutation::Empty | Mutation::Truncated(_) | Mutation::Directory | Mutation::Other(_)
    );
    let is_log = kind(path) == ".log";
    // Zeros from a batch boundary to the end of the file look like a preallocated tail, so they equal a truncation.
    let good = &content.files.0[path];
    let zeroes_whole_batches =
        is_log && matches!(mutation, Mutation::ZeroTail(len) if in_base_offset(good, good.len() - len));
    let loss_undetectable = content.lacks_checkpoint && (removes_data || zeroes_whole_batches) && is_log;
    let has_gaps = !content.files.0.contains_key(&path.with_file_name("thalweg-checkpoint"));
    let base_offset_changed = has_gaps
        && is_log
        && matches!(mutation, Mutation::Flipped(bit) if in_base_offset(&content.files.0[path], bit / 8));
    let mut case = MutationCase::new(dir, content, loss_undetectable, base_offset_changed);
    let outcome = case.run();
    let failures = case.failures.iter().map(|failure| format!("{}: {failure}", job.name()));
    (key, outcome, failures.collect())
}

/// Returns whether a byte of a segment is part of a batch's base offset.
fn in_base_offset(log: &[u8], byte: usize) -> bool {
    let mut at = 0;
    while at + 12 <= byte {
        let size = 12 + u32::from_be_bytes(log[at + 8..at + 12].try_into().unwrap()) as usize;
        if byte < at + size {
            return byte < at + 8;
        }
        at += size;
    }
    byte < at + 8
}

/// Installs a hook that records every panic in the process, on any thread.
fn watch_panics() -> Arc<Mutex<Vec<String>>> {
    let panics = Arc::new(Mutex::new(Vec::new()));
    let seen = Arc::clone(&panics);
    let before = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        seen.lock().unwrap_or_else(std::sync::PoisonError::into_inner).push(info.to_string());
        before(info);
    }));
    panics
}
