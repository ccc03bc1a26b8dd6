//! Reading a log from the lower layer of an overlayfs, as in a container image, while a broker appends to it.

#![cfg(all(target_os = "linux", not(thalweg_portable)))]

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use thalweg::{
    Broker, FetchOptions, Offset, Partition, ProducerConfig, ProducerRecord, ReadOnlyBroker, TopicConfig,
    TopicPartition,
};

/// An overlayfs mount, unmounted on drop.
struct Overlay(tempfile::TempDir);

impl Overlay {
    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// Mounts the overlay, or returns the reason why that is not possible here.
    fn mount(&self) -> Result<(), String> {
        for name in ["upper", "work", "merged"] {
            fs::create_dir(self.path(name)).unwrap();
        }
        let [lower, upper, work] = ["lower", "upper", "work"].map(|name| self.path(name).display().to_string());
        let layers = format!("lowerdir={lower},upperdir={upper},workdir={work}");
        let mut mount = Command::new("mount");
        mount.args(["-t", "overlay", "-o", &layers, "overlay"]).arg(self.path("merged"));
        let output = mount.output().map_err(|error| error.to_string())?;
        if output.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&output.stderr).into_owned()) }
    }
}

impl Drop for Overlay {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(self.path("merged")).stderr(Stdio::null()).status();
    }
}

fn value(offset: Offset) -> String {
    format!("{offset:0100}")
}

fn send(broker: &Broker, offsets: std::ops::Range<Offset>) {
    let producer = broker.producer(ProducerConfig::new().batch_size(0)).unwrap();
    for offset in offsets {
        assert_eq!(producer.send(ProducerRecord::new("t", &value(offset))).unwrap().wait().unwrap().offset, offset);
    }
}

fn read_all(partition: &Partition) -> Offset {
    let mut offset = 0;
    while offset < partition.high_watermark().unwrap() {
        let records = partition.fetch(offset, &FetchOptions::new()).unwrap().decode(true).unwrap();
        for record in &records {
            assert_eq!((record.offset(), record.value()), (offset, Some(value(offset).as_bytes())));
            offset += 1;
        }
    }
    offset
}

fn open_topic(path: &Path) -> Broker {
    let broker = Broker::open(path).unwrap();
    if broker.topic("t").is_err() {
        broker.create_topic("t", 1, TopicConfig::new()).unwrap();
    }
    broker
}

#[test]
fn readers_see_appends_after_overlayfs_copy_up() {
    let overlay = Overlay(tempfile::tempdir().unwrap());
    let broker = open_topic(&overlay.path("lower/data"));
    send(&broker, 0..10);
    broker.close().unwrap();
    if let Err(reason) = overlay.mount() {
        return println!("skipped: cannot mount an overlayfs here: {reason}");
    }
    let (data, name) = (overlay.path("merged/data"), TopicPartition::new("t", 0));
    let reader = ReadOnlyBroker::open(&data).unwrap();
    let followed = reader.partition(&name).unwrap();
    assert_eq!(read_all(&followed), 10);
    let broker = open_topic(&data);
    let own = broker.partition(&name).unwrap();
    assert_eq!(read_all(&own), 10, "the segment should be readable before its first write");
    for end in [11, 200, 1000] {
        send(&broker, read_all(&own)..end); // grows past the last page of the original file
        assert_eq!((read_all(&own), read_all(&followed)), (end, end));
    }
    broker.close().unwrap();
}
