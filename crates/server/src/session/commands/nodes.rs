//! `NODE …`: takes nodes out of the cluster.

use crate::session::Session;
use kvorum_model::{Args, ErrorReply, Reply, SessionCommand};

impl Session {
    /// Executes `NODE DRAIN name [END]` or `NODE REMOVE name [FORCE]`, audits it, and returns the state of the node.
    /// `END` ends a drain. `FORCE` removes a node that is permanently lost at once, without transferring its data.
    pub(crate) async fn change_node(
        &mut self,
        command: SessionCommand,
        args: Args<'_>,
    ) -> Result<Reply, ErrorReply> {
        if !self.shared.node.is_clustered() {
            return Err(ErrorReply::new(
                "ERR this node is standalone: it was started without --peer, --peers and --join",
            ));
        }

        let nodes = self.shared.node.nodes();
        let name = String::from_utf8_lossy(args.at(2));
        let is = |option: &[u8], word: &str| option.eq_ignore_ascii_case(word.as_bytes());
        let (event, known_option) = match command {
            SessionCommand::NodeDrain => ("node_drained", "END"),
            _ => ("node_removed", "FORCE"),
        };
        let has_option = match args.from(3) {
            [] => false,
            [option] if is(option, known_option) => true,
            _ => return Err(ErrorReply::syntax()),
        };

        let change = Box::pin(async {
            match (command, has_option) {
                (SessionCommand::NodeDrain, false) => nodes.drain(&name).await,
                (SessionCommand::NodeDrain, true) => nodes.end_drain(&name).await,
                (_, false) => nodes.remove(&name).await.map(|removal| removal.node),
                (_, true) => nodes.remove_lost(&name).await.map(|removal| removal.node),
            }
        });

        let event = self.event(event).with("object", args.at(2));
        let node = self.shared.audit.change(event, change).await.map_err(|error| error.error_reply())?;
        Ok(Reply::text(node.state))
    }
}
