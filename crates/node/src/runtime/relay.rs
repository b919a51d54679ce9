//! Forwards commands through a third node while the link to their leader is broken.
//!
//! ```text
//! request := version 9 (1) · origin (8) · target (8) · timeout in milliseconds (4) · forwarded request
//! ```
//!
//! The relay passes the request on unchanged, and never through a further node.

use super::{Cluster, data_lane};
use bytes::{Buf as _, BufMut as _, Bytes};
use kvorum_catalog::{ShardId, has_test_mutation, reach};
use kvorum_control::Map;
use kvorum_sync::{Lane, StoreId};
use kvorum_transport::{CallError, Channel};
use std::time::Duration;

const RELAYED: u8 = 9;

/// The relay's refusal if the target may have executed the request. Every other refusal means that it has not.
const LOST: &str = "the relay has received no answer";

/// A request for one node that has arrived through, or at, another.
pub(super) struct Relayed {
    pub(super) origin: StoreId,
    pub(super) target: StoreId,
    within: Duration,
    pub(super) request: Bytes,
}

impl Relayed {
    pub(super) fn decode(body: &Bytes) -> Option<Relayed> {
        let mut rest = body.strip_prefix(&[RELAYED])?;
        let origin = StoreId(rest.try_get_u64_le().ok()?);
        let target = StoreId(rest.try_get_u64_le().ok()?);
        let within = Duration::from_millis(rest.try_get_u32_le().ok()?.into());
        Some(Relayed { origin, target, within, request: body.slice_ref(rest) })
    }

    fn encode(&self) -> Bytes {
        let mut body = vec![RELAYED];
        body.put_u64_le(self.origin.0);
        body.put_u64_le(self.target.0);
        body.put_u32_le(u32::try_from(self.within.as_millis()).unwrap_or(u32::MAX));
        body.put_slice(&self.request);
        body.into()
    }
}

impl Cluster {
    /// Updates the third nodes through which this node reaches those that it has no connection to.
    pub(super) fn choose_relays(&self, map: &Map) {
        let reaches =
            |store: &StoreId| *store == self.me || map.has_left(*store) || self.transport.is_up(*store);
        let needs_none = map.nodes.keys().all(reaches) || has_test_mutation!("no-relays");

        let relays = if needs_none { Default::default() } else { self.control.relays() };
        *self.checks.relays.lock() = relays;
    }

    /// Sends a request for the group of `shard` to the node `target`, and waits at most `within` for each attempt. If it
    /// certainly was not sent, tries once more through a third node (relay), if one is known to reach the target.
    pub(crate) async fn forward(
        &self,
        target: StoreId,
        shard: ShardId,
        request: Bytes,
        within: Duration,
    ) -> Result<Bytes, CallError> {
        let call = |to, body| self.transport.call(to, data_lane(shard), Channel::Forward, body, within);
        let direct = call(target, request.clone()).await;
        let Err(CallError::NotSent(_)) = direct else { return direct };

        let Some(relay) = self.checks.relays.lock().get(&target).copied() else { return direct };
        reach!("call/relayed");
        let body = Relayed { origin: self.me, target, within, request }.encode();
        match call(relay, body).await {
            // The relay can only answer with a refusal, but this one means that the target may have executed the request.
            Err(CallError::Refused(reason)) if reason == LOST => Err(CallError::Lost(reason)),
            relayed => relayed,
        }
    }

    /// Passes `body`, which is the encoding of `relayed`, on to its target. The error is `LOST` if the target may have
    /// executed the request, so that its origin can tell that from a refusal.
    pub(super) fn relay(
        &self,
        relayed: &Relayed,
        body: Bytes,
    ) -> impl Future<Output = Result<Bytes, String>> + use<> {
        let call = self.transport.call(relayed.target, Lane::Data(0), Channel::Forward, body, relayed.within);
        async move {
            call.await.map_err(|error| match error {
                CallError::Lost(_) => LOST.to_owned(),
                CallError::NotSent(reason) | CallError::Refused(reason) => reason,
            })
        }
    }
}
