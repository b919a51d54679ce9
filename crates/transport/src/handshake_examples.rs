//! Handshake messages, for tests and fuzzing.

use super::{Hello, Purpose, Record};
use crate::types::Identity;
use bytes::Bytes;
use kvorum_sync::StoreId;

pub(super) fn identity(store: u64, cluster: Option<u128>) -> Identity {
    let name = format!("n{store}");
    Identity { store: StoreId(store), name, cluster, empty: true, map_version: 3, life: 5 }
}

pub(crate) fn hello() -> Hello {
    let identity = identity(7, Some(9));
    Hello {
        identity,
        purpose: Purpose::Data(3),
        session: 77,
        lanes: 4,
        is_old_release: false,
        secret: true,
        nonce: [5; 32],
    }
}

pub(super) fn records() -> [Record; 3] {
    [Record::Hello(hello()), Record::Proof(Bytes::from_static(&[1; 32])), Record::Refusal("no".into())]
}

/// Returns one encoded record of each kind, concatenated.
pub(crate) fn all_records() -> Vec<u8> {
    records().iter().flat_map(Record::encode).collect()
}
