//! Chooses how an ordered pipeline over several groups is executed.
//!
//! Order needs no locks: it is enough to send each command when the one before it has its reply. That costs no more than
//! commands without a pipeline, and concurrent pipelines share the messages. But it takes a round trip for each change of
//! the group, so long stretches are executed at once.

use kvorum_catalog::ShardId;

/// The number of commits, or of reads, that cost about as much as executing them all at once, for a single pipeline.
const TURNS_MAX: usize = 4;

/// That limit grows with the number of concurrent pipelines, up to this factor. They make each turn cheaper, and would
/// contend for locks.
const SHARING_MAX: usize = 8;

/// The number of reads that cost as much as a commit.
const READS_PER_COMMIT: usize = 8;

/// The commits in a row that a write across groups takes.
const COMMITS_ACROSS: usize = 3;

/// The groups that a command uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Span {
    None,
    /// The group that begins with this shard.
    One(ShardId),
    Several,
    /// Several groups, but the command need not be atomic: it is a stale read, or has very many keys.
    Divided,
}

/// A way to execute consecutive commands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Method {
    /// The leaders of their groups execute them concurrently. Holds the group if there is only one.
    AtLeaders(Option<ShardId>),
    /// They are read at one moment without locks. If that fails, the following steps execute them.
    Snapshot,
    /// This node coordinates them under locks.
    Locked,
}

/// Executes the commands before the index `end` that have no reply yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Step {
    pub(super) method: Method,
    pub(super) end: usize,
}

/// Consecutive commands with the same span.
struct Turn {
    span: Span,
    writes: bool,
    end: usize,
}

impl Turn {
    fn commits(&self) -> usize {
        if !self.writes {
            return 0;
        }
        if self.span == Span::Several { COMMITS_ACROSS } else { 1 }
    }
}

/// Returns the steps for the commands before `end`, which all have this span.
pub(super) fn steps_for(span: Span, end: usize) -> impl Iterator<Item = Step> {
    let methods = match span {
        Span::One(group) => [Some(Method::AtLeaders(Some(group))), None],
        Span::None | Span::Divided => [Some(Method::AtLeaders(None)), None],
        Span::Several => [Some(Method::Snapshot), Some(Method::Locked)],
    };
    methods.into_iter().flatten().map(move |method| Step { method, end })
}

/// Returns the steps for commands that would fit into one batch, each given by its span and by whether it writes.
/// `pipelines` is the number of pipelines over several groups that this node is executing. Consecutive commands with
/// the same span form a turn. Turns run one after the other, unless there are so many that locking, or reading, all
/// groups at once is cheaper.
pub(super) fn plan(commands: impl Iterator<Item = (Span, bool)>, pipelines: usize) -> Vec<Step> {
    let mut turns: Vec<Turn> = Vec::new();
    for (end, (span, writes)) in (1..).zip(commands) {
        match turns.last_mut() {
            Some(last) if last.span == span || span == Span::None => {
                last.writes |= writes;
                last.end = end;
            }
            _ => turns.push(Turn { span, writes, end }),
        }
    }

    let turns_max = TURNS_MAX * pipelines.clamp(1, SHARING_MAX);
    let at_once = |method, turns: &[Turn]| turns.last().map(|last| Step { method, end: last.end });
    let commits: usize = turns.iter().map(Turn::commits).sum();
    if commits > turns_max {
        return at_once(Method::Locked, &turns).into_iter().collect();
    }

    let mut steps = Vec::with_capacity(turns.len());
    // A stretch is one turn that writes, or any number of turns that read.
    for stretch in turns.chunk_by(|one, next| !one.writes && !next.writes) {
        // A read without locks may fail. The steps after it are its fallback, and skip what has been answered.
        if stretch.len() > turns_max {
            steps.extend(at_once(Method::Snapshot, stretch));
        }
        if stretch.len() > turns_max * READS_PER_COMMIT {
            steps.extend(at_once(Method::Locked, stretch));
        } else {
            steps.extend(stretch.iter().flat_map(|turn| steps_for(turn.span, turn.end)));
        }
    }
    steps
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each letter is a command in the group of that name, and `x` uses several. Capitals write.
    fn shown(commands: &str, pipelines: usize) -> String {
        let span = |letter: u8| match letter.to_ascii_lowercase() {
            b'x' => Span::Several,
            b'.' => Span::None,
            group => Span::One(ShardId { namespace: 0, index: group.into() }),
        };
        let show = |Step { method, end }| match method {
            Method::AtLeaders(_) => end.to_string(),
            method => format!("{method:?}:{end}"),
        };
        let steps =
            plan(commands.bytes().map(|letter| (span(letter), letter.is_ascii_uppercase())), pipelines);
        steps.into_iter().map(show).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn only_long_stretches_are_executed_at_once() {
        assert_eq!(shown("Aa.BAB", 1), "3 4 5 6");
        assert_eq!(shown("ABABA", 1), "Locked:5");
        assert_eq!(shown("ABABA", 2), "1 2 3 4 5");
        assert_eq!(shown(&"AB".repeat(50), 1000), "Locked:100");
        assert_eq!(shown("CababaC", 1), "1 Snapshot:6 2 3 4 5 6 7");
        assert_eq!(shown(&"ab".repeat(50), 1), "Snapshot:100 Locked:100");
        assert_eq!(shown("axxb", 1), "1 Snapshot:3 Locked:3 4");
        assert_eq!(shown("XaX", 1), "Locked:3");
    }
}
