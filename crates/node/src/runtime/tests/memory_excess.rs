//! Nodes whose process takes more memory than their accounts show.

use super::{World, requests, run, words};
use crate::{Node, Session};
use kvorum_catalog::NamespaceId;
use kvorum_model::Reply;
use kvorum_testkit::until_async;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

const BUDGET: u64 = 16 << 20;

static RESIDENT_BYTES: AtomicU64 = AtomicU64::new(0);

async fn for_each_key(node: &Node, line_of: impl Fn(u32) -> String) {
    for first in (0..4_000).step_by(50) {
        let lines: Vec<_> = (first..first + 50).map(&line_of).collect();
        let words = words(lines.iter().map(String::as_str));
        let replies = node.serve(&mut Session::new(), &requests(NamespaceId::ZERO, &words)).await;
        assert!(!replies.iter().any(|reply| matches!(reply, Reply::Error(_))), "{replies:?}");
    }
}

fn cached_bytes(world: &World) -> u64 {
    let stats = world.running().map(|node| node.inner.store.stats());
    stats.map(|stats| stats.cache_bytes + stats.pinned_bytes).sum()
}

/// Regression test: the caches kept their size while the allocator's fragmentation took the process beyond its budget.
#[test]
fn the_caches_shrink_while_the_process_exceeds_its_budget() {
    for size in [1, 3] {
        run(async {
            RESIDENT_BYTES.store(0, Relaxed);
            let world = World::empty(|settings| {
                settings.memory_bytes = BUDGET;
                settings.resident_bytes = Some(|| RESIDENT_BYTES.load(Relaxed));
            });
            let world = world.found(size);
            world.wait_for_leaders().await;

            for_each_key(world.node(0), |key| format!("SET {key} {key:02000}")).await;
            world.running().for_each(|node| node.flush().unwrap());
            for_each_key(world.node(0), |key| format!("GET {key}")).await;
            let full_bytes = cached_bytes(&world);

            RESIDENT_BYTES.store(2 * BUDGET, Relaxed);
            until_async("the caches shrink", async || cached_bytes(&world) < full_bytes - BUDGET / 20).await;
        });
    }
}
