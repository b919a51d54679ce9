//! A fast path for string reads that serializes values directly into the output, without building a `Reply`.

use super::pipeline::Pipeline;
use super::writer::string_form;
use crate::base::{counters, time};
use kvorum_node::{Request, Waited};

impl Pipeline {
    /// Serves the leading requests that each read a single string, such as `GET`, on a fast path. Returns how
    /// many were served and the length of their replies in bytes.
    pub(super) fn read_strings(&mut self, requests: &[Request<'_>]) -> (usize, usize) {
        let Some(first) = requests.first().filter(|first| first.spec.reads_string) else { return (0, 0) };
        let Pipeline { session, output, .. } = self;
        // Skip the fast path if the value is expected to be long: this path copies values into the output
        // buffer, which is avoided for long ones.
        let is_short = session.shared.expected.of(std::slice::from_ref(first)) == 0;
        if !is_short || output.is_muted() {
            return (0, 0);
        }
        let (begun, form) = (time::now(), string_form(session.protocol));
        let (mut answered, mut found) = (0, 0);
        let bytes = output.append_written(|buffer| {
            let read = session.shared.node.read_strings(&mut session.node, requests, buffer, &form);
            (answered, found) = (read.answered, read.found);
            (answered, read.commit)
        });
        if answered > 0 {
            let (executed, took) = (requests.get(..answered).unwrap_or(requests), begun.elapsed());
            output.executed(begun + took);
            counters::add(&output.local().string_reads, answered);
            session.shared.command_stats.strings(executed, found, took);
            let slow = session.note_latency(executed, took, Waited::default());
            output.note_slow(slow);
            session.shared.expected.learn(executed, bytes as u64);
        }
        (answered, bytes)
    }
}
