//! Decompression of LZF, which Redis uses for strings. There is no compressor, because Redis also accepts
//! uncompressed strings.

/// Control bytes below this value precede literal bytes; the others start a back-reference.
const LITERALS: u8 = 32;

/// The length value, in the top three bits of a control byte, which means that the next byte is added to the
/// length.
const LONG: usize = 7;

/// Decompresses the LZF data `input`, in which each control byte starts either literal bytes or a back-reference to
/// earlier output. Returns `None` unless it is valid and yields exactly `length` bytes.
pub(super) fn decompress(mut input: &[u8], length: usize) -> Option<Vec<u8>> {
    let mut output = Vec::with_capacity(length);
    while let Some((control, rest)) = input.split_first() {
        if *control < LITERALS {
            let (literals, rest) = rest.split_at_checked(usize::from(*control) + 1)?;
            output.extend_from_slice(literals);
            input = rest;
        } else {
            input = copy_back_reference(&mut output, usize::from(*control), rest)?;
        }

        if output.len() > length {
            return None;
        }
    }
    (output.len() == length).then_some(output)
}

/// Appends the bytes of a back-reference to `output`. Returns the remaining input. The top three bits of `control` are
/// the length less 2, to which the next byte is added if all are set. Its other bits and one more byte are the distance
/// less 1.
fn copy_back_reference<'i>(output: &mut Vec<u8>, control: usize, mut rest: &'i [u8]) -> Option<&'i [u8]> {
    let mut next = || {
        let (first, others) = rest.split_first()?;
        rest = others;
        Some(usize::from(*first))
    };

    let mut count = (control >> 5) + 2;
    if control >> 5 == LONG {
        count += next()?;
    }

    let distance = ((control & 0x1f) << 8) + next()? + 1;
    let from = output.len().checked_sub(distance)?;
    while count > 0 {
        // The referenced bytes may overlap the bytes being appended.
        let piece = count.min(output.len() - from);
        output.extend_from_within(from..from + piece);
        count -= piece;
    }
    Some(rest)
}

#[cfg(test)]
mod tests {
    use super::decompress;

    #[test]
    fn data_compressed_by_redis_is_decompressed() {
        // DUMP of 62 letters a.
        let compressed = b"\x01aa\xe01\x00\x01aa";
        assert_eq!(decompress(compressed, 62), Some(vec![b'a'; 62]));
        assert_eq!(decompress(compressed, 61), None);
        assert_eq!(decompress(compressed, 63), None);
        assert_eq!(decompress(b"\x00a\x20\x01", 4), None, "nothing stands there");
        assert_eq!(decompress(b"\x02ab\x40", 7), None);
        assert_eq!(decompress(b"\x02abc\x20\x02", 6).as_deref(), Some(&b"abcabc"[..]));
        assert_eq!(decompress(b"", 0), Some(Vec::new()));
    }
}
