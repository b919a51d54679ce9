//! Executes the data commands of a connection that reads the past.

use super::pipeline::Pipeline;
use super::wire::ClientSocket;
use crate::base::time;
use kvorum_model::Invariant;
use kvorum_node::{PastMoment, Request, Waited};
use std::io;

impl Pipeline {
    /// Executes `requests` on the earlier state of the data that the client has chosen with `ASOF`, which is `moment`,
    /// and adds their replies to the output.
    pub(super) async fn execute_in_past(
        &mut self,
        moment: PastMoment,
        mut requests: &[Request<'_>],
        wire: &mut ClientSocket,
    ) -> io::Result<()> {
        while !requests.is_empty() {
            self.make_room(requests, wire).await?;

            let session = &self.session;
            let begun = time::now();
            // The node may answer only the leading requests, and the loop passes it the rest again.
            self.replies = session.shared.node.read_past(moment, session.node.rules.as_ref(), requests).await;
            let rest = requests.get(self.replies.len()..).expect_or_default();

            let has_request_id = false;
            self.filter_and_record(requests, begun, Waited::default(), has_request_id);
            self.reserve_reply(wire).await?;
            self.append(requests, None);
            self.send_if_long(wire).await?;
            requests = rest;
        }
        Ok(())
    }
}
