//! The encoding of values on the local socket.
//!
//! | type | encoding |
//! |---|---|
//! | integer | fixed width, big-endian; `usize` as `u64` |
//! | `bool` | one byte, 0 or 1 |
//! | bytes, string | `i32` length, then the content |
//! | list | `i32` count, then the items |
//! | `Option` | `bool`, then the value if that is true |
//! | `Duration` | `u64` seconds, `i32` nanoseconds |
//! | struct, tuple | the fields in order |
//! | enum | `i8` tag, then the variant's fields |

use std::time::Duration;

use crate::primitive::{Malformed, Reader};
use crate::sync::Arc;

/// A value that can be sent over the local socket.
pub(crate) trait Wire: Sized {
    fn encode(&self, out: &mut Vec<u8>);

    fn decode(input: &mut Decoder<'_>) -> Result<Self, Malformed>;

    /// Encodes a list. `u8` overrides this and [`decode_list`](Wire::decode_list), so that bytes are copied at once.
    fn encode_list(items: &[Self], out: &mut Vec<u8>) {
        encode_len(items.len(), out);
        for item in items {
            item.encode(out);
        }
    }

    fn decode_list(input: &mut Decoder<'_>) -> Result<Vec<Self>, Malformed> {
        let count = input.reader.array_count()?;
        input.items_left = input.items_left.checked_sub(count).ok_or(Malformed::BadLength { len: count as i64 })?;
        let mut items = Vec::new();
        for _ in 0..count {
            items.push(input.read()?);
        }
        Ok(items)
    }
}

pub(crate) fn encode(value: &impl Wire) -> Vec<u8> {
    let mut out = Vec::new();
    value.encode(&mut out);
    out
}

/// The unread part of a frame.
#[derive(Debug)]
pub(crate) struct Decoder<'a> {
    reader: Reader<'a>,
    /// How many more items all lists may have. An item can take much more memory than its encoding.
    items_left: usize,
}

impl<'a> Decoder<'a> {
    /// The largest number of list items in one request.
    pub(crate) const REQUEST_ITEMS_MAX: usize = 200_000;

    pub(crate) fn for_request(bytes: &'a [u8]) -> Self {
        Decoder { reader: Reader::new(bytes), items_left: Decoder::REQUEST_ITEMS_MAX }
    }

    pub(crate) fn for_response(bytes: &'a [u8]) -> Self {
        Decoder { reader: Reader::new(bytes), items_left: bytes.len() }
    }

    pub(crate) fn read<T: Wire>(&mut self) -> Result<T, Malformed> {
        T::decode(self)
    }

    pub(super) fn bytes(&mut self) -> Result<&'a [u8], Malformed> {
        self.reader.bytes()
    }

    pub(super) fn rest(self) -> &'a [u8] {
        self.reader.rest()
    }

    pub(super) fn str(&mut self) -> Result<&'a str, Malformed> {
        str::from_utf8(self.bytes()?).map_err(|_| Malformed::NotUtf8)
    }

    /// Returns the number of list items that a decoder from [`for_request`](Decoder::for_request) has read.
    pub(crate) fn request_items_read(&self) -> usize {
        Decoder::REQUEST_ITEMS_MAX.saturating_sub(self.items_left)
    }

    pub(crate) fn expect_end(self) -> Result<(), Malformed> {
        self.reader.expect_end()
    }
}

/// A field that a later release has added at the end of a response. It has its default in the response of an older owner.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Added<T>(pub(crate) T);

impl<T: Wire + Default> Wire for Added<T> {
    fn encode(&self, out: &mut Vec<u8>) {
        self.0.encode(out);
    }

    fn decode(input: &mut Decoder<'_>) -> Result<Self, Malformed> {
        if input.reader.remaining() == 0 { Ok(Added(T::default())) } else { input.read().map(Added) }
    }
}

/// Implements [`Wire`] for a struct, with the given order of fields. Fields after a semicolon are not sent, and get their default.
macro_rules! wire_struct {
    ($($type:ident { $($field:ident),* $(,)? $(; $($unsent:ident),*)? })*) => {$(
        impl $crate::ipc::Wire for $type {
            fn encode(&self, _out: &mut Vec<u8>) {
                let $type { $($field,)* $($($unsent: _),*)? } = self;
                $($crate::ipc::Wire::encode($field, _out);)*
            }

            fn decode(_input: &mut $crate::ipc::Decoder<'_>) -> std::result::Result<Self, $crate::primitive::Malformed> {
                Ok($type { $($field: _input.read()?,)* $($($unsent: Default::default()),*)? })
            }
        }
    )*};
}
pub(crate) use wire_struct;

/// Implements [`Wire`] for an enum, with the given tags.
macro_rules! wire_enum {
    ($($type:ident { $($tag:literal $variant:ident $(($($item:ident),*))? $({ $($field:ident),* })?),* $(,)? })*) => {$(
        impl $crate::ipc::Wire for $type {
            fn encode(&self, out: &mut Vec<u8>) {
                match self {
                    $($type::$variant $(($($item),*))? $({ $($field),* })? => {
                        <i8 as $crate::ipc::Wire>::encode(&$tag, out);
                        $($($crate::ipc::Wire::encode($item, out);)*)?
                        $($($crate::ipc::Wire::encode($field, out);)*)?
                    })*
                }
            }

            fn decode(input: &mut $crate::ipc::Decoder<'_>) -> std::result::Result<Self, $crate::primitive::Malformed> {
                match input.read::<i8>()? {
                    $($tag => {
                        $($(let $item = input.read()?;)*)?
                        Ok($type::$variant $(($($item),*))? $({ $($field: input.read()?),* })?)
                    })*
                    _ => Err($crate::primitive::Malformed::BadValue { what: stringify!($type) }),
                }
            }
        }
    )*};
}
pub(crate) use wire_enum;

macro_rules! wire_integer {
    ($($type:ident as $read:ident),*) => {$(
        impl Wire for $type {
            fn encode(&self, out: &mut Vec<u8>) {
                out.extend_from_slice(&self.to_be_bytes());
            }

            fn decode(input: &mut Decoder<'_>) -> Result<Self, Malformed> {
                input.reader.$read().map(|value| $type::from_be_bytes(value.to_be_bytes()))
            }
        }
    )*};
}

wire_integer!(i8 as i8, i16 as i16, u16 as i16, i32 as i32, u32 as i32, i64 as i64, u64 as i64, usize as i64);

impl Wire for () {
    fn encode(&self, _: &mut Vec<u8>) {}

    fn decode(_: &mut Decoder<'_>) -> Result<Self, Malformed> {
        Ok(())
    }
}

impl Wire for bool {
    fn encode(&self, out: &mut Vec<u8>) {
        out.push(u8::from(*self));
    }

    fn decode(input: &mut Decoder<'_>) -> Result<Self, Malformed> {
        match input.read::<i8>()? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(Malformed::BadValue { what: "bool" }),
        }
    }
}

/// A length that does not fit is saturated. Its frame is then too large to be sent.
fn encode_len(len: usize, out: &mut Vec<u8>) {
    i32::try_from(len).unwrap_or(i32::MAX).encode(out);
}

pub(super) fn encode_bytes(bytes: &[u8], out: &mut Vec<u8>) {
    encode_len(bytes.len(), out);
    out.extend_from_slice(bytes);
}

impl Wire for u8 {
    fn encode(&self, out: &mut Vec<u8>) {
        out.push(*self);
    }

    fn decode(input: &mut Decoder<'_>) -> Result<Self, Malformed> {
        input.read().map(i8::cast_unsigned)
    }

    fn encode_list(bytes: &[u8], out: &mut Vec<u8>) {
        encode_bytes(bytes, out);
    }

    fn decode_list(input: &mut Decoder<'_>) -> Result<Vec<u8>, Malformed> {
        input.bytes().map(<[u8]>::to_vec)
    }
}

macro_rules! wire_string {
    ($($type:ty),*) => {$(
        impl Wire for $type {
            fn encode(&self, out: &mut Vec<u8>) {
                encode_bytes(self.as_bytes(), out);
            }

            fn decode(input: &mut Decoder<'_>) -> Result<Self, Malformed> {
                input.str().map(Into::into)
            }
        }
    )*};
}

wire_string!(String, Arc<str>);

impl<T: Wire> Wire for Vec<T> {
    fn encode(&self, out: &mut Vec<u8>) {
        T::encode_list(self, out);
    }

    fn decode(input: &mut Decoder<'_>) -> Result<Self, Malformed> {
        T::decode_list(input)
    }
}

impl<T: Wire> Wire for Option<T> {
    fn encode(&self, out: &mut Vec<u8>) {
        self.is_some().encode(out);
        if let Some(value) = self {
            value.encode(out);
        }
    }

    fn decode(input: &mut Decoder<'_>) -> Result<Self, Malformed> {
        input.read::<bool>()?.then(|| input.read()).transpose()
    }
}

impl<T: Wire> Wire for Box<T> {
    fn encode(&self, out: &mut Vec<u8>) {
        T::encode(self, out);
    }

    fn decode(input: &mut Decoder<'_>) -> Result<Self, Malformed> {
        input.read().map(Box::new)
    }
}

impl<A: Wire, B: Wire> Wire for (A, B) {
    fn encode(&self, out: &mut Vec<u8>) {
        self.0.encode(out);
        self.1.encode(out);
    }

    fn decode(input: &mut Decoder<'_>) -> Result<Self, Malformed> {
        Ok((input.read()?, input.read()?))
    }
}

impl Wire for Duration {
    fn encode(&self, out: &mut Vec<u8>) {
        (self.as_secs(), self.subsec_nanos()).encode(out);
    }

    fn decode(input: &mut Decoder<'_>) -> Result<Self, Malformed> {
        match input.read::<(u64, u32)>()? {
            (seconds, nanos @ ..1_000_000_000) => Ok(Duration::new(seconds, nanos)),
            _ => Err(Malformed::BadValue { what: "Duration" }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_with_too_many_list_items_is_rejected() {
        let lists = |count: usize| encode(&vec![vec![false; count / 2 - 1]; 2]);
        let decode = |bytes: &[u8]| Decoder::for_request(bytes).read::<Vec<Vec<bool>>>().map(|lists| lists.len());
        assert_eq!(decode(&lists(Decoder::REQUEST_ITEMS_MAX)), Ok(2));
        assert!(matches!(decode(&lists(Decoder::REQUEST_ITEMS_MAX + 2)), Err(Malformed::BadLength { .. })));
    }

    #[test]
    fn duration_that_would_overflow_is_rejected() {
        assert_eq!(Decoder::for_request(&encode(&Duration::MAX)).read(), Ok(Duration::MAX));
        assert!(Decoder::for_request(&encode(&(u64::MAX, u32::MAX))).read::<Duration>().is_err());
    }
}
