//! Plans that each focus on one kind of scenario, which the mixed profile rarely produces.

use crate::dice::Dice;
use crate::plan::{Fault, Mode, OperationKind, Plan, PlannedOperation, Profile, TimedFault};
use crate::tree::Key;

/// The number of keys used when clients should contend with each other.
const FEW_KEYS: u64 = 2;

impl Plan {
    /// Returns a plan with three members and no faults or operations.
    fn quiet(seed: u64, profile: Profile, heal_at: u64) -> Self {
        Self {
            seed,
            profile,
            members: 3,
            clients: 4,
            loss: 0.0,
            duplicates: 0.0,
            late: 0.0,
            skew: false,
            collect: false,
            tight: false,
            heal_at,
            faults: Vec::new(),
            deeds: Vec::new(),
        }
    }

    /// Adds `deeds` random client operations on `keys` keys, of which `reads` in ten are leader reads.
    fn busy(&mut self, dice: &mut Dice, deeds: u64, keys: u64, reads: u64) {
        for _ in 0..deeds {
            let deed = match dice.range(0, 10) {
                draw if draw < reads => OperationKind::Read(Mode::Leader),
                8 => OperationKind::Conditional,
                9 => OperationKind::Delete,
                _ => OperationKind::Write,
            };
            self.deeds.push(PlannedOperation {
                at: dice.range(100_000, self.heal_at),
                client: u32::try_from(dice.range(0, u64::from(self.clients))).unwrap_or(0),
                key: Key::try_from(dice.range(0, keys)).unwrap_or(0),
                deed,
                request_id: dice.chance(0.3),
            });
        }
        self.deeds.sort_by_key(|deed| deed.at);
    }

    /// Adds a fault about every `gap` microseconds.
    fn every(&mut self, dice: &mut Dice, gap: u64, mut draw: impl FnMut(&mut Dice) -> (Fault, u64)) {
        let mut at = dice.range(200_000, 200_000 + gap);
        while at < self.heal_at {
            let (fault, lasts) = draw(dice);
            self.faults.push(TimedFault { at, lasts, fault });
            at += dice.range(gap / 2, gap * 3 / 2);
        }
    }

    pub(crate) fn deposed(seed: u64) -> Self {
        let mut dice = Dice::new(seed ^ 0x6465_706f);
        let heal_at = dice.range(3_000_000, 6_000_000);
        let mut plan = Self::quiet(seed, Profile::Deposed, heal_at);
        plan.clients = 12;
        // Delay many messages, so that both followers' replies to a read's leadership check can arrive after
        // the leader was deposed.
        plan.late = 0.2 * dice.range(1, 4) as f64;
        plan.tight = dice.chance(0.3);
        plan.every(&mut dice, 700_000, |dice| {
            (Fault::Depose { restart: dice.chance(0.5) }, dice.range(200_000, 900_000))
        });
        plan.busy(&mut dice, 500, FEW_KEYS, 5);
        plan
    }

    pub(crate) fn pivot(seed: u64) -> Self {
        let mut dice = Dice::new(seed ^ 0x7069_766f);
        let heal_at = dice.range(3_000_000, 6_000_000);
        let mut plan = Self::quiet(seed, Profile::Pivot, heal_at);
        plan.late = 0.1 * dice.range(0, 3) as f64;
        plan.every(&mut dice, 600_000, |dice| {
            let fault = Fault::Pivot { third: dice.index(2), both: dice.chance(0.4) };
            (fault, dice.range(200_000, 700_000))
        });
        plan.busy(&mut dice, 260, 4, 2);
        plan
    }

    pub(crate) fn flips(seed: u64) -> Self {
        let mut dice = Dice::new(seed ^ 0x666c_6970);
        let heal_at = dice.range(2_000_000, 5_000_000);
        let mut plan = Self::quiet(seed, Profile::Flips, heal_at);
        plan.members = [3, 3, 5][dice.index(3)];
        // Inject no other faults: a replica that caught up from a leader with undetected corruption would
        // accept that leader's digest as correct.
        let members = plan.members;
        plan.every(&mut dice, 900_000, |dice| (Fault::Flip { node: dice.index(members) }, 1));
        plan.busy(&mut dice, 160, 6, 2);
        plan
    }

    pub(crate) fn written(seed: u64) -> Self {
        let mut dice = Dice::new(seed ^ 0x7772_6974);
        let heal_at = dice.range(2_000_000, 5_000_000);
        let mut plan = Self::quiet(seed, Profile::Written, heal_at);
        plan.loss = 0.02 * dice.range(0, 3) as f64;
        plan.late = 0.03 * dice.range(0, 3) as f64;
        plan.collect = dice.chance(0.5);
        let members = plan.members;
        plan.every(&mut dice, 400_000, |dice| {
            let node = dice.index(members);
            match dice.range(0, 6) {
                0 => (Fault::SlowDisk { node }, dice.range(100_000, 800_000)),
                1 => (Fault::Crash { node }, dice.range(5_000, 300_000)),
                2 | 3 => {
                    let fault = Fault::Pivot { third: dice.index(2), both: dice.chance(0.3) };
                    (fault, dice.range(200_000, 700_000))
                }
                _ => (Fault::PowerLoss { node }, dice.range(5_000, 500_000)),
            }
        });
        plan.busy(&mut dice, 200, 5, 3);
        plan
    }

    /// Returns the plan for `seed` in which clients use a list as a queue. [`Plan::of`] never returns such a
    /// plan.
    #[must_use]
    pub fn queues(seed: u64) -> Self {
        let mut dice = Dice::new(seed ^ 0x7175_6575);
        let heal_at = dice.range(2_000_000, 5_000_000);
        let mut plan = Self::quiet(seed, Profile::Queues { sends_ids: true }, heal_at);
        plan.members = [3, 3, 5][dice.index(3)];
        plan.clients = 6;
        plan.loss = 0.04 * dice.range(0, 3) as f64;
        plan.duplicates = 0.05 * dice.range(0, 3) as f64;
        plan.late = 0.05 * dice.range(0, 3) as f64;
        plan.collect = dice.chance(0.5);
        plan.tight = dice.chance(0.4);
        let members = plan.members;
        plan.every(&mut dice, 500_000, |dice| {
            let node = dice.index(members);
            let fault = match dice.range(0, 8) {
                0..=2 => Fault::Crash { node },
                3 => Fault::PowerCut,
                4 => Fault::Isolate { node },
                5 => Fault::Depose { restart: dice.chance(0.5) },
                6 => Fault::Drain,
                _ => Fault::Nominate,
            };
            (fault, dice.range(50_000, 900_000))
        });
        for _ in 0..120 {
            plan.deeds.push(PlannedOperation {
                at: dice.range(100_000, heal_at),
                client: u32::try_from(dice.range(0, u64::from(plan.clients))).unwrap_or(0),
                key: 0,
                deed: if dice.chance(0.5) { OperationKind::Push } else { OperationKind::Pop },
                // Omit some request ids, so that some outcomes stay unknown.
                request_id: dice.chance(0.9),
            });
        }
        plan.deeds.sort_by_key(|deed| deed.at);
        plan
    }

    pub(crate) fn drains(seed: u64) -> Self {
        let mut dice = Dice::new(seed ^ 0x6472_6169);
        let heal_at = dice.range(2_000_000, 4_000_000);
        let mut plan = Self::quiet(seed, Profile::Drains, heal_at);
        plan.members = [3, 3, 5][dice.index(3)];
        plan.tight = dice.chance(0.5);
        plan.every(&mut dice, 400_000, |_| (Fault::Drain, 1));
        plan.busy(&mut dice, 200, 3, 3);
        plan
    }
}
