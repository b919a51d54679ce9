//! Chooses the server for a command as a Redis Cluster client does.

use crc::{CRC_16_XMODEM, Crc};
use std::net::SocketAddr;

const SLOTS: usize = 16_384;
static CRC: Crc<u16> = Crc::<u16>::new(&CRC_16_XMODEM);

/// The index of the server that has each hash slot.
pub(crate) struct Slots(Vec<usize>);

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
        servers.into_iter().collect::<Option<_>>().map(Slots)
    }

    /// Returns the server for an encoded command of a workload, whose key has no hash tag or line break.
    pub(crate) fn server_of(&self, command: &[u8]) -> usize {
        let mut words = command.split(|byte| *byte == b'\n').skip(2).step_by(2).map(<[u8]>::trim_ascii);
        let skipped = if words.next() == Some(b"EVALSHA") { 2 } else { 0 };
        self.0[usize::from(CRC.checksum(words.nth(skipped).unwrap_or_default())) % SLOTS]
    }
}
