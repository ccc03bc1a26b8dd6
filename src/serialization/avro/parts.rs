//! Sequential access to the fields of a record and the elements of an array or a map.

use apache_avro::Schema;
use apache_avro::schema::RecordSchema;
use serde::de::value::{Error, StrDeserializer};
use serde::de::{DeserializeSeed, MapAccess, SeqAccess};

use super::reader::{Outcome, Reader, ends};

/// Gives serde access to the fields or elements of a compound value.
pub(super) struct Parts<'r, 'b, 's> {
    reader: Reader<'r, 'b, 's>,
    of: Of<'s>,
    /// The number of elements left in the current block, or for a record the number of fields already read.
    count: usize,
}

#[derive(Clone, Copy)]
pub(super) enum Of<'s> {
    /// The elements of an array or a map, with their schema.
    Blocks(&'s Schema),
    Record(&'s RecordSchema),
    /// The value itself, as the only element of a one-element tuple.
    Itself,
}

impl<'r, 'b, 's> Parts<'r, 'b, 's> {
    pub(super) fn new(reader: Reader<'r, 'b, 's>, of: Of<'s>, count: usize) -> Self {
        Parts { reader, of, count }
    }

    fn is_at_end(&self) -> bool {
        match self.of {
            Of::Blocks(_) | Of::Itself => self.count == 0,
            Of::Record(record) => self.count == record.fields.len(),
        }
    }

    fn next<'de, T: DeserializeSeed<'de>>(&mut self, seed: T) -> Outcome<T::Value> {
        match self.of {
            Of::Blocks(element) => {
                let value = seed.deserialize(self.reader.part(element)?)?;
                self.count = self.count.saturating_sub(1);
                if self.count == 0 {
                    self.count = self.reader.block()?;
                }
                Ok(value)
            }
            Of::Record(record) => {
                let field = record.fields.get(self.count).ok_or_else(ends)?;
                self.count += 1;
                seed.deserialize(self.reader.field(&field.schema)?)
            }
            Of::Itself => {
                self.count = 0;
                seed.deserialize(self.reader.itself())
            }
        }
    }

    fn len_max(&self) -> usize {
        match self.of {
            Of::Blocks(_) | Of::Itself => self.count,
            Of::Record(record) => record.fields.len() - self.count,
        }
    }
}

impl<'de> SeqAccess<'de> for Parts<'_, '_, '_> {
    type Error = Error;

    fn next_element_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Outcome<Option<T::Value>> {
        if self.is_at_end() { Ok(None) } else { self.next(seed).map(Some) }
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.len_max())
    }
}

impl<'de> MapAccess<'de> for Parts<'_, '_, '_> {
    type Error = Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Outcome<Option<K::Value>> {
        if self.is_at_end() {
            return Ok(None);
        }
        match self.of {
            Of::Record(record) => {
                let name = &record.fields.get(self.count).ok_or_else(ends)?.name;
                seed.deserialize(StrDeserializer::new(name)).map(Some)
            }
            _ => seed.deserialize(self.reader.part(&Schema::String)?).map(Some),
        }
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Outcome<V::Value> {
        self.next(seed)
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.len_max())
    }
}
