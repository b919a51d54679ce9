//! Converts text files to UTF-8. Invalid input is an error, and is never replaced.

use crate::error::{Result, fail};
use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8, UTF_16BE, UTF_16LE};
use std::io::{self, BufRead, BufReader, Read};

/// The advice for a line that is not UTF-8.
pub(crate) const NOT_UTF8: &str = "is not UTF-8: name the encoding, for example with --encoding windows-1252";

/// The maximum size of a row of a table, or of a JSON document.
pub(crate) const ROW_BYTES_MAX: usize = 64 << 20;

/// Returns the input as UTF-8 without a byte-order mark, and the name of its original encoding. A byte-order mark takes
/// precedence over `label`, the encoding that the user has named. UTF-8 is passed on unchecked, so that the caller can
/// name the invalid line.
pub(crate) fn decode<'i>(
    mut input: impl BufRead + 'i,
    label: Option<&str>,
) -> Result<(Box<dyn BufRead + 'i>, &'static str)> {
    let start = input.fill_buf()?;
    let (encoding, mark_bytes) = match (Encoding::for_bom(start), label, start) {
        (_, _, [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..]) => {
            fail!("UTF-32 is not supported: save the file as UTF-8")
        }
        (Some(marked), ..) => marked,
        (_, Some(label), _) => match Encoding::for_label(label.replace("latin-", "latin").as_bytes()) {
            Some(encoding) => (encoding, 0),
            None => fail!("unknown encoding {label:?}: use a name such as windows-1252, latin2 or shift_jis"),
        },
        // Without a mark or a label, UTF-16 is recognized by the zero bytes of two ASCII characters.
        (_, _, [1..=0x7f, 0, 1..=0x7f, 0, ..]) => (UTF_16LE, 0),
        (_, _, [0, 1..=0x7f, 0, 1..=0x7f, ..]) => (UTF_16BE, 0),
        _ => (UTF_8, 0),
    };
    input.consume(mark_bytes);

    if encoding == UTF_8 {
        return Ok((Box::new(input), encoding.name()));
    }
    let decoder = Some(encoding.new_decoder_without_bom_handling());
    Ok((Box::new(BufReader::new(Converter { input, decoder, offset: mark_bytes })), encoding.name()))
}

struct Converter<R> {
    input: R,
    /// `None` after the end of the input.
    decoder: Option<Decoder>,
    offset: usize,
}

impl<R: BufRead> Read for Converter<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while let Some(decoder) = &mut self.decoder {
            let bytes = self.input.fill_buf()?;
            let is_last = bytes.is_empty();
            let (result, read, written) = decoder.decode_to_utf8_without_replacement(bytes, buffer, is_last);
            self.input.consume(read);
            self.offset += read;

            if let DecoderResult::Malformed(..) = result {
                return Err(io::Error::other(format!(
                    "invalid {} before byte {}",
                    decoder.encoding().name(),
                    self.offset
                )));
            }
            if is_last {
                self.decoder = None;
            }
            // A part of a character yields no output, and returning 0 would signal the end of the input.
            if written > 0 {
                return Ok(written);
            }
        }
        Ok(0)
    }
}
