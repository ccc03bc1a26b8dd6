//! Property tests that run random shrinkable scripts against the engine and the model.

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use thalweg::ReadMode;

use super::runner::decode::choices;
use super::runner::op::{
    AfterLoss, CrashDamage, Op, PARTITIONS, RecordSpec, RecordTime, ScriptOffset, SendWait, Setup,
};
use super::runner::run;
use crate::search_size::search_size;

proptest! {
    #![proptest_config(ProptestConfig { max_shrink_iters: 4000, ..ProptestConfig::with_cases(cases()) })]

    #[test]
    fn engine_matches_model_with_mmap_reads(setup in setup(), ops in vec(op(), 0..40)) {
        run(&setup, &ops);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { max_shrink_iters: 4000, ..ProptestConfig::with_cases(cases().div_ceil(3)) })]

    #[test]
    fn engine_matches_model_with_pread_reads(setup in setup(), ops in vec(op(), 0..40)) {
        run(&Setup { read_mode: ReadMode::Pread, ..setup }, &ops);
    }
}

/// Returns the number of scripts to run. `PROPTEST_CASES` overrides the default.
fn cases() -> u32 {
    std::env::var("PROPTEST_CASES").map_or(search_size(6, 150), |cases| cases.parse().unwrap())
}

fn setup() -> impl Strategy<Value = Setup> {
    let choices = (
        select(&choices::DURABILITY[..]),
        select(&choices::SEGMENT_BYTES[..]),
        select(&choices::SEGMENT_MS[..]),
        select(&choices::INDEX_INTERVAL[..]),
        select(&choices::RETENTION_BYTES[..]),
        any::<[bool; 2]>(),
        select(&choices::BATCH_SIZE[..]),
    );
    choices.prop_map(|(durability, segment_bytes, segment_ms, index_interval, retention_bytes, flags, batch_size)| {
        let [day_of_retention, preallocate] = flags;
        Setup {
            read_mode: ReadMode::Mmap,
            durability,
            segment_bytes,
            segment_ms,
            preallocate,
            index_interval,
            retention_bytes,
            day_of_retention,
            batch_size,
        }
    })
}

fn op() -> impl Strategy<Value = Op> {
    let bytes_max = || prop_oneof![Just(0), 1..600usize, Just(100_000)];
    let wait = select(vec![SendWait::Each, SendWait::Flush, SendWait::Nothing]);
    prop_oneof![
        8 => (vec(sent(), 1..16), wait).prop_map(|(records, wait)| Op::Send { records, wait }),
        1 => Just(Op::Flush),
        3 => (partition(), at(), bytes_max())
            .prop_map(|(partition, offset, bytes_max)| Op::Fetch { partition, offset, bytes_max }),
        1 => (partition(), bytes_max()).prop_map(|(partition, bytes_max)| Op::FetchAll { partition, bytes_max }),
        2 => (partition(), at()).prop_map(|(partition, before)| Op::Delete { partition, before }),
        2 => Just(Op::Retain),
        4 => Just(Op::Poll),
        1 => Just(Op::Commit),
        1 => (partition(), at(), 0..3usize)
            .prop_map(|(partition, offset, metadata_len)| Op::CommitOffset { partition, offset, metadata_len }),
        1 => (partition(), at()).prop_map(|(partition, offset)| Op::Seek { partition, offset }),
        1 => any::<bool>().prop_map(|close| Op::EndConsumer { close }),
        1 => Just(Op::Reopen),
        3 => loss().prop_map(|loss| Op::Crash { loss }),
    ]
}

fn partition() -> impl Strategy<Value = usize> {
    0..PARTITIONS
}

fn at() -> impl Strategy<Value = ScriptOffset> {
    prop_oneof![20 => 0..300u16, 6 => Just(ScriptOffset::LOG_END.0), 1 => 0xfffe..=u16::MAX].prop_map(ScriptOffset)
}

fn sent() -> impl Strategy<Value = RecordSpec> {
    let value = prop_oneof![8 => 0..60usize, 2 => 0..300usize, 1 => 200..1200usize];
    let headers = prop_oneof![4 => Just(0), 1 => 0..5usize];
    let ms = || prop_oneof![2 => select(&choices::TIME_MS[..]), 1 => any::<u16>()];
    let time = prop_oneof![4 => ms().prop_map(RecordTime::Past), 1 => ms().prop_map(RecordTime::Future)];
    (partition(), 0..8usize, value, headers, time).prop_map(|(partition, key, value, headers, time)| RecordSpec {
        partition,
        key,
        value,
        headers,
        time,
    })
}

fn loss() -> impl Strategy<Value = CrashDamage> {
    let after_loss = select(vec![AfterLoss::Nothing, AfterLoss::Zeros, AfterLoss::Segments]);
    prop_oneof![
        1 => Just(CrashDamage::Nothing),
        2 => (partition(), vec(any::<u8>(), 0..200)).prop_map(|(partition, bytes)| CrashDamage::Torn { partition, bytes }),
        1 => (partition(), 0..30usize).prop_map(|(partition, count)| CrashDamage::Unremoved { partition, count }),
        4 => (partition(), 0..1500usize, after_loss)
            .prop_map(|(partition, missing, after_loss)| CrashDamage::Cut { partition, missing, after_loss }),
    ]
}
