//! The sentinels of a source.
//!
//! A paused primary does not answer its sentinels, because they publish on the connection on which they ping. Their
//! timeout is therefore lengthened for the time of the pause.

use crate::error::{Error, Result, fail, printable};
use crate::remote::client::Client;
use crate::remote::cluster::node_at;
use crate::remote::connection::Endpoint;
use crate::reply::Reply;
use std::collections::BTreeMap;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(5);
const DOWN_AFTER: &str = "down-after-milliseconds";

#[derive(Clone)]
pub(super) struct Sentinels {
    named: Vec<Endpoint>,
    service: String,
}

pub(super) fn join_address(host: &str, port: &str) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

fn address_of(row: &Reply) -> String {
    join_address(&printable(row.field("ip").bytes()), &printable(row.field("port").bytes()))
}

fn number(row: &Reply, name: &str) -> u64 {
    row.field(name).text().parse().unwrap_or(0)
}

impl Sentinels {
    pub(super) fn of(source: &Endpoint, named: &[Endpoint]) -> Option<Sentinels> {
        let (service, _) = source.address.rsplit_once(':').filter(|_| !named.is_empty())?;
        Some(Sentinels { named: named.to_vec(), service: service.to_owned() })
    }

    /// Sends `SENTINEL command service arguments…` to the sentinel at `address`, once. A refusal is a permanent error.
    fn ask(&self, address: &str, command: &str, arguments: &[&[u8]]) -> Result<Reply> {
        let words = [&[b"SENTINEL", command.as_bytes(), self.service.as_bytes()], arguments].concat();
        Client::without_retries(&node_at(&self.named[0], address), TIMEOUT)?.ask(&words).map_err(|error| {
            match error {
                Error::Refused(why) => Error::Failed(format!(
                    "the sentinel {address} refuses SENTINEL {command} {}: {why}",
                    self.service
                )),
                other => other,
            }
        })
    }

    /// Returns the named sentinel that has the newest configuration, with its description of the primary.
    fn best(&self) -> Result<(&str, Reply)> {
        let answers =
            self.named.iter().map(|named| Ok((&*named.address, self.ask(&named.address, "MASTER", &[])?)));
        let epoch = |answer: &Result<(&str, Reply)>| {
            answer.as_ref().ok().map(|(_, primary)| number(primary, "config-epoch"))
        };
        answers.max_by_key(epoch).expect("there is a sentinel")
    }

    pub(super) fn primary(&self) -> Result<String> {
        let (_, primary) = self.best()?;
        Ok(address_of(&primary))
    }

    /// Returns the replicas that the sentinels remember, whether or not they are running.
    pub(super) fn replicas(&self) -> Result<Vec<String>> {
        let (best, _) = self.best()?;
        let rows = self.ask(best, "REPLICAS", &[])?;
        // A migration appears as a replica with the port 0.
        Ok(rows.items().iter().filter(|row| number(row, "port") != 0).map(address_of).collect())
    }

    /// Returns the timeouts of all sentinels that respond. Fails if the others could start a failover.
    pub(super) fn timeouts(&self) -> Result<BTreeMap<String, u64>> {
        let (best, primary) = self.best()?;
        let others = self.ask(best, "SENTINELS", &[])?;

        let mut timeouts = BTreeMap::new();
        let mut silent = Vec::new();
        for address in others.items().iter().map(address_of).chain([best.to_owned()]) {
            match self.ask(&address, "MASTER", &[]) {
                Err(Error::Transient(_)) => silent.push(address),
                row => _ = timeouts.insert(address, number(&row?, DOWN_AFTER)),
            }
        }

        if silent.len() as u64 >= number(&primary, "quorum") {
            fail!("the sentinels {} do not respond, and could fail over during the pause", silent.join(", "));
        }
        Ok(timeouts)
    }

    pub(super) fn set_timeout(&self, address: &str, ms: u64) -> Result<()> {
        self.ask(address, "SET", &[DOWN_AFTER.as_bytes(), ms.to_string().as_bytes()]).map(drop)
    }
}
