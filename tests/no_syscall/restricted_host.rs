//! The library under systemd's `SystemCallFilter=@system-service`, and under a limit on address space.

use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::Path;
use std::process::{Command, Output};
use std::time::Duration;
use std::{fs, io};

use thalweg::{AutoOffsetReset, Broker, BrokerConfig, CleanupPolicy, ConsumerConfig, Durability, FetchOptions};
use thalweg::{ProducerConfig, ProducerRecord, ReadMode, ReadOnlyBroker, TopicConfig, TopicPartition};

use super::{CASE, DIRECTORY};

macro_rules! calls {
    ($($name:ident)*) => { &[$((stringify!($name), libc::$name)),*] };
}

/// The part of `@system-service` that the library, the standard library and the C library may use. It has nothing of `@resources`
/// or `@privileged`, which the manual's unit file excludes.
const ALLOWED: &[(&str, libc::c_long)] = calls! {
    SYS_brk SYS_clock_getres SYS_clock_gettime SYS_clock_nanosleep SYS_clone SYS_clone3 SYS_close SYS_copy_file_range SYS_dup
    SYS_dup3 SYS_execve SYS_exit SYS_exit_group SYS_faccessat SYS_faccessat2 SYS_fallocate SYS_fchmod SYS_fcntl SYS_fdatasync
    SYS_flock SYS_fstat SYS_fstatfs SYS_fsync SYS_ftruncate SYS_futex SYS_getcwd SYS_getdents64 SYS_getegid SYS_geteuid SYS_getgid
    SYS_getpid SYS_getrandom SYS_gettid SYS_gettimeofday SYS_getuid SYS_io_uring_enter SYS_io_uring_register SYS_io_uring_setup
    SYS_ioctl SYS_linkat SYS_lseek SYS_madvise SYS_membarrier SYS_mkdirat SYS_mmap SYS_mprotect SYS_mremap SYS_munmap
    SYS_nanosleep SYS_newfstatat SYS_openat SYS_pipe2 SYS_ppoll SYS_prctl SYS_pread64 SYS_preadv2 SYS_prlimit64 SYS_pwrite64
    SYS_pwritev SYS_read SYS_readlinkat SYS_renameat2 SYS_restart_syscall SYS_rseq SYS_rt_sigaction SYS_rt_sigprocmask
    SYS_rt_sigreturn SYS_sched_getaffinity SYS_sched_yield SYS_set_robust_list SYS_set_tid_address SYS_sigaltstack SYS_statfs
    SYS_statx SYS_sysinfo SYS_tgkill SYS_uname SYS_unlinkat SYS_utimensat SYS_write SYS_writev
    SYS_accept4 SYS_bind SYS_connect SYS_eventfd2 SYS_fchmodat SYS_fgetxattr SYS_getsockopt SYS_listen SYS_recvfrom SYS_sendto
    SYS_getrusage SYS_getxattr SYS_shutdown SYS_socket
};

#[cfg(target_arch = "x86_64")]
const ALLOWED_FOR_ARCH: &[(&str, libc::c_long)] = calls! {
    SYS_access SYS_arch_prctl SYS_fadvise64 SYS_link SYS_lstat SYS_mkdir SYS_open SYS_poll SYS_readlink SYS_rename SYS_renameat
    SYS_chmod SYS_rmdir SYS_stat SYS_sync_file_range SYS_unlink
};
#[cfg(target_arch = "aarch64")]
const ALLOWED_FOR_ARCH: &[(&str, libc::c_long)] =
    &[("SYS_renameat", 38), ("SYS_sync_file_range", 84), ("SYS_fadvise64", 223)];

const KILL: u32 = libc::SECCOMP_RET_KILL_PROCESS;
const EPERM: u32 = libc::SECCOMP_RET_ERRNO | libc::EPERM as u32;

#[test]
fn allowed_syscalls_are_subset_of_systemd_system_service_set() {
    fn expand(set: &str) -> Option<Vec<String>> {
        let output = Command::new("systemd-analyze").args(["syscall-filter", set]).output().ok()?;
        let mut calls = Vec::new();
        for line in String::from_utf8(output.stdout).ok()?.lines().skip(1).map(str::trim) {
            calls.extend(if line.starts_with('@') { expand(line)? } else { vec![format!("SYS_{line}")] });
        }
        Some(calls)
    }
    let Some(set) = expand("@system-service") else { return println!("skipped: no systemd-analyze") };
    let excluded = [expand("@resources").unwrap(), expand("@privileged").unwrap()].concat();
    for (name, _) in ALLOWED.iter().chain(ALLOWED_FOR_ARCH) {
        assert!(set.iter().any(|call| call == name) && !excluded.iter().any(|call| call == name), "{name}");
    }
}

#[test]
fn library_works_under_systemd_seccomp_filter() {
    for action in [KILL, EPERM] {
        let dir = directory();
        for case in ["write and die", "recover"] {
            let Some(output) = run_filtered(case, dir.path(), action) else { return };
            assert_finished(case, &output);
        }
    }
}

#[test]
fn seccomp_filter_blocks_syscall_outside_allow_list() {
    let dir = directory();
    let Some(killed) = run_filtered("mincore", dir.path(), KILL) else { return };
    assert_eq!(killed.status.signal(), Some(libc::SIGSYS));
    let denied = run_filtered("mincore", dir.path(), EPERM).unwrap();
    assert!(String::from_utf8_lossy(&denied.stderr).contains("PermissionDenied"), "{denied:?}");
}

#[test]
fn segment_mmaps_use_at_most_half_of_address_space_limit() {
    assert_finished("address space", &command("address space", directory().path()).output().unwrap());
}

/// Creates a directory on a real disk, because on tmpfs the library never probes the page cache.
fn directory() -> tempfile::TempDir {
    tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap()
}

fn command(case: &str, dir: &Path) -> Command {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command
        .args(["--exact", "restricted_host::entry_point_of_child_process_for_restricted_host_tests", "--nocapture"])
        .env(CASE, case)
        .env(DIRECTORY, dir);
    command.env("MALLOC_ARENA_MAX", "2"); // glibc reserves 64 MiB for each arena
    command
}

fn assert_finished(case: &str, output: &Output) {
    assert!(
        output.status.success() && String::from_utf8_lossy(&output.stdout).contains("finished"),
        "{case}: {output:?}"
    );
}

/// Runs a case in a process in which every call outside the allow-list has the effect `action`.
fn run_filtered(case: &str, dir: &Path, action: u32) -> Option<Output> {
    let step = |code: u32, jf, k| libc::sock_filter { code: code as u16, jt: 0, jf, k };
    let mut steps = vec![step(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, 0)]; // loads the system call number
    for (_, number) in ALLOWED.iter().chain(ALLOWED_FOR_ARCH) {
        steps.push(step(libc::BPF_JMP | libc::BPF_JEQ, 1, *number as u32));
        steps.push(step(libc::BPF_RET, 0, libc::SECCOMP_RET_ALLOW));
    }
    steps.push(step(libc::BPF_RET, 0, action));
    let install = move || {
        let program = libc::sock_fprog { len: steps.len() as u16, filter: steps.as_mut_ptr() };
        // SAFETY: the calls only restrict this process, and `program` points to `len` steps.
        let is_installed = unsafe {
            libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1_u64, 0_u64, 0_u64, 0_u64) == 0
                && libc::prctl(libc::PR_SET_SECCOMP, u64::from(libc::SECCOMP_MODE_FILTER), &raw const program) == 0
        };
        if is_installed { Ok(()) } else { Err(io::Error::last_os_error()) }
    };
    let mut command = command(case, dir);
    // SAFETY: `install` makes two system calls, and neither allocates nor locks.
    unsafe { command.pre_exec(install) };
    command.output().inspect_err(|error| println!("skipped: no seccomp filters here: {error}")).ok()
}

/// The entry point of the child process. Does nothing in a normal test run.
#[test]
fn entry_point_of_child_process_for_restricted_host_tests() {
    let (Ok(case), Some(dir)) = (std::env::var(CASE), std::env::var_os(DIRECTORY)) else { return };
    let dir = Path::new(&dir);
    match case.as_str() {
        "write and die" => std::mem::forget(write(&dir.join("data"))),
        "recover" => recover(dir),
        "address space" => use_limited_address_space(dir),
        _ => {
            // SAFETY: the range is empty, so the call writes nothing.
            let outcome = unsafe { libc::mincore(std::ptr::null_mut(), 0, std::ptr::null_mut()) };
            assert_eq!(outcome, 0, "{:?}", io::Error::last_os_error());
        }
    }
    println!("finished");
    std::process::exit(0);
}

const TOPICS: [(&str, Durability); 2] = [("os", Durability::Os), ("fsync", Durability::Fsync)];
const RECORDS: usize = 60;

fn write(data: &Path) -> Broker {
    let broker = Broker::open(data).unwrap();
    let producer = broker.producer(ProducerConfig::new()).unwrap();
    for (topic, durability) in TOPICS {
        broker.create_topic(topic, 2, TopicConfig::new().durability(durability).segment_bytes(1 << 20)).unwrap();
        for number in 0..RECORDS {
            let value = vec![7; if number < RECORDS / 2 { 50_000 } else { 100 }];
            producer.send(ProducerRecord::new(topic, &value).partition(0)).unwrap().wait().unwrap();
        }
    }
    let compacted = TopicConfig::new().cleanup_policy(CleanupPolicy::Compact).internal_segment_bytes(20_000);
    broker.create_topic("table", 1, compacted).unwrap();
    for _ in 0..10 {
        producer.send(ProducerRecord::new("table", &[7; 9000]).key("k")).unwrap().wait().unwrap();
    }
    let transactional = broker.producer(ProducerConfig::new().transactional_id("id")).unwrap();
    transactional.init_transactions().unwrap();
    transactional.begin_transaction().unwrap();
    for (topic, _) in TOPICS {
        transactional.send(ProducerRecord::new(topic, "v").partition(1)).unwrap().detach();
    }
    transactional.commit_transaction().unwrap();
    broker.queue("jobs").unwrap().push("job").unwrap().wait().unwrap();
    Broker::connect(data).unwrap().queue("remote").unwrap().push("job").unwrap().wait().unwrap();
    broker
}

fn recover(dir: &Path) {
    let data = dir.join("data");
    fs::remove_file(data.join("thalweg.running")).ok(); // as after a reboot: recovery must not trust the page cache
    for mode in [ReadMode::Mmap, ReadMode::Pread] {
        let broker = Broker::open_with(&data, BrokerConfig::new().read_mode(mode)).unwrap();
        for (topic, _) in TOPICS {
            let partition = broker.partition(&TopicPartition::new(topic, 0)).unwrap();
            partition.warm_up(0, 1 << 20).unwrap();
            assert_eq!(partition.is_cached(0, 1 << 20).unwrap(), mode == ReadMode::Mmap);
        }
        let config = ConsumerConfig::new().group_id(mode.to_string()).auto_offset_reset(AutoOffsetReset::Earliest);
        let mut consumer = broker.consumer(config.max_partition_fetch_bytes(100_000)).unwrap();
        consumer.subscribe(&TOPICS.map(|(topic, _)| topic)).unwrap();
        let mut count = 0;
        while count < 2 * (RECORDS + 1) {
            let polled = consumer.poll(Duration::from_secs(60)).unwrap().len();
            assert!(0 < polled, "only {count} records");
            count += polled;
        }
        consumer.close().unwrap();
        broker.compact_now().unwrap();
        broker.enforce_retention().unwrap();
        broker.checkpoint(dir.join(mode.to_string())).unwrap();
        let reader = ReadOnlyBroker::open(&data).unwrap();
        assert!(
            !reader
                .partition(&TopicPartition::new("os", 0))
                .unwrap()
                .fetch(0, &FetchOptions::new())
                .unwrap()
                .is_empty()
        );
        broker.close().unwrap();
    }
    let broker = Broker::open(&data).unwrap();
    let queue = broker.queue("jobs").unwrap();
    queue.take(Duration::from_secs(60)).unwrap().unwrap().accept().wait().unwrap();
    drop(queue);
    broker.delete_topic("os").unwrap();
    broker.close().unwrap();
    thalweg::admin::verify(&data).unwrap();
}

fn use_limited_address_space(dir: &Path) {
    const LIMIT: usize = 3 << 30;
    let limit = Some(LIMIT as u64);
    rustix::process::setrlimit(
        rustix::process::Resource::As,
        rustix::process::Rlimit { current: limit, maximum: limit },
    )
    .unwrap();
    let broker = Broker::open(dir).unwrap();
    let producer = broker.producer(ProducerConfig::new()).unwrap();
    for (topic, segment_bytes) in [("large", 1 << 30), ("medium", 200 << 20)] {
        let config = TopicConfig::new().durability(Durability::Os).segment_bytes(segment_bytes);
        broker.create_topic(topic, 12, config).unwrap();
        for number in (0..12).cycle().take(12 * 40) {
            producer.send(ProducerRecord::new(topic, "v").partition(number)).unwrap().wait().unwrap();
        }
    }
    let reader = ReadOnlyBroker::open(dir).unwrap();
    let mut held = Vec::new();
    for name in ["large", "medium"].into_iter().flat_map(|topic| (0..12).map(move |n| TopicPartition::new(topic, n))) {
        for partition in [broker.partition(&name), reader.partition(&name)] {
            let records = partition.unwrap().fetch(0, &FetchOptions::new()).unwrap().decode(true).unwrap();
            assert_eq!(records.iter().count(), 40);
            held.push(records);
        }
    }
    assert!(
        fs::read_to_string("/proc/self/maps").unwrap().contains("medium-0/"),
        "segments within the map budget should be mapped"
    );
    Vec::<u8>::new().try_reserve(LIMIT / 2).unwrap();
}
