//! Decides whether the target still has what an interrupted import has written.

use super::ledger::{Checkpoint, Ledger};
use crate::error::{Result, fail};
use crate::remote::bookmark::describe_loss;
use crate::remote::client::Client;
use crate::remote::load_large::discard;
use crate::remote::replay::stored_offset;
use crate::report::Observer;
use std::collections::BTreeSet;

/// Keeps the position in `ledger` if the target confirms it, and otherwise begins again.
///
/// Fails if that would execute commands a second time on their own results.
pub(super) fn confirm_position(
    ledger: &mut Ledger,
    client: &mut Client,
    namespaces: &BTreeSet<String>,
    has_commands: bool,
    observer: &dyn Observer,
) -> Result<()> {
    if let Some(why) = objection(&ledger.state, client, namespaces, has_commands)? {
        // Whole keys can simply be written again, but commands can begin again only in empty namespaces.
        if has_commands {
            for namespace in namespaces {
                if !client.has_data(namespace)? {
                    continue;
                }
                // A complete import has deleted its bookmark itself, so nothing was lost.
                if ledger.state.is_complete {
                    return Ok(());
                }
                fail!(
                    "{why}\nnothing more was imported, because namespace {namespace} has keys and commands would be executed twice: empty the namespaces of this import and repeat it, or pass --restart to execute all commands again"
                );
            }
        }

        observer.note(&format!("{why}; beginning again"));
        ledger.reset();
    }

    // Delete the keys and the state file of a run that is not continued.
    if let Some(earlier) = ledger.discarded.take() {
        // The earlier run may have had another target, or namespaces that no longer exist.
        for namespace in namespaces.union(&earlier.bookmark.namespaces) {
            discard(&client.endpoint, namespace, &earlier.bookmark.key());
            discard(&client.endpoint, namespace, &earlier.position_key);
        }
        ledger.file.remove()?;
    }

    if ledger.state.counts.read > 0 {
        observer
            .note(&format!("resuming after {} records; --restart begins again", ledger.state.counts.read));
    }
    Ok(())
}

/// Returns why the saved position of an interrupted import cannot be trusted, or `None` if nothing has been read yet or
/// the import's own keys at the target confirm it.
///
/// Those keys are the bookmark, which each namespace loses if it is emptied or replaced, and the position
/// key, which has the number of the last executed command.
fn objection(
    state: &Checkpoint,
    client: &mut Client,
    namespaces: &BTreeSet<String>,
    has_commands: bool,
) -> Result<Option<String>> {
    if let Some(namespace) = state.bookmark.find_loss(client)? {
        return Ok(Some(describe_loss(&namespace)));
    }

    let is_confirmed = match namespaces.first() {
        _ if state.counts.read == 0 => true,
        None => false,
        Some(_) if namespaces.is_subset(&state.bookmark.namespaces) => true,
        // Without a bookmark, the position key confirms its own namespace.
        Some(home) => {
            has_commands
                && namespaces.len() == 1
                && stored_offset(client, home, &state.position_key)? >= state.committed.max(1)
        }
    };
    Ok((!is_confirmed).then(|| "the target cannot confirm the position of the interrupted import".to_owned()))
}
