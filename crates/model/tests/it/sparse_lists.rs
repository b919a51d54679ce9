//! Tests insertion and removal in the middle of long lists against a reference model, a `Vec`. `SEED=n`
//! repeats a run, and `SEEDS=n` sets the number of runs.

use crate::store::Store;
use kvorum_model::{PackedLimits, Reply};

/// The maximum number of entries that a command on a single element may write: moved neighbours and their new
/// positions.
const FEW: usize = 260;

fn limits(elements_max: usize) -> Option<PackedLimits> {
    Some(PackedLimits { bytes_max: 1024, elements_max })
}

/// A list and its model. All elements are distinct.
struct Side {
    store: Store,
    plain: Vec<String>,
    dice: fastrand::Rng,
    next: u32,
    /// Commands queued to run as one transaction, with their expected replies.
    waiting: Vec<(String, Reply)>,
}

fn array(elements: &[String]) -> Reply {
    Reply::Array(elements.iter().map(Reply::bulk).collect())
}

impl Side {
    fn new(seed: u64, elements_max: usize, length: usize) -> Side {
        let (store, dice) = (Store::packing(limits(elements_max)), fastrand::Rng::with_seed(seed));
        let mut side = Side { store, plain: Vec::new(), dice, next: 0, waiting: Vec::new() };
        side.push(false, length);
        side.settle();
        side
    }

    fn settle(&mut self) {
        let all = std::mem::take(&mut self.waiting);
        let commands: Vec<Vec<&[u8]>> =
            all.iter().map(|(line, _)| line.split(' ').map(str::as_bytes).collect()).collect();
        if let [command] = &commands[..] {
            let (line, expected) = &all[0];
            let outcome = self.store.run(command);
            assert_eq!(outcome.reply, *expected, "{line}");
            let is_single = ["LREM", "LINSERT", "LSET"].iter().any(|name| line.starts_with(name));
            assert!(!is_single || outcome.elements <= FEW, "{line} changes {} entries", outcome.elements);
            return;
        }
        let (replies, _) = self.store.transaction(&commands);
        for ((line, expected), reply) in all.iter().zip(replies) {
            assert_eq!(reply, *expected, "{line}");
        }
    }

    fn expect(&mut self, line: String, reply: Reply) {
        self.waiting.push((line, reply));
    }

    fn new_elements(&mut self, count: usize) -> Vec<String> {
        self.next += u32::try_from(count).unwrap();
        (0..u32::try_from(count).unwrap()).map(|at| format!("e{}", self.next - at)).collect()
    }

    fn push(&mut self, is_left: bool, count: usize) {
        let new = self.new_elements(count);
        let name = if is_left { "LPUSH" } else { "RPUSH" };
        let line = format!("{name} l {}", new.join(" "));
        if is_left {
            self.plain.splice(0..0, new.into_iter().rev());
        } else {
            self.plain.extend(new);
        }
        self.expect(line, Reply::count(self.plain.len()));
    }

    fn pop(&mut self, is_left: bool, count: usize) {
        let count = count.min(self.plain.len() - 1);
        let ranks = if is_left { 0..count } else { self.plain.len() - count..self.plain.len() };
        let mut gone: Vec<String> = self.plain.drain(ranks).collect();
        if !is_left {
            gone.reverse();
        }
        let name = if is_left { "LPOP" } else { "RPOP" };
        self.expect(format!("{name} l {count}"), array(&gone));
    }

    /// Chooses an index, usually near one of a few hot spots in the list.
    fn place(&mut self) -> usize {
        let place = self.plain.len() * self.dice.usize(1..4) / 4 + self.dice.usize(0..150);
        if self.dice.u8(0..4) == 0 {
            self.dice.usize(0..self.plain.len())
        } else {
            place.min(self.plain.len() - 1)
        }
    }

    fn remove(&mut self, rank: usize) {
        let (gone, count) = (self.plain.remove(rank), self.dice.i8(-1..2));
        self.expect(format!("LREM l {count} {gone}"), Reply::Integer(1));
    }

    fn insert(&mut self, rank: usize, is_behind: bool, count: usize) {
        let pivot = self.plain[rank].clone();
        for new in self.new_elements(count) {
            let rank = self.plain.iter().position(|each| *each == pivot).unwrap();
            self.plain.insert(rank + usize::from(is_behind), new.clone());
            let side = if is_behind { "AFTER" } else { "BEFORE" };
            self.expect(format!("LINSERT l {side} {pivot} {new}"), Reply::count(self.plain.len()));
        }
    }

    fn step(&mut self) {
        let (rank, is_left) = (self.place(), self.dice.bool());
        match self.dice.u8(0..40) {
            0..12 => self.remove(rank),
            12..18 => self.insert(rank, is_left, 1),
            18 => {
                let count = self.dice.usize(1..20);
                self.insert(rank, is_left, count);
            }
            19..21 => {
                let new = self.new_elements(1).remove(0);
                self.expect(format!("LSET l {rank} {new}"), Reply::Ok);
                self.plain[rank] = new;
            }
            21..25 => self.expect(format!("LINDEX l {rank}"), Reply::bulk(&self.plain[rank])),
            25..28 => {
                let end = self.plain.len().min(rank + self.dice.usize(1..400));
                self.expect(format!("LRANGE l {rank} {}", end - 1), array(&self.plain[rank..end]));
            }
            28 => self.expect(format!("LPOS l {} RANK -1", self.plain[rank]), Reply::count(rank)),
            29..31 => {
                let count = self.dice.usize(1..5);
                self.pop(is_left, count);
            }
            31 => {
                let count = self.dice.usize(1..400);
                self.pop(is_left, count);
            }
            32..35 => {
                let count = if self.dice.u8(0..3) == 0 { self.dice.usize(1..500) } else { 1 };
                self.push(is_left, count);
            }
            35 => {
                let moved = if is_left { self.plain.remove(0) } else { self.plain.pop().unwrap() };
                let ends = if is_left { "LEFT RIGHT" } else { "RIGHT LEFT" };
                self.expect(format!("LMOVE l l {ends}"), Reply::bulk(&moved));
                self.plain.insert(if is_left { self.plain.len() } else { 0 }, moved);
            }
            36 => {
                let (start, end) = (self.dice.usize(0..300), self.plain.len() - self.dice.usize(0..300));
                if start < end {
                    self.expect(format!("LTRIM l {start} {}", end - 1), Reply::Ok);
                    self.plain = self.plain[start..end].to_vec();
                }
            }
            37 => {
                // Remove many elements at once by first giving them the same value.
                let every = self.dice.usize(2..200);
                let ranks: Vec<usize> = (0..self.plain.len()).skip(every / 2).step_by(every).collect();
                ranks.iter().for_each(|rank| self.expect(format!("LSET l {rank} x"), Reply::Ok));
                self.expect("LREM l 0 x".into(), Reply::count(ranks.len()));
                ranks.iter().rev().for_each(|rank| drop(self.plain.remove(*rank)));
            }
            38 => {
                self.expect("RENAME l {l}m".into(), Reply::Ok);
                self.expect("RENAME {l}m l".into(), Reply::Ok);
            }
            _ => {
                self.expect("COPY l copy REPLACE".into(), Reply::Integer(1));
                self.expect("LRANGE copy 0 -1".into(), array(&self.plain));
            }
        }
    }
}

#[test]
fn changes_in_the_middle_of_a_long_list_follow_a_plain_model() {
    let number = |name: &str| std::env::var(name).ok().map(|text| text.parse::<u64>().unwrap());
    let seeds = number("SEED").map_or(0..number("SEEDS").unwrap_or(2), |seed| seed..seed + 1);
    for seed in seeds {
        println!("SEED={seed}");
        for elements_max in [0, 3, 128] {
            let mut side = Side::new(seed, elements_max, 2_000);
            for step in 0..200 {
                if side.plain.len() < 600 {
                    side.push(false, 1_500);
                }
                side.step();
                if side.dice.u8(0..3) > 0 {
                    side.settle();
                }
                if step % 25 == 0 {
                    side.expect("LRANGE l 0 -1".into(), array(&side.plain));
                }
            }
            side.settle();
            side.store.run(&[b"DEL", b"l", b"copy"]);
            assert_eq!(side.store.orphans(), 0);
            assert!(side.store.pages.get() > 100, "long replies are compared with their pages");
        }
    }
}

/// Regression test: one removal from the middle used to rewrite half of the list.
#[test]
fn one_element_in_the_middle_costs_few_entries() {
    let mut side = Side::new(1, 128, 20_000);
    let plain = side.plain.clone();
    let mut elements = |line: String| {
        let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        let outcome = side.store.run(&words);
        assert!(!outcome.reply.is_error(), "{line}: {:?}", outcome.reply);
        outcome.elements
    };
    // Two entries are written: the element, and the leaf that stores the list's runs of consecutive
    // positions.
    assert_eq!(elements(format!("LREM l 1 {}", plain[10_000])), 2);
    assert_eq!(elements(format!("LINSERT l BEFORE {} new", plain[5_000])), 2);
    assert_eq!(elements(format!("LINSERT l BEFORE {} next", plain[5_000])), 2);
    assert_eq!(elements("LSET l 15000 y".into()), 1);
    assert_eq!(elements("LPOP l".into()), 2);
    assert_eq!(elements("RPUSH l z".into()), 2);
    assert_eq!(elements("LTRIM l 8000 -1".into()), 4, "a purge marker, and the two new ones");
    // After this pop the list has no gaps, so the entry that stores its position ranges is deleted too. The
    // next pop then writes only one entry.
    assert_eq!(elements("LPOP l 3000".into()), 2);
    assert_eq!(elements("LPOP l".into()), 1);
}

/// Checks reads by rank in a list with so many gaps that its position ranges are split over several entries.
#[test]
fn elements_of_a_list_with_many_gaps_are_found_by_rank() {
    let mut side = Side::new(2, 128, 12_000);
    let removed: Vec<usize> = (0..150).rev().map(|gap| 75 * gap + 200).collect();
    for rank in removed {
        side.remove(rank);
        side.settle();
    }
    side.expect("LRANGE l 0 -1".into(), array(&side.plain));
    for rank in (0..side.plain.len()).step_by(397) {
        side.expect(format!("LINDEX l {rank}"), Reply::bulk(&side.plain[rank]));
    }
    side.settle();
    while side.plain.len() > 1_100 {
        side.pop(true, 1_000);
        side.expect("LINDEX l 50".into(), Reply::bulk(&side.plain[50]));
        side.settle();
    }
}
