//! The commands that applications send, with keys from a Zipf distribution.

use crate::resp::encode;
use crate::scripts::Limiter;
use fastrand::Rng;

/// The number of keys that are drawn in advance, because drawing from a Zipf distribution is slow.
const DRAWN_KEYS: usize = 1 << 21;
const QUEUES: u32 = 16;
/// The number of jobs with which each queue begins.
const QUEUED_JOBS: u32 = 1_000;
const JOB_BYTES: usize = 200;
const FIELDS: [&[u8]; 8] = [b"name", b"email", b"city", b"plan", b"theme", b"locale", b"avatar", b"seen"];

#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Load {
    /// 40 % sessions, 25 % hashes, 15 % limiter, 10 % leaderboard and 10 % queue.
    Mix,
    /// `GET`, `GETEX` and `SET EX` of login records.
    Sessions,
    /// `HGET`, `HGETALL`, `HSET` and `HINCRBY` on small hashes.
    Hashes,
    /// The script of a rate limiter.
    Limiter,
    /// `ZINCRBY`, `ZREVRANK` and the top ten of one sorted set, which has a member for each key.
    Leaderboard,
    /// `LPUSH` and `RPOP` on 16 lists.
    Queue,
    /// `GET`, and a `SET` of each key that is missing.
    Cache,
    /// 90 % `GET` and 10 % `SET`.
    Strings,
    Get,
    Set,
    /// `SET` of keys that are all equally likely, for data sets that are too large to draw their keys in advance.
    Overwrite,
    /// `GET` of the same keys.
    Lookup,
}

impl Load {
    fn is_uniform(self) -> bool {
        matches!(self, Load::Overwrite | Load::Lookup)
    }
}

/// The properties of the data.
#[derive(Clone, clap::Args)]
pub(crate) struct Shape {
    /// The number of keys of each kind.
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u32).range(1..))]
    keys: u32,
    /// The exponent of the Zipf distribution. 0 makes all keys equally likely.
    #[arg(long, default_value_t = 0.99)]
    skew: f64,
    /// The mean size of a string. Sizes vary by half of that in both directions.
    #[arg(long, default_value_t = 1024)]
    value_bytes: usize,
    #[arg(long, default_value = "bucket")]
    limiter: Limiter,
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

pub(crate) struct Workload {
    load: Load,
    shape: Shape,
    random: Rng,
    drawn_keys: Vec<u32>,
    next_key: usize,
    /// Records like those of JSON, from which values are cut. About half of their bytes are random.
    text: Vec<u8>,
    /// The digest of the limiter's script.
    pub(crate) digest: Vec<u8>,
}

/// A key name on the stack.
struct Name([u8; 16]);

impl Name {
    fn of(prefix: &[u8; 8], mut number: u32) -> Name {
        let mut name = [0; 16];
        name[..8].copy_from_slice(prefix);
        for digit in name[8..].iter_mut().rev() {
            (*digit, number) = (b'0' + (number % 10) as u8, number / 10);
        }
        Name(name)
    }

    /// Returns the name of a key of the uniform loads. It is hexadecimal, so that every `u32` has its own.
    fn of_record(number: u32) -> Name {
        let mut name = *b"records:00000000";
        for (place, digit) in name[8..].iter_mut().rev().enumerate() {
            *digit = b"0123456789abcdef"[(number >> (4 * place) & 15) as usize];
        }
        Name(name)
    }
}

impl Workload {
    pub(crate) fn new(load: Load, shape: &Shape) -> Workload {
        let mut random = Rng::with_seed(shape.seed);
        let mut text = Vec::new();
        while text.len() < (256 << 10) + 2 * shape.value_bytes {
            text.extend(format!(r#"{{"permission":"{:016x}"}},"#, random.u64(..)).bytes());
        }
        let drawn_keys = if load.is_uniform() { Vec::new() } else { draw_keys(shape, &mut random) };
        Workload { load, shape: shape.clone(), random, drawn_keys, next_key: 0, text, digest: Vec::new() }
    }

    pub(crate) fn script(&self) -> &'static str {
        self.shape.limiter.script()
    }

    fn value(&mut self, mean_bytes: usize) -> &[u8] {
        let length = self.random.usize(mean_bytes / 2..=mean_bytes * 3 / 2);
        &self.text[self.random.usize(..self.text.len() - length)..][..length]
    }

    /// Returns the number of calls of [`Workload::fill`] that write all data.
    pub(crate) fn fill_steps(&self) -> u32 {
        self.shape.keys.max(QUEUES * QUEUED_JOBS)
    }

    /// Appends one part of the initial data, and returns the number of its commands.
    pub(crate) fn fill(&mut self, step: u32, output: &mut Vec<u8>) -> usize {
        let (load, is_key, mut commands) = (self.load, step < self.shape.keys, 0);
        let has = |part| load == part || load == Load::Mix;
        if is_key && (has(Load::Sessions) || matches!(load, Load::Get | Load::Strings)) {
            self.set_session(step, output);
            commands += 1;
        }
        if is_key && load.is_uniform() {
            self.command(Load::Overwrite, step, 0, output);
            commands += 1;
        }
        if is_key && has(Load::Hashes) {
            let (key, value) = (Name::of(b"profile:", step).0, self.value(16));
            let pairs = FIELDS.iter().flat_map(|field| [*field, value]);
            encode(output, &[&b"HSET"[..], &key].into_iter().chain(pairs).collect::<Vec<_>>());
            commands += 1;
        }
        if is_key && has(Load::Leaderboard) {
            let score = self.random.u32(..100_000).to_string();
            encode(output, &[b"ZADD", b"board", score.as_bytes(), &Name::of(b"player::", step).0]);
            commands += 1;
        }
        if step < QUEUES * QUEUED_JOBS && has(Load::Queue) {
            encode(output, &[b"LPUSH", &Name::of(b"pending:", step % QUEUES).0, self.value(JOB_BYTES)]);
            commands += 1;
        }
        commands
    }

    /// Appends the next command. If it reads a key that is to be written after a miss, returns that key.
    pub(crate) fn next(&mut self, now_ms: u64, output: &mut Vec<u8>) -> Option<u32> {
        let key = self.next_key();
        let load = match (self.load, self.random.u8(..100)) {
            (Load::Mix, 0..40) => Load::Sessions,
            (Load::Mix, 40..65) => Load::Hashes,
            (Load::Mix, 65..80) => Load::Limiter,
            (Load::Mix, 80..90) => Load::Leaderboard,
            (Load::Mix, _) => Load::Queue,
            (load, _) => load,
        };
        self.command(load, key, now_ms, output);
        (load == Load::Cache).then_some(key)
    }

    fn next_key(&mut self) -> u32 {
        if self.load.is_uniform() {
            return self.random.u32(..self.shape.keys);
        }
        self.next_key = (self.next_key + 1) % self.drawn_keys.len();
        self.drawn_keys[self.next_key]
    }

    fn command(&mut self, load: Load, key: u32, now_ms: u64, output: &mut Vec<u8>) {
        let name = |prefix| Name::of(prefix, key).0;
        let field = FIELDS[self.random.usize(..FIELDS.len())];
        let queue = Name::of(b"pending:", key % QUEUES).0;
        let mut number = itoa::Buffer::new();
        match (load, self.random.u8(..100)) {
            (Load::Sessions, 0..55) | (Load::Strings, 0..90) | (Load::Get | Load::Cache, _) => {
                encode(output, &[b"GET", &name(b"session:")]);
            }
            (Load::Sessions, 55..85) => encode(output, &[b"GETEX", &name(b"session:"), b"EX", b"3600"]),
            (Load::Sessions, _) => self.set_session(key, output),
            (Load::Set | Load::Strings, _) => self.set(key, output),
            (Load::Overwrite, _) => {
                encode(output, &[b"SET", &Name::of_record(key).0, self.value(self.shape.value_bytes)]);
            }
            (Load::Lookup, _) => encode(output, &[b"GET", &Name::of_record(key).0]),
            (Load::Hashes, 0..30) => encode(output, &[b"HGET", &name(b"profile:"), field]),
            (Load::Hashes, 30..55) => encode(output, &[b"HGETALL", &name(b"profile:")]),
            (Load::Hashes, 55..80) => encode(output, &[b"HSET", &name(b"profile:"), field, self.value(16)]),
            (Load::Hashes, _) => encode(output, &[b"HINCRBY", &name(b"profile:"), b"visits", b"1"]),
            (Load::Limiter, _) => {
                let now = number.format(now_ms).as_bytes();
                encode(output, &[b"EVALSHA", &self.digest, b"1", &name(b"limiter:"), now]);
            }
            (Load::Leaderboard, percent @ 0..50) => {
                encode(
                    output,
                    &[b"ZINCRBY", b"board", number.format(percent + 1).as_bytes(), &name(b"player::")],
                );
            }
            (Load::Leaderboard, 50..80) => encode(output, &[b"ZREVRANK", b"board", &name(b"player::")]),
            (Load::Leaderboard, _) => encode(output, &[b"ZREVRANGE", b"board", b"0", b"9", b"WITHSCORES"]),
            (Load::Queue | Load::Mix, 0..50) => encode(output, &[b"LPUSH", &queue, self.value(JOB_BYTES)]),
            (Load::Queue | Load::Mix, _) => encode(output, &[b"RPOP", &queue]),
        }
    }

    /// Appends a `SET` without an expiry.
    pub(crate) fn set(&mut self, key: u32, output: &mut Vec<u8>) {
        encode(output, &[b"SET", &Name::of(b"session:", key).0, self.value(self.shape.value_bytes)]);
    }

    fn set_session(&mut self, key: u32, output: &mut Vec<u8>) {
        let value = self.value(self.shape.value_bytes);
        encode(output, &[b"SET", &Name::of(b"session:", key).0, value, b"EX", b"3600"]);
    }
}

/// Draws keys from the Zipf distribution. The order of the keys says nothing about their popularity.
fn draw_keys(shape: &Shape, random: &mut Rng) -> Vec<u32> {
    let mut by_rank: Vec<u32> = (0..shape.keys).collect();
    // Runs with different seeds have the same popular keys, as successive minutes of an application have.
    Rng::with_seed(0).shuffle(&mut by_rank);
    let weight = |rank: u32| f64::from(rank).powf(-shape.skew);
    let scale = DRAWN_KEYS as f64 / (1..=shape.keys).map(weight).sum::<f64>();
    let (mut drawn, mut expected) = (Vec::with_capacity(DRAWN_KEYS + 1), random.f64());
    for (rank, key) in (1..).zip(by_rank) {
        expected += weight(rank) * scale;
        drawn.resize(expected as usize, key);
    }
    random.shuffle(&mut drawn);
    drawn
}
