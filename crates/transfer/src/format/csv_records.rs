//! Splits CSV into records of bounded size, each with its line number and original text.

use super::text::{NOT_UTF8, ROW_BYTES_MAX};
use crate::error::{Result, fail};
use crate::input_limit::within_memory;
use csv_core::{ReadFieldResult, Reader, ReaderBuilder};
use std::io::{BufRead, Chain};

const FIELDS_MAX: usize = 1 << 16;

#[derive(Default)]
pub(super) struct Row {
    pub(super) line: u64,
    pub(super) fields: Vec<String>,
    pub(super) text: Vec<u8>,
    /// Whether the parser has dropped the quotes of a field such as `"Hi" he said`.
    pub(super) has_lost_quotes: bool,
}

/// Returns whether a field starts with a quote and continues after the closing one.
fn has_text_after_quote(field: &[u8]) -> bool {
    // Every second part is outside the quotes. It is empty between the two halves of an escaped quote.
    // White space may follow only the last quote.
    let mut outside = field.trim_ascii_end().split(|byte| *byte == b'"').step_by(2);
    field.starts_with(b"\"") && outside.any(|part| !part.is_empty())
}

pub(super) struct Records<R> {
    input: Chain<R, &'static [u8]>,
    parser: Reader,
    line: u64,
    last_byte: u8,
    has_quotes: Option<bool>,
    /// Whether spaces after a separator are padding.
    pub(super) is_padded: bool,
}

impl<R: BufRead> Records<R> {
    pub(super) fn new(input: R, separator: u8, has_quotes: Option<bool>) -> Records<R> {
        // With the added line end, the input can end within a record only if a quote is open.
        Records {
            input: input.chain(&b"\n"[..]),
            parser: ReaderBuilder::new().delimiter(separator).quoting(has_quotes != Some(false)).build(),
            has_quotes,
            line: 1,
            last_byte: 0,
            is_padded: false,
        }
    }

    /// Returns the next row that is not blank. DOS programs end a file with Ctrl-Z, which counts as blank.
    pub(super) fn next(&mut self) -> Result<Option<Row>> {
        while let Some(row) = self.read_row()? {
            if row.fields.iter().any(|field| !matches!(field.trim(), "" | "\x1a")) {
                return Ok(Some(row));
            }
        }
        Ok(None)
    }

    /// Reads the next row, which may be blank or span several lines. Returns `None` at the end of the input.
    fn read_row(&mut self) -> Result<Option<Row>> {
        let mut row = Row { line: self.line, ..Row::default() };
        let mut field = Vec::new();
        let mut output = [0; 512];
        let mut skips_spaces = false;
        let mut field_start = 0;

        loop {
            let input = self.input.fill_buf()?;
            if input.is_empty() && row.text.is_empty() {
                return Ok(None);
            }
            // A line end is appended to the input, so it can end within a row only if a quote is open.
            if input.is_empty() {
                fail!(
                    "line {}: a quote is never closed; if quotes are ordinary text, pass --quotes no",
                    row.line
                );
            }

            // In a padded table, the spaces after a separator do not belong to the next field.
            if skips_spaces && input[0] == b' ' {
                self.input.consume(1);
                continue;
            }
            skips_spaces = false;

            let (result, read, written) = self.parser.read_field(input, &mut output);
            for &byte in &input[..read] {
                // CR, LF and CRLF each end one line. Line ends before the row's first byte do not belong to it.
                self.line += u64::from(byte == b'\r' || byte == b'\n' && self.last_byte != b'\r');
                self.last_byte = byte;
                if row.text.is_empty() && matches!(byte, b'\r' | b'\n') {
                    row.line = self.line;
                } else {
                    row.text.push(byte);
                }
            }
            self.input.consume(read);
            field.extend_from_slice(&output[..written]);

            let bytes_max = within_memory(ROW_BYTES_MAX);
            if row.text.len() > bytes_max || row.fields.len() > FIELDS_MAX {
                fail!(
                    "line {}: the row exceeds {bytes_max} bytes or {FIELDS_MAX} fields; check for an open quote",
                    row.line
                );
            }

            if let ReadFieldResult::Field { record_end } = result {
                let Ok(text) = String::from_utf8(std::mem::take(&mut field)) else {
                    fail!("line {} {NOT_UTF8}", row.line)
                };
                row.fields.push(text);
                // The parser silently drops the quotes of a field such as `"Hi" he said`, so check the original text.
                if let Some((_separator, original)) = row.text[field_start..].split_last() {
                    row.has_lost_quotes |= self.has_quotes != Some(false) && has_text_after_quote(original);
                }

                field_start = row.text.len();
                skips_spaces = self.is_padded;
                if record_end {
                    return Ok(Some(row));
                }
            }
        }
    }
}
