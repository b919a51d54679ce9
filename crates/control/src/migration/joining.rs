//! Keeps a new node from joining a cluster that release 0.5.0 runs below [`MIGRATED_VERSION`]. The node could not stay, and
//! its admission may already have replaced another node.

use super::{MIGRATED_VERSION, REPLY_TIMEOUT};
use crate::Inner;
use crate::map::NodeInfo;
use crate::message::{Introduction, JoinReply, Question};

impl Inner {
    /// Returns whether this node may ask the one at `address` for admission, and makes it stop if not. Fails with the reason
    /// for asking again later.
    pub(crate) async fn may_ask_to_join(&self, address: &str) -> Result<bool, String> {
        let unanswered = |why| format!("waiting for an answer from {address}: {why}");
        let member: Introduction =
            self.ask(address, &Question::Hello, REPLY_TIMEOUT).await.map_err(unanswered)?;
        if member.info.protocol > MIGRATED_VERSION {
            return Ok(true);
        }

        // That release tells its cluster version only to a node that is too old for it. The request has the name of the
        // member itself, so it is never granted.
        let name = member.info.name;
        let info = NodeInfo { name: name.clone(), protocol: MIGRATED_VERSION - 1, ..NodeInfo::default() };
        let too_old = Question::Join { store: self.me, info, cluster: None, replaces: false };
        match self.ask(address, &too_old, REPLY_TIMEOUT).await.map_err(unanswered)? {
            JoinReply::Refused(why) if why.contains("this cluster uses features of version") => Ok(true),
            JoinReply::Later(why) if why.contains("is running") => {
                self.stop_for(format!(
                    "the node `{name}` runs release 0.5.0 below cluster version {MIGRATED_VERSION}, so this node has not joined. Run \
                     `kvorum cluster upgrade --finalize` first, or stop all nodes and then start them with this release"
                ));
                Ok(false)
            }
            _ => Err(format!("the cluster at {address} is not ready")),
        }
    }
}
