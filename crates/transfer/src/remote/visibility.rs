//! Finds out whether Kvorum hides keys from the user of a connection, which its scans and its change feed do silently.

use super::client::Client;
use crate::error::{Error, Result};

/// The number of databases that every Kvorum has.
const BUILT_IN_DATABASES: u8 = 16;

/// Returns a warning if the user may not read all keys with `prefix` in these namespaces.
pub(crate) fn hidden_keys(
    client: &mut Client,
    namespaces: &[String],
    prefix: &[u8],
) -> Result<Option<String>> {
    // Only a pattern that covers the whole prefix matches a random ending.
    let key = [prefix, format!("{:016x}", fastrand::u64(..)).as_bytes()].concat();
    for namespace in namespaces {
        match client.call(namespace, &[b"PTTL", &key]) {
            Err(Error::Refused(why)) if why.contains("No permissions to access a key") => {
                return Ok(Some("warning: the keys that this user may not read are left out".to_owned()));
            }
            // A node checks the permissions before it redirects a client.
            Ok(_) | Err(Error::Refused(_) | Error::Moved(_)) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(None)
}

/// Returns a warning if the user may not use all namespaces. `listed` are the names that the server lists for it.
pub(crate) fn hidden_namespaces(listed: &[String]) -> Option<String> {
    let lists_all = (0..BUILT_IN_DATABASES).all(|number| listed.contains(&number.to_string()));
    (!lists_all).then(|| "warning: the namespaces that this user may not use are left out".to_owned())
}
