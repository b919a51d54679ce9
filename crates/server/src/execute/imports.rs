//! Keeps other clients from writing to a namespace that is being imported.
//!
//! Nothing expires in such a namespace, and the import may overwrite any key. So a lock or a session that another client
//! stored there would be wrong without any sign, and for good if the import has been abandoned.

use kvorum_model::{Args, CommandSpec, ErrorReply};
use kvorum_node::{NamespaceId, Node};

/// Fails if a command may write keys, and the namespace is being imported. A flush is allowed, because it is the way to
/// discard the import.
pub(crate) fn check_beside_import(
    node: &Node,
    namespace: NamespaceId,
    spec: &CommandSpec,
    args: Args<'_>,
) -> Result<(), ErrorReply> {
    let uses_keys = spec.runs_scripts() || spec.keys_of(args).next().is_some();
    if uses_keys && node.may_write(spec, args) {
        check_not_imported(node, namespace)?;
    }
    Ok(())
}

/// Fails if a namespace is being imported.
pub(crate) fn check_not_imported(node: &Node, namespace: NamespaceId) -> Result<(), ErrorReply> {
    let Some(name) = node.imported_name(namespace) else { return Ok(()) };
    Err(ErrorReply::new(format!(
        "READONLY Namespace {name} is the target of an unfinished migration or import. \
         Finish that, discard its keys with FLUSHDB, or keep them with NAMESPACE SET {name} expiry active."
    )))
}
