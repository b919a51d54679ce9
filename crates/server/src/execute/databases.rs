//! Creates the numbered databases beyond 15 that the setting `databases` asks for.

use crate::shared::Shared;
use kvorum_model::{ErrorReply, parse_i64};
use kvorum_node::STRONG_NAMESPACES;
use std::sync::Arc;
use std::time::Duration;

/// The pause before another attempt, for a cluster that has no majority yet.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Creates the configured databases that do not exist yet.
pub(crate) async fn run(shared: Arc<Shared>) {
    let numbers = STRONG_NAMESPACES..shared.settings().databases;
    while let Err(error) = shared.node.namespaces().add_databases(numbers.clone()).await {
        tracing::debug!("cannot create the databases yet: {error}");
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

/// Creates the database `name` if it is configured, for a client that selects it before [`run`] has created it.
pub(crate) async fn create_early(shared: &Shared, name: &[u8]) -> Result<(), ErrorReply> {
    let number = parse_i64(name).and_then(|number| u16::try_from(number).ok());
    let Some(number) = number.filter(|number| *number < shared.settings().databases) else { return Ok(()) };
    shared.node.namespaces().add_databases(number..number + 1).await.map_err(ErrorReply::from)
}
