//! Reads tables as spreadsheets save them. The columns that the options name identify the header.

use super::csv_records::{Records, Row};
use super::rows::{RowMapper, TableOptions, invalid};
use crate::data::record::{Item, Sink};
use crate::error::{Result, fail, printable};
use std::collections::BTreeSet;
use std::io::BufRead;

const SEPARATORS: [(u8, &str); 4] =
    [(b',', "commas"), (b';', "semicolons"), (b'\t', "tabs"), (b'|', "pipes")];
const SAMPLE_ROWS: usize = 50;
const TOTALS: [&str; 8] = ["total", "totals", "grand total", "subtotal", "sum", "summe", "gesamt", "totale"];

/// One way to read a table.
pub(crate) struct Layout {
    separator: u8,
    /// Whether the header has a space after each separator, as tables that are typed by hand do.
    is_padded: bool,
    /// The names in the header, which may be empty.
    columns: Vec<String>,
    /// The line of the header, or of `sep=` in a table without one; otherwise 0.
    header_line: u64,
    has_header: bool,
    /// The lines above the header.
    pub(crate) skipped: Vec<String>,
    /// The number of sampled rows that have as many fields as the header.
    even_rows: usize,
}

fn column_name(field: &str) -> &str {
    let name = field.trim_start_matches('\u{feff}').trim();
    // The parser keeps quotes that follow a space.
    name.strip_prefix('"').and_then(|name| name.strip_suffix('"')).unwrap_or(name)
}

impl Layout {
    /// Finds the separator and the header. `open` returns the text from its start.
    pub(crate) fn detect<'i>(
        open: &dyn Fn() -> Result<Box<dyn BufRead + 'i>>,
        options: &TableOptions,
    ) -> Result<Layout> {
        let mapper = RowMapper::new(options)?;
        // Excel lets a first line such as `sep=;` declare the separator.
        let declared = match open()?.fill_buf()? {
            [b's', b'e', b'p', b'=', separator, b'\r' | b'\n', ..]
            | [b'"', b's', b'e', b'p', b'=', separator, b'"', ..] => Some(*separator),
            _ => None,
        };

        let candidates = match options.separator.or(declared) {
            Some(separator) => vec![separator],
            None => SEPARATORS.map(|(byte, _)| byte).to_vec(),
        };

        let mut layouts = Vec::new();
        let mut failure = None;
        for separator in candidates {
            let mut records = Records::new(open()?, separator, options.has_quotes);
            let declaration_line =
                if declared.is_some() { records.next()?.map_or(0, |row| row.line) } else { 0 };
            let layout = Layout {
                separator,
                columns: Vec::new(),
                header_line: declaration_line,
                has_header: !options.no_header,
                skipped: Vec::new(),
                even_rows: 0,
                is_padded: false,
            };
            match layout.sample(records, options, &mapper.columns()) {
                Ok(layout) => layouts.push(layout),
                Err(error) => failure = failure.or(Some(error)),
            }
        }

        // The best separator gives several columns, and the most rows with as many fields as the header.
        let rank = |layout: &Layout| (layout.columns.len() > 1).then_some(layout.even_rows);
        layouts.sort_by_key(|layout| std::cmp::Reverse(rank(layout)));
        if let [best, next, ..] = &layouts[..]
            && rank(next).is_some()
            && rank(best) == rank(next)
        {
            fail!(
                "the separator is ambiguous; choose one with --separator:\n  {}\n  {}",
                best.describe(),
                next.describe()
            );
        }

        let best = layouts
            .into_iter()
            .next()
            .ok_or_else(|| failure.expect("a separator gives a layout or an error"))?;

        let mut names = BTreeSet::new();
        if let Some(name) = best.columns.iter().find(|name| !name.is_empty() && !names.insert(*name)) {
            fail!(
                "line {}: two columns are named \"{}\": rename one",
                best.header_line,
                printable(name.as_bytes())
            );
        }
        Ok(best)
    }

    /// Completes this layout, whose separator is a candidate: takes the first row with all `wanted` columns as the
    /// header, and counts how many of the next rows have as many fields. Fails if there is no such row near the start or
    /// at `--header-line`.
    fn sample(
        mut self,
        mut records: Records<impl BufRead>,
        options: &TableOptions,
        wanted: &[&str],
    ) -> Result<Layout> {
        while let Some(row) = records.next()? {
            self.columns = match options.no_header {
                true => (1..=row.fields.len()).map(|number| number.to_string()).collect(),
                false => row.fields.iter().map(|field| column_name(field).to_owned()).collect(),
            };

            let has_all =
                wanted.iter().all(|name| self.columns.iter().any(|column| column.eq_ignore_ascii_case(name)));
            if has_all && options.header_line.is_none_or(|line| line == row.line) {
                if !options.no_header {
                    self.header_line = row.line;
                }
                self.is_padded = row.fields.iter().skip(1).all(|field| field.starts_with(' '));
                records.is_padded = self.is_padded;
                // An invalid row ends the sample. It is reported when the whole table is read.
                let rows = std::iter::from_fn(|| records.next().ok().flatten()).take(SAMPLE_ROWS);
                self.even_rows = rows.filter(|row| row.fields.len() == self.columns.len()).count();
                return Ok(self);
            }

            // This row is not the header. Beyond `SAMPLE_ROWS`, the search continues only to reach `--header-line`.
            if self.skipped.len() < SAMPLE_ROWS {
                self.skipped.push(format!("line {}: {}", row.line, printable(row.text.trim_ascii_end())));
            } else if options.header_line.is_none_or(|line| line < row.line) {
                break;
            }
            // Without a header, the columns are numbered and the first row decides.
            if options.no_header {
                break;
            }
        }

        let Some(first) = self.skipped.first() else { fail!("the table is empty") };
        fail!(
            "no header has the columns {} (see --separator, --header-line and --no-header); the table starts with {first}",
            wanted.join(", ")
        )
    }

    pub(crate) fn describe(&self) -> String {
        let known = SEPARATORS.iter().find(|(byte, _)| *byte == self.separator);
        let separator = known.map_or_else(
            || format!("separator {}", printable(&[self.separator])),
            |(_, name)| (*name).to_owned(),
        );
        let header = if self.has_header {
            format!("header in line {}", self.header_line)
        } else {
            "no header".to_owned()
        };
        format!(
            "{separator}, {header}, {} columns ({})",
            self.columns.len(),
            printable(self.columns.join(" | ").as_bytes())
        )
    }

    /// Passes `sink` an item for each row below the header: a key, or an invalid item that says what is wrong with the
    /// row.
    pub(crate) fn read(&self, input: impl BufRead, options: &TableOptions, sink: Sink<'_>) -> Result<()> {
        let mapper = RowMapper::new(options)?;
        let mut records = Records::new(input, self.separator, options.has_quotes);
        records.is_padded = self.is_padded;
        while let Some(row) = records.next()? {
            // Spreadsheets quote the cells of tab-separated text, and databases do not. A field with both a tab and a
            // line end suggests that an ordinary quote was taken for the start of a quoted field.
            let spans_rows = |field: &String| field.contains('\t') && field.contains(['\r', '\n']);
            if self.separator == b'\t' && options.has_quotes.is_none() && row.fields.iter().any(spans_rows) {
                fail!(
                    "line {}: a quote seems to join several rows: pass --quotes no if it is ordinary text, or else --quotes yes",
                    row.line
                );
            }

            if row.line > self.header_line {
                let item = self
                    .convert(&row, &mapper, options)
                    .unwrap_or_else(|why| invalid(row.line, &why, &row.text));
                sink(item)?;
            }
        }
        Ok(())
    }

    /// Converts a row of the table to a key, or returns why the row is rejected.
    fn convert(&self, row: &Row, mapper: &RowMapper<'_>, options: &TableOptions) -> Result<Item, String> {
        let fields = &row.fields;
        let columns = &self.columns;
        let label =
            fields.iter().map(|field| field.trim()).find(|field| !field.is_empty()).unwrap_or_default();
        if !options.keep_totals
            && TOTALS.iter().any(|word| word.eq_ignore_ascii_case(label.trim_end_matches(':')))
        {
            return Err("looks like a totals row (see --keep-totals)".to_owned());
        }

        // The row may be longer or shorter than the header only by empty fields or unnamed columns.
        let mut unmatched = fields.iter().skip(columns.len()).chain(columns.iter().skip(fields.len()));
        if unmatched.any(|extra| !extra.is_empty()) {
            return Err(format!("{} fields instead of {}", fields.len(), columns.len()));
        }
        if !options.no_header && fields.iter().map(|field| column_name(field)).eq(columns) {
            return Err("repeats the header".to_owned());
        }
        if fields.iter().any(|field| field.contains(['\r', '\n']))
            && row.text.iter().filter(|byte| **byte == b'"').count() % 2 == 1
        {
            return Err("an unbalanced quote joins several lines".to_owned());
        }
        if row.has_lost_quotes {
            return Err(
                "text follows a closing quote (quote the whole field, and double its quotes)".to_owned()
            );
        }

        // A field in a column without a name is kept under the column's number, unless it is empty.
        let unnamed = (1..)
            .zip(columns.iter().zip(fields))
            .filter(|(_, (name, text))| name.is_empty() && !text.is_empty());
        let unnamed: Vec<_> = unnamed.map(|(number, (_, text))| (format!("column {number}"), text)).collect();
        let cells = columns
            .iter()
            .zip(fields)
            .filter(|(name, _)| !name.is_empty())
            .chain(unnamed.iter().map(|(name, text)| (name, *text)));
        let json_document = None;
        mapper.map(cells.map(|(name, text)| (name.as_str(), text.into())).collect(), json_document)
    }
}
