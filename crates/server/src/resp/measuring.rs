//! Records statistics and latencies of executed commands, and queues the invalidations that they cause.

use super::pipeline::Pipeline;
use crate::observe::batch_times::BatchTimes;
use crate::session::{self, Queue};
use kvorum_model::Reply;
use kvorum_node::{Request, Waited};
use std::time::Duration;
use tokio::time::Instant;

impl Pipeline {
    /// Records the `executed` requests, whose replies are in `self.replies`, in the command statistics and the slow
    /// log. They took `took` together, including `waited`. Their latencies stay with the output, which adds the wait
    /// for the commit. It also reports progress to the watchdog for stalled requests, and counts scripts that a limit
    /// has aborted.
    fn measure(&mut self, executed: &[Request<'_>], took: Duration, waited: Waited) {
        if executed.is_empty() {
            return;
        }

        let Pipeline { session, output, replies, .. } = self;
        session.client.progress.activity.advance();
        session.client.note_aborts(&session.shared.node, executed, replies);

        let mut times = BatchTimes::of(&session.shared, executed, took, waited);
        // A disk read before this batch was made for its first request.
        times.set_first_read(std::mem::take(&mut self.disk_time));

        times.for_each(|range, time_per_request| {
            let requests = executed.get(range.clone()).unwrap_or_default();
            let replies = replies.get(range).unwrap_or_default();
            session.shared.command_stats.requests(requests, replies, time_per_request);
            output.latencies.add_all(requests, time_per_request);
        });
        output.note_slow(session.note_latency(executed, &times));
    }

    /// Completes the requests whose replies are in `self.replies`: removes the keys that the user may not see, records
    /// the durations and wait times, and queues the invalidations of client-side caches that the replies do not carry.
    /// Under an idempotency key (`has_client_request_id`), a reply may be a stored one, which carries none.
    pub(super) fn filter_and_record(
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
            for message in invalidations {
                self.output.publish(message);
            }
        }
    }

    /// Records the commands of an executed transaction in the command statistics and, if they were slow, in
    /// the slow log.
    pub(super) fn count_queue(&mut self, queue: &Queue, reply: &Reply, begun: Instant, waited: Waited) {
        let took = begun.elapsed();
        self.output.executed(begun + took);

        let first_slow_id = self.session.count_queue(queue, reply, took, waited, &mut self.output.latencies);
        self.output.note_slow(first_slow_id);
    }
}
