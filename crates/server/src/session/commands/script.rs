//! `SCRIPT …`: the scripts that this node knows.

use crate::execute::scripts_of_nodes::{is_valid_flush, kill_elsewhere};
use crate::session::Session;
use kvorum_model::{Args, ErrorReply, Reply};

impl Session {
    pub(crate) fn load_script(&self, args: Args<'_>) -> Result<Reply, ErrorReply> {
        self.shared.node.load_script(args.at(2)).map(|digest| Reply::Bulk(digest.into()))
    }

    pub(crate) fn known_scripts(&self, args: Args<'_>) -> Reply {
        let known = |digest: &&[u8]| Reply::Integer(self.shared.node.knows_script(digest).into());
        Reply::Array(args.from(2).iter().map(known).collect())
    }

    pub(crate) fn forget_scripts(&self, args: Args<'_>) -> Result<Reply, ErrorReply> {
        if !is_valid_flush(args) {
            return Err(ErrorReply::new("ERR SCRIPT FLUSH only support SYNC|ASYNC option"));
        }
        self.shared.node.forget_scripts();
        Ok(Reply::Ok)
    }

    /// Executes `SCRIPT KILL` or `FUNCTION KILL` on this node and, if that finds nothing to stop, on the other nodes.
    pub(crate) async fn kill_script_anywhere(&mut self, is_function: bool) -> Reply {
        match self.kill_script(is_function) {
            // A Redis Cluster client asks every node itself.
            Err(_) if !self.node.own_shards && kill_elsewhere(&self.shared, is_function).await => Reply::Ok,
            local_result => local_result.unwrap_or_else(Reply::Error),
        }
    }

    /// Executes `SCRIPT KILL`, or `FUNCTION KILL` if `is_function` is set, on this node only.
    pub(crate) fn kill_script(&self, is_function: bool) -> Result<Reply, ErrorReply> {
        Err(ErrorReply::new(match self.shared.node.kill_script(is_function) {
            Ok(()) => return Ok(Reply::Ok),
            Err(None) => "NOTBUSY No scripts in execution right now.",
            Err(Some(_)) if is_function => {
                "BUSY a script is running, not a function: use SCRIPT KILL to stop it."
            }
            Err(Some(_)) => "BUSY a function is running, not a script: use FUNCTION KILL to stop it.",
        }))
    }
}
