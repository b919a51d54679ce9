//! Argument parsing for all geospatial search commands.

use super::area::{Area, Shape};
use super::grid::{self, Position};
use super::{position, unit};
use crate::args::Args;
use crate::command::sorted_set::entry::entries;
use crate::error::ErrorReply;
use crate::float;
use crate::number;
use crate::packed::Packed;

/// The kind of search command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Form {
    /// `GEORADIUS key longitude latitude radius unit`.
    Radius { stores: bool },
    /// `GEORADIUSBYMEMBER key member radius unit`.
    RadiusByMember { stores: bool },
    /// `GEOSEARCH key`.
    Search,
    /// `GEOSEARCHSTORE destination source`.
    SearchStore,
}

/// The order of the members in the reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Order {
    NearestFirst,
    FarthestFirst,
}

/// The destination key of a search, and whether the stored scores are distances instead of positions.
#[derive(Debug, Clone, Copy)]
pub(super) struct Store<'r> {
    pub(super) key: &'r [u8],
    pub(super) has_distances: bool,
}

/// The centre of a search: a member or a position. A command may use only one of the two forms, but may
/// repeat it.
#[derive(Debug, Clone, Copy)]
enum From {
    Member(Position),
    Place(Position),
}

/// A parsed search.
#[derive(Debug, Default)]
pub(super) struct Request<'r> {
    from: Option<From>,
    shape: Option<Shape>,
    /// The length of the reply's distance unit in metres.
    pub(super) unit: f64,
    pub(super) has_distances: bool,
    pub(super) has_hashes: bool,
    pub(super) has_positions: bool,
    pub(super) order: Option<Order>,
    /// The maximum number of members that the search returns (`COUNT`).
    pub(super) count: Option<usize>,
    /// Whether the first members found are sufficient (`ANY`).
    pub(super) takes_any: bool,
    pub(super) store: Option<Store<'r>>,
}

impl Form {
    fn is_geosearch(self) -> bool {
        matches!(self, Form::Search | Form::SearchStore)
    }

    fn may_store(self) -> bool {
        matches!(self, Form::Radius { stores: true } | Form::RadiusByMember { stores: true })
    }
}

/// The information about the source set that parsing needs.
pub(super) struct Source {
    /// The members of the sorted set that the command [may name as the centre](centres) of the search, and
    /// possibly others.
    pub(super) named: Packed,
    pub(super) is_empty: bool,
}

/// Returns the words that may name the member at the centre of the search.
pub(super) fn centres(args: Args<'_>, form: Form) -> Vec<&[u8]> {
    if let Form::RadiusByMember { .. } = form {
        return vec![args.at(2)];
    }
    (2..args.len())
        .filter(|index| args.at(index - 1).eq_ignore_ascii_case(b"FROMMEMBER"))
        .map(|index| args.at(index))
        .collect()
}

/// Returns the position of a member of `set`. If the set is absent, returns a dummy position, so that the
/// remaining arguments are still validated.
fn from_member(set: &Source, member: &[u8]) -> Result<Position, ErrorReply> {
    if set.is_empty {
        return Ok(Position::default());
    }
    let found = entries(&set.named).find(|entry| entry.member == member);
    let text = "ERR could not decode requested zset member";
    found.map(|entry| grid::position(entry.score)).ok_or_else(|| ErrorReply::new(text))
}

fn length(word: &[u8], text: &'static str) -> Result<f64, ErrorReply> {
    float::parse(word).ok_or_else(|| ErrorReply::new(text))
}

impl<'r> Request<'r> {
    /// Parses a search in `set`, validating the arguments in the same order as Redis. `form` says which of `GEORADIUS`,
    /// `GEORADIUSBYMEMBER`, `GEOSEARCH` and `GEOSEARCHSTORE` it is, and thus which arguments precede the options.
    pub(super) fn parse(args: Args<'r>, form: Form, set: &Source) -> Result<Request<'r>, ErrorReply> {
        let mut request = Request { unit: 1.0, ..Request::default() };

        let first_option = match form {
            Form::Radius { .. } => {
                request.from = Some(From::Place(position(args, 2)?));
                request.take_radius(args, 4)?;
                6
            }
            Form::RadiusByMember { .. } => {
                request.from = Some(From::Member(from_member(set, args.at(2))?));
                // Redis does not look at the radius if there is nothing to search.
                if !set.is_empty {
                    request.take_radius(args, 3)?;
                }
                5
            }
            Form::Search => 2,
            Form::SearchStore => {
                request.store = Some(Store { key: args.at(1), has_distances: false });
                3
            }
        };

        let mut index = first_option;
        while index < args.len() {
            // A word that is not an option of all searches may be one of this form. Each parser returns the index of
            // the next option.
            index = match request.take_common_option(args, index)? {
                Some(next) => next,
                None if form.is_geosearch() => request.take_geosearch_option(args, index, form, set)?,
                None if form.may_store() => request.take_store_option(args, index)?,
                None => return Err(ErrorReply::syntax()),
            };
        }

        request.check(args, form)?;
        Ok(request)
    }

    /// Parses an option common to all searches and returns the index after it, or `None` if the word is not
    /// such an option.
    fn take_common_option(&mut self, args: Args<'r>, index: usize) -> Result<Option<usize>, ErrorReply> {
        let is = |name: &[u8]| args.at(index).eq_ignore_ascii_case(name);
        if is(b"WITHDIST") {
            self.has_distances = true;
        } else if is(b"WITHHASH") {
            self.has_hashes = true;
        } else if is(b"WITHCOORD") {
            self.has_positions = true;
        } else if is(b"ANY") {
            self.takes_any = true;
        } else if is(b"ASC") {
            self.order = Some(Order::NearestFirst);
        } else if is(b"DESC") {
            self.order = Some(Order::FarthestFirst);
        } else if is(b"COUNT") && index + 1 < args.len() {
            let count = number::integer(args.at(index + 1))?;
            if count <= 0 {
                return Err(ErrorReply::new("ERR COUNT must be > 0"));
            }
            self.count = usize::try_from(count).ok();
            return Ok(Some(index + 2));
        } else {
            return Ok(None);
        }
        Ok(Some(index + 1))
    }

    /// Parses the option `STORE` or `STOREDIST` of `GEORADIUS` and `GEORADIUSBYMEMBER`, and returns the index
    /// of the word after its destination key.
    fn take_store_option(&mut self, args: Args<'r>, index: usize) -> Result<usize, ErrorReply> {
        let has_distances = args.at(index).eq_ignore_ascii_case(b"STOREDIST");
        if !has_distances && !args.at(index).eq_ignore_ascii_case(b"STORE") {
            return Err(ErrorReply::syntax());
        }

        let key = args.get(index + 1).ok_or_else(ErrorReply::syntax)?;
        self.store = Some(Store { key, has_distances });
        Ok(index + 2)
    }

    /// Parses an option specific to `GEOSEARCH` and `GEOSEARCHSTORE`, and returns the index of the word after
    /// it. `FROMMEMBER` and `FROMLONLAT` exclude each other, as do `BYRADIUS` and `BYBOX`, but each may be repeated.
    fn take_geosearch_option(
        &mut self,
        args: Args<'r>,
        index: usize,
        form: Form,
        set: &Source,
    ) -> Result<usize, ErrorReply> {
        // An option matches only if enough words for its values follow it.
        let is = |name: &[u8], value_count: usize| {
            args.at(index).eq_ignore_ascii_case(name) && index + value_count < args.len()
        };

        if form == Form::SearchStore && is(b"STOREDIST", 0) {
            self.store = Some(Store { key: args.at(1), has_distances: true });
            return Ok(index + 1);
        }
        if is(b"FROMMEMBER", 1) && !matches!(self.from, Some(From::Place(_))) {
            self.from = Some(From::Member(from_member(set, args.at(index + 1))?));
            return Ok(index + 2);
        }
        if is(b"FROMLONLAT", 2) && !matches!(self.from, Some(From::Member(_))) {
            self.from = Some(From::Place(position(args, index + 1)?));
            return Ok(index + 3);
        }
        if is(b"BYRADIUS", 2) && !matches!(self.shape, Some(Shape::Box(..))) {
            self.take_radius(args, index + 1)?;
            return Ok(index + 3);
        }
        if is(b"BYBOX", 3) && !matches!(self.shape, Some(Shape::Circle(_))) {
            let width = length(args.at(index + 1), "ERR need numeric width")?;
            let height = length(args.at(index + 2), "ERR need numeric height")?;
            if width < 0.0 || height < 0.0 {
                return Err(ErrorReply::new("ERR height or width cannot be negative"));
            }
            self.unit = unit(args.at(index + 3))?;
            self.shape = Some(Shape::Box(width * self.unit, height * self.unit));
            return Ok(index + 4);
        }
        Err(ErrorReply::syntax())
    }

    /// Parses the radius at `index` and the unit after it, and makes the search area a circle.
    fn take_radius(&mut self, args: Args<'r>, index: usize) -> Result<(), ErrorReply> {
        let radius = length(args.at(index), "ERR need numeric radius")?;
        if radius < 0.0 {
            return Err(ErrorReply::new("ERR radius cannot be negative"));
        }

        self.unit = unit(args.at(index + 1))?;
        self.shape = Some(Shape::Circle(radius * self.unit));
        Ok(())
    }

    /// Checks the constraints that involve several options.
    fn check(&self, args: Args<'r>, form: Form) -> Result<(), ErrorReply> {
        let name = || String::from_utf8_lossy(args.name()).into_owned();
        let text = if self.store.is_some() && (self.has_distances || self.has_hashes || self.has_positions) {
            let what = if form == Form::SearchStore { "GEOSEARCHSTORE" } else { "STORE option in GEORADIUS" };
            format!("ERR {what} is not compatible with WITHDIST, WITHHASH and WITHCOORD options")
        } else if form.is_geosearch() && self.from.is_none() {
            format!("ERR exactly one of FROMMEMBER or FROMLONLAT can be specified for {}", name())
        } else if form.is_geosearch() && self.shape.is_none() {
            format!("ERR exactly one of BYRADIUS and BYBOX can be specified for {}", name())
        } else if self.takes_any && self.count.is_none() {
            "ERR the ANY argument requires COUNT argument".to_owned()
        } else {
            return Ok(());
        };
        Err(ErrorReply::new(text))
    }

    /// Returns the search area, or `None` if there is nothing to search.
    pub(super) fn area(&self) -> Option<Area> {
        let (From::Member(centre) | From::Place(centre)) = self.from?;
        Some(Area { centre, shape: self.shape? })
    }
}
