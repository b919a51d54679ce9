//! Compares every reply with an exact model. Each key has one writer.

use super::workload::Workload;
use crate::clients::resp::{Command, Reply};
use crate::clients::{Client, words};
use crate::dice::Dice;
use crate::report::brief;
use std::cell::RefCell;

/// Leaves the value unchanged. For a large collection, the copy is a long command whose result is staged.
const REPLACE_WITH_COPY: &str = "local copied = redis.call('COPY', KEYS[1], KEYS[2]) redis.call('RENAME', KEYS[2], KEYS[1]) return copied";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Type {
    String,
    List,
    Hash,
    Set,
    SortedSet,
    Stream,
}

/// A command with the reply that it must get.
type Expectation = (Command, Reply);

/// A value as a sequence of elements. Each has a number, which is the value of a field, a score or an id.
struct Model {
    key: String,
    kind: Type,
    /// Whether it grows beyond the limit of the packed encodings.
    is_large: bool,
    /// In the order of a list, a sorted set or a stream.
    elements: Vec<(usize, String)>,
    last_id: usize,
}

impl Model {
    fn with_key(&self, verb: &str, rest: impl IntoIterator<Item = String>) -> Command {
        words![verb, self.key].into_iter().chain(rest).collect()
    }

    fn names(elements: &[(usize, String)]) -> impl Iterator<Item = String> {
        elements.iter().map(|(_, name)| name.clone())
    }

    fn pairs(elements: &[(usize, String)]) -> impl Iterator<Item = String> {
        elements.iter().flat_map(|(number, name)| words![name, number])
    }

    fn entries(elements: &[(usize, String)]) -> Reply {
        let entry = |(id, name): &(usize, String)| {
            Reply::from_iter([format!("{id}-1").into(), Reply::from_iter(["field", name])])
        };
        elements.iter().map(entry).collect()
    }

    fn add(&mut self, client: &mut Client<'_>, count: usize) -> Expectation {
        let count = if self.kind == Type::Stream { 1 } else { count };
        let padding_max = if !self.is_large {
            3
        } else if self.kind == Type::String {
            400
        } else {
            30
        };
        let fresh =
            |_| (client.rng.usize(..200), client.unique() + &"x".repeat(client.rng.usize(..padding_max)));
        let mut new: Vec<_> = (0..count).map(fresh).collect();
        if self.kind == Type::Stream {
            self.last_id += 1;
            new[0].0 = self.last_id;
        }
        self.elements.extend(new.clone());
        match self.kind {
            Type::String => {
                (self.with_key("APPEND", [Model::names(&new).collect()]), self.text().len().into())
            }
            Type::List => (self.with_key("RPUSH", Model::names(&new)), self.elements.len().into()),
            Type::Hash => (self.with_key("HSET", Model::pairs(&new)), count.into()),
            Type::Set => (self.with_key("SADD", Model::names(&new)), count.into()),
            Type::SortedSet => {
                self.elements.sort();
                (
                    self.with_key("ZADD", new.iter().flat_map(|(score, name)| words![score, name])),
                    count.into(),
                )
            }
            Type::Stream => {
                let id = format!("{}-1", self.last_id);
                (self.with_key("XADD", words![id, "field", new[0].1]), id.into())
            }
        }
    }

    /// Removes the first `count` elements, of which there are enough.
    fn remove(&mut self, count: usize) -> Expectation {
        let before = self.text();
        let gone: Vec<_> = self.elements.drain(..count).collect();
        match self.kind {
            Type::String if self.elements.is_empty() => (self.with_key("GETDEL", []), before.into()),
            Type::String => (self.with_key("SET", words![self.text(), "GET"]), before.into()),
            Type::List => (self.with_key("LPOP", words![count]), Model::names(&gone).collect()),
            Type::Hash => (self.with_key("HDEL", Model::names(&gone)), count.into()),
            Type::Set => (self.with_key("SREM", Model::names(&gone)), count.into()),
            Type::SortedSet => (self.with_key("ZPOPMIN", words![count]), Model::pairs(&gone).collect()),
            Type::Stream => (self.with_key("XTRIM", words!["MAXLEN", self.elements.len()]), count.into()),
        }
    }

    /// Changes or removes the element at `index`.
    fn update(&mut self, index: usize) -> Expectation {
        let (number, name) = self.elements.remove(index);
        match self.kind {
            Type::String => {
                self.elements.insert(index, (number, name.to_uppercase()));
                let offset: usize = self.elements[..index].iter().map(|(_, name)| name.len()).sum();
                (self.with_key("SETRANGE", words![offset, name.to_uppercase()]), self.text().len().into())
            }
            Type::List => (self.with_key("LREM", words![1, name]), 1.into()),
            Type::Hash => {
                self.elements.insert(index, (number + 7, name.clone()));
                (self.with_key("HINCRBY", words![name, 7]), (number + 7).into())
            }
            Type::Set => (self.with_key("SREM", [name]), 1.into()),
            Type::SortedSet => {
                self.elements.push((number + 30, name.clone()));
                self.elements.sort();
                (self.with_key("ZINCRBY", words![30, name]), (number + 30).to_string().into())
            }
            Type::Stream => (self.with_key("XDEL", [format!("{number}-1")]), 1.into()),
        }
    }

    fn text(&self) -> String {
        Model::names(&self.elements).collect()
    }

    fn lookup(&self, index: usize) -> Expectation {
        let (number, name) = &self.elements[index];
        match self.kind {
            Type::String => (self.with_key("STRLEN", []), self.text().len().into()),
            Type::List => (self.with_key("LINDEX", words![index]), name.as_str().into()),
            Type::Hash => (self.with_key("HGET", words![name]), number.to_string().into()),
            Type::Set => (self.with_key("SISMEMBER", words![name]), 1.into()),
            Type::SortedSet => (self.with_key("ZRANK", words![name]), index.into()),
            Type::Stream => (
                self.with_key("XRANGE", words![number, number]),
                Model::entries(&self.elements[index..=index]),
            ),
        }
    }

    fn read_all(&self) -> Expectation {
        let elements = &self.elements;
        match self.kind {
            Type::String => {
                (self.with_key("GET", []), Some(self.text()).filter(|text| !text.is_empty()).into())
            }
            Type::List => (self.with_key("LRANGE", words![0, -1]), Model::names(elements).collect()),
            Type::Hash => (self.with_key("HGETALL", []), Model::pairs(elements).collect()),
            Type::Set => (self.with_key("SMEMBERS", []), Model::names(elements).collect()),
            Type::SortedSet => {
                (self.with_key("ZRANGE", words![0, -1, "WITHSCORES"]), Model::pairs(elements).collect())
            }
            Type::Stream => (self.with_key("XRANGE", words!["-", "+"]), Model::entries(elements)),
        }
    }

    /// Returns a random write, which changes the value and is applied to the model.
    fn write(&mut self, client: &mut Client<'_>) -> Expectation {
        let size = self.elements.len();
        let count = client.rng.usize(1..=if self.is_large { 80 } else { 3 });
        if size == 0 || client.rng.chance(if size < if self.is_large { 300 } else { 12 } { 0.5 } else { 0.1 })
        {
            return self.add(client, count);
        }
        match client.rng.u8(..20) {
            0 => {
                // This leaves the elements of a large collection to the orphan sweep.
                self.elements.clear();
                (self.with_key("DEL", []), 1.into())
            }
            1 | 2 => (words!["EVAL", REPLACE_WITH_COPY, 2, self.key, format!("{}:copy", self.key)], 1.into()),
            3 | 4 => {
                // Two keys take turns, so that elements which were left under the earlier one would reappear.
                let target = self
                    .key
                    .strip_suffix(":renamed")
                    .map_or_else(|| format!("{}:renamed", self.key), str::to_owned);
                (words!["RENAME", std::mem::replace(&mut self.key, target.clone()), target], "OK".into())
            }
            5..12 => self.update(client.rng.usize(..size)),
            _ => self.remove(count.min(size)),
        }
    }

    fn compare(client: &Client<'_>, (command, expected): &Expectation, reply: &Reply) {
        let unordered = |reply: &Reply, width: usize| {
            let mut groups: Vec<_> = reply.items().chunks(width).map(<[Reply]>::to_vec).collect();
            groups.sort();
            groups
        };
        let is_equal = match command[0].as_str() {
            "SMEMBERS" => unordered(reply, 1) == unordered(expected, 1),
            "HGETALL" => unordered(reply, 2) == unordered(expected, 2),
            _ => reply == expected,
        };
        client.require(is_equal, || {
            format!("{} returned {} instead of {}", brief(command), brief(reply), brief(expected))
        });
    }

    async fn verify(client: &mut Client<'_>, read: &Expectation) {
        let reply = client.retry(std::slice::from_ref(&read.0)).await;
        Model::compare(client, read, &reply);
    }
}

pub(super) struct Exact(Vec<RefCell<Vec<Model>>>);

impl Workload for Exact {
    const ACTORS: usize = 2;
    const PAUSE: [f64; 2] = [0.0, 0.15];

    async fn prepare(_: &mut Client<'_>) -> Exact {
        let of_actor = |actor: usize| {
            let kinds = [Type::String, Type::List, Type::Hash, Type::Set, Type::SortedSet, Type::Stream];
            let model = |kind| Model {
                key: format!("model:{kind:?}:{actor}"),
                kind,
                is_large: actor == 0,
                elements: Vec::new(),
                last_id: 0,
            };
            RefCell::new(kinds.map(model).into())
        };
        Exact((0..Self::ACTORS).map(of_actor).collect())
    }

    async fn step(&self, client: &mut Client<'_>, actor: usize) {
        let mut models = self.0[actor].take();
        let index = client.rng.usize(..models.len());
        let model = &mut models[index];
        if model.elements.is_empty() || client.rng.chance(0.6) {
            let write = model.write(client);
            let reply = client.write_once(std::slice::from_ref(&write.0)).await;
            Model::compare(client, &write, &reply);
        } else {
            let read = if client.rng.chance(0.2) {
                model.read_all()
            } else {
                model.lookup(client.rng.usize(..model.elements.len()))
            };
            Model::verify(client, &read).await;
        }
        self.0[actor].replace(models);
    }

    async fn check(&self, client: &mut Client<'_>) {
        for model in self.0.iter().flat_map(RefCell::take) {
            Model::verify(client, &model.read_all()).await;
        }
    }
}
