//! The writer's knowledge together with the file that keeps it for the next process.

use std::time::{Duration, Instant};

use super::shared::Shared;
use crate::cap::Cap;
use crate::entries::REPLICA_STATE_FILE;
use crate::error::Result;
use crate::ipc::encode;
use crate::replica::knowledge::{Knowledge, Marks, Note, Snapshot};
use crate::replica::notes::NoteFile;
use crate::sync::Arc;

/// The file is rewritten when the notes after its snapshot are larger than this, and twice as large as the snapshot.
const NOTE_BYTES_MIN: Cap<u64> = Cap::new(1 << 20, 2048);

/// How long the file is left alone after a write has failed.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(super) struct State {
    shared: Arc<Shared>,
    knowledge: Knowledge,
    /// `None` unless the file has every note so far.
    file: Option<NoteFile>,
    snapshot_len: u64,
    failed_at: Option<Instant>,
}

impl State {
    /// Reads the file. Without it, the writer has to read the store, and the lag starts at zero.
    pub(super) fn load(shared: &Arc<Shared>) -> Self {
        let layout = shared.topics.layout();
        let path = layout.dir.join(REPLICA_STATE_FILE);
        let read =
            NoteFile::open(&*layout.disk, &path).map_err(|error| error.to_string()).and_then(|(records, file)| {
                let knowledge = Knowledge::replay(records.iter().map(|record| &**record)).ok_or("it is damaged")?;
                Ok((knowledge, file, records.first().map_or(0, |snapshot| snapshot.len() as u64)))
            });
        let (knowledge, file, snapshot_len) = read.unwrap_or_else(|cause| {
            tracing::warn!("cannot use {}, so the writer reads the replica instead: {cause}", path.display());
            Default::default()
        });
        // A restore stores no time for the lag. The first one must survive a power cut, so it rewrites the file.
        let file = file.filter(|_| knowledge.marks().complete_at.is_some());
        State { shared: Arc::clone(shared), knowledge, file, snapshot_len, failed_at: None }
    }

    pub(super) fn knowledge(&self) -> &Knowledge {
        &self.knowledge
    }

    /// Applies and stores a note. If it does not fit, the writer forgets everything about the replica.
    pub(super) fn record(&mut self, note: Note) -> Result<()> {
        let record = (!matches!(note, Note::Snapshot(_))).then(|| encode(&note));
        let applied = self.knowledge.apply(note);
        match applied {
            Ok(()) => self.save(record),
            Err(_) => self.replace(Snapshot::default()),
        }
        applied
    }

    /// Like [`record`](State::record), for a note that describes no point, and so always fits.
    pub(super) fn note(&mut self, note: Note) {
        let _ = self.record(note);
    }

    /// Starts anew from what has been read of the replica, and keeps only the lag.
    pub(super) fn replace(&mut self, snapshot: Snapshot) {
        let marks = Marks { sweep: None, ..self.knowledge.marks() };
        self.note(Note::Snapshot(Box::new(Snapshot { marks, ..snapshot })));
    }

    pub(super) fn change_marks(&mut self, change: impl FnOnce(&mut Marks)) {
        let mut marks = self.knowledge.marks();
        change(&mut marks);
        if marks != self.knowledge.marks() {
            self.note(Note::Marks(marks));
        }
    }

    /// Appends `record`, or else rewrites the file. A point is worth more than a quick start, so a full disk is only logged.
    fn save(&mut self, record: Option<Vec<u8>>) {
        let now = self.shared.instant();
        if self.failed_at.is_some_and(|at| now < at + RETRY_INTERVAL) {
            return;
        }
        let file = self.file.take().filter(|file| file.len() < 3 * self.snapshot_len + NOTE_BYTES_MIN.get());
        let saved = self.shared.write_file(REPLICA_STATE_FILE, |disk, path| match file.zip(record) {
            Some((mut file, record)) => file.append(&record).map(|()| file),
            None => {
                let snapshot = self.knowledge.encode_snapshot();
                self.snapshot_len = snapshot.len() as u64;
                NoteFile::create(disk, path, &snapshot)
            }
        });
        match saved {
            Ok(file) => (self.file, self.failed_at) = (Some(file), None),
            Err(error) if self.failed_at.replace(now).is_none() && self.shared.objects.check_not_stopped().is_ok() => {
                tracing::warn!("{error}; points continue, but the next start may repeat uploads");
            }
            Err(_) => {}
        }
    }
}
