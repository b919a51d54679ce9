//! Compares searches that use an index with scans, while the data, the time and the index change.

use super::indexer::Indexer;
use super::job::{SearchInterest, SearchJob, SearchRequest, SearchStep, SearchedShards};
use super::shard_indexer::Activity;
use crate::test_store::{NOW, TestStore};
use kvorum_catalog::NamespaceId;
use kvorum_catalog::indexes::{IndexDefinition, Indexes};
use kvorum_catalog::keys::INDEX_TREES;
use kvorum_catalog::settings::NamespaceChange;
use kvorum_engine::Snapshot;
use kvorum_engine::fs::sim::SimFs;
use kvorum_model::Reply;
use kvorum_search::{Statistics, timed_out};

const HASHES: &str = "PREFIX 2 h: other: SCHEMA t TEXT g TAG INDEXMISSING n NUMERIC";
const DOCUMENTS: &str = "ON JSON SCHEMA $.t AS t TEXT $.g AS g TAG INDEXMISSING $.n AS n NUMERIC";
const TIMEOUT_MS: u64 = 10_000;
const WORDS: [&str; 6] = ["run", "running", "runner", "red", "fox", "the"];
const QUERIES: [&str; 9] = [
    "*",
    "run",
    "run* | fox",
    "\"red fox\" | %rex%",
    "@g:{red | fox} @n:[(2 7]",
    "(@g:{run*} red) | (@n:[-inf 0] -fox)",
    "ismissing(@g)",
    "@g:{run} @g:{red} ~runs",
    "@n:[3 3]",
];

struct Rig {
    store: TestStore,
    indexer: Indexer,
}

fn definition(text: &str) -> IndexDefinition {
    IndexDefinition::new(text.split(' ').map(str::to_owned).collect())
}

impl Rig {
    fn new(seed: u64) -> Rig {
        let store = TestStore::new(seed);
        let indexes = Indexes::default().with("h", &definition(HASHES), 0).unwrap();
        let indexes = indexes.with("j", &definition(DOCUMENTS), 0).unwrap();
        store.local.change_namespace("0", None, &[NamespaceChange::Indexes(indexes)]).unwrap();
        Rig { store, indexer: Indexer::default() }
    }

    fn round(&mut self) -> Activity {
        // The store has no threads that could make room for the indexer.
        self.store.local.store.flush().unwrap();
        self.indexer.round(&self.store.local, &|| false)
    }

    fn catch_up(&mut self) {
        while self.round() != Activity::Idle {}
    }

    fn crash(self) -> Rig {
        let now = self.store.local.time.now();
        let fs: SimFs = self.store.fs.after_kill();
        drop(self);

        let store = TestStore::on(fs, |_| {});
        store.clock.set(now);
        Rig { store, indexer: Indexer::default() }
    }

    /// Runs a step of a search. Another spelling of a definition has no index, so its searches scan.
    fn ask(&self, text: &str, words: &[&str], step: SearchStep, moment: &(Snapshot, u64)) -> Reply {
        let (job, _interest) = self.admit(text, words, step);
        let reply = self.run(&job, moment);
        assert!(!reply.is_error(), "{reply:?}");
        reply
    }

    fn admit(&self, text: &str, words: &[&str], step: SearchStep) -> (SearchJob, SearchInterest) {
        let words = words.iter().map(|word| word.as_bytes().to_vec().into()).collect();
        let request = SearchRequest {
            definition: definition(text).words().to_vec(),
            words,
            step,
            timeout_ms: TIMEOUT_MS,
            bytes_max: 1 << 20,
        };

        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        runtime.block_on(SearchJob::admit(&self.store.local, NamespaceId::ZERO, request, true)).unwrap()
    }

    fn run(&self, job: &SearchJob, (snapshot, now_ms): &(Snapshot, u64)) -> Reply {
        let local = &self.store.local;
        let trees = Vec::from_iter(local.trees(NamespaceId::ZERO).map(|(shard, tree)| (shard.index, tree)));
        job.run(local, &SearchedShards { trees: &trees, snapshot, now_ms: *now_ms }).reply.unwrap()
    }

    fn moment(&self) -> (Snapshot, u64) {
        self.store.local.snapshot_for_scan(NamespaceId::ZERO)
    }

    fn compare(&self, text: &str, query: &str, moment: &(Snapshot, u64)) {
        let words = [query, "WITHSCORES", "LIMIT", "0", "30", "DIALECT", "2"];
        let scanned = self.ask(&format!("SCORE 1 {text}"), &words, SearchStep::Find(None), moment);
        assert_eq!(self.ask(text, &words, SearchStep::Find(None), moment), scanned, "{query}");
    }

    /// Returns the number of documents, and of shards that had to be scanned.
    fn count(&self, text: &str) -> (u64, u64) {
        let counted =
            Statistics::from_reply(&self.ask(text, &[], SearchStep::Count, &self.moment())).unwrap();
        (counted.totals.documents, counted.matches[0])
    }
}

fn random_write(rng: &mut fastrand::Rng) -> String {
    let key = format!("{}{}", rng.choice(["h:", "h:", "other:", "x:"]).unwrap(), rng.u8(..20));
    let [one, two, three] = [(); 3].map(|()| rng.choice(WORDS).unwrap());
    let number = rng.i8(-2..9);

    match rng.u8(..40) {
        0..10 => format!("HSET {key} t {one}.{two}.{three} g {one},{three} n {number}"),
        10..18 => format!(r#"JSON.SET {key} $ {{"t":["{one}.{two}","{three}"],"g":["{two}"],"n":{number}}}"#),
        18..21 => format!("HSET {key} {} {one}", rng.choice(["t", "g", "n"]).unwrap()),
        21..23 => format!("HDEL {key} g"),
        23..27 => format!("PEXPIRE {key} {}", rng.u32(1..20_000)),
        27..30 => {
            format!("HPEXPIRE {key} {} FIELDS 2 t {}", rng.u32(1..20_000), rng.choice(["g", "n"]).unwrap())
        }
        30..34 => format!("DEL {key}"),
        34 => format!("SET {key} text"),
        35 => format!("RENAME {key} h:{}", rng.u8(..20)),
        36 => format!("PERSIST {key}"),
        // A hash with an entry for each field, and a document that is too large for the index.
        37 => format!("HSET {key}{}", String::from_iter((0..600).map(|field| format!(" f{field} v")))),
        38 if rng.u8(..8) == 0 => format!("HSET {key} t {one}.{}", "x".repeat(140_000)),
        39 if rng.u8(..4) == 0 => "FLUSHDB".to_owned(),
        _ => format!("JSON.DEL {key} $.g"),
    }
}

#[test]
fn an_index_agrees_with_a_scan() {
    for seed in 0..4 {
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut rig = Rig::new(seed);
        let mut earlier = None;

        for _ in 0..250 {
            for _ in 0..rng.u8(..6) {
                rig.store.run(&random_write(&mut rng));
            }

            match rng.u8(..30) {
                0..12 => _ = rig.round(),
                12..17 => rig.store.clock.add(rng.u64(..6_000)),
                17..20 => earlier = Some(rig.moment()),
                20 => rig.store.local.store.compact().unwrap(),
                21 => {
                    earlier = None;
                    rig = rig.crash();
                }
                _ => {}
            }

            // The snapshot of a search can be older than the baseline of the index.
            let moment = earlier.clone().filter(|_| rng.bool()).unwrap_or_else(|| rig.moment());
            rig.compare(rng.choice([HASHES, DOCUMENTS]).unwrap(), rng.choice(QUERIES).unwrap(), &moment);
        }

        rig.catch_up();
        assert_eq!(rig.count(HASHES), (rig.count(&format!("SCORE 1 {HASHES}")).0, 0), "the index is used");
    }
}

#[test]
fn a_large_shard_is_indexed_in_steps_while_it_changes() {
    let mut rig = Rig::new(1);
    let write = |number: usize| format!("HSET h:{{one}}{number} g red n {}", number % 10);
    rig.store.run_together(&Vec::from_iter((0..5_000).map(write)));

    assert_eq!(rig.round(), Activity::Behind);
    assert_eq!(rig.count(HASHES), (5_000, 1));
    rig.store.run_together(&["DEL h:{one}0 h:{one}999", "HSET h:{one}1 n 3", "HSET h:{one}998 n 3"]);
    rig.catch_up();
    assert_eq!(rig.count(HASHES), (4_998, 0));

    // After a restart, only the keys with other versions are written again.
    rig.store.run("DEL h:{one}2");
    rig.store.local.store.flush().unwrap();
    rig = rig.crash();
    let before = rig.store.local.store.visible();
    rig.catch_up();
    assert!(rig.store.local.store.visible() - before < 10);
    assert_eq!(rig.count(HASHES), (4_997, 0));
    rig.compare(HASHES, "@g:{red} @n:[3 3]", &rig.moment());
}

/// Regression test: a count left out the shards that it could not read in time.
#[test]
fn a_step_that_runs_out_of_time_has_no_result() {
    let mut rig = Rig::new(1);
    rig.store.run("HSET h:1 t fox");
    rig.catch_up();
    rig.store.run("HSET h:2 t fox");

    for step in [SearchStep::Count, SearchStep::Statistics, SearchStep::Find(None)] {
        let (job, _interest) = rig.admit(HASHES, &["fox"], step.clone());
        rig.store.clock.add(TIMEOUT_MS + 1);
        assert_eq!(rig.run(&job, &rig.moment()), Reply::Error(timed_out()), "{step:?}");
    }
}

/// Regression test: every search read each hash with an expired field from the data, for as long as it was not written.
#[test]
fn hashes_with_expired_fields_return_to_the_index() {
    let mut rig = Rig::new(1);
    rig.store.run_together(&["HSET h:1 g red code 1", "HPEXPIRE h:1 100 FIELDS 1 code"]);
    rig.store.run_together(&["HSET h:2 g red n 3", "HPEXPIRE h:2 100 FIELDS 1 g"]);
    rig.catch_up();

    rig.store.clock.set(NOW + 20_000);
    rig.catch_up();
    let shards = rig.store.local.published_indexes.get(&(0, definition(HASHES)));
    assert!(!shards.is_empty() && shards.values().all(|shard| shard.first_due == u64::MAX));
    rig.compare(HASHES, "@g:{red}", &rig.moment());

    // The field exists again if the clock is set back, also after a restart.
    rig.store.local.store.flush().unwrap();
    rig = rig.crash();
    rig.catch_up();
    rig.store.clock.set(NOW);
    rig.compare(HASHES, "@g:{red}", &rig.moment());
    rig.catch_up();
    rig.compare(HASHES, "@g:{red}", &rig.moment());
}

#[test]
fn expired_keys_and_dropped_indexes_free_their_entries() {
    let mut rig = Rig::new(1);
    rig.store.run_together(&["HSET h:1 t fox g red n 1", "PEXPIRE h:1 100"]);
    rig.catch_up();

    let entries = |rig: &Rig| {
        let store = &rig.store.local.store;
        let trees =
            store.tree_names_with(INDEX_TREES).into_iter().map(|name| store.find_tree(&name).unwrap());
        let view = kvorum_engine::View::newest();
        Vec::from_iter(
            trees.map(|tree| tree.prefix(b"", &view, kvorum_engine::Direction::Forward).unwrap().count()),
        )
    };
    assert_eq!(entries(&rig).iter().sum::<usize>(), 7);

    rig.store.clock.set(NOW + 20_000);
    rig.catch_up();
    assert_eq!(entries(&rig), [0, 0]);

    rig.store.local.change_namespace("0", None, &[NamespaceChange::Indexes(Indexes::default())]).unwrap();
    rig.round();
    assert_eq!(entries(&rig), [0; 0]);
}
