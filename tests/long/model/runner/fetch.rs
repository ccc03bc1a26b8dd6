//! The fetch operations of a script.

use thalweg::{FetchOptions, Offset};

use super::batches::compare_batches;
use super::log::ExpectedFetch;
use super::op::ScriptOffset;
use super::run::ScriptRun;

impl ScriptRun {
    /// Fetches with the given byte limit, and then with two boundary limits: exactly the size returned, and one byte
    /// less.
    pub(super) fn fetch(&self, number: usize, at: ScriptOffset, bytes_max: usize) {
        let log = &self.logs[number];
        let offset = at.offset(log.start, log.end());
        let Some(result) = self.fetch_at(number, offset, bytes_max) else { return };
        for bytes_max in [result.len, result.len.saturating_sub(1)] {
            self.fetch_at(number, offset, bytes_max);
        }
    }

    /// Fetches repeatedly from the log start, and checks that the results add up to the whole log.
    pub(super) fn fetch_all(&self, number: usize, bytes_max: usize) {
        let log = &self.logs[number];
        let mut offset = log.start;
        while offset < log.end() {
            let next = self.fetch_at(number, offset, bytes_max).map_or(offset, |result| result.next_offset);
            assert!(offset < next, "a fetch should return the first batch regardless of the byte limit");
            offset = next;
        }
        assert_eq!(offset, log.end());
    }

    /// Fetches and compares with the model. Returns the expected result, or `None` if the fetch was expected to fail.
    fn fetch_at(&self, number: usize, offset: Offset, bytes_max: usize) -> Option<ExpectedFetch> {
        let log = &self.logs[number];
        let fetched = self.partition(number).fetch(offset, &FetchOptions::new().max_bytes(bytes_max));
        let expected = match log.fetch(offset, bytes_max) {
            Ok(expected) => expected,
            Err(kind) => {
                assert_eq!(fetched.unwrap_err().kind(), &kind);
                return None;
            }
        };
        let fetched = fetched.unwrap();
        assert_eq!((fetched.len(), fetched.next_offset()), (expected.len, expected.next_offset));
        assert_eq!((fetched.log_start(), fetched.high_watermark()), (log.start, log.end()));
        assert_eq!(fetched.slices().map(|slice| slice.len()).sum::<usize>(), expected.len);
        compare_batches(&fetched);
        let records = fetched.decode(true).unwrap();
        assert_eq!(records.next_offset(), expected.next_offset);
        self.compare_records(number, offset, &records);
        Some(expected)
    }
}
