//! A fast path for string reads that serializes values directly into the output, without building a `Reply`.

use super::pipeline::Pipeline;
use super::writer::string_form;
use crate::base::{counters, time};
use crate::observe::batch_times::BatchTimes;
use kvorum_node::{Request, StringsRead, Waited};

impl Pipeline {
    /// Serves the leading requests that each read a single string, such as `GET`, on a fast path. Returns how
    /// many were served and the length of their replies in bytes. The values are serialized directly into the output,
    /// without building a `Reply`. The caller executes the other requests in the ordinary way.
    pub(super) async fn read_strings(&mut self, requests: &[Request<'_>]) -> (usize, usize) {
        let Some(first) = requests.first().filter(|first| first.spec.reads_string) else { return (0, 0) };
        let Pipeline { session, output, .. } = self;

        // Skip the fast path if the value is expected to be long: this path copies values into the output
        // buffer, which is avoided for long ones.
        let is_short = session.shared.expected.of(std::slice::from_ref(first)) == 0;
        if !is_short || output.is_muted() {
            return (0, 0);
        }

        let begun = time::now();
        let form = string_form(session.protocol);
        let node = &session.shared.node;
        let start = output.len();
        let mut waited = Waited::default();

        let mut read = node.read_strings(&mut session.node, requests, output.buffer(), &form);
        counters::add(&output.local().string_reads, read.answered);
        // That call serves only a standalone node. In a cluster, the fast path needs this node to be the keys' leader.
        if read.answered == 0 && node.is_clustered() {
            read = node.read_strings_as_leader(&mut session.node, requests, output.buffer(), &form).await;
            waited = session.node.waited();
        }

        let StringsRead { answered, found, commit } = read;
        let bytes = output.len() - start;
        output.appended(start, answered, commit);

        if answered > 0 {
            let executed = requests.get(..answered).unwrap_or(requests);
            let took = begun.elapsed();
            output.executed(begun + took);
            session.client.progress.begin(first.spec);

            let times = BatchTimes::of(&session.shared, executed, took, waited);
            session.shared.command_stats.strings(executed, found, times.common());
            output.latencies.add_all(executed, times.common());
            output.note_slow(session.note_latency(executed, &times));
            session.shared.expected.learn(executed, bytes as u64);
        }
        (answered, bytes)
    }
}
