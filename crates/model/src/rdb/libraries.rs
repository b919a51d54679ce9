//! Libraries of functions, for `FUNCTION DUMP` and `FUNCTION RESTORE`.

use super::reader::Reader;
use super::{kind, room_for, save, seal, unseal};
use crate::error::ErrorReply;
use bytes::Bytes;

/// Returns the reply to `FUNCTION DUMP`, given the source texts of all libraries.
pub fn dumped_libraries<'t>(texts: impl Iterator<Item = &'t [u8]>) -> Bytes {
    let mut body = room_for(0);
    for text in texts {
        body.push(kind::LIBRARY);
        save::string(&mut body, text);
    }
    seal(body)
}

/// Returns the source texts in a `FUNCTION RESTORE` payload. `bytes_max` limits the total size of the
/// decompressed texts.
pub fn restored_libraries(payload: &[u8], bytes_max: usize) -> Result<Vec<Bytes>, ErrorReply> {
    let mut reader = Reader::new(unseal(payload)?, bytes_max);
    let mut texts = Vec::new();
    while !reader.is_at_end() {
        if reader.byte().ok() != Some(kind::LIBRARY) {
            return Err(ErrorReply::new("ERR given type is not a function"));
        }

        let text = reader.string().map_err(|why| why.into_error("ERR Failed loading library data"))?;
        texts.push(Bytes::from(text.into_owned()));
    }
    Ok(texts)
}
