//! Directories that commit a97eaebf has left in states which later releases no longer create.

use thalweg::admin::{Severity, verify};
use thalweg::{Broker, FetchOptions, ProducerConfig, ProducerRecord, TopicPartition};

use super::data::archive;

#[test]
fn directories_in_former_states_open_whole() {
    for (state, count) in [("unverified", 203), ("inherited", 20), ("unsharing", 20), ("guarded", 100)] {
        let dir = archive("interrupted").unpack(state);
        let broker = Broker::open(dir.path()).unwrap();
        assert!(broker.recovery().is_whole(), "{state}: {}", broker.recovery());
        let producer = broker.producer(ProducerConfig::new()).unwrap();
        producer.send(ProducerRecord::new("t", &[count as u8])).unwrap().wait().unwrap();

        let partition = broker.partition(&TopicPartition::new("t", 0)).unwrap();
        assert_eq!(partition.log_end().unwrap(), count + 1, "{state}");
        for offset in 0..=count {
            let records = partition.fetch(offset, &FetchOptions::new().max_bytes(1)).unwrap().decode(true).unwrap();
            let record = records.iter().next().unwrap();
            assert_eq!((record.offset(), record.value().unwrap()[0]), (offset, offset as u8), "{state}");
        }
        broker.close().unwrap();
        let verification = verify(dir.path()).unwrap();
        assert!(verification.worst() <= Some(Severity::Note), "{state}: {verification}");
    }
}
