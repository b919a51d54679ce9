//! The regular expressions of `=~`. They have the syntax of the crate `regex`, as in Redis.
//!
//! A few bytes such as `\w` or `(?i)[\S]` can stand for much work, so each phase of the compilation is charged to the
//! command's budget before it runs.

use crate::error::{ErrorReply, Stop};
use crate::json::Budget;
use regex_automata::nfa::thompson::pikevm::{Cache, PikeVM};
use regex_automata::nfa::thompson::{Compiler, Config, WhichCaptures};
use regex_syntax::ast::{self, Ast, ClassSetItem, Flag};
use regex_syntax::hir::{self, Class, Hir, HirKind};
use std::cell::RefCell;
use std::convert::Infallible;
use std::fmt::Display;

/// The limit on groups and repetitions within each other, which are compiled recursively.
const NESTING_MAX: u32 = 50;
/// The limit for the size of a compiled expression. Each `\w` takes about 20 KiB.
const COMPILED_BYTES_MAX: usize = 4 << 20;

/// The memory and the steps for parsing one byte of an expression.
const PARSED_BYTES_PER_BYTE: usize = 256;
const PARSE_STEPS_PER_BYTE: usize = 8;
/// The memory for the ranges of a named class such as `\w`.
const NAMED_CLASS_BYTES: usize = 8 << 10;
/// The number of characters whose other cases are looked up in one step.
const FOLDED_CHARACTERS_PER_STEP: usize = 2;
/// The steps for compiling one byte of a literal or one range of a class.
const COMPILE_STEPS_PER_RANGE: usize = 4;

/// A search takes at least this many steps for each byte of a text, and one for so many positions of the expression.
const SEARCH_STEPS_MIN: usize = 8;
const POSITIONS_PER_STEP: usize = 16;

pub(super) struct Pattern {
    machine: PikeVM,
    cache: RefCell<Cache>,
    steps_per_byte: usize,
}

impl Pattern {
    /// Compiles a regular expression, and charges its time and its size to `budget`.
    pub(super) fn compile(text: &str, budget: &Budget) -> Result<Box<Pattern>, Stop> {
        let expression = parse(text, budget)?;

        budget.step(expanded_size(&expression, range_count).saturating_mul(COMPILE_STEPS_PER_RANGE))?;
        let config =
            Config::new().which_captures(WhichCaptures::None).nfa_size_limit(Some(COMPILED_BYTES_MAX));
        let automaton = Compiler::new().configure(config).build_from_hir(&expression).map_err(unsupported)?;
        let machine = PikeVM::new_from_nfa(automaton).map_err(unsupported)?;

        let cache = machine.create_cache();
        budget.allocate(machine.get_nfa().memory_usage() + cache.memory_usage())?;

        // A search is in only one state of a class at a time, however many ranges that has.
        let positions = expanded_size(&expression, |_| 1);
        let steps_per_byte = (positions / POSITIONS_PER_STEP).max(SEARCH_STEPS_MIN);
        Ok(Box::new(Pattern { machine, cache: RefCell::new(cache), steps_per_byte }))
    }

    /// Returns whether the expression matches a part of `text`, and charges the search to `budget` beforehand.
    pub(super) fn matches(&self, text: &str, budget: &Budget) -> Result<bool, Stop> {
        budget.step((1 + text.len()).saturating_mul(self.steps_per_byte))?;
        Ok(self.machine.is_match(&mut self.cache.borrow_mut(), text))
    }
}

/// Parses an expression, and replaces its classes with their ranges of characters.
fn parse(text: &str, budget: &Budget) -> Result<Hir, Stop> {
    let parsed_bytes = text.len().saturating_mul(PARSED_BYTES_PER_BYTE);
    budget.step(text.len().saturating_mul(PARSE_STEPS_PER_BYTE))?;
    budget.check_room(parsed_bytes)?;
    let parsed = ast::parse::ParserBuilder::new().nest_limit(NESTING_MAX).build().parse(text);
    let syntax = parsed.map_err(|error| unsupported(error.kind()))?;

    let Ok(classes) = ast::visit(&syntax, Classes::default());
    budget.copy(NAMED_CLASS_BYTES, classes.named)?;
    if classes.ignores_case {
        budget.step(classes.characters / FOLDED_CHARACTERS_PER_STEP)?;
    }
    hir::translate::Translator::new().translate(text, &syntax).map_err(|error| unsupported(error.kind()))
}

fn unsupported(error: impl Display) -> Stop {
    ErrorReply::new(format!("ERR unsupported regular expression: {error}")).into()
}

/// Returns the size of an expression with its repetitions written out. `of_class` returns the size of a class.
fn expanded_size(expression: &Hir, of_class: fn(&Class) -> usize) -> usize {
    let of_part = |part: &Hir| expanded_size(part, of_class);
    match expression.kind() {
        HirKind::Empty | HirKind::Look(_) => 1,
        HirKind::Literal(literal) => literal.0.len(),
        HirKind::Class(class) => of_class(class),
        HirKind::Capture(group) => of_part(&group.sub),
        HirKind::Repetition(repetition) => {
            let copies = repetition.max.unwrap_or(repetition.min).max(1);
            of_part(&repetition.sub).saturating_mul(copies as usize)
        }
        HirKind::Concat(parts) | HirKind::Alternation(parts) => {
            parts.iter().map(of_part).fold(0, usize::saturating_add)
        }
    }
}

fn range_count(class: &Class) -> usize {
    let count = match class {
        Class::Unicode(class) => class.ranges().len(),
        Class::Bytes(class) => class.ranges().len(),
    };
    count.max(1)
}

/// What the classes of an expression cost when they are replaced with their ranges.
#[derive(Default)]
struct Classes {
    /// The number of classes such as `\w` and `\p{Greek}`, which are copied from tables.
    named: usize,
    /// About how many characters are looked up one by one if the expression ignores case.
    characters: usize,
    ignores_case: bool,
}

impl Classes {
    const ALL_CHARACTERS: usize = char::MAX as usize;
    /// About the number of characters in those ranges of `\w` that have letters with several cases.
    const WORD_CHARACTERS: usize = 8 << 10;

    fn add_named(&mut self, characters: usize) {
        self.named += 1;
        self.characters += characters;
    }
}

impl ast::Visitor for Classes {
    type Output = Classes;
    type Err = Infallible;

    fn finish(self) -> Result<Classes, Infallible> {
        Ok(self)
    }

    fn visit_pre(&mut self, syntax: &Ast) -> Result<(), Infallible> {
        let ignores_case = |flags: &ast::Flags| flags.flag_state(Flag::CaseInsensitive) == Some(true);
        match syntax {
            Ast::Flags(set) => self.ignores_case |= ignores_case(&set.flags),
            Ast::Group(group) => self.ignores_case |= group.flags().is_some_and(ignores_case),
            // Outside brackets, these are known to have all cases already.
            Ast::ClassPerl(_) => self.add_named(0),
            Ast::ClassUnicode(_) => self.add_named(Classes::ALL_CHARACTERS),
            _ => {}
        }
        Ok(())
    }

    fn visit_class_set_item_pre(&mut self, item: &ClassSetItem) -> Result<(), Infallible> {
        match item {
            ClassSetItem::Empty(_) | ClassSetItem::Literal(_) | ClassSetItem::Union(_) => {}
            ClassSetItem::Range(range) => self.characters += range.end.c as usize - range.start.c as usize,
            ClassSetItem::Ascii(class) if !class.negated => {}
            ClassSetItem::Perl(class) if !class.negated => self.add_named(Classes::WORD_CHARACTERS),
            _ => self.add_named(Classes::ALL_CHARACTERS),
        }
        Ok(())
    }
}
