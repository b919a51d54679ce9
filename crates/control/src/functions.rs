//! Changes to the function libraries, which are stored in the cluster map.

use super::{Control, ControlError, Inner};
use crate::change::{Answers, Applied, Change};
use crate::map::Map;
use crate::pieces::PIECE_BYTES;
use kvorum_catalog::functions::FunctionsChange;
use kvorum_catalog::tasks::Boxed;

impl Control {
    /// Changes the function libraries and returns their new version.
    ///
    /// # Errors
    /// As [`Control::change`].
    pub fn change_functions(&self, change: FunctionsChange) -> Boxed<'_, Result<u64, ControlError>> {
        Box::pin(async move {
            self.0.await_migrated_map().await?;
            self.0.change_functions(change).await
        })
    }
}

impl Inner {
    /// Proposes a change of the function libraries, and returns their new version. A large change is sent in pieces,
    /// because one large log entry would delay Raft's heartbeats.
    pub(super) async fn change_functions(&self, change: FunctionsChange) -> Result<u64, ControlError> {
        let text =
            serde_json::to_string(&change).map_err(|error| ControlError::Refused(error.to_string()))?;
        if text.len() <= PIECE_BYTES {
            return self.propose_functions_change(Change::Functions(change)).await;
        }

        let of = self.send_pieces(&text).await?;
        self.propose_functions_change(Change::Whole { of, bytes: text.len() }).await
    }

    /// Proposes a change of the function libraries as one log entry, and returns their new version.
    async fn propose_functions_change(&self, change: Change) -> Result<u64, ControlError> {
        let Answers(answers) = self.propose(vec![change]).await?;
        match answers.into_iter().next() {
            Some(Ok(Applied::Functions(version))) => Ok(version),
            Some(Err(refused)) => Err(ControlError::Refused(refused.0)),
            other => Err(ControlError::Unknown(format!("unexpected reply: {other:?}"))),
        }
    }

    /// Copies the libraries that this store had in standalone mode into the cluster map.
    pub(super) async fn migrate_functions(&self, map: &Map) {
        if self.needs_function_migration(map) {
            let change = FunctionsChange::Found(self.functions.clone());
            if let Err(error) = self.change_functions(change).await {
                tracing::info!("could not copy this node's function libraries to the cluster yet: {error}");
            }
        }
    }

    /// Returns whether the store had libraries in standalone mode and the cluster has never had any.
    pub(super) fn needs_function_migration(&self, map: &Map) -> bool {
        map.is_founded() && map.functions.is_untouched() && !self.functions.is_untouched()
    }
}
