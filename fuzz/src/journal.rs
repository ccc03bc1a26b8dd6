//! A part of the target `files`: the replay of a damaged journal into damaged segments.
//!
//! The first byte of the input selects whether the journal's checksums are made valid again. Each following four bytes
//! are one change: a file, a position in it, and a value to XOR, where 0 truncates the file.

use std::path::{Path, PathBuf};

use thalweg::simulation::{Background, Cut, SimulatedDisk, Survival};
use thalweg::{Broker, BrokerConfig, ProducerConfig, ProducerRecord, TopicConfig, TopicPartition};

use crate::data_dir::{Files, Log, read_partition};
use crate::parsers::correct_frame_checksums;
use crate::runner::directory::{self, Directory};

const RECORDS_PER_PARTITION: usize = 4;

thread_local! {
    static TEMPLATE: (Directory, Files) = crashed_directory();
}

fn value(partition: i32, offset: i64) -> String {
    format!("record {offset} of partition {partition}")
}

/// Returns a directory after a power cut, in which the journal has records that the segments lack.
fn crashed_directory() -> (Directory, Files) {
    let (before, after, disk) = (Directory::create(), Directory::create(), SimulatedDisk::new());
    let config = BrokerConfig::new().journal_max_bytes(32 << 10).store_reserve_bytes(0);
    let broker = disk.open_broker(before.dir(), config).unwrap();
    broker.create_topic("t", 2, TopicConfig::new()).unwrap();
    let producer = broker.producer(ProducerConfig::new()).unwrap();
    for offset in 0..RECORDS_PER_PARTITION as i64 {
        for partition in 0..2 {
            let value = value(partition, offset);
            producer.send(ProducerRecord::new("t", &value).partition(partition)).unwrap().wait().unwrap();
        }
        Background::of(&broker).start_journal(); // the first records were synced directly
    }
    let cut = Cut { at: disk.operations(), survival: Survival::Nothing, seed: 0 };
    disk.cut(&cut).write(before.dir(), after.dir()).unwrap();
    disk.kill_broker(broker);
    let files = directory::read(after.dir());
    (after, files)
}

/// Returns a file of a journal, without the zeros after its frames.
pub fn journal_file() -> Vec<u8> {
    TEMPLATE.with(|(_, files)| {
        let file = &files[Path::new("thalweg.journal/0")];
        file[..file.iter().rposition(|byte| *byte != 0).unwrap() + 8].to_vec()
    })
}

fn read(broker: &Broker) -> [Log; 2] {
    [0, 1].map(|partition| read_partition(broker, &TopicPartition::new("t", partition)).0)
}

/// Opens a crashed directory whose journal and segments were changed as `bytes` describe.
pub(crate) fn journal(bytes: &[u8]) {
    let Some((mode, changes)) = bytes.split_first() else { return };
    TEMPLATE.with(|(directory, template)| {
        let journal = Path::new("thalweg.journal/0");
        let targets = [journal.to_owned(), PathBuf::from("t-0/00000000000000000000.log")];
        let (mut files, mut is_truncated) = (template.clone(), false);
        for change in changes.as_chunks::<4>().0 {
            let file = files.get_mut(&targets[usize::from(change[0] % 8 == 7)]).unwrap();
            let position = usize::from(u16::from_be_bytes([change[1], change[2]])) % 1280;
            match (change[3], file.get_mut(position)) {
                (0, _) => {
                    file.truncate(position);
                    is_truncated = true;
                }
                (mask, Some(byte)) => *byte ^= mask,
                (_, None) => {}
            }
        }
        let is_forged = mode % 2 == 1;
        if is_forged {
            let marker = files.keys().find_map(|path| path.to_str()?.split_once("version-2."));
            let id = u64::from_str_radix(marker.unwrap().1, 16).unwrap();
            correct_frame_checksums(files.get_mut(journal).unwrap(), id, |_| ());
        }
        directory.write(&files);
        let _ = thalweg::verify(directory.dir());
        let broker = Broker::open(directory.dir()).expect("damage does not prevent opening");
        let logs = read(&broker);
        if !is_forged {
            for (partition, log) in (0..).zip(&logs) {
                for (offset, record) in (0..).zip(log) {
                    assert_eq!((record.0, record.2.as_deref()), (offset, Some(value(partition, offset).as_bytes())));
                }
            }
            // One change can make only the last frame look like a torn write. Any other loss must be reported.
            let lost = 2 * RECORDS_PER_PARTITION - logs.iter().map(Vec::len).sum::<usize>();
            let is_reported = !broker.recovery().damaged_files.is_empty();
            assert!(lost <= changes.len() / 4 || is_truncated || is_reported, "{}", broker.recovery());
        }
        // A shortened journal stays in place until its file is back, and its topic stays closed.
        let is_waiting = is_truncated && broker.recovery().partitions.is_empty() && !broker.recovery().is_whole();
        drop(broker);
        assert!(is_waiting || !directory.dir().join("thalweg.journal").exists());
        assert_eq!(read(&Broker::open(directory.dir()).unwrap()), logs);
    });
}
