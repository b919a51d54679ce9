//! What a leader must store with each command of a list, so that a retry does not execute it again.

use crate::route::calls::Call;
use crate::route::calls::local::LocalRecords;
use crate::route::calls::record::CallPosition;
use kvorum_execute::leader::Command;

/// The marks of one command. In a list of them, commands beyond its end have none.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Mark<'k> {
    /// The key of the command's idempotency record.
    pub(crate) record_key: Option<&'k [u8]>,
    pub(crate) position: Option<CallPosition<'k>>,
}

impl<'k> Mark<'k> {
    /// Returns the mark of a request that is all of its call.
    pub(super) fn of_whole(call: Option<&'k Call>) -> Mark<'k> {
        Mark { record_key: None, position: call.map(|call| CallPosition { call, index: 0, local: None }) }
    }
}

/// Appends the marks of `list` to `marks`, in which `list` begins at index `start`. The key of an idempotency record
/// applies to the first write. A mark is what the leader stores with a command so that a retry does not execute it
/// again: that key, and its position in `call` (one attempt at forwarded writes). Commands that need neither add
/// nothing, and the gap is filled with empty marks once a later list has some.
pub(super) fn add_marks<'k>(
    marks: &mut Vec<Mark<'k>>,
    start: usize,
    list: &[Command<'_>],
    record_key: Option<&'k [u8]>,
    call: Option<&'k Call>,
    local: Option<&'k LocalRecords>,
) {
    if record_key.is_none() && call.is_none() {
        return;
    }

    let first_write = list.iter().position(|(spec, _)| spec.is_write());
    marks.resize(start, Mark::default());
    marks.extend((0..list.len()).map(|index| Mark {
        record_key: if first_write == Some(index) { record_key } else { None },
        position: call.map(|call| CallPosition { call, index: index as u32, local }),
    }));
}
