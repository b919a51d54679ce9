//! The arguments of `FT.SEARCH`.

use crate::Result;
use crate::arguments::{Arguments, invalid, quoted, unsupported};
use crate::query::{self, Expression, Query, Settings, number_bound};
use crate::schema::{FieldKind, Schema};
use std::collections::BTreeSet;

/// The maximum of the offset and the count of `LIMIT` together.
const RESULTS_MAX: usize = 1_000_000;

/// The time that a search may take unless it has the option `TIMEOUT`.
const TIMEOUT_DEFAULT_MS: u64 = 10_000;
/// The most time that a search can have.
pub const TIMEOUT_MAX_MS: u64 = 600_000;

const PARAMETERS_MAX: usize = 4_096;
const RETURNED_MAX: usize = 4_096;
const FILTERS_MAX: usize = 1_024;

/// A parsed `FT.SEARCH`.
#[derive(Debug)]
pub struct Search<'s> {
    pub(crate) schema: &'s Schema,
    pub(crate) query: Query,
    pub(crate) order: Order,
    pub(crate) options: Options,
}

#[derive(Debug, Default)]
pub(crate) struct Options {
    pub(crate) offset: usize,
    pub(crate) count: usize,
    pub(crate) no_content: bool,
    pub(crate) with_scores: bool,
    pub(crate) with_sort_keys: bool,
    /// The fields of `RETURN`, each with its name in the reply.
    pub(crate) returned: Option<Vec<(Vec<u8>, Vec<u8>)>>,
    /// The keys of `INKEYS`.
    pub(crate) keys: Option<BTreeSet<Vec<u8>>>,
    /// Whether a path returns an array of all its values, as it does from dialect 3.
    pub(crate) returns_arrays: bool,
    sort_by: Option<(Vec<u8>, bool)>,
    filters: Vec<Expression>,
    timeout_ms: u64,
}

/// The order of the results. Those that are equal in it are ordered by their keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Order {
    pub(crate) by: SortBy,
    pub(crate) is_descending: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SortBy {
    Score,
    /// A position in the schema.
    Field(usize),
    /// A position in [`Query::probes`].
    Distance(usize),
}

impl<'s> Search<'s> {
    /// Parses the arguments of `FT.SEARCH` after the name of the index: the query and its options. The options are read
    /// first, because some of them, such as `DIALECT` and `PARAMS`, change the meaning of the query.
    pub fn parse(schema: &'s Schema, words: &[impl AsRef<[u8]>]) -> Result<Search<'s>> {
        let words: Vec<&[u8]> = words.iter().map(AsRef::as_ref).collect();
        let mut arguments = Arguments::new(&words);
        let text = arguments.value("FT.SEARCH")?;

        let mut options = Options { count: 10, timeout_ms: TIMEOUT_DEFAULT_MS, ..Options::default() };
        let mut settings = Settings {
            dialect: 1,
            is_verbatim: false,
            parameters: Vec::new(),
            text_fields: schema.text_fields(),
        };
        while let Some(option) = arguments.keyword() {
            let is_query_setting = read_setting(&mut settings, schema, &option, &mut arguments)?;
            if !is_query_setting {
                options.read(schema, &option, &mut arguments)?;
            }
        }
        options.returns_arrays = settings.dialect >= 3;

        let mut query = query::parse(text, schema, &settings)?;
        // The ranges of `FILTER` options become further conditions of the query.
        if !options.filters.is_empty() {
            options.filters.push(query.filter);
            query.filter = Expression::And(std::mem::take(&mut options.filters));
        }

        let order = options.order(schema, &query)?;
        Ok(Search { schema, query, order, options })
    }

    /// Returns the time that the search may take, in milliseconds.
    pub fn timeout_ms(&self) -> u64 {
        self.options.timeout_ms
    }

    /// Returns whether the result depends on the [`Statistics`](crate::Statistics) of all documents.
    pub fn needs_statistics(&self) -> bool {
        let uses_scores = self.order.by == SortBy::Score || self.options.with_scores;
        uses_scores && !self.query.terms.is_empty() && self.options.count > 0
    }
}

/// Reads an option that affects the meaning of the query, and returns `true`. For any other option, consumes nothing
/// and returns `false`.
fn read_setting<'a>(
    settings: &mut Settings<'a>,
    schema: &Schema,
    option: &str,
    arguments: &mut Arguments<'a>,
) -> Result<bool> {
    match option {
        "VERBATIM" => settings.is_verbatim = true,
        "LANGUAGE" => arguments.expect_english()?,
        "DIALECT" => {
            settings.dialect = arguments.count(option)?;
            if !(1..=4).contains(&settings.dialect) {
                return Err(invalid("DIALECT must be 1 to 4"));
            }
        }
        "INFIELDS" => {
            // An empty list restricts nothing.
            let names = arguments.list(option)?;
            settings
                .text_fields
                .retain(|field| names.is_empty() || names.contains(&&*schema.fields[*field].name));
        }
        "PARAMS" => {
            let (pairs, rest) = arguments.list(option)?.as_chunks();
            if !rest.is_empty() || pairs.len() > PARAMETERS_MAX {
                return Err(invalid(format!(
                    "PARAMS needs at most {PARAMETERS_MAX} pairs of a name and a value"
                )));
            }
            settings.parameters = pairs.iter().map(|[name, value]| (*name, *value)).collect();
        }
        _ => return Ok(false),
    }
    Ok(true)
}

impl Options {
    /// Reads the arguments of one option of `FT.SEARCH` that does not affect how the query is parsed. Fails for an
    /// unsupported option.
    fn read(&mut self, schema: &Schema, option: &str, arguments: &mut Arguments<'_>) -> Result<()> {
        match option {
            "NOCONTENT" => self.no_content = true,
            "WITHSCORES" => self.with_scores = true,
            "WITHSORTKEYS" => self.with_sort_keys = true,
            // The count is always exact.
            "WITHCOUNT" | "WITHOUTCOUNT" => {}
            "INKEYS" => self.keys = Some(arguments.list(option)?.iter().map(|key| key.to_vec()).collect()),
            "RETURN" => self.read_returned(arguments.list(option)?)?,
            "FILTER" => self.read_filter(schema, arguments)?,
            "LIMIT" => {
                self.offset = arguments.count(option)?;
                self.count = arguments.count(option)?;
                if self.offset.saturating_add(self.count) > RESULTS_MAX {
                    return Err(invalid(format!("LIMIT exceeds maximum of {RESULTS_MAX}")));
                }
            }
            "SORTBY" => {
                let name = arguments.value(option)?;
                let is_descending = !arguments.accept("ASC") && arguments.accept("DESC");
                self.sort_by = Some((name.strip_prefix(b"@").unwrap_or(name).to_vec(), is_descending));
            }
            "TIMEOUT" => {
                let timeout_ms = arguments.count(option)? as u64;
                self.timeout_ms =
                    if timeout_ms == 0 { TIMEOUT_MAX_MS } else { timeout_ms.min(TIMEOUT_MAX_MS) };
            }
            "SCORER" if arguments.accept("BM25STD") => {}
            "SCORER" => return Err(unsupported("a SCORER other than BM25STD")),
            _ => return Err(unsupported(&format!("the option {option} of FT.SEARCH"))),
        }
        Ok(())
    }

    /// Reads the arguments of `RETURN`: fields, each with an optional `AS name`. A repeated name is ignored, and an empty
    /// list acts like `NOCONTENT`.
    fn read_returned(&mut self, words: &[&[u8]]) -> Result<()> {
        if words.len() > RETURNED_MAX {
            return Err(invalid(format!("RETURN has at most {RETURNED_MAX} arguments")));
        }

        let mut arguments = Arguments::new(words);
        let mut returned: Vec<(Vec<u8>, Vec<u8>)> = Vec::new();
        while let Some(identifier) = arguments.next() {
            let name = if arguments.accept("AS") { arguments.value("AS")? } else { identifier };
            if !returned.iter().any(|(_, known)| known == name) {
                returned.push((identifier.to_vec(), name.to_vec()));
            }
        }

        self.no_content |= returned.is_empty();
        self.returned = Some(returned);
        Ok(())
    }

    /// Reads the arguments of `FILTER field min max`, and adds that range of a numeric field to the conditions.
    fn read_filter(&mut self, schema: &Schema, arguments: &mut Arguments<'_>) -> Result<()> {
        let name = arguments.value("FILTER")?;
        let is_numeric = |field: &usize| matches!(schema.fields[*field].kind, FieldKind::Numeric);
        let field = schema.field(name).filter(is_numeric);
        let field =
            field.ok_or_else(|| invalid(format!("FILTER needs a NUMERIC field, not {}", quoted(name))))?;
        if self.filters.len() == FILTERS_MAX {
            return Err(invalid(format!("a search has at most {FILTERS_MAX} filters")));
        }

        let low = number_bound(arguments.value("FILTER")?)?;
        let high = number_bound(arguments.value("FILTER")?)?;
        self.filters.push(Expression::Numbers { field, low, high });
        Ok(())
    }

    /// Returns the order of the results. `SORTBY` can name a vector distance or a field other than a vector. Without it,
    /// a `KNN` query is ordered by distance, and any other by descending score.
    fn order(&self, schema: &Schema, query: &Query) -> Result<Order> {
        let Some((name, is_descending)) = &self.sort_by else {
            return Ok(match query.nearest {
                Some(nearest) => Order { by: SortBy::Distance(nearest.probe), is_descending: false },
                None => Order { by: SortBy::Score, is_descending: true },
            });
        };

        let probe = query.probes.iter().position(|probe| probe.name.as_ref() == Some(name));
        let field =
            schema.field(name).filter(|field| !matches!(schema.fields[*field].kind, FieldKind::Vector(_)));
        let by = probe.map(SortBy::Distance).or(field.map(SortBy::Field));
        let by =
            by.ok_or_else(|| invalid(format!("Property `{}` not loaded nor in schema", quoted(name))))?;
        Ok(Order { by, is_descending: *is_descending })
    }
}
