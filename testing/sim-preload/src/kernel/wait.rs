//! What a thread can wait for.

pub(crate) type ThreadId = usize;
pub(crate) type ObjectId = u64;

/// What ends a wait before its deadline.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Wait {
    Nothing,
    /// A wake-up of the futex at this address.
    Futex(usize),
    /// A change of this socket, counter or poller.
    Object(ObjectId),
    AnyObject,
    /// The end of this thread.
    Thread(ThreadId),
    /// A change of the machine's conditions.
    Conditions,
}
