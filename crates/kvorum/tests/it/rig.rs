//! A node, and the subcommands that are run against it.

use crate::process::{Client, Node, program, run};
use crate::proxy::{Action, Proxy};
use std::net::SocketAddr;
use std::process::Command;
use tempfile::{TempDir, tempdir};

pub(crate) struct Rig {
    pub(crate) node: Node,
    pub(crate) client: Client,
    /// The address that subcommands get as `--resp`.
    pub(crate) address: SocketAddr,
    pub(crate) proxy: Option<Proxy>,
    pub(crate) directory: TempDir,
}

impl Rig {
    pub(crate) fn new() -> Rig {
        let directory = tempdir().expect("a directory");
        let node = Node::start(&directory.path().join("data"), &[]);
        Rig { client: node.connect(), address: node.resp, proxy: None, node, directory }
    }

    /// Sends later subcommands through a proxy. `rule` gets each command, and a connection to the node.
    pub(crate) fn intercept(&mut self, mut rule: impl FnMut(&str, &mut Client) -> Action + Send + 'static) {
        let mut client = self.node.connect();
        let proxy = Proxy::start(self.node.resp, move |words| rule(&words.join(" "), &mut client));
        self.address = proxy.address;
        self.proxy = Some(proxy);
    }

    pub(crate) fn command(&self, arguments: &str) -> Command {
        let mut command = program();
        command.current_dir(&self.directory).args(arguments.split(' '));
        command.args(["--resp", &self.address.to_string()]).env("TZ", "UTC");
        command
    }

    /// Runs a subcommand, checks its status and a part of its output, and returns all of that.
    #[track_caller]
    pub(crate) fn expect(&self, arguments: &str, status: i32, text: &str) -> String {
        let output = run(&mut self.command(arguments));
        let printed = String::from_utf8_lossy(&[output.stderr, output.stdout].concat()).into_owned();
        assert!(
            output.status.code() == Some(status) && printed.contains(text),
            "{arguments}: {}: {printed}",
            output.status
        );
        printed
    }
}
