//! Headers that serializers add.

use std::ops::Range;

/// The headers that serializers add to a record, in order. The buffer is reused for the next record.
#[derive(Debug, Default)]
pub struct AddedHeaders {
    /// The concatenated names and values.
    bytes: Vec<u8>,
    /// The ranges of each header's name and value in `bytes`.
    ranges: Vec<(Range<usize>, Option<Range<usize>>)>,
}

impl AddedHeaders {
    /// Creates an empty list of headers.
    pub fn new() -> Self {
        AddedHeaders::default()
    }

    /// Adds a header. Names may repeat, and a header need not have a value.
    ///
    /// ```
    /// let mut headers = thalweg::serialization::AddedHeaders::new();
    /// headers.add("schema", Some(&7_u32.to_be_bytes()));
    /// assert!(headers.iter().eq([("schema", Some(&[0, 0, 0, 7][..]))]));
    /// ```
    pub fn add(&mut self, name: &str, value: Option<&[u8]>) {
        let name = self.put(name.as_bytes());
        let value = value.map(|value| self.put(value));
        self.ranges.push((name, value));
    }

    fn put(&mut self, bytes: &[u8]) -> Range<usize> {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(bytes);
        start..self.bytes.len()
    }

    /// Returns the name and value of each header.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (&str, Option<&[u8]>)> {
        let bytes = |range: &Range<usize>| self.bytes.get(range.clone()).unwrap_or_default();
        // Every name was added as a `str`, so it is valid UTF-8.
        let name = move |range| str::from_utf8(bytes(range)).unwrap_or_default();
        self.ranges.iter().map(move |(range, value)| (name(range), value.as_ref().map(bytes)))
    }

    /// Removes all headers, and keeps the allocated capacity.
    pub fn clear(&mut self) {
        self.bytes.clear();
        self.ranges.clear();
    }

    /// Returns the allocated capacity in bytes.
    pub(crate) fn capacity(&self) -> usize {
        self.bytes.capacity() + self.ranges.capacity() * size_of::<(Range<usize>, Option<Range<usize>>)>()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_are_returned_in_insertion_order() {
        let mut headers = AddedHeaders::new();
        assert_eq!(headers.iter().len(), 0);
        for _ in 0..2 {
            headers.clear();
            headers.add("é", Some(b"1"));
            headers.add("", None);
            headers.add("é", Some(b""));
            assert!(headers.iter().eq([("é", Some(&b"1"[..])), ("", None), ("é", Some(&b""[..]))]));
        }
        assert!(headers.capacity() >= 5);
    }
}
