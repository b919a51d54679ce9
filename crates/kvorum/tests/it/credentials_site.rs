//! Nodes whose `requirepass` and users files a test can edit.

use crate::administration::stop;
use crate::cluster::{Cluster, call_with_retry};
use crate::process::{Node, Reply, http};
use kvorum_testkit::until;
use std::path::PathBuf;

/// A standalone node or a cluster. Each node has its own settings file and users file.
pub(crate) struct Site {
    pub(crate) nodes: Vec<Node>,
    pub(crate) cluster: Cluster,
}

impl Site {
    pub(crate) fn start(count: usize, password: &str, users: &str) -> Site {
        let mut site = Site { nodes: Vec::new(), cluster: Cluster::new(count) };
        for number in 0..count {
            site.configure(number, password, users);
        }

        site.nodes = std::thread::scope(|scope| {
            let site = &site;
            let starts: Vec<_> = (0..count).map(|number| scope.spawn(move || site.launch(number))).collect();
            starts.into_iter().map(|start| start.join().expect("a node")).collect()
        });
        for number in 0..count {
            site.call(number, "ACL WHOAMI");
        }
        site
    }

    pub(crate) fn file(&self, number: usize, extension: &str) -> PathBuf {
        self.cluster.data(number).with_extension(extension)
    }

    pub(crate) fn configure(&self, number: usize, password: &str, users: &str) {
        let file = self.file(number, "acl");
        let settings = format!("requirepass = '{password}'\nusers_file = '{}'\n", file.display());
        std::fs::write(self.file(number, "toml"), settings).expect("a file");

        // A running node may read the file at any time.
        let new = self.file(number, "new");
        std::fs::write(&new, format!("user root on >root ~* &* +@all\n{users}")).expect("a file");
        std::fs::rename(new, file).expect("a new name");
    }

    pub(crate) fn launch(&self, number: usize) -> Node {
        let config = format!("--config={}", self.file(number, "toml").display());
        if self.cluster.peers.len() == 1 {
            return Node::start(&self.cluster.data(number), &[&config]);
        }
        self.cluster.start_with(number, &[&config, "--peers", &self.cluster.list()])
    }

    pub(crate) fn restart(&mut self, number: usize) {
        stop(self.nodes.remove(number));
        self.nodes.insert(number, self.launch(number));
        // Even an empty change needs the control plane, so the node has the newest users afterwards.
        self.call(number, "ACL DELUSER absent");
    }

    /// Repeats an idempotent command as an administrator until it succeeds.
    pub(crate) fn call(&self, number: usize, line: &str) {
        until(line, || {
            let mut client = self.nodes[number].connect();
            client.call(&["AUTH", "root", "root"]) == Reply::ok()
                && !matches!(client.call(&Vec::from_iter(line.split(' '))), Reply::Error(_))
        });
    }

    /// Returns those of the logins, each written as `user:password`, that a node accepts.
    pub(crate) fn accepted(&self, number: usize, logins: &str) -> String {
        let is_accepted = |login: &&str| {
            let (user, password) = login.split_once(':').unwrap_or(("default", login));
            call_with_retry(&mut self.nodes[number].connect(), &["AUTH", user, password]) == Reply::ok()
        };
        Vec::from_iter(logins.split(' ').filter(is_accepted)).join(" ")
    }

    pub(crate) fn lists(&self, number: usize, text: &str) -> bool {
        self.get(number, "/v1/status").contains(text)
    }

    pub(crate) fn get(&self, number: usize, path: &str) -> String {
        let root = "Authorization: Basic cm9vdDpyb290";
        let answer = http(self.nodes[number].http, &format!("GET {path}"), &[root], b"");
        assert_eq!(answer.status, 200);
        answer.text()
    }
}
