//! Requests about keyspaces. A change is passed to the system state, and the client is answered when the state
//! has accepted or refused it.

use shoal_protocol::client::{ClientResponse, KeyspaceRequest};
use shoal_protocol::error::RequestError;
use shoal_protocol::time::Now;

use super::calls::Owner;
use super::{ClientTag, Effect, Node, clients};
use crate::coordinator::Call;
use crate::system::{KeyspaceCall, KeyspaceCommand, SystemInput};

impl Node {
    pub(super) fn manage_keyspaces(
        &mut self,
        now: Now,
        tag: ClientTag,
        call: Call<KeyspaceRequest>,
        out: &mut Vec<Effect>,
    ) {
        let Call { rights, deadline, request, .. } = call;
        let command = match request {
            KeyspaceRequest::Create { name, spec } => KeyspaceCommand::Create { name, spec },
            KeyspaceRequest::Set { name, change } => KeyspaceCommand::Set { name, change },
            KeyspaceRequest::Drop { name } => KeyspaceCommand::Drop { name },
            KeyspaceRequest::Show { name } => {
                let found = self
                    .cluster
                    .system
                    .keyspace_by_name(&name)
                    .filter(|info| !self.cluster.system.is_spreading(info.id));
                let answer = found.map(ClientResponse::Keyspace).ok_or(RequestError::UnknownKeyspace { name });
                return clients::answer(tag, answer, out);
            }
            KeyspaceRequest::List => {
                return clients::answer(tag, Ok(ClientResponse::Keyspaces(self.keyspaces_for(&rights))), out);
            }
        };
        let request = self.routing.calls.fresh(Owner::System);
        self.routing.system_calls.changes.insert(request, tag);
        self.notify_system(now, SystemInput::Change(KeyspaceCall { request, deadline, command }), out);
    }
}
