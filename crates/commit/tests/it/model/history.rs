//! Checks strict serializability by trying every serial order on a plain array of values.
//!
//! The transactions of a batch must be adjacent in that order. A volatile key may vanish at any point of the
//! order, independently of other keys, but it must not return.

use super::data::{Command, INITIAL, KEYS, Op, Read, Value};
use super::scenario::Scenario;
use kvorum_commit::Outcome;

/// One client's part of the history.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Observation {
    /// One bit for each client that had succeeded when this one's first request arrived.
    pub(crate) after: Option<u8>,
    /// The values that the evaluation has read, if there was one.
    pub(crate) values: Option<Vec<Value>>,
    pub(crate) outcome: Option<Outcome>,
}

/// The value of each key, and whether it is volatile.
#[derive(Clone, Copy)]
struct Database([(Value, bool); KEYS.len()]);

impl Database {
    fn read_as(&mut self, key: u8, value: Value) -> bool {
        let entry = &mut self.0[usize::from(key)];
        if entry.1 && value == 0 {
            *entry = (0, false);
        }
        entry.0 == value
    }

    /// Returns the database after `commands`, or `None` if they cannot have read `values`.
    fn execute(mut self, commands: &[Command], values: &[Value]) -> Option<Database> {
        let mut values = values.iter();
        for &(op, value) in commands {
            match op {
                Op::Get(key) | Op::Persist(key) => {
                    self.read_as(key, *values.next()?).then_some(())?;
                    self.0[usize::from(key)].1 &= !op.is_write();
                }
                Op::Set(key) | Op::Create(key) => self.0[usize::from(key)] = (value, false),
                Op::Flush(shards) => shards.keys().for_each(|key| self.0[usize::from(key)] = (0, false)),
            }
        }
        Some(self)
    }
}

pub(crate) struct History<'h> {
    pub(crate) scenario: &'h Scenario,
    pub(crate) clients: Vec<&'h Observation>,
    /// One bit for each client that was told of its success.
    pub(crate) succeeded: u8,
    /// The stored data at the end.
    pub(crate) last_reads: Vec<Read>,
}

impl History<'_> {
    /// Returns whether an order exists with all committed requests, no aborted one, and any of the others.
    pub(crate) fn is_strictly_serializable(&self) -> bool {
        self.can_complete(0, Database(KEYS.map(|key| (INITIAL, self.scenario.volatile.contains(&key)))))
    }

    fn can_complete(&self, ordered: u8, database: Database) -> bool {
        let mut last = database;
        if self.succeeded & !ordered == 0
            && self.last_reads.iter().all(|read| last.read_as(read.key, read.value))
        {
            return true;
        }
        self.clients.iter().zip(&self.scenario.programs).enumerate().any(|(index, (client, program))| {
            let (Some(after), Some(values)) = (client.after, &client.values) else { return false };
            ordered & 1 << index == 0
                && after & !ordered == 0
                && client.outcome != Some(Outcome::Aborted)
                && database
                    .execute(&program.commands, values)
                    .is_some_and(|next| self.can_complete(ordered | 1 << index, next))
        })
    }
}
