//! Simulates bit rot while the machine is off.

use super::world::{PATH, World};
use kvorum_engine::fs::Fs;
use kvorum_engine::fs::sim::{Dice, SimFs};
use kvorum_engine::{Error, Parts, Sequence, Store};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Bytes of a log segment before its first group.
const HEADER_BYTES: usize = 4096;

/// The maximum number of steps of a run on a damaged device.
const STEPS: u64 = 12;
/// The number of attempts to find a non-zero byte.
const TRIES: u64 = 20;

impl World {
    /// Runs the store on a copy of the device with one flipped bit. Every result must be correct or an error.
    /// The original device is unchanged.
    ///
    /// `docs/internals/formats/log.md` allows one exception: a group that no later group proves durable may be taken
    /// for a torn tail.
    pub(super) fn live_on_damage(&mut self) {
        let mut dice = Dice::new(self.dice.next_u64());
        let fs = self.fs.copy();
        let Some((path, at)) = place(&self.fs.copy(), &mut dice) else { return };
        self.tell(|| format!("on a copy a bit of {} flips at {at}", path.display()));
        fs.damage(&path, at, 1 << dice.below(8)).expect("it is there");
        let mut world = World {
            dice,
            fs,
            settings: self.settings.clone(),
            model: self.model.clone(),
            lies: true,
            ..*self
        };
        if path.extension().is_some_and(|extension| extension == "wal") {
            world.written = world.written.min(self.vouched.max(marked(&self.fs.copy())));
        }
        // The test ends if opening the store reports damage. Otherwise results must stay correct through the
        // next restart.
        for _ in 0..2 {
            match world.open() {
                Ok(store) => world.take_steps(&store),
                Err(Error::Damaged { .. } | Error::UnknownFormat { .. }) => return,
                Err(error) => panic!("neither right nor damage: {error}"),
            }
            world.fs = world.fs.after_kill();
        }
    }

    /// Erases the last group of the log and the marker after it, on a copy of a cleanly closed store. This
    /// must not be taken for a torn tail.
    pub(super) fn lose_the_end_of_the_log(&self) {
        let fs = self.fs.copy();
        let newest = fs.files().into_iter().rfind(|(path, _)| {
            let bytes = fs.bytes(path).unwrap_or_default();
            path.extension().is_some_and(|end| end == "wal")
                && bytes.iter().skip(HEADER_BYTES).any(|&byte| byte != 0)
        });
        let Some((path, _)) = newest else { return };
        let bytes = fs.bytes(&path).expect("it is listed");
        let end = bytes.iter().rposition(|&byte| byte != 0).expect("it is used");
        let lost = (end - HEADER_BYTES).min(80);
        let file = fs.open(&path, true).expect("it is there");
        file.write_at(&vec![0; lost + 1], (end - lost) as u64).expect("written over");
        let last = self.model.last();
        match Store::open(PATH, self.settings.clone(), Parts::new(Arc::new(fs.clone()), fs.clock())) {
            Ok(store) => assert!(store.visible() >= last, "{} of {last} are left", store.visible()),
            Err(error) => assert!(matches!(error, Error::Damaged { .. }), "{error}"),
        }
    }

    fn take_steps(&mut self, store: &Store) {
        for _ in 0..self.dice.below(STEPS) {
            let result = self.step(store);
            self.judge(store, result);
        }
        self.check(store);
    }
}

/// Returns the sequence that the clean-shutdown marker records.
fn marked(fs: &SimFs) -> Sequence {
    let mark = fs.bytes(Path::new("/store/CLOSED")).unwrap_or_default();
    let mark = String::from_utf8_lossy(&mark).into_owned();
    mark.split(' ').nth(2).and_then(|reaches| reaches.parse().ok()).unwrap_or(0)
}

/// Picks a random byte of a random file, preferring non-zero bytes.
fn place(fs: &SimFs, dice: &mut Dice) -> Option<(PathBuf, u64)> {
    let mut files = fs.files();
    files.retain(|(_, len)| *len > 0);
    let (path, len) = files.get(dice.index(files.len()))?.clone();
    let bytes = fs.bytes(&path)?;
    let mut at = 0;
    for _ in 0..TRIES {
        at = dice.below(len);
        if bytes.get(usize::try_from(at).ok()?).is_some_and(|&byte| byte != 0) {
            break;
        }
    }
    Some((path, at))
}
