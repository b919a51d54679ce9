//! Commands that wait for the disk or for other nodes. Earlier replies are sent before they start.

use super::Session;
use super::commands::config::is_blocking_config_set;
use super::commands::{cluster, function, move_copy, namespace, save};
use super::kinds::is_waiting;
use crate::clients::users_file;
use crate::execute::permitted_scan::PermittedScan;
use crate::execute::scripts_of_nodes;
use crate::status::info;
use kvorum_model::{Args, CommandSpec, ErrorReply, Group, Reply, Run, SessionCommand};

/// Like [`is_waiting`], and also true for the commands that wait only outside a transaction.
pub(crate) fn may_wait(command: SessionCommand, args: Args<'_>) -> bool {
    is_waiting(command)
        || is_blocking_config_set(command, args)
        || matches!(command, SessionCommand::ScriptKill | SessionCommand::FunctionKill)
}

impl Session {
    /// Does what a command needs from other nodes or the disk, if it is otherwise executed without waiting.
    pub(crate) async fn prepare(&mut self, spec: &CommandSpec, args: Args<'_>) -> Result<(), ErrorReply> {
        self.load_namespaces(spec, args).await.inspect_err(|error| self.note_refusal(spec, error))?;
        if matches!(spec.run, Run::Session(SessionCommand::Shutdown)) {
            Box::pin(self.prepare_shutdown(args)).await?;
        }

        // Count the keys if the command reports their number, as `INFO` may.
        info::prepare(&self.shared, spec, args).await;
        // Repeat `SCRIPT LOAD` and `SCRIPT FLUSH` on the other nodes.
        scripts_of_nodes::repeat(&self.shared, spec, args).await;
        Ok(())
    }

    /// Refreshes the list of namespaces for `NAMESPACE LIST`, and for a `SELECT` of one that this node does not know.
    /// Such a `SELECT` also creates a configured database that does not exist yet, and fails if the namespace stays
    /// unknown while the node cannot reach a majority.
    async fn load_namespaces(&self, spec: &CommandSpec, args: Args<'_>) -> Result<(), ErrorReply> {
        let node = &self.shared.node;
        let needs_namespaces = match spec.run {
            Run::Session(SessionCommand::Select) => node.namespace(args.at(1)).is_none(),
            Run::Session(SessionCommand::NamespaceList) => true,
            _ => false,
        };
        if needs_namespaces {
            node.namespaces().refresh().await?;
        }

        if needs_namespaces && matches!(spec.run, Run::Session(SessionCommand::Select)) {
            Box::pin(crate::execute::databases::create_early(&self.shared, args.at(1))).await?;
            if node.namespace(args.at(1)).is_none() && !node.reaches_majority() {
                return Err(ErrorReply::new(
                    "CLUSTERDOWN this node cannot reach a majority of its cluster, so it does not know whether this namespace exists",
                ));
            }
        }
        Ok(())
    }

    /// Tells the watchdog for stalled requests that a waiting command begins. It expects progress only if the command
    /// works on keys, as `COPY` does. The others take long by design.
    pub(crate) fn begin_waiting(&self, spec: &CommandSpec, command: SessionCommand) {
        let blocks = super::waits_for_replicas(command) || matches!(command, SessionCommand::Changes);
        let expects_progress = spec.group == Group::Generic && !blocks;
        if expects_progress {
            self.client.progress.begin(spec);
        } else {
            self.client.progress.activity.rest();
        }
    }

    /// Executes a command that waits for the disk or for other nodes.
    pub(crate) async fn wait_for(&mut self, command: SessionCommand, args: Args<'_>) -> Reply {
        let reply = self.execute_waiting(command, args).await;
        // Reload the permissions, so that the following commands of the same input get those from after the wait.
        self.settings();
        reply
    }

    /// Executes `SCAN` for a user who may access only some of the keys. It reads through a node session of its own,
    /// with the connection's read options.
    async fn scan_permitted(&self, args: Args<'_>) -> Reply {
        let mut session = kvorum_node::Session::new();
        session.consistency = self.node.consistency;
        session.as_of = self.node.as_of;
        session.own_shards = self.node.own_shards;

        let scan = PermittedScan::new(&self.shared, session, self.client.account(), self.namespace);
        Box::pin(scan.page(&self.login.rights, args)).await.unwrap_or_else(Reply::Error)
    }

    /// Calls the handler of a command that may wait for the disk or for other nodes. Those without an arm of their own
    /// are `NAMESPACE CREATE`, `SET` and `DROP`. The larger handlers are boxed to keep this future small.
    async fn execute_waiting(&mut self, command: SessionCommand, args: Args<'_>) -> Reply {
        match command {
            SessionCommand::ConfigSet => self.config_set_blocking(args).await.unwrap_or_else(Reply::Error),
            SessionCommand::ClientTracking => self.track(args).await.unwrap_or_else(Reply::Error),
            SessionCommand::ConfigRewrite => {
                users_file::rewrite(&self.shared).await.unwrap_or_else(Reply::Error)
            }
            SessionCommand::ScriptKill | SessionCommand::FunctionKill => {
                self.kill_script_anywhere(command == SessionCommand::FunctionKill).await
            }
            SessionCommand::ScanPermitted => self.scan_permitted(args).await,
            SessionCommand::Standby => {
                Box::pin(self.standby(args, std::future::pending())).await.unwrap_or_else(Reply::Error)
            }
            SessionCommand::Search
            | SessionCommand::IndexCreate
            | SessionCommand::IndexInfo
            | SessionCommand::IndexList
            | SessionCommand::IndexDrop => {
                Box::pin(self.search_command(command, args)).await.unwrap_or_else(Reply::Error)
            }
            SessionCommand::FlushWithIndexes => {
                Box::pin(self.flush_with_indexes(args)).await.unwrap_or_else(Reply::Error)
            }
            SessionCommand::AsOf => self.as_of(args).await.unwrap_or_else(Reply::Error),
            SessionCommand::History => self.history(args).await.unwrap_or_else(Reply::Error),
            SessionCommand::Changes => {
                self.changes(args, std::future::pending()).await.unwrap_or_else(Reply::Error)
            }
            SessionCommand::DebugSleep => Session::sleep(args.at(2)).await.unwrap_or_else(Reply::Error),
            SessionCommand::Save => {
                self.shared.audit.add(self.event("backup"));
                save::save(&self.shared).await
            }
            SessionCommand::ClusterCountKeysInSlot | SessionCommand::ClusterGetKeysInSlot => {
                cluster::keys_in_slot(self, args).await
            }
            SessionCommand::Move => move_copy::move_key(self, args).await.unwrap_or_else(Reply::Error),
            SessionCommand::CopyToDatabase => {
                move_copy::copy_key(self, args).await.unwrap_or_else(Reply::Error)
            }
            SessionCommand::FunctionLoad
            | SessionCommand::FunctionDelete
            | SessionCommand::FunctionFlush
            | SessionCommand::FunctionRestore => {
                function::change(&self.shared.node, self.client.endpoint, &self.login.rights, command, args)
                    .await
                    .unwrap_or_else(Reply::Error)
            }
            SessionCommand::AclSetUser
            | SessionCommand::AclDelUser
            | SessionCommand::AclLoad
            | SessionCommand::AclSave => self.change_users(command, args).await.unwrap_or_else(Reply::Error),
            SessionCommand::NodeDrain | SessionCommand::NodeRemove => {
                self.change_node(command, args).await.unwrap_or_else(Reply::Error)
            }
            _ => {
                let reply = namespace::namespace_command(&self.shared, command, args).await;
                let name = match command {
                    SessionCommand::NamespaceCreate => "namespace_created",
                    SessionCommand::NamespaceDrop => "namespace_dropped",
                    _ => "namespace_changed",
                };
                let event = self.event(name).with("namespace", args.at(2));
                self.shared.audit.add_unless_refused(event, reply.error());
                reply
            }
        }
    }
}
