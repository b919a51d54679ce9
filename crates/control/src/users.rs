//! Changes to the users, which are stored in the cluster map.

use super::{Control, ControlError, Inner};
use crate::change::{Answers, Applied, Change};
use crate::pieces::{PIECE_BYTES, cut};
use kvorum_catalog::tasks::Boxed;
use kvorum_catalog::users::UsersChange;
use std::sync::atomic::Ordering::Relaxed;

impl Control {
    /// Returns whether this node has started without a cluster map but with users, which only the founder of a cluster
    /// can.
    pub fn has_brought_users(&self) -> bool {
        !self.0.had_map && !self.0.users.is_untouched()
    }

    /// Changes the users. Returns their new version, or `None` if they have changed since the version that
    /// `change` is based on.
    ///
    /// # Errors
    /// As [`Control::change`].
    pub fn change_users(&self, change: UsersChange) -> Boxed<'_, Result<Option<u64>, ControlError>> {
        Box::pin(async move {
            self.0.await_migrated_map().await?;
            self.0.change_users(change).await
        })
    }
}

impl Inner {
    /// Proposes a change to the users. Returns their new version, or `None` if they have changed since the version that
    /// `change` is based on. A change that is too large for one log entry is sent in pieces, and a last entry applies
    /// it.
    async fn change_users(&self, change: UsersChange) -> Result<Option<u64>, ControlError> {
        let text =
            serde_json::to_string(&change).map_err(|error| ControlError::Refused(error.to_string()))?;
        let change = if text.len() <= PIECE_BYTES {
            Change::Users(change)
        } else {
            let of = self.send_pieces(&text).await?;
            Change::WholeUsers { of, bytes: text.len() }
        };

        let Answers(answers) = self.propose(vec![change]).await?;
        match answers.into_iter().next() {
            Some(Ok(Applied::Users(version))) => Ok(Some(version)),
            Some(Ok(Applied::Outdated)) => Ok(None),
            Some(Err(refused)) => Err(ControlError::Refused(refused.0)),
            other => Err(ControlError::Unknown(format!("unexpected reply: {other:?}"))),
        }
    }

    /// Proposes the text of a large change piece by piece. The state machine only buffers the pieces, until a further
    /// change applies them. Returns the id by which that change refers to them.
    pub(super) async fn send_pieces(&self, text: &str) -> Result<u64, ControlError> {
        let number = self.proposals.fetch_add(1, Relaxed);
        // The store, the run of its process and the counter together make the id unique in the cluster.
        let id = xxhash_rust::xxh3::xxh3_64(&[self.me.0, self.boot, number].map(u64::to_le_bytes).concat());

        for (offset, piece) in cut(text) {
            let Answers(answers) =
                self.propose(vec![Change::Piece { of: id, at: offset, text: piece.to_owned() }]).await?;
            if let Some(Err(refused)) = answers.into_iter().next() {
                return Err(ControlError::Refused(refused.0));
            }
        }
        Ok(id)
    }
}
