//! What a replica needs from the engine: the directory at one instant, and the way from such an image back to a directory.

use std::io;
use std::path::Path;

use super::backup::{finish_copy, verify_logs};
use crate::clock::Clock;
use crate::entries::{INCOMPLETE_BACKUP_MARKER, META_PROPERTIES, copied_files, identifies_data_directory};
use crate::error::{Error, Result};
use crate::log::write_backup_file;
use crate::sync::Arc;
use crate::sys::{Disk, IoContext, if_exists, read_start};
use crate::topic::{DirectoryImage, ImageTopics, SmallFiles, Topics};
use crate::types::{Offset, TopicPartition};

/// Takes a consistent cut, makes it durable, and passes it to `read` with the files that a backup has.
pub(crate) fn with_image<T>(topics: &Topics, read: &mut dyn FnMut(&DirectoryImage) -> Result<T>) -> Result<T> {
    let layout = topics.layout();
    topics.with_image_of_topics(&mut |mut image| {
        for name in copied_files() {
            let path = layout.dir.join(name);
            match read_start(&*layout.disk, &path, u32::MAX.into()) {
                Ok(content) => _ = image.files.insert(name.to_owned(), content),
                Err(error) if error.kind() == io::ErrorKind::NotFound && name != META_PROPERTIES => {}
                Err(error) => return Err(Error::io("read", &path, error)),
            }
        }
        read(&image)
    })
}

/// Completes `target`, which has the durable logs of an image, to a cleanly closed data directory. It verifies every batch.
pub(crate) fn finish_restore<'a>(
    disk: &Arc<dyn Disk>,
    clock: &Arc<dyn Clock>,
    target: &Path,
    (topics, files): (&ImageTopics, &SmallFiles),
    ends: impl Iterator<Item = (&'a TopicPartition, Offset)>,
) -> Result<()> {
    let restores = topics.write_to(&**disk, target, files, ends)?;
    for (path, content) in copied_files().filter_map(|name| Some((target.join(name), files.get(name)?))) {
        write_backup_file(&**disk, &path, content).context("write", &path)?;
    }
    verify_logs(&**disk, target, target)?;
    finish_copy(disk, clock, target, &|name| topics.get(name).is_some(), &restores)
}

/// Returns whether `path` is a data directory, and not an interrupted copy of one.
pub(crate) fn has_data(disk: &dyn Disk, path: &Path) -> Result<bool> {
    let names = if_exists(disk.names(path)).context("list the data directory", path)?.unwrap_or_default();
    Ok(!names.iter().any(|name| name == INCOMPLETE_BACKUP_MARKER)
        && names.iter().any(|name| identifies_data_directory(name)))
}
