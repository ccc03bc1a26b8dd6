//! A disk that reads from another one and keeps all changes in memory.
//!
//! `verify` and the preview of a repair run steps of recovery on it, to see the files as the next open will.

use std::fs::File;
use std::io;
use std::ops::Bound;
use std::path::{Path, PathBuf};

use super::disk::{Disk, DiskEntry, DiskFile, OpenMode};
use super::sync::sync_point::SyncPoint;
use crate::collections::SortedMap;
use crate::sync::{Arc, Mutex};
use crate::types::Timestamp;

/// The unit in which changed content is kept.
const PAGE_BYTES: u64 = 4096;

/// A view of a base disk, on which it only lists and reads. It needs memory for the written pages, and no descriptor for
/// a file that is not open. Its files cannot be mapped.
#[derive(Debug)]
pub(crate) struct CopyOnWriteDisk {
    base: Arc<dyn Disk>,
    changes: Mutex<SortedMap<PathBuf, Node>>,
}

/// The meaning of a path.
#[derive(Clone, Debug)]
enum Node {
    Missing,
    /// Whatever the base disk has at this path.
    Base(PathBuf),
    NewDirectory,
    ChangedFile(Arc<Mutex<ChangedContent>>),
}

#[derive(Debug, Default)]
struct ChangedContent {
    /// The file on the base disk, unless this one is new.
    base_path: Option<PathBuf>,
    /// Number of bytes of that file which no truncation has removed.
    base_len: u64,
    len: u64,
    /// The written pages, by their position.
    pages: SortedMap<u64, Vec<u8>>,
}

impl CopyOnWriteDisk {
    pub(crate) fn new(base: Arc<dyn Disk>) -> Self {
        CopyOnWriteDisk { base, changes: Mutex::default() }
    }

    /// Returns the path that a renamed file or directory has on the base disk.
    pub(crate) fn original_path(&self, path: &Path) -> PathBuf {
        match self.resolve(path) {
            Node::Base(original) => original,
            _ => path.to_owned(),
        }
    }

    fn resolve(&self, path: &Path) -> Node {
        let changes = self.changes.lock();
        match path.ancestors().find_map(|ancestor| Some((changes.get(ancestor)?, path.strip_prefix(ancestor).ok()?))) {
            None => Node::Base(path.to_owned()),
            Some((node, rest)) if rest.as_os_str().is_empty() => node.clone(),
            Some((Node::Base(dir), rest)) => Node::Base(dir.join(rest)),
            Some(_) => Node::Missing,
        }
    }

    /// Returns the changes inside `dir`, with paths relative to it.
    fn changes_below(&self, dir: &Path) -> Vec<(PathBuf, Node)> {
        let changes = self.changes.lock();
        let following = changes.range((Bound::Excluded(dir.to_owned()), Bound::Unbounded));
        following.map_while(|(path, node)| Some((path.strip_prefix(dir).ok()?.to_owned(), node.clone()))).collect()
    }

    /// Replaces `path` and everything inside it with `node`.
    fn replace(&self, path: &Path, node: Node) {
        let inside = self.changes_below(path);
        let mut changes = self.changes.lock();
        for (relative, _) in inside {
            changes.remove(&path.join(relative));
        }
        changes.insert(path.to_owned(), node);
    }

    fn open_changed(&self, path: &Path, content: Arc<Mutex<ChangedContent>>) -> io::Result<Arc<dyn DiskFile>> {
        let base_path = content.lock().base_path.clone();
        let base = base_path.map(|path| self.base.open(&path, OpenMode::Read)).transpose()?;
        self.replace(path, Node::ChangedFile(Arc::clone(&content)));
        Ok(Arc::new(CopyOnWriteFile { base, content }))
    }
}

impl Disk for CopyOnWriteDisk {
    fn page_cache_identity(&self, path: &Path) -> Option<String> {
        self.base.page_cache_identity(path)
    }

    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        match self.entry(dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => self.replace(dir, Node::NewDirectory),
            Ok(entry) if !entry.is_dir => return Err(io::ErrorKind::AlreadyExists.into()),
            entry => drop(entry?),
        }
        Ok(())
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<DiskEntry>> {
        let unchanged = match self.resolve(dir) {
            Node::Missing => return Err(io::ErrorKind::NotFound.into()),
            Node::ChangedFile(_) => return Err(io::ErrorKind::NotADirectory.into()),
            Node::Base(dir) => self.base.list(&dir)?,
            Node::NewDirectory => Vec::new(),
        };
        let mut entries: SortedMap<_, _> = unchanged.into_iter().map(|entry| (entry.name.clone(), entry)).collect();
        for (name, node) in self.changes_below(dir).into_iter().filter(|(name, _)| name.iter().count() == 1) {
            let key = name.to_string_lossy().into_owned();
            match node {
                Node::Missing => entries.remove(&key),
                _ => entries.insert(key, self.entry(&dir.join(name))?),
            };
        }
        Ok(entries.into_values().collect())
    }

    fn names(&self, dir: &Path) -> io::Result<Vec<String>> {
        Ok(self.list(dir)?.into_iter().map(|entry| entry.name).collect())
    }

    /// Reports no hard links, because no change reaches another name. A caller would copy the whole file otherwise.
    fn entry(&self, path: &Path) -> io::Result<DiskEntry> {
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let (is_dir, len) = match self.resolve(path) {
            Node::Missing => return Err(io::ErrorKind::NotFound.into()),
            Node::Base(path) => return Ok(DiskEntry { name, names: 1, ..self.base.entry(&path)? }),
            Node::NewDirectory => (true, 0),
            Node::ChangedFile(content) => (false, content.lock().len),
        };
        Ok(DiskEntry { name, is_dir, len, inode: 0, device: 0, names: 1 })
    }

    /// A file that was opened for reading before its first change does not show the changes.
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        let is_writing = matches!(mode, OpenMode::Write | OpenMode::Create);
        if is_writing && self.entry(path).is_ok_and(|entry| entry.is_dir) {
            return Err(io::ErrorKind::IsADirectory.into());
        }
        match self.resolve(path) {
            _ if mode == OpenMode::Create => {
                path.parent().map(|dir| self.entry(dir)).transpose()?;
                self.open_changed(path, Arc::default())
            }
            Node::Missing => Err(io::ErrorKind::NotFound.into()),
            Node::NewDirectory => Err(io::ErrorKind::IsADirectory.into()),
            Node::ChangedFile(content) => self.open_changed(path, content),
            Node::Base(original) if is_writing => {
                let len = self.base.entry(&original)?.len;
                let content = ChangedContent { base_path: Some(original), base_len: len, len, pages: SortedMap::new() };
                self.open_changed(path, Arc::new(Mutex::new(content)))
            }
            Node::Base(original) => self.base.open(&original, OpenMode::Read),
        }
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let (node, inside) = (self.resolve(from), self.changes_below(from));
        self.remove_file(from)?;
        self.replace(to, node);
        self.changes.lock().extend(inside.into_iter().map(|(relative, node)| (to.join(relative), node)));
        Ok(())
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.entry(path)?;
        self.replace(path, Node::Missing);
        Ok(())
    }

    fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        self.remove_file(dir)
    }

    fn sync_dir(&self, dir: &Path, _point: SyncPoint) -> io::Result<()> {
        self.entry(dir).map(drop)
    }
}

#[derive(Debug)]
struct CopyOnWriteFile {
    base: Option<Arc<dyn DiskFile>>,
    content: Arc<Mutex<ChangedContent>>,
}

/// Copies the bytes that two buffers have in common, given their positions in the file.
fn copy_overlap(from: &[u8], from_pos: u64, to: &mut [u8], to_pos: u64) {
    let from = from.get(to_pos.saturating_sub(from_pos) as usize..).unwrap_or_default();
    let to = to.get_mut(from_pos.saturating_sub(to_pos) as usize..).unwrap_or_default();
    let len = from.len().min(to.len());
    to[..len].copy_from_slice(&from[..len]);
}

impl DiskFile for CopyOnWriteFile {
    fn len(&self) -> io::Result<u64> {
        Ok(self.content.lock().len)
    }

    fn inode(&self) -> io::Result<u64> {
        Ok(0)
    }

    fn modified(&self) -> io::Result<Timestamp> {
        self.base.as_ref().map_or(Ok(0), |base| base.modified())
    }

    fn set_modified(&self, _at: Timestamp) -> io::Result<()> {
        Ok(())
    }

    fn read_at(&self, buffer: &mut [u8], pos: u64) -> io::Result<usize> {
        let content = self.content.lock();
        let [len, base_len] =
            [content.len, content.base_len].map(|end| end.saturating_sub(pos).min(buffer.len() as u64) as usize);
        let read = self.base.as_ref().map_or(Ok(0), |base| base.read_at(&mut buffer[..base_len], pos))?;
        buffer[read..len].fill(0);
        for (start, page) in content.pages.range(pos - pos % PAGE_BYTES..pos + len as u64) {
            copy_overlap(page, *start, &mut buffer[..len], pos);
        }
        Ok(len)
    }

    fn write_at(&self, bytes: &[u8], pos: u64) -> io::Result<()> {
        let end = pos + bytes.len() as u64;
        for start in (pos - pos % PAGE_BYTES..end).step_by(PAGE_BYTES as usize) {
            let mut page = vec![0; PAGE_BYTES as usize];
            self.read_at(&mut page, start)?;
            copy_overlap(bytes, pos, &mut page, start);
            self.content.lock().pages.insert(start, page);
        }
        self.set_len(self.len()?.max(end))
    }

    fn sync(&self, _point: SyncPoint) -> io::Result<()> {
        Ok(())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        let mut content = self.content.lock();
        (content.len, content.base_len) = (len, content.base_len.min(len));
        while content.pages.pop_last_if(|start| len <= *start).is_some() {}
        if let Some(page) = content.pages.get_mut(&(len - len % PAGE_BYTES)) {
            page.truncate((len % PAGE_BYTES) as usize);
        }
        Ok(())
    }

    fn reserve(&self, _len: u64) -> io::Result<bool> {
        Ok(false)
    }

    fn drop_cache(&self) -> io::Result<bool> {
        Ok(true)
    }

    fn as_file(&self) -> &File {
        unreachable!("only an open log maps or sends a file, and no log is opened on a CopyOnWriteDisk")
    }
}
