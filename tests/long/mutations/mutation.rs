//! The mutations that are applied to a file.

use std::fmt;
use std::fs;
use std::path::Path;

/// A change of one file.
#[derive(Clone, Debug)]
pub(crate) enum Mutation {
    Missing,
    Empty,
    /// Truncates the file to this length.
    Truncated(usize),
    /// Overwrites this many trailing bytes with zeros.
    ZeroTail(usize),
    /// Appends this many zeros.
    Grown(usize),
    /// Overwrites the range between two positions with random bytes from the given seed.
    Random(usize, usize, u64),
    /// Appends this many random bytes from the given seed.
    Appended(usize, u64),
    /// Flips the bit with this index, counted from the start of the file.
    Flipped(usize),
    /// Replaces the content with that of another file of the same kind.
    Other(Vec<u8>),
    Directory,
    NoPermission,
}

impl Mutation {
    pub(crate) fn kind(&self) -> &'static str {
        match self {
            Mutation::Missing => "missing",
            Mutation::Empty => "empty",
            Mutation::Truncated(_) => "truncated",
            Mutation::ZeroTail(_) => "zero-filled tail",
            Mutation::Grown(_) => "appended zeros",
            Mutation::Random(..) => "random bytes",
            Mutation::Appended(..) => "appended noise",
            Mutation::Flipped(_) => "flipped bit",
            Mutation::Other(_) => "another file's data",
            Mutation::Directory => "a directory",
            Mutation::NoPermission => "no permission",
        }
    }

    /// Returns whether the mutation is independent of the file's content.
    pub(crate) fn is_content_independent(&self) -> bool {
        matches!(self, Mutation::Missing | Mutation::Empty | Mutation::Directory | Mutation::NoPermission)
    }

    /// Applies the mutation to the file at `path`, whose content is `good`. Returns whether anything changed.
    pub(crate) fn apply(&self, path: &Path, good: &[u8]) -> bool {
        let bad = match self {
            Mutation::Missing => {
                fs::remove_file(path).unwrap();
                return true;
            }
            Mutation::Directory => {
                fs::remove_file(path).unwrap();
                fs::create_dir(path).unwrap();
                return true;
            }
            Mutation::NoPermission => {
                return remove_permissions(path);
            }
            changed => changed.bytes(good),
        };
        fs::write(path, &bad).unwrap();
        bad != good
    }

    fn bytes(&self, good: &[u8]) -> Vec<u8> {
        let mut bad = good.to_vec();
        match self {
            Mutation::Truncated(len) => bad.truncate(*len),
            Mutation::ZeroTail(len) => bad.iter_mut().rev().take(*len).for_each(|byte| *byte = 0),
            Mutation::Grown(len) => bad.resize(good.len() + len, 0),
            Mutation::Random(from, to, seed) => fill(&mut bad[*from..*to], *seed),
            Mutation::Appended(len, seed) => {
                bad.resize(good.len() + len, 0);
                fill(&mut bad[good.len()..], *seed);
            }
            Mutation::Flipped(bit) => bad[bit / 8] ^= 1 << (bit % 8),
            Mutation::Other(other) => bad.clone_from(other),
            _ => bad.clear(),
        }
        bad
    }
}

impl fmt::Display for Mutation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Mutation::Flipped(bit) => write!(f, "bit {} of byte {} flipped", bit % 8, bit / 8),
            Mutation::Other(_) => f.write_str(self.kind()),
            other => write!(f, "{other:?}"),
        }
    }
}

/// Fills `bytes` from a seeded xorshift generator.
fn fill(bytes: &mut [u8], seed: u64) {
    let mut state = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    for byte in bytes {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        *byte = (state >> 24) as u8;
    }
}

/// How many of the mutations of a file are tried.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Coverage {
    /// Flips every bit, and tries every truncation length.
    Full,
    /// Flips one bit of every byte, and tries every truncation length.
    Bytes,
    /// Runs a sample of about this many of the `Bytes` mutations.
    Sampled(usize),
}

/// Returns the mutations of a file with content `good`. `others` are the files of the same kind, and `salt` varies the
/// sampled positions.
pub(crate) fn mutations(good: &[u8], others: &[Vec<u8>], coverage: Coverage, salt: usize) -> Vec<Mutation> {
    let len = good.len();
    let mut all = vec![Mutation::Missing, Mutation::Empty, Mutation::Directory];
    if !is_root() {
        all.push(Mutation::NoPermission);
    }
    all.extend(others.iter().filter(|other| *other != good).take(3).cloned().map(Mutation::Other));
    all.extend((1..len).rev().take(400).map(Mutation::Truncated));
    all.extend(
        [1, 4, 17, 61, 100, 200, len].into_iter().filter(|tail| (1..=len).contains(tail)).map(Mutation::ZeroTail),
    );
    all.extend([1, 61, 5000].map(Mutation::Grown));
    let seeds = if coverage == Coverage::Full { 40 } else { 3 };
    for seed in 0..seeds {
        let at = (seed * 7919 + salt) % len.max(1);
        all.push(Mutation::Random(0, len, seed as u64));
        all.push(Mutation::Random(at, (at + 16).min(len), seed as u64));
        all.push(Mutation::Appended(1 + seed * 37, seed as u64));
    }
    let bits = (0..len * 8).filter(|bit| match coverage {
        Coverage::Full => true,
        _ => bit % 8 == (bit / 8 + salt) % 8,
    });
    all.extend(bits.map(Mutation::Flipped));
    all
}

/// Returns whether this user can read files regardless of their permissions.
pub(crate) fn is_root() -> bool {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("x");
    fs::write(&path, "x").unwrap();
    !remove_permissions(&path) || fs::read(path).is_ok()
}

/// Removes all permissions from a file. Returns false on platforms without Unix permissions.
#[cfg(unix)]
fn remove_permissions(path: &Path) -> bool {
    use std::os::unix::fs::PermissionsExt;

    fs::set_permissions(path, fs::Permissions::from_mode(0o0)).unwrap();
    true
}

#[cfg(not(unix))]
fn remove_permissions(_path: &Path) -> bool {
    false
}
