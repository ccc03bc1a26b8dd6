//! A check that decoding a fetch batch by batch gives the same records as decoding it as a whole.

use thalweg::{Fetched, Result};

/// Asserts that [`Fetched::batches`] and [`Fetched::decode`] yield the same records, up to the first error.
pub fn compare_batches(fetched: &Fetched) {
    let mut one_by_one = Vec::new();
    let mut batches = fetched.batches(true);
    let ended: Result<()> = loop {
        match batches.next_batch() {
            Ok(Some(records)) => one_by_one.extend(records.map(|record| format!("{record:?}"))),
            Ok(None) => break Ok(()),
            Err(error) => {
                // A repeated call must return the same error.
                assert_eq!(batches.next_batch().unwrap_err().to_string(), error.to_string());
                break Err(error);
            }
        }
    };
    match (fetched.decode(true), ended) {
        (Ok(records), ended) => {
            assert!(
                one_by_one.iter().eq(records.iter().map(|record| format!("{record:?}")).collect::<Vec<_>>().iter())
            );
            assert_eq!(batches.next_offset(), records.next_offset(), "{ended:?}");
        }
        (Err(error), Err(ended)) => assert_eq!((error.to_string(), one_by_one.len()), (ended.to_string(), 0)),
        (Err(error), Ok(())) => panic!("decode failed, but iterating batch by batch did not: {error}"),
    }
}
