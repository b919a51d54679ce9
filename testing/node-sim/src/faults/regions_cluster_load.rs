//! The clients of two clusters that are linked as a whole. Their writes relate several namespaces, so that a state which
//! the source never had shows at the standby, and stays visible after its promotion.

use super::regions_load::{Load, has_waited};
use crate::clients::resp::{Command, Reply};
use crate::clients::{Client, transaction, words};
use crate::concurrency::all;
use crate::dice::Dice;
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::time::Duration;

pub(super) const DATABASES: [&str; 3] = ["10", "11", "12"];

/// Two databases with a set of the same name.
type Pair = [&'static str; 2];

const PAIRS: [Pair; 4] = [["10", "11"], ["11", "10"], ["12", "10"], ["11", "12"]];

type Names = BTreeSet<String>;

#[derive(Default)]
pub(super) struct ClusterLoad {
    /// What must survive: the ids in the sets, and the names of users and libraries.
    safe_ids: RefCell<Names>,
    safe_definitions: RefCell<Names>,
}

/// What one cluster has.
#[derive(Debug, PartialEq)]
struct State {
    ids: Names,
    namespaces: Names,
    definitions: Names,
}

/// Both databases get an id in one transaction.
fn atomic_set([first, second]: Pair) -> String {
    format!("atomic:{first}:{second}")
}

/// The second database gets an id after the first has acknowledged it.
fn ordered_set([first, second]: Pair) -> String {
    format!("ordered:{first}:{second}")
}

/// Reads the sets of a pair at one moment, checks them, and returns their ids.
async fn check_pair(client: &mut Client<'_>, pair: Pair) -> Option<Names> {
    let names = [atomic_set(pair), ordered_set(pair)];
    let reads = pair
        .into_iter()
        .flat_map(|database| names.each_ref().map(|name| (database, words!["SMEMBERS", name])));
    client.namespace = "0".to_owned();
    let reply = client.succeed(&transaction(reads)).await?.pop()?;

    let is_set = |reply: &&Reply| reply.text().is_none();
    let sets: Vec<Names> =
        reply.items().iter().filter(is_set).map(|set| set.texts().into_iter().collect()).collect();
    let [atomic, causes, other_atomic, effects] = &sets[..] else { panic!("unexpected reply {reply:?}") };

    let torn: Vec<_> = atomic.symmetric_difference(other_atomic).collect();
    client.require(torn.is_empty(), || format!("transactions across {pair:?} are torn: {torn:?}"));

    // Separate writes are ordered by the clocks of the source.
    let has_equal_clocks = client.cluster.expectations.skewed_clocks_until.get() == Duration::ZERO;
    let early: Vec<_> = effects.difference(causes).filter(|_| has_equal_clocks).collect();
    client.require(early.is_empty(), || format!("writes in {pair:?} lack the writes before them: {early:?}"));
    Some(atomic.union(effects).cloned().collect())
}

/// Checks that each namespace which the first database lists exists and has its key.
async fn check_tenants(client: &mut Client<'_>) -> Option<()> {
    client.namespace = DATABASES[0].to_owned();
    let tenants = client.succeed(&[words!["SMEMBERS", "tenants"]]).await?.pop()?.texts();

    for name in tenants {
        client.namespace.clone_from(&name);
        let exists = client.succeed(&[words!["EXISTS", "created"]]).await?.pop()?;
        client.require(exists.number() == Some(1), || {
            format!("namespace {name} lacks a part of its first transaction")
        });
    }
    Some(())
}

/// Compares the standby with its source, if `client` is connected to a standby.
async fn verify(client: &mut Client<'_>) -> Option<()> {
    let command: Command = words!["STANDBY", "CLUSTER", "VERIFY"];
    let first = client.succeed(std::slice::from_ref(&command)).await?.pop()?;

    let mut cursors = first.field("cursors").texts();
    while let Some(cursor) = cursors.pop() {
        let reply = client.succeed(&[[command.clone(), words![cursor]].concat()]).await?.pop()?;
        client.require(reply.field("different").items().is_empty(), || {
            format!("the standby differs: {reply:?}")
        });
        cursors.extend(reply.field("cursors").texts());
    }
    Some(())
}

impl ClusterLoad {
    /// Writes and reads at both sides while the load is running.
    pub(super) async fn run(&self, load: &Load<'_>) {
        const KINDS: [(&str, f64); 6] = [
            ("atomic", 0.1),
            ("ordered", 0.1),
            ("checker", 0.15),
            ("tenants", 2.5),
            ("definitions", 2.0),
            ("verifier", 5.0),
        ];

        all((0..2 * KINDS.len()).map(async |actor| {
            let side = actor % 2;
            let (kind, pause_max) = KINDS[actor / 2];
            let mut client = load.client(side, kind);
            if matches!(kind, "tenants" | "verifier") {
                client.tolerated = &[""];
            }

            while load.is_running.get() {
                let pair = client.rng.pick(&PAIRS);
                match kind {
                    "atomic" | "ordered" => {
                        _ = self.add_id(load, &mut client, side, pair, kind == "atomic").await;
                    }
                    "checker" => _ = check_pair(&mut client, pair).await,
                    "tenants" => _ = add_tenant(&mut client).await,
                    "definitions" => self.define(&mut client).await,
                    _ => _ = verify(&mut client).await,
                }
                let pause = client.rng.seconds(0.0, pause_max);
                client.sleep(pause).await;
            }
        }))
        .await;
    }

    async fn add_id(
        &self,
        load: &Load<'_>,
        client: &mut Client<'_>,
        side: usize,
        pair: Pair,
        is_atomic: bool,
    ) -> Option<()> {
        let id = client.unique();
        if is_atomic {
            client.namespace = "0".to_owned();
            client
                .succeed(&transaction(pair.map(|database| (database, words!["SADD", atomic_set(pair), id]))))
                .await?;
        } else {
            for database in pair {
                client.namespace = database.to_owned();
                client.succeed(&[words!["SADD", ordered_set(pair), id]]).await?;
            }
        }

        if load.is_safe(client, side).await {
            self.safe_ids.borrow_mut().insert(id);
        }
        Some(())
    }

    /// Loads a library, and creates a user of the same name.
    async fn define(&self, client: &mut Client<'_>) {
        let name = client.unique().replace(['-', '.'], "_");
        let library =
            format!("#!lua name={name}\nredis.register_function('{name}', function() return 1 end)");

        // A standby accepts changes of users, so the library comes first.
        let is_defined = client.succeed(&[words!["FUNCTION", "LOAD", "REPLACE", library]]).await.is_some()
            && client.succeed(&[words!["ACL", "SETUSER", name]]).await.is_some();
        if is_defined && has_waited(client).await {
            self.safe_definitions.borrow_mut().extend([format!("user {name}"), format!("library {name}")]);
        }
    }

    async fn state(&self, load: &Load<'_>, side: usize) -> Option<State> {
        let mut client = load.client(side, "compare");
        let mut ids = Names::new();
        for pair in PAIRS {
            ids.extend(check_pair(&mut client, pair).await?);
        }
        check_tenants(&mut client).await?;

        let lists = [words!["NAMESPACE", "LIST"], words!["FUNCTION", "LIST"], words!["ACL", "USERS"]];
        let lists = client.succeed(&lists).await?;
        let names = |list: &Reply, field| {
            Vec::from_iter(list.items().iter().filter_map(|row| row.field(field).text().map(str::to_owned)))
        };
        let libraries = names(&lists[1], "library_name").into_iter().map(|name| format!("library {name}"));

        // A user that was created at a standby, or at a primary that was then lost, stays there alone.
        let users = lists[2].texts().into_iter().map(|name| format!("user {name}"));
        let users = users.filter(|user| self.safe_definitions.borrow().contains(user));

        // A cluster that becomes a standby keeps its own available namespaces, which may have the only copy of a key.
        let is_shared = |(name, mode): &(String, String)| !name.starts_with("_copy") && mode != "available";
        let rows = names(&lists[0], "name").into_iter().zip(names(&lists[0], "mode"));
        let namespaces = rows.filter(is_shared).map(|(name, _)| name).collect();
        Some(State { ids, namespaces, definitions: libraries.chain(users).collect() })
    }

    /// Fails until both clusters are the same. That must include every write that has waited for the standby.
    pub(super) async fn compare(&self, load: &Load<'_>) -> Result<(), String> {
        let one = self.state(load, 0).await.ok_or("side 0 cannot be read")?;
        let other = self.state(load, 1).await.ok_or("side 1 cannot be read")?;
        if one != other {
            let lists = [
                (&one.ids, &other.ids),
                (&one.namespaces, &other.namespaces),
                (&one.definitions, &other.definitions),
            ];
            return Err(format!("these differ: {:?}", lists.map(|(one, other)| one ^ other)));
        }

        let lost_ids = &*self.safe_ids.borrow() - &one.ids;
        let lost_definitions = &*self.safe_definitions.borrow() - &one.definitions;
        load.client(0, "compare").require(lost_ids.is_empty() && lost_definitions.is_empty(), || {
            format!("safe writes are lost: {lost_ids:?} {lost_definitions:?}")
        });
        load.sides[0].report.note(&format!(
            "both clusters have {} ids, {} namespaces and {} definitions",
            one.ids.len(),
            one.namespaces.len(),
            one.definitions.len()
        ));
        Ok(())
    }
}

/// Creates a namespace, and lists it in the transaction that gives it a key. Some namespaces are dropped instead.
async fn add_tenant(client: &mut Client<'_>) -> Option<()> {
    let is_temporary = client.rng.chance(0.4);
    let name = if is_temporary { "temporary".to_owned() } else { client.unique() };
    client.namespace = "0".to_owned();
    if is_temporary {
        client.attempt(&[words!["NAMESPACE", "DROP", name]]).await?;
    }
    client.succeed(&[words!["NAMESPACE", "CREATE", name, "shards", 2, "durability", "synced"]]).await?;

    client.namespace.clone_from(&name);
    let mut commands = vec![words!["MULTI"], words!["SET", "created", 1]];
    if !is_temporary {
        commands.extend([
            words!["SELECT", DATABASES[0]],
            words!["SADD", "tenants", name],
            words!["SELECT", name],
        ]);
    }
    commands.push(words!["EXEC"]);
    client.succeed(&commands).await.map(drop)
}
