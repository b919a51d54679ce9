//! Records statistics and latencies of executed commands, and queues the invalidations that they cause.

use super::pipeline::Pipeline;
use crate::session::{self, Queue};
use kvorum_model::Reply;
use kvorum_node::{Request, Waited};
use std::time::Duration;
use tokio::time::Instant;

impl Pipeline {
    /// Records the duration of the `executed` requests, whose replies are in `self.replies`.
    fn measure(&mut self, executed: &[Request<'_>], took: Duration, waited: Waited) {
        if !self.read_for.is_zero()
            && let (Some((first, others)), Some((reply, replies))) =
                (executed.split_first(), self.replies.split_first())
        {
            // Attribute the disk wait to the first request of the batch, the only one that waited for it.
            let read = Waited { disk: std::mem::take(&mut self.read_for), ..Waited::default() };
            let each = took / u32::try_from(executed.len()).unwrap_or(u32::MAX);
            let (shared, first) = (&self.session.shared, std::slice::from_ref(first));
            shared.command_stats.requests(first, std::slice::from_ref(reply), each + read.disk);
            shared.command_stats.requests(others, replies, took - each);
            let slow = self.session.note_latency(first, each + read.disk, read);
            let others = self.session.note_latency(others, took - each, waited);
            return self.output.note_slow(slow.or(others));
        }
        self.session.shared.command_stats.requests(executed, &self.replies, took);
        let slow = self.session.note_latency(executed, took, waited);
        self.output.note_slow(slow);
    }

    /// Records the executed requests, one for each reply, with their wait times.
    pub(super) fn count(
        &mut self,
        requests: &[Request<'_>],
        begun: Instant,
        waited: Waited,
        has_client_request_id: bool,
    ) {
        self.session.filter(requests, &mut self.replies);
        let took = begun.elapsed();
        self.output.executed(begun + took);
        let executed = requests.get(..self.replies.len()).unwrap_or(requests);
        self.measure(executed, took, waited);
        let session = &self.session;
        if session.shared.node.pubsub().publishes_writes() {
            let invalidations =
                session::invalidations(&session.shared, executed, &self.replies, has_client_request_id);
            invalidations.into_iter().for_each(|message| self.output.publish(message));
        }
    }

    /// Records the commands of an executed transaction in the command statistics and, if they were slow, in
    /// the slow log.
    pub(super) fn count_queue(&mut self, queue: &Queue, reply: &Reply, begun: Instant, waited: Waited) {
        let (session, took) = (&self.session, begun.elapsed());
        self.output.executed(begun + took);
        queue.count(&session.shared.command_stats, session.namespace, reply, took);
        if matches!(reply, Reply::Array(_)) {
            self.output.note_slow(session.note_queue_latency(queue, took, waited));
        }
    }
}
