//! The parameters with which a command creates a filter.

use crate::args::Args;
use crate::bloom::BloomFilter;
use crate::error::ErrorReply;
use crate::float;
use crate::number::parse_i64;

const CAPACITY_MAX: i64 = 1 << 30;
const EXPANSION_MAX: i64 = 32_768;
/// A higher error rate is lowered to this one, as in Redis.
const ERROR_RATE_MAX: f64 = 0.25;

pub(super) struct Parameters {
    capacity: u64,
    error_rate: f64,
    expansion: u32,
    is_nonscaling: bool,
}

/// The arguments of `BF.INSERT`.
pub(super) struct Insertion<'r> {
    /// `None` with `NOCREATE`.
    pub(super) parameters: Option<Parameters>,
    pub(super) items: &'r [&'r [u8]],
}

fn error_rate(word: &[u8]) -> Result<f64, ErrorReply> {
    let rate = float::parse(word).ok_or_else(|| ErrorReply::new("ERR bad error rate"))?;
    if rate <= 0.0 || rate >= 1.0 {
        return Err(ErrorReply::new("ERR error rate must be in the range (0.000000, 1.000000)"));
    }
    Ok(rate.min(ERROR_RATE_MAX))
}

fn bounded(word: &[u8], name: &str, least: i64, most: i64) -> Result<u32, ErrorReply> {
    let number = parse_i64(word).ok_or_else(|| ErrorReply::new(format!("ERR bad {name}")))?;
    match u32::try_from(number) {
        Ok(accepted) if (least..=most).contains(&number) => Ok(accepted),
        _ => Err(ErrorReply::new(format!("ERR {name} must be in the range [{least}, {most}]"))),
    }
}

fn capacity(word: &[u8]) -> Result<u64, ErrorReply> {
    bounded(word, "capacity", 1, CAPACITY_MAX).map(u64::from)
}

fn expansion(word: &[u8]) -> Result<u32, ErrorReply> {
    bounded(word, "expansion", 0, EXPANSION_MAX)
}

impl Parameters {
    pub(super) const DEFAULT: Parameters =
        Parameters { capacity: 100, error_rate: 0.01, expansion: 2, is_nonscaling: false };

    /// Parses the arguments of `BF.RESERVE key error_rate capacity [EXPANSION expansion] [NONSCALING]`.
    pub(super) fn of_reserve(args: Args<'_>) -> Result<Parameters, ErrorReply> {
        let mut parameters = Parameters {
            error_rate: error_rate(args.at(2))?,
            capacity: capacity(args.at(3))?,
            ..Parameters::DEFAULT
        };
        let mut wants_growth = false;

        let mut words = args.from(4).iter();
        while let Some(word) = words.next() {
            if word.eq_ignore_ascii_case(b"NONSCALING") {
                parameters.is_nonscaling = true;
            } else if word.eq_ignore_ascii_case(b"EXPANSION") {
                parameters.expansion =
                    expansion(words.next().ok_or_else(|| ErrorReply::new("ERR no expansion"))?)?;
                wants_growth = parameters.expansion > 0;
            } else {
                return Err(ErrorReply::syntax());
            }
        }

        if parameters.is_nonscaling && wants_growth {
            return Err(ErrorReply::new("ERR Nonscaling filters cannot expand"));
        }
        Ok(parameters)
    }

    pub(super) fn new_filter(&self) -> Result<BloomFilter, ErrorReply> {
        let scales = !self.is_nonscaling && self.expansion > 0;
        BloomFilter::new(self.capacity, self.error_rate, self.expansion, scales)
    }
}

impl<'r> Insertion<'r> {
    /// Parses `BF.INSERT key [option …] ITEMS item [item …]`. With `NOCREATE`, the result has no parameters, so that a
    /// missing filter is not created.
    pub(super) fn parse(args: Args<'r>) -> Result<Insertion<'r>, ErrorReply> {
        let mut parameters = Parameters::DEFAULT;
        let mut may_create = true;

        let mut words = args.from(2).iter();
        let too_few = || ErrorReply::wrong_arity("bf.insert");
        loop {
            match &words.next().ok_or_else(too_few)?.to_ascii_uppercase()[..] {
                b"CAPACITY" => parameters.capacity = capacity(words.next().ok_or_else(too_few)?)?,
                b"ERROR" => parameters.error_rate = error_rate(words.next().ok_or_else(too_few)?)?,
                b"EXPANSION" => parameters.expansion = expansion(words.next().ok_or_else(too_few)?)?,
                b"NONSCALING" => parameters.is_nonscaling = true,
                b"NOCREATE" => may_create = false,
                b"ITEMS" if words.len() > 0 => break,
                b"ITEMS" => return Err(too_few()),
                _ => return Err(ErrorReply::new("ERR Unknown argument received")),
            }
        }
        Ok(Insertion { parameters: may_create.then_some(parameters), items: words.as_slice() })
    }
}
