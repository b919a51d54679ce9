//! A Bloom filter as a [`Value`]. Its elements are the chunks of `BF.SCANDUMP`: the header, and then the bits of each
//! layer in parts of [`BLOOM_CHUNK_BYTES`].

use super::batch::Batch;
use super::value::Value;
use crate::error::{Result, fail};
use kvorum_model::BloomFilter;
use kvorum_model::rdb::{BloomWriter, Element, Unreadable};
use std::io::{self, Write};

fn for_each_chunk(value: &Value, each: &mut dyn FnMut(&[u8]) -> Result<()>) -> Result<()> {
    value.for_each_piece(&mut |elements| {
        elements.iter().try_for_each(|element| match element {
            Element::Item(chunk) => each(chunk),
            _ => unreachable!("a Bloom filter consists of chunks"),
        })
    })
}

/// Writes a filter in the encoding of `DUMP`, without its type.
pub(super) fn write_filter(value: &Value, to: &mut dyn Write) -> Result<()> {
    let mut writer: Option<BloomWriter> = None;
    let mut body = Vec::new();
    for_each_chunk(value, &mut |chunk| {
        // The first chunk is the header, from which the writer is created.
        match &mut writer {
            Some(writer) => writer.write(&mut body, chunk).map_err(Unreadable::Refused)?,
            None => {
                let filter = BloomFilter::from_header(chunk).map_err(Unreadable::Refused)?;
                writer = Some(BloomWriter::begin(&mut body, filter));
            }
        }
        to.write_all(&body)?;
        body.clear();
        Ok(())
    })?;

    let Some(writer) = writer else { fail!("the Bloom filter has no header") };
    writer.finish(&mut body).map_err(Unreadable::Refused)?;
    Ok(to.write_all(&body)?)
}

/// Fails unless the chunks are a header with exactly the bits that it describes.
pub(crate) fn check_filter(value: &Value) -> Result<()> {
    write_filter(value, &mut io::sink())
}

/// Passes `each` the commands that create a filter under `key`.
pub(super) fn rebuild_filter(
    key: &[u8],
    value: &Value,
    each: &mut dyn FnMut(&Batch) -> Result<()>,
) -> Result<()> {
    // `BF.LOADCHUNK` takes 1 for the header, and for other chunks 1 plus the offset at which their bits end.
    let mut iterator = 0;
    for_each_chunk(value, &mut |chunk| {
        let is_header = iterator == 0;
        iterator += if is_header { 1 } else { chunk.len() };

        // A new filter has no bits set, so a chunk of zeros need not be sent.
        if is_header || chunk.iter().any(|byte| *byte != 0) {
            each(&Batch::of(&[b"BF.LOADCHUNK", key, iterator.to_string().as_bytes(), chunk]))?;
        }
        Ok(())
    })
}
