//! Encodes messages and records that are plain sequences of fields.

use super::bytes::{DecodeError, Reader, Result, put_bytes, put_count, put_maybe};
use super::error;
use super::reply;
use bytes::{BufMut, Bytes, BytesMut};
use kvorum_catalog::{ShardId, ShardRange};
use kvorum_commit::{BatchId, Scope};
use kvorum_history::Stamp;
use kvorum_model::{ErrorReply, Reply, ValueType};
use kvorum_sync::{Epoch, Holders, OpId, StoreId};

/// A value with a binary encoding of at least one byte.
pub trait Field: Sized {
    fn put(&self, to: &mut BytesMut);

    fn get(from: &mut Reader) -> Result<Self>;

    fn decode(bytes: Bytes) -> Result<Self> {
        let mut from = Reader::new(bytes);
        let value = Self::get(&mut from)?;
        from.end()?;
        Ok(value)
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
    (enum $name:ty { $($tag:literal => $variant:ident $({ $($field:ident),* })? $(($value:ident))?,)* }) => {
        impl Field for $name {
            fn put(&self, to: &mut BytesMut) {
                match self {
                    $(Self::$variant $({ $($field),* })? $(($value))? => {
                        <u8 as Field>::put(&$tag, to);
                        $($(Field::put($field, to);)*)?
                        $(Field::put($value, to);)?
                    })*
                }
            }

            fn get(from: &mut Reader) -> std::result::Result<Self, DecodeError> {
                match from.byte()? {
                    $($tag => {
                        $(let $value = Field::get(from)?;)?
                        Ok(Self::$variant $({ $($field: Field::get(from)?),* })? $(($value))?)
                    })*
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
            #[inline]
            fn put(&self, to: &mut BytesMut) {
                let put: fn(&Self, &mut BytesMut) = $put;
                put(self, to);
            }

            #[inline]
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
primitive!(String, |text, to| put_bytes(text.as_bytes(), to), Reader::text);
primitive!(StoreId, |store, to| to.put_u64_le(store.0), |from| from.number().map(StoreId));
primitive!(Reply, reply::put, reply::get);
primitive!(ErrorReply, error::put, error::get_refusal);
primitive!(Holders, put_holders, |from| Ok(Holders { leader: from.flag()?, others: from.byte()?.into() }));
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

impl<T: Field> Field for Box<T> {
    fn put(&self, to: &mut BytesMut) {
        T::put(self, to);
    }

    fn get(from: &mut Reader) -> Result<Self> {
        T::get(from).map(Box::new)
    }
}

impl<T: Field> Field for Vec<T> {
    fn put(&self, to: &mut BytesMut) {
        put_count(self.len(), to);
        for item in self {
            item.put(to);
        }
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

impl Field for ValueType {
    fn put(&self, to: &mut BytesMut) {
        to.put_u8(self.tag());
    }

    fn get(from: &mut Reader) -> Result<Self> {
        from.byte().map(ValueType::from_tag)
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

/// Encodes `holders`. The count saturates at 255, which no group's replicas reach.
fn put_holders(holders: &Holders, to: &mut BytesMut) {
    to.put_slice(&[u8::from(holders.leader), u8::try_from(holders.others).unwrap_or(u8::MAX)]);
}
