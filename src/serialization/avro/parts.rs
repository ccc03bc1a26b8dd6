//! Sequential access to the fields of a record and the elements of an array or a map.

use apache_avro::Schema;
use apache_avro::schema::RecordSchema;
use serde::de::value::{Error, StrDeserializer};
use serde::de::{DeserializeSeed, MapAccess, SeqAccess};

use super::reader::{ReadResult, ValueReader, index_out_of_range};

/// Gives serde access to the fields or elements of a compound value.
pub(super) struct CompoundAccess<'r, 'b, 's> {
    reader: ValueReader<'r, 'b, 's>,
    kind: CompoundKind<'s>,
    /// The number of elements left in the current block, or for a record the number of fields already read.
    count: usize,
}

#[derive(Clone, Copy)]
pub(super) enum CompoundKind<'s> {
    /// The elements of an array or a map, with their schema.
    Blocks(&'s Schema),
    Record(&'s RecordSchema),
    /// The value itself, as the only element of a one-element tuple.
    SingleValue,
}

impl<'r, 'b, 's> CompoundAccess<'r, 'b, 's> {
    pub(super) fn new(reader: ValueReader<'r, 'b, 's>, kind: CompoundKind<'s>, count: usize) -> Self {
        CompoundAccess { reader, kind, count }
    }

    fn next<'de, T: DeserializeSeed<'de>>(&mut self, seed: T) -> ReadResult<T::Value> {
        match self.kind {
            CompoundKind::Blocks(element) => {
                let value = seed.deserialize(self.reader.next_value(element)?)?;
                self.count = self.count.saturating_sub(1);
                if self.count == 0 {
                    self.count = self.reader.read_block_count()?;
                }
                Ok(value)
            }
            CompoundKind::Record(record) => {
                let field = record.fields.get(self.count).ok_or_else(index_out_of_range)?;
                self.count += 1;
                seed.deserialize(self.reader.field_reader(&field.schema)?)
            }
            CompoundKind::SingleValue => {
                self.count = 0;
                seed.deserialize(self.reader.reborrow())
            }
        }
    }

    fn remaining(&self) -> usize {
        match self.kind {
            CompoundKind::Blocks(_) | CompoundKind::SingleValue => self.count,
            CompoundKind::Record(record) => record.fields.len() - self.count,
        }
    }
}

impl<'de> SeqAccess<'de> for CompoundAccess<'_, '_, '_> {
    type Error = Error;

    fn next_element_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> ReadResult<Option<T::Value>> {
        if self.remaining() == 0 { Ok(None) } else { self.next(seed).map(Some) }
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.remaining())
    }
}

impl<'de> MapAccess<'de> for CompoundAccess<'_, '_, '_> {
    type Error = Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> ReadResult<Option<K::Value>> {
        if self.remaining() == 0 {
            return Ok(None);
        }
        match self.kind {
            CompoundKind::Record(record) => {
                let name = &record.fields.get(self.count).ok_or_else(index_out_of_range)?.name;
                seed.deserialize(StrDeserializer::new(name)).map(Some)
            }
            _ => seed.deserialize(self.reader.next_value(&Schema::String)?).map(Some),
        }
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> ReadResult<V::Value> {
        self.next(seed)
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.remaining())
    }
}
