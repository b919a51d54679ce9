//! Executes commands about the connection or the server.

use super::commands::pubsub::Subscriptions;
use super::commands::{connection, function, namespace, pubsub};
use super::{Confirmation, Session};
use crate::status::info;
use kvorum_model::{Args, CommandSpec, ErrorReply, Reply, Run, SessionCommand};

impl Session {
    /// Executes a command about the connection or the server, or one whose reply depends on its
    /// arguments alone. `Ok(None)`: there is no reply.
    pub(crate) fn own(
        &mut self,
        spec: &'static CommandSpec,
        args: Args<'_>,
    ) -> Result<Option<Reply>, ErrorReply> {
        self.client.facts.lock().last_command = spec.name;
        match spec.run {
            // A RESP2 subscriber gets its `PING` reply in the form of a message. `answer` only checks the arguments.
            Run::Answer(answer) if spec.name == "ping" && self.is_resp2_subscriber() => {
                answer(args).map(|_| Some(pubsub::ping(args)))
            }
            Run::Answer(answer) => answer(args).map(Some),
            Run::Session(command) => self.session_command(command, args),
            _ => Err(ErrorReply::new(format!("ERR '{}' is not a connection command", spec.name))),
        }
    }

    /// Subscribes or unsubscribes. Returns a confirmation for each name, and the error that ended
    /// the command, if any.
    pub(crate) fn change_subscriptions(
        &mut self,
        command: SessionCommand,
        args: Args<'_>,
    ) -> (Vec<Confirmation>, Option<ErrorReply>) {
        let new_subscriptions = || Box::new(Subscriptions::new(&self.shared, &self.client));
        self.subscriptions.get_or_insert_with(new_subscriptions).change(command, args.from(1))
    }

    fn info(&self, args: Args<'_>) -> Reply {
        Reply::Verbatim(info::text(&self.shared, self.client.endpoint, self.namespace, args))
    }

    /// Calls the handler of a command about the connection or the server that does not have to wait. `Ok(None)` means
    /// that the command has no reply.
    fn session_command(
        &mut self,
        command: SessionCommand,
        args: Args<'_>,
    ) -> Result<Option<Reply>, ErrorReply> {
        use SessionCommand as C;
        let reply = match command {
            C::Select => self.select(args),
            C::Auth => self.auth(args),
            C::Hello => self.hello(args),
            C::Quit => {
                self.closing = true;
                Ok(Reply::Ok)
            }
            C::Reset => Ok(self.reset()),
            C::Info => Ok(self.info(args)),
            C::ConfigGet => Ok(self.config_get(args)),
            C::ConfigSet => self.config_set(args),
            C::ClientId => Ok(Reply::Integer(i64::try_from(self.client.id).unwrap_or(i64::MAX))),
            C::ClientGetName => Ok(self.client_name()),
            C::ClientSetName => self.set_client_name(args.at(2)),
            C::ClientSetInfo => self.set_client_info(args),
            C::ClientList => self.client_list(args),
            C::ClientRequestId => self.name_request(args.at(2)),
            C::ClientTrace => self.name_trace(args.at(2)),
            C::ClientUnblock => self.unblock_client(args),
            C::ClientInfo => Ok(self.client_info()),
            C::Time => Ok(connection::time(&self.shared.node)),
            C::BgSave => self.background_save(args),
            C::LastSave => Ok(super::commands::save::last_save(&self.shared.node)),
            C::Shutdown => return self.stop_server(args).map(|()| None),
            C::Multi => self.multi(),
            C::Discard => self.discard(),
            C::Unwatch => {
                self.watched.clear();
                Ok(Reply::Ok)
            }
            C::ClusterInfo
            | C::ClusterMyId
            | C::ClusterNodes
            | C::ClusterShards
            | C::ClusterSlots
            | C::ClusterKeySlot
            | C::Asking
            | C::ReadOnly
            | C::ReadWrite => self.cluster(command, args),
            C::Consistency => self.consistency(args),
            C::ScriptLoad => self.load_script(args),
            C::ScriptExists => Ok(self.known_scripts(args)),
            C::ScriptFlush => self.forget_scripts(args),
            C::ScriptKill | C::FunctionKill => self.kill_script(command == C::FunctionKill),
            C::FunctionList => function::list(&self.shared.node, args),
            C::FunctionDump => Ok(Reply::Bulk(self.shared.node.dump_libraries())),
            C::FunctionStats => Ok(function::stats(&self.shared.node)),
            C::Publish | C::SPublish => pubsub::publish(self.shared.node.pubsub(), command, args),
            C::PubSubChannels
            | C::PubSubNumSub
            | C::PubSubNumPat
            | C::PubSubShardChannels
            | C::PubSubShardNumSub => {
                Ok(pubsub::introspect(self.shared.node.pubsub(), self.client.endpoint, command, args))
            }
            C::NamespaceList => Ok(namespace::list(&self.shared.node, self.observable("namespace|list"))),
            C::ClientReply => return self.set_replies(args.at(2)),
            C::AclWhoAmI
            | C::AclUsers
            | C::AclList
            | C::AclLog
            | C::AclGenPass
            | C::AclGetUser
            | C::AclDryRun => self.acl(command, args),
            _ => self.administer(command, args),
        };
        reply.map(Some)
    }
}
