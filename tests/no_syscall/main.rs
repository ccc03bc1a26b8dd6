//! A fetch that finds enough data makes no system call, allocates nothing and reads no clock.
//!
//! A child process opens a log and warms it up. Its reading thread then enters seccomp's strict mode, in which the
//! kernel kills it at any system call other than `read`, `write` and `exit`. On x86-64, that mode also forbids reading
//! the processor's clock. The thread passes if it still prints its result after the fetches. Control cases break each
//! rule, and must be detected.
//!
//! This is a separate binary because it installs a global allocator and seccomp filters.

#![cfg(all(target_os = "linux", not(thalweg_portable)))]
#![expect(unsafe_code, reason = "raw system calls and a counting allocator")]

#[cfg(any(target_arch = "x86_64", target_arch = "aarch64"))]
mod restricted_host;
#[path = "../../src/search_size.rs"]
mod search_size;

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::future::Future;
use std::hint::black_box;
use std::path::Path;
use std::pin::Pin;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicI32, Ordering};
use std::task::{Context, Poll, Waker};
use std::thread;
use std::time::Duration;

use search_size::search_size;
use thalweg::{Broker, Durability, FetchOptions, Fetched, Offset, Partition, ProducerConfig, ProducerRecord};
use thalweg::{TopicConfig, TopicPartition};

const SEGMENT_BYTES: u64 = 64 << 10;
const CASE: &str = "THALWEG_CHILD_CASE";
const DIRECTORY: &str = "THALWEG_CHILD_DIRECTORY";

#[test]
fn fetch_of_available_records_makes_no_system_call() {
    assert_no_syscall_or_allocation("fetch");
}

#[test]
fn async_fetch_of_available_records_makes_no_system_call() {
    assert_no_syscall_or_allocation("future");
}

#[test]
fn decoding_records_makes_no_system_call() {
    assert_no_syscall_or_allocation("decode");
}

#[test]
fn test_harness_detects_system_calls() {
    for case in ["control: gettid", "control: segment", "control: wait"] {
        let Some(child_output) = child_output(case) else { return };
        assert!(!child_output.contains("silent"), "{case}: {child_output}");
    }
}

#[test]
#[cfg(target_arch = "x86_64")]
fn harness_detects_clock_reads() {
    let Some(child_output) = child_output("control: clock") else { return };
    assert!(!child_output.contains("silent"), "{child_output}");
}

#[test]
fn harness_detects_allocations() {
    let Some(child_output) = child_output("control: allocation") else { return };
    assert!(!child_output.contains("silent, 0 allocations"), "{child_output}");
}

fn assert_no_syscall_or_allocation(case: &str) {
    let Some(child_output) = child_output(case) else { return };
    assert!(child_output.contains("silent, 0 allocations"), "{case}: {child_output}");
}

/// Runs `case` in a child process and returns its output. Returns `None` if seccomp is unavailable.
fn child_output(case: &str) -> Option<String> {
    let dir = tempfile::tempdir().unwrap();
    let output = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "entry_point_of_child_process_for_seccomp_tests", "--nocapture", "--test-threads=1"])
        .env(CASE, case)
        .env(DIRECTORY, dir.path())
        .output()
        .unwrap();
    let child_output = String::from_utf8_lossy(&output.stdout).into_owned();
    if child_output.contains("refused") {
        println!("skipped: seccomp's strict mode is unavailable here");
        return None;
    }
    assert!(child_output.contains("watched"), "{case}: the child did not enter strict mode: {output:?}");
    Some(child_output)
}

/// The entry point of the child process. Does nothing in a normal test run.
#[test]
fn entry_point_of_child_process_for_seccomp_tests() {
    let (Ok(case), Some(dir)) = (std::env::var(CASE), std::env::var_os(DIRECTORY)) else { return };
    let (_broker, partition) = open(Path::new(&dir));
    let tid = &AtomicI32::new(0);
    thread::scope(|scope| {
        scope.spawn(|| {
            tid.store(gettid(), Ordering::Release);
            run_case(&case, &partition);
        });
        while tid.load(Ordering::Acquire) == 0 {
            thread::yield_now();
        }
        let thread = format!("/proc/self/task/{}", tid.load(Ordering::Acquire));
        while Path::new(&thread).exists() {
            thread::yield_now();
        }
        // SAFETY: ends the process. A killed thread may still hold locks, so nothing is closed or joined.
        unsafe { libc::_exit(0) }
    });
}

/// Writes six segments, and reopens the directory.
fn open(dir: &Path) -> (Broker, Arc<Partition>) {
    let name = TopicPartition::new("t", 0);
    let broker = Broker::open(dir).unwrap();
    let config = TopicConfig::new().durability(Durability::Os).internal_segment_bytes(SEGMENT_BYTES);
    broker.create_topic("t", 1, config).unwrap();
    let producer = broker.producer(ProducerConfig::new().batch_size(1000)).unwrap();
    for number in 0..3000_u32 {
        let value = [number as u8; 100];
        producer.send(ProducerRecord::new("t", &value)).unwrap().detach();
    }
    producer.close().unwrap();
    assert!(5 * SEGMENT_BYTES < broker.partition(&name).unwrap().size().unwrap());
    broker.close().unwrap();
    let broker = Broker::open(dir).unwrap();
    let partition = broker.partition(&name).unwrap();
    (broker, partition)
}

/// Runs `case` on this thread, which then exits or is killed.
fn run_case(case: &str, partition: &Arc<Partition>) {
    // A fetch spans at most two segments.
    let options = FetchOptions::new().min_bytes(200).max_bytes(20_000).max_wait(Duration::from_secs(3600));
    let end = partition.high_watermark().unwrap();
    let last = end - 50;
    let offset = |number: usize| (number as Offset * 977) % last;
    let fetch = |number| partition.fetch(offset(number), &options).unwrap();
    match case {
        "fetch" => run_in_strict_mode(|count| (0..count).for_each(|number| assert!(has_records(&fetch(number))))),
        "future" => {
            let measured = measured_fetches();
            let new_future = |number| partition.fetch_async(offset(number), &options);
            let (mut warm, mut futures): (Vec<_>, Vec<_>) =
                ((0..3000).map(new_future).collect(), (0..measured).map(new_future).collect());
            run_in_strict_mode(|count| {
                let futures = if count == measured { &mut futures } else { &mut warm };
                for future in futures {
                    let polled = Pin::new(future).poll(&mut Context::from_waker(Waker::noop()));
                    let Poll::Ready(Ok(fetched)) = polled else { panic!("the fetch should complete immediately") };
                    assert!(has_records(&fetched));
                }
            });
        }
        "decode" => run_in_strict_mode(|count| {
            for number in 0..count / 10 {
                let (fetched, offset) = (fetch(number), offset(number));
                let records = fetched.decode(true).unwrap();
                let in_order = (offset..).zip(records.iter());
                for (offset, record) in in_order {
                    assert!(is_right(offset, &record));
                }
                assert_eq!(records.next_offset(), fetched.next_offset());
                let mut batches = fetched.batches(true);
                let mut offset = offset;
                while let Some(records) = batches.next_batch().unwrap() {
                    for record in records {
                        assert!(is_right(offset, &record));
                        offset += 1;
                    }
                }
                assert_eq!((offset, batches.next_offset()), (records.next_offset(), fetched.next_offset()));
            }
        }),
        "control: gettid" => run_in_strict_mode(|_| _ = black_box(gettid())),
        "control: segment" => {
            drop(partition.fetch(last, &options));
            enter_strict_mode();
            drop(black_box(partition.fetch(0, &options)));
            exit_thread_with("silent, 0 allocations\n");
        }
        "control: wait" => {
            let options = options.max_wait(Duration::from_micros(1));
            run_in_strict_mode(|_| drop(black_box(partition.fetch(end, &options))));
        }
        #[expect(clippy::disallowed_methods, reason = "the control case reads the clock on purpose")]
        "control: clock" => run_in_strict_mode(|_| _ = black_box(std::time::Instant::now())),
        "control: allocation" => run_in_strict_mode(|_| drop(black_box(vec![1_u8; 10]))),
        other => panic!("unknown case {other}"),
    }
}

fn has_records(fetched: &Fetched) -> bool {
    200 <= fetched.len() && fetched.next_offset() > fetched.offset()
}

fn is_right(offset: Offset, record: &thalweg::Record<'_>) -> bool {
    record.offset() == offset && record.value().is_some_and(|value| value.iter().all(|byte| *byte == offset as u8))
}

/// Returns the number of fetches in strict mode. It differs from the number in the warm-up.
fn measured_fetches() -> usize {
    search_size(5000, 100_000)
}

/// Runs `work` once to warm up and once in strict mode. Prints the result and exits the thread.
fn run_in_strict_mode(mut work: impl FnMut(usize)) {
    let measured = measured_fetches(); // reads the environment, which may allocate
    work(3000);
    let before = ALLOCATIONS.get();
    enter_strict_mode();
    work(measured);
    let is_clean = ALLOCATIONS.get() == before;
    exit_thread_with(if is_clean { "silent, 0 allocations\n" } else { "silent, but it allocates\n" });
}

/// Enters seccomp's strict mode, in which a forbidden system call kills this thread.
fn enter_strict_mode() {
    // SAFETY: this only restricts the system calls of this thread.
    let outcome = unsafe { libc::prctl(libc::PR_SET_SECCOMP, libc::SECCOMP_MODE_STRICT) };
    if outcome != 0 {
        exit_thread_with("refused\n");
    }
    write_stdout("watched\n");
}

/// Prints `text` with a single `write` call.
fn write_stdout(text: &str) {
    // SAFETY: the pointer is valid for `text.len()` bytes.
    unsafe { libc::write(1, text.as_ptr().cast(), text.len()) };
}

/// Prints `text`, and exits this thread with a raw `exit` call, which runs no destructors.
fn exit_thread_with(text: &str) -> ! {
    write_stdout(text);
    // SAFETY: the thread does not run after this call, and the data that it borrows lives until the process ends.
    unsafe { libc::syscall(libc::SYS_exit, 0) };
    unreachable!("the thread has exited")
}

fn gettid() -> i32 {
    // SAFETY: `gettid` has no preconditions.
    unsafe { libc::gettid() }
}

thread_local! {
    static ALLOCATIONS: Cell<usize> = const { Cell::new(0) };
}

/// An allocator that counts each thread's allocations, since most of them need no system call.
struct CountingAllocator;

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

// SAFETY: every call is forwarded unchanged to the system allocator.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        ALLOCATIONS.set(ALLOCATIONS.get() + 1);
        // SAFETY: the caller upholds the contract of `alloc`.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, ptr: *mut u8, layout: Layout) {
        // SAFETY: the caller upholds the contract of `dealloc`.
        unsafe { System.dealloc(ptr, layout) }
    }
}
