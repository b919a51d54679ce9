//! Creates the search indexes again that a flush has dropped.

use crate::data::record::describe_index;
use crate::error::{Context as _, Result};
use crate::remote::client::Client;
use crate::remote::connection::refusable;
use crate::remote::indexes::{create_index, read_indexes};
use crate::report::Observer;

/// Creates the indexes that `past` lists for a namespace, unless their names are in use. A dry run has no `target`.
pub(super) fn recreate(
    past: &mut Client,
    namespace: &str,
    mut target: Option<&mut Client>,
    observer: &dyn Observer,
) -> Result<()> {
    let mut indexes = match refusable(read_indexes(past, namespace))? {
        Ok(indexes) => indexes,
        // An earlier release has not kept the definitions.
        Err(why) if why.contains("needs the present") => {
            observer.note("warning: this server cannot tell which search indexes the flush has dropped");
            return Ok(());
        }
        Err(why) => return Err(why).context("cannot list the search indexes that the flush has dropped"),
    };

    let present = read_indexes(&mut Client::connect(&past.endpoint)?, namespace)?;
    indexes.retain(|index| present.iter().all(|other| other.name != index.name));
    for index in indexes {
        let description = describe_index(namespace, &index.name);
        match &mut target {
            Some(target) => {
                create_index(target, &index).context(format_args!("cannot create the {description}"))?;
                observer.note(&format!("restored the {description}"));
            }
            None => observer.note(&format!("would restore the {description}")),
        }
    }
    Ok(())
}
