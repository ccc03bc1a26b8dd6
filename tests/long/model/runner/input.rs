//! A source of decisions that consumes a byte string. Once the bytes are exhausted, every decision is 0.

pub struct Input<'a>(&'a [u8]);

impl<'a> Input<'a> {
    pub fn new(bytes: &'a [u8]) -> Self {
        Input(bytes)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn byte(&mut self) -> u8 {
        self.0.split_off_first().copied().unwrap_or(0)
    }

    pub fn flag(&mut self) -> bool {
        self.byte() % 2 == 1
    }

    pub fn u16(&mut self) -> u16 {
        u16::from_be_bytes([self.byte(), self.byte()])
    }

    /// Returns a number below `count`, which must be at least 1.
    pub fn below(&mut self, count: usize) -> usize {
        usize::from(if count <= 256 { self.byte().into() } else { self.u16() }) % count
    }

    /// Returns the next `count` bytes, or all remaining bytes if there are fewer.
    pub fn take(&mut self, count: usize) -> &'a [u8] {
        self.0.split_off(..count.min(self.0.len())).unwrap_or_default()
    }
}
