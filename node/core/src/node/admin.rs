//! Requests that change keyspaces, layouts or credentials. A change is passed to the cluster metadata, and the client
//! gets its response when the state has accepted or refused it. Requests to show or list keyspaces are served at once.

use shoal_protocol::address::KeyspaceName;
use shoal_protocol::client::{ClientResponse, KeyspaceInfo, KeyspaceRequest, KeyspaceSpec};
use shoal_protocol::cluster::LayoutChange;
use shoal_protocol::error::RequestError;
use shoal_protocol::feature::Features;
use shoal_protocol::id::NodeId;
use shoal_protocol::member::Liveness;
use shoal_protocol::time::Now;

use super::calls::Owner;
use super::clients::{self, WaitingClient};
use super::{ClientTag, Effect, Node};
use crate::cluster::metadata::{IntentCall, IntentCommand, KeyspaceCall, KeyspaceCommand, SystemInput};
use crate::coordinator::Call;

impl Node {
    pub(super) fn manage_keyspaces(
        &mut self,
        now: Now,
        tag: ClientTag,
        call: Call<KeyspaceRequest>,
        out: &mut Vec<Effect>,
    ) {
        let Call { rights, deadline, request, .. } = call;
        let is_old = self.workers.get(self.worker_of_client(tag.connection)).old_clients.has(tag.connection);
        let command = match request {
            KeyspaceRequest::Create { name, spec } => match self.check_understood(&spec) {
                Ok(()) => KeyspaceCommand::Create { name, spec },
                Err(error) => return clients::answer(tag, Err(error), out),
            },
            KeyspaceRequest::Set { name, change } => KeyspaceCommand::Set { name, change },
            KeyspaceRequest::Drop { name } => KeyspaceCommand::Drop { name },
            KeyspaceRequest::Show { name } => return clients::answer(tag, self.show_keyspace(name, is_old), out),
            KeyspaceRequest::List => {
                let listed = self.keyspaces_for(&rights).into_iter().filter(|info| is_readable(info, is_old)).collect();
                return clients::answer(tag, Ok(ClientResponse::Keyspaces(listed)), out);
            }
        };

        let request = self.routing.calls.fresh(Owner::System);
        self.routing.system_calls.changes.insert(request, tag);
        self.notify_system(now, SystemInput::Change(KeyspaceCall { request, deadline, command }), out);
    }

    /// Describes a keyspace to a client. `is_old`: the client has version 0.1.0.
    pub(super) fn show_keyspace(&self, name: KeyspaceName, is_old: bool) -> Result<ClientResponse, RequestError> {
        let info = self.cluster.system.show_keyspace(name)?;
        if !is_readable(&info, is_old) {
            return Err(RequestError::BadRequest { reason: "this keyspace needs a newer client".into() });
        }
        Ok(ClientResponse::Keyspace(info))
    }

    /// Checks that all members understand these settings. An older one would refuse the whole cluster metadata.
    fn check_understood(&self, spec: &KeyspaceSpec) -> Result<(), RequestError> {
        let (feature, kind) = match spec.ttl_max_s {
            _ if spec.is_consistent() => (Features::CONSISTENT_KEYSPACES, "a consistent keyspace"),
            Some(_) => (Features::EXPIRING_KEYSPACES, "an expiring keyspace"),
            None => return Ok(()),
        };
        let (peers, system) = (&self.cluster.peers, &self.cluster.system);
        let present = || peers.gossip.members().filter(|(_, liveness)| *liveness != Liveness::Left);
        let older = present().find(|(member, _)| !member.features.contains(feature));
        let is_unheard =
            |node: &NodeId| *node != self.config.node && peers.gossip.members().all(|(member, _)| member.node != *node);
        let reason = if let Some((member, _)) = older {
            format!("{kind} needs a newer version on node `{}`", member.name)
        } else if system.target().is_some_and(|layout| layout.members().iter().any(is_unheard)) {
            format!("{kind} needs a newer version on all nodes, and the version of one node is not known")
        } else {
            return Ok(());
        };
        Err(RequestError::BadRequest { reason })
    }

    /// Handles an operator's command to change the layout.
    pub(super) fn change_layout(
        &mut self,
        now: Now,
        client: WaitingClient,
        change: LayoutChange,
        out: &mut Vec<Effect>,
    ) {
        let command = match change {
            LayoutChange::Set { node, role, staged } => Ok(IntentCommand::Set { node, change: role, staged }),
            LayoutChange::Commit => Ok(IntentCommand::Commit),
            LayoutChange::Remove { node, accept_data_loss } => self.operator_view().removal(node, accept_data_loss),
        };
        match command {
            Err(error) => clients::answer(client.tag, Err(error), out),
            Ok(command) => self.intend(now, client, command, out),
        }
    }

    /// Passes a command to the cluster metadata. The client gets its response when the state has accepted or refused
    /// it.
    pub(super) fn intend(&mut self, now: Now, client: WaitingClient, command: IntentCommand, out: &mut Vec<Effect>) {
        let WaitingClient { tag, deadline } = client;
        let request = self.routing.calls.fresh(Owner::System);
        let is_about_access = matches!(command, IntentCommand::Register(_) | IntentCommand::Revoke(_));
        let report = if is_about_access {
            Self::credentials_report
        } else {
            |node: &Self| ClientResponse::Layouts(node.layouts_report())
        };
        self.routing.system_calls.intents.insert(request, (tag, report));
        self.notify_system(now, SystemInput::Intend(IntentCall { request, deadline, command }), out);
    }
}

fn is_readable(info: &KeyspaceInfo, is_old_client: bool) -> bool {
    !info.spec.is_consistent() || !is_old_client
}

#[cfg(test)]
mod tests {
    use shoal_protocol::client::ClientRequest;
    use shoal_protocol::object::Conflict;

    use super::super::Input;
    use super::super::rig::{Rig, spec};
    use super::*;

    #[test]
    fn an_expiring_keyspace_is_refused_while_an_older_node_is_there() {
        let mut rig = Rig::start(1);
        let mut hello = rig.node.hello();
        (hello.member.node, hello.member.name, hello.member.features) = (NodeId(2), "old".into(), Features(0));
        rig.handle(Input::PeerUp { hello });

        let spec = KeyspaceSpec { conflict: Conflict::Lww, ttl_max_s: Some(60), ..spec() };
        let create = KeyspaceRequest::Create { name: KeyspaceName::new("sessions").unwrap(), spec };
        assert!(rig.ask(ClientRequest::Keyspace(create)).unwrap_err().to_string().contains("node `old`"));
    }
}
