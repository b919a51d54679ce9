//! Chooses the server for a command as a Redis Cluster client does.

use crc::{CRC_16_XMODEM, Crc};
use std::cell::Cell;
use std::net::SocketAddr;

const SLOTS: usize = 16_384;
static CRC: Crc<u16> = Crc::<u16>::new(&CRC_16_XMODEM);

pub(crate) struct Slots {
    addresses: Vec<SocketAddr>,
    /// The index of the server that has each hash slot.
    servers: Vec<Cell<usize>>,
}

impl Slots {
    /// Parses the reply to `CLUSTER NODES`. Returns `None` unless every slot is at one of `addresses`.
    pub(crate) fn parse(nodes: &str, addresses: &[SocketAddr]) -> Option<Slots> {
        let mut servers = vec![None; SLOTS];
        for line in nodes.lines() {
            let address: SocketAddr = line.split([' ', '@']).nth(1)?.parse().ok()?;
            for range in line.split_whitespace().skip(8) {
                let (first, last) = range.split_once('-').unwrap_or((range, range));
                let slots = servers.get_mut(first.parse().ok()?..=last.parse().ok()?)?;
                slots.fill(addresses.iter().position(|known| *known == address));
            }
        }
        let servers = servers.into_iter().map(|server| server.map(Cell::new)).collect::<Option<_>>()?;
        Some(Slots { addresses: addresses.to_vec(), servers })
    }

    /// Follows a redirection. Returns `None` if the slot or the server is unknown.
    pub(crate) fn move_slot(&self, slot: usize, address: SocketAddr) -> Option<()> {
        let server = self.addresses.iter().position(|known| *known == address)?;
        self.servers.get(slot).map(|known| known.set(server))
    }

    /// Returns the server for an encoded command of a workload, whose key has no hash tag or line break.
    pub(crate) fn server_of(&self, command: &[u8]) -> usize {
        let mut words = command.split(|byte| *byte == b'\n').skip(2).step_by(2).map(<[u8]>::trim_ascii);
        let skipped = if words.next() == Some(b"EVALSHA") { 2 } else { 0 };
        self.servers[usize::from(CRC.checksum(words.nth(skipped).unwrap_or_default())) % SLOTS].get()
    }
}
