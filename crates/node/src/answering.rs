//! Dispatches requests from other nodes that need the whole node to be served.

use crate::node::{Inner, Node};
use crate::runtime::{Answering, refuse};
use crate::{backup, hot_keys_of_nodes, route, servers};
use bytes::Bytes;
use kvorum_sync::StoreId;
use kvorum_transport::Pending;
use std::sync::Weak;

impl Answering for Weak<Inner> {
    fn forwarded(&self, from: StoreId, body: Bytes) -> Pending<Result<Bytes, String>> {
        match self.upgrade() {
            Some(inner) if hot_keys_of_nodes::is_question(&body) => {
                let answer = hot_keys_of_nodes::answer(&Node { inner });
                Box::pin(async move { answer })
            }
            Some(inner) if servers::is_question(&body) => Box::pin(servers::answer(inner, body)),
            Some(inner) => Box::pin(async move { route::answer(&Node { inner }, from, body).await }),
            None => refuse(ENDS),
        }
    }

    fn backup(&self, from: StoreId, body: Bytes) -> Pending<Result<Bytes, String>> {
        match self.upgrade() {
            Some(inner) => Box::pin(backup::answer(Node { inner }, from, body)),
            None => refuse(ENDS),
        }
    }
}

const ENDS: &str = "the node ends";
