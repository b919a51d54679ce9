//! The versions of the Redis protocol.

/// The protocol's version, chosen by `HELLO`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Protocol {
    /// RESP2.
    #[default]
    Two,
    /// RESP3.
    Three,
}

impl Protocol {
    /// The number in `HELLO`.
    pub(crate) fn number(self) -> u8 {
        match self {
            Protocol::Two => 2,
            Protocol::Three => 3,
        }
    }
}
