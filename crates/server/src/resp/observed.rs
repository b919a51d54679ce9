//! `CLIENT PAUSE` and `MONITOR`, which act between the parsing and the execution of a command.

use super::pipeline::Pipeline;
use super::wire::ClientSocket;
use kvorum_model::{Args, resolve};
use kvorum_node::Request;
use std::io;
use std::sync::Arc;

impl Pipeline {
    /// Delays a command while clients are paused, then sends it to monitoring connections. `pending` are the commands
    /// before it, which are executed before the delay. A write is also delayed while its namespace is being switched
    /// with a standby, and the connection is closed if the primary is then in another cluster.
    pub(super) async fn observe(
        &mut self,
        args: Args<'_>,
        pending: &mut Vec<Request<'_>>,
        wire: &mut ClientSocket,
    ) -> io::Result<()> {
        // An unknown command is refused at once.
        let Ok(spec) = resolve(args) else { return Ok(()) };
        let shared = Arc::clone(&self.session.shared);

        let mut has_met_switch = false;
        while let Some(until) = self.session.paused_until(spec, args) {
            self.was_held_back = true;
            has_met_switch |= shared.node.delays_writes(self.session.namespace);
            self.execute(pending, wire).await?;
            self.flush(wire).await?;
            wire.finish().await?;

            self.session.client.blocked.set_paused(true);
            self.session.client.progress.activity.rest();
            tokio::select! {
                () = shared.pause.wait(until) => {}
                // The pause of `SHUTDOWN` never ends, so this connection would only delay the exit.
                () = shared.shutdown.stopping(), if shared.pause.is_on() => {
                    return Err(io::ErrorKind::ConnectionAborted.into());
                }
            }
            self.session.client.blocked.set_paused(false);
        }

        // The connection is about to be closed for its new role. Clients send an unanswered write to the new primary,
        // but would pass a refusal on to their application.
        if has_met_switch && shared.site().has_remote_primary(self.session.namespace) {
            return Err(io::ErrorKind::ConnectionAborted.into());
        }

        // Reload the permissions and the selected namespace, which a switch may have replaced.
        self.session.settings();
        if shared.monitors.is_any() {
            self.session.show(spec, args);
        }
        Ok(())
    }
}
