//! Requests that change keyspaces, layouts or credentials. A change is passed to the cluster
//! metadata, and the client gets its response when the state has accepted or refused it. Requests
//! to show or list keyspaces are served at once.

use shoal_protocol::address::KeyspaceName;
use shoal_protocol::client::{ClientResponse, KeyspaceRequest};
use shoal_protocol::cluster::LayoutChange;
use shoal_protocol::error::RequestError;
use shoal_protocol::time::Now;

use crate::cluster::metadata::{
    IntentCall, IntentCommand, KeyspaceCall, KeyspaceCommand, MetadataInput,
};
use crate::coordinator::Call;
use crate::node::clients::{self, WaitingClient};
use crate::node::peers::calls::Owner;
use crate::node::wiring::indexes::IndexClient;
use crate::node::wiring::metadata::Report;
use crate::node::{ClientTag, Effect, Node};

impl Node {
    pub(crate) fn manage_keyspaces(
        &mut self,
        now: Now,
        tag: ClientTag,
        call: Call<KeyspaceRequest>,
        out: &mut Vec<Effect>,
    ) {
        let Call { rights, deadline, request, .. } = call;
        let command = match request {
            KeyspaceRequest::Create { name, spec, area } => {
                KeyspaceCommand::Create { name, spec, area }
            }
            KeyspaceRequest::Set { name, change } => KeyspaceCommand::Set { name, change },
            KeyspaceRequest::Drop { name } => KeyspaceCommand::Drop { name },
            KeyspaceRequest::Show { name } => {
                return clients::respond(tag, self.show_keyspace(name), out);
            }
            KeyspaceRequest::Indexes { name: keyspace, request } => {
                let client =
                    IndexClient { waiting: WaitingClient { tag, deadline }, keyspace, rights };
                return self.manage_indexes(now, client, request, out);
            }
            KeyspaceRequest::List => {
                let listed = self.keyspaces_for(&rights);
                return clients::respond(tag, Ok(ClientResponse::Keyspaces(listed)), out);
            }
        };

        let request = self.routing.calls.fresh(Owner::Metadata);
        self.routing.metadata_calls.changes.insert(request, tag);
        self.notify_metadata(
            now,
            MetadataInput::Change(KeyspaceCall { request, deadline, command }),
            out,
        );
    }

    /// Describes a keyspace to a client.
    pub(crate) fn show_keyspace(&self, name: KeyspaceName) -> Result<ClientResponse, RequestError> {
        self.cluster.metadata.show_keyspace(name).map(ClientResponse::Keyspace)
    }

    /// Handles an operator's command to change the layout.
    pub(crate) fn change_layout(
        &mut self,
        now: Now,
        client: WaitingClient,
        change: LayoutChange,
        out: &mut Vec<Effect>,
    ) {
        let command = match change {
            LayoutChange::Set { node, role, staged } => {
                Ok(IntentCommand::Set { node, change: role, staged })
            }
            LayoutChange::AcceptDataLoss => Ok(IntentCommand::AcceptLoss(
                self.operator_view().unaccepted_losses().into_values().collect(),
            )),
            LayoutChange::Commit => Ok(IntentCommand::Commit),
            LayoutChange::SetArea(area) => Ok(IntentCommand::SetArea(area)),
            LayoutChange::NameRegion(region) => Ok(IntentCommand::NameRegion(region)),
            LayoutChange::RemoveRegion { region, accept_data_loss } => {
                self.operator_view().region_removal(region, accept_data_loss)
            }
            LayoutChange::Remove { node, accept_data_loss } => {
                self.operator_view().removal(node, accept_data_loss)
            }
        };
        match command {
            Err(error) => clients::respond(client.tag, Err(error), out),
            Ok(command) => self.intend(now, client, command, out),
        }
    }

    /// Passes a command to the cluster metadata. The client gets its response when the state has
    /// accepted or refused it.
    pub(crate) fn intend(
        &mut self,
        now: Now,
        client: WaitingClient,
        command: IntentCommand,
        out: &mut Vec<Effect>,
    ) {
        let WaitingClient { tag, deadline } = client;
        let request = self.routing.calls.fresh(Owner::Metadata);
        let report: Report = match command {
            IntentCommand::SetLimits(..) => Self::limits_report,
            IntentCommand::SetPolicy(_) => Self::policy_report,
            IntentCommand::Register(_) | IntentCommand::Revoke(_) => Self::credentials_report,
            IntentCommand::SetRepairRate(_) => {
                |node| ClientResponse::RepairRate(node.cluster.metadata.state().repair_rate())
            }
            IntentCommand::RecordBackup(_) => |_| ClientResponse::BackupRecorded,
            IntentCommand::SetQuota { .. } => {
                |node| ClientResponse::Quotas(node.cluster.quotas.report())
            }
            IntentCommand::Set { .. }
            | IntentCommand::Remove(_)
            | IntentCommand::Commit
            | IntentCommand::SetArea(_)
            | IntentCommand::NameRegion(_)
            | IntentCommand::RemoveRegion(_)
            | IntentCommand::GiveUpRegion(_)
            | IntentCommand::Index(_)
            | IntentCommand::GiveUp { .. }
            | IntentCommand::AcceptLoss(_) => |node| ClientResponse::Layouts(node.layouts_report()),
        };
        self.routing.metadata_calls.intents.insert(request, (tag, report));
        self.notify_metadata(
            now,
            MetadataInput::Intend(IntentCall { request, deadline, command }),
            out,
        );
    }
}
