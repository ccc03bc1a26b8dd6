//! The memory limit of the process.

use std::path::Path;

use crate::sync::native::OnceLock;

/// Returns the bytes of memory that the process may use, including the page cache: the lowest limit of its control groups, or the
/// machine's memory. Returns `u64::MAX` where neither is known. Only the first call asks the system.
pub(crate) fn memory_allowed() -> u64 {
    static LIMIT: OnceLock<u64> = OnceLock::new();
    let read = |path: &Path| std::fs::read_to_string(path).unwrap_or_default();
    *LIMIT.get_or_init(|| if cfg!(target_os = "linux") { lowest_limit(&read) } else { u64::MAX })
}

/// Returns the size for a buffer whose default is `bytes`. No such buffer takes more than an eighth of the process's memory.
pub(crate) fn fit_in_memory(bytes: usize) -> usize {
    usize::try_from(memory_allowed() / 8).map_or(bytes, |share| share.min(bytes))
}

/// Like [`fit_in_memory`], for a buffer whose setting is `configured`. A value other than the default stays as it is.
pub(crate) fn fit_default_in_memory(configured: usize, default: usize) -> usize {
    if configured == default { fit_in_memory(default) } else { configured }
}

fn lowest_limit(read: &dyn Fn(&Path) -> String) -> u64 {
    let total_of = |line: &str| line.strip_prefix("MemTotal:")?.trim().strip_suffix(" kB")?.parse::<u64>().ok();
    let total = read(Path::new("/proc/meminfo")).lines().find_map(total_of);
    let mut lowest = total.map_or(u64::MAX, |kibibytes| kibibytes.saturating_mul(1024));
    for line in read(Path::new("/proc/self/cgroup")).lines() {
        let Some((controllers, group)) = line.split_once(':').and_then(|(_, rest)| rest.split_once(':')) else {
            continue;
        };
        let (root, files): (_, &[_]) = match controllers {
            "" => ("/sys/fs/cgroup", &["memory.max", "memory.high"]),
            _ if controllers.split(',').any(|name| name == "memory") => {
                ("/sys/fs/cgroup/memory", &["memory.limit_in_bytes"])
            }
            _ => continue,
        };
        // A container may see its own group at the root, although the path is that of the host.
        for ancestor in Path::new(group.trim_start_matches('/')).ancestors() {
            let limit_in = |file: &&str| read(&Path::new(root).join(ancestor).join(file)).trim().parse().ok();
            lowest = files.iter().filter_map(limit_in).fold(lowest, u64::min);
        }
    }
    lowest
}

#[cfg(all(test, unix))]
mod tests {
    use super::*;

    fn limit_with(files: &[(&str, &str)]) -> u64 {
        let find = |path: &Path| files.iter().find(|(name, _)| Path::new(name) == path);
        lowest_limit(&|path| find(path).map_or_else(String::new, |(_, text)| (*text).to_owned()))
    }

    #[test]
    fn only_a_default_shrinks_to_an_eighth_of_the_memory() {
        let eighth = usize::try_from(memory_allowed() / 8).unwrap();
        assert_eq!(fit_default_in_memory(usize::MAX, usize::MAX), eighth);
        assert_eq!([fit_default_in_memory(usize::MAX, 1), fit_default_in_memory(1, 1)], [usize::MAX, 1]);
    }

    #[test]
    fn memory_limit_is_the_lowest_of_the_machine_and_all_enclosing_groups() {
        let machine = ("/proc/meminfo", "MemTotal:        1000 kB\nMemFree: 1 kB\n");
        let unified = ("/proc/self/cgroup", "0::/a/b\n");
        assert_eq!(limit_with(&[]), u64::MAX);
        assert_eq!(limit_with(&[machine, unified, ("/sys/fs/cgroup/a/b/memory.max", "max\n")]), 1_024_000);
        assert_eq!(limit_with(&[machine, unified, ("/sys/fs/cgroup/a/memory.high", "500\n")]), 500);
        let legacy = ("/proc/self/cgroup", "5:cpu:/c\n4:memory:/host/path\n");
        assert_eq!(limit_with(&[machine, legacy, ("/sys/fs/cgroup/memory/memory.limit_in_bytes", "700\n")]), 700);
    }
}
