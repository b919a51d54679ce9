//! `CLIENT REPLY`.

/// Which commands get a reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Replies {
    #[default]
    On,
    Off,
    /// The reply to the next command is suppressed (`CLIENT REPLY SKIP`).
    Skip,
}

impl Replies {
    /// Advances to the next command and returns whether its reply is suppressed.
    pub(crate) fn begin(&mut self) -> bool {
        let is_quiet = *self != Replies::On;
        if *self == Replies::Skip {
            *self = Replies::On;
        }
        is_quiet
    }
}
