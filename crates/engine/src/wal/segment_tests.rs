//! Tests of the size of the next segment, and of the assignment of groups to segments.

use super::core::{Core, Limits};
use crate::error::{Error, Result};
use crate::types::{Durability, Sequence};

const USUAL_BYTES: u64 = 1 << 20;

fn core() -> Core {
    Core::new(Limits { segment_bytes: USUAL_BYTES, buffer_bytes_max: 64 << 10 }, 1)
}

fn push(core: &mut Core, bytes: usize, admitted: bool) -> Result<Sequence> {
    core.push(&vec![1; bytes], 1, Durability::Written, admitted)
}

fn full() -> Error {
    Error::DiskFull { path: "log".into(), available_bytes: 0, needed_bytes: 1 }
}

/// Writes the forming group and returns whether it begins a segment.
fn write(core: &mut Core) -> bool {
    let write = core.begin(Durability::Written).and_then(|work| work.write).expect("something to write");
    let switch = write.switch;
    core.finish_write(write, Ok(()), &mut Vec::new());
    switch
}

// Regression test: after the disk had been nearly full, the small segment was replaced by a larger one while
// a group had space reserved in it, which left the group without a segment.
#[test]
fn a_segment_reserved_for_a_group_is_not_replaced() {
    let mut core = core();
    assert_eq!(core.begin_segment(true), Some((USUAL_BYTES, 0)));
    core.finish_segment(USUAL_BYTES / 16, Some(full()));
    push(&mut core, 100, false).expect("room in the small one");
    assert_eq!(core.begin_segment(true), None);
    assert!(write(&mut core));
    assert_eq!(core.begin_segment(true), Some((USUAL_BYTES, 0)));
    core.finish_segment(USUAL_BYTES, None);
    push(&mut core, 100, false).expect("room");
    assert!(!write(&mut core), "the small one has room still");
}

#[test]
fn a_large_record_gets_a_larger_segment() {
    let mut core = core();
    let bytes = 3 * USUAL_BYTES as usize;
    assert!(matches!(push(&mut core, bytes, false), Err(Error::TooLarge { .. })), "its writer can turn back");
    assert!(matches!(push(&mut core, bytes, true), Err(Error::Busy { .. })));
    assert_eq!(core.begin_segment(true), Some((USUAL_BYTES, 0)));
    core.finish_segment(USUAL_BYTES, None);
    assert!(matches!(push(&mut core, bytes, true), Err(Error::Busy { .. })));
    let (wanted, context) = core.begin_segment(true).expect("a larger one");
    assert!(wanted > bytes as u64 && context == USUAL_BYTES);
    core.finish_segment(context, Some(full()));
    assert!(matches!(push(&mut core, bytes, true), Err(Error::DiskFull { .. })));
    push(&mut core, 100, false).expect("others have their room");
    assert!(write(&mut core));
    assert_eq!(core.begin_segment(true), Some((USUAL_BYTES, 0)));
    core.finish_segment(USUAL_BYTES, None);
    assert!(matches!(push(&mut core, bytes, true), Err(Error::Busy { .. })), "there may be room now");
    let (wanted, _) = core.begin_segment(true).expect("a larger one");
    core.finish_segment(wanted, None);
    push(&mut core, 60 << 10, false).expect("others come first");
    push(&mut core, bytes, true).expect("room beside them");
    assert!(matches!(push(&mut core, 100, false), Err(Error::Busy { .. })), "until it is written");
    assert!(write(&mut core));
    push(&mut core, 100, false).expect("room");
}
