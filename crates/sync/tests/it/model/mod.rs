//! An abstract message-level model of the protocol, which is searched exhaustively.
//!
//! The model has three members and a network that loses, duplicates and reorders messages: a sent message
//! stays deliverable, and one that is never delivered is lost. Crashes preserve only the durable state,
//! managers can restart, and disks can be wiped. A search is bounded to a few epochs with a few writes each.
//!
//! Every rule of the protocol is a switch in [`rules::Rules`]. With all of them on, the search must find no
//! violation; with any one off, it must find one. The published outline of the algorithm is one setting of
//! these switches.
//!
//! As in the implementation, a member's disk holds a *tree* (values by op id), an *applied index* and a
//! *tail* (the items above the applied index).

mod epoch_change;
mod exhaustive;
mod outline;
mod properties;
mod rules;
mod search;
mod state;
mod step;
mod switched_off;
mod write;
