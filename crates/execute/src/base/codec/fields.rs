//! Encodes messages and records that are plain sequences of fields.

use super::bytes::{DecodeError, Reader, Result, put_bytes, put_count, put_maybe};
use bytes::{BufMut, Bytes, BytesMut};
use kvorum_catalog::{ShardId, ShardRange};
use kvorum_commit::{BatchId, Scope};
use kvorum_history::Stamp;
use kvorum_sync::{Epoch, OpId};

/// A value with a binary encoding of at least one byte.
pub trait Field: Sized {
    fn put(&self, to: &mut BytesMut);

    fn get(from: &mut Reader) -> Result<Self>;

    fn decode(bytes: Bytes) -> Result<Self> {
        let mut from = Reader::new(bytes);
        let value = Self::get(&mut from)?;
        from.end().map(|()| value)
    }
}

/// Implements [`Field`] for a struct as the listed fields in order, or for an enum as one byte that identifies the
/// variant, followed by its fields.
#[macro_export]
macro_rules! fields {
    (struct $name:ty { $($field:ident),* }) => {
        impl Field for $name {
            fn put(&self, to: &mut BytesMut) {
                $(Field::put(&self.$field, to);)*
            }

            fn get(from: &mut Reader) -> std::result::Result<Self, DecodeError> {
                Ok(Self { $($field: Field::get(from)?),* })
            }
        }
    };
    (enum $name:ty { $($tag:literal => $variant:ident { $($field:ident),* },)* }) => {
        impl Field for $name {
            fn put(&self, to: &mut BytesMut) {
                match self {
                    $(Self::$variant { $($field),* } => {
                        <u8 as Field>::put(&$tag, to);
                        $(Field::put($field, to);)*
                    })*
                }
            }

            fn get(from: &mut Reader) -> std::result::Result<Self, DecodeError> {
                match from.byte()? {
                    $($tag => Ok(Self::$variant { $($field: Field::get(from)?),* }),)*
                    _ => Err(DecodeError(concat!("a kind of ", stringify!($name)))),
                }
            }
        }
    };
}
pub use fields;

macro_rules! primitive {
    ($name:ty, $put:expr, $get:expr) => {
        impl Field for $name {
            fn put(&self, to: &mut BytesMut) {
                let put: fn(&Self, &mut BytesMut) = $put;
                put(self, to);
            }

            fn get(from: &mut Reader) -> Result<Self> {
                let get: fn(&mut Reader) -> Result<Self> = $get;
                get(from)
            }
        }
    };
}

primitive!(bool, |flag, to| to.put_u8(u8::from(*flag)), Reader::flag);
primitive!(u8, |byte, to| to.put_u8(*byte), Reader::byte);
primitive!(u16, |short, to| to.put_u16_le(*short), Reader::short);
primitive!(u32, |word, to| to.put_u32_le(*word), Reader::word);
primitive!(u64, |number, to| to.put_u64_le(*number), Reader::number);
primitive!(Bytes, |bytes, to| put_bytes(bytes, to), Reader::bytes);
primitive!(OpId, |op, to| to.put_u64_le(op.version()), |from| from.number().map(OpId::from_version));
primitive!(Epoch, |epoch, to| to.put_u32_le(epoch.get()), |from| Epoch::new(from.word()?)
    .ok_or(DecodeError("an epoch")));
primitive!(Stamp, |stamp, to| to.put_u64_le(stamp.0), |from| from.number().map(Stamp));
fields!(struct ShardId { namespace, index });
fields!(struct ShardRange { first, count });
fields!(struct BatchId<ShardId> { home, grant });

impl<T: Field> Field for Option<T> {
    fn put(&self, to: &mut BytesMut) {
        put_maybe(self.as_ref(), to, T::put);
    }

    fn get(from: &mut Reader) -> Result<Self> {
        from.maybe(T::get)
    }
}

impl<T: Field> Field for Vec<T> {
    fn put(&self, to: &mut BytesMut) {
        put_count(self.len(), to);
        self.iter().for_each(|item| item.put(to));
    }

    fn get(from: &mut Reader) -> Result<Self> {
        (0..from.count(1)?).map(|_| T::get(from)).collect()
    }
}

impl<A: Field, B: Field> Field for (A, B) {
    fn put(&self, to: &mut BytesMut) {
        self.0.put(to);
        self.1.put(to);
    }

    fn get(from: &mut Reader) -> Result<Self> {
        Ok((A::get(from)?, B::get(from)?))
    }
}

impl Field for Scope {
    fn put(&self, to: &mut BytesMut) {
        let keys = match self {
            Scope::Keys(keys) => Some(keys.iter().copied().collect::<Vec<u64>>()),
            Scope::All => None,
        };
        keys.put(to);
    }

    fn get(from: &mut Reader) -> Result<Self> {
        Ok(Option::<Vec<u64>>::get(from)?.map_or(Scope::All, Scope::from_iter))
    }
}
