//! Keeps the keys and values of a confined keyspace from a node outside of its regions.
//!
//! The data of a *confined* keyspace must not leave its regions, not even in a request that is
//! refused. So such a request is *withheld*. A look-up of its keyspace is sent in its place, with
//! the same request id, because the stored regions may be out of date. The response to that becomes
//! the request's error.
//! Source: docs/design/regions.md#clients.

use shoal_protocol::client::{ClientResponse, KeyspaceInfo};
use shoal_protocol::error::RequestError;
use shoal_protocol::id::{KeyspaceId, RequestId};
use shoal_protocol::region::Area;

use super::{Action, Tab};
use crate::conversation::{BrowserRequest, KeyspaceQuery};

/// The region of a connection, and its withheld requests.
#[derive(Debug, Default)]
pub(super) struct Residency {
    region: String,
    withheld: Vec<(RequestId, KeyspaceId)>,
}

impl Tab {
    /// Notes the region of a new connection. Looks the confined keyspaces up again, because they
    /// may have left it.
    pub(super) fn enter_region(&mut self, region: String, out: &mut Vec<Action>) {
        self.replica.set_region(region.clone());
        self.residency = Residency { region, withheld: Vec::new() };
        let confined: Vec<_> = self
            .replica
            .keyspaces()
            .filter_map(|info| confinement(info).map(|_| info.id))
            .collect();
        for id in confined {
            self.look_for_successor(id, out);
        }
    }

    /// Returns what may be sent for a request.
    pub(super) fn withhold(&mut self, request: RequestId, body: BrowserRequest) -> BrowserRequest {
        if let BrowserRequest::Data(data) = &body
            && let Some(info) =
                self.replica.keyspaces().find(|info| info.id == data.subject().keyspace)
            && confinement(info).is_some_and(|area| !area.lists(&self.residency.region))
        {
            self.residency.withheld.push((request, info.id));
            return BrowserRequest::Keyspace(KeyspaceQuery::Show { name: info.name.clone() });
        }
        body
    }
}

impl Residency {
    /// Returns the response that the sender of a request gets. After `KeyspaceGone`, it looks the
    /// keyspace up and tries again.
    pub(super) fn on_response(
        &mut self,
        request: RequestId,
        response: Result<ClientResponse, RequestError>,
    ) -> Result<ClientResponse, RequestError> {
        let Some(at) = self.withheld.iter().position(|(open, _)| *open == request) else {
            return response;
        };
        let (_, id) = self.withheld.swap_remove(at);
        if !matches!(response, Err(RequestError::UnknownKeyspace { .. }))
            && let ClientResponse::Keyspace(info) = response?
            && let Some(area) = confinement(&info).filter(|area| !area.lists(&self.region))
        {
            return Err(RequestError::WrongRegion {
                regions: area.regions.clone(),
                addresses: Vec::new(),
            });
        }
        // The stored settings are out of date. This error makes the tab fetch them again.
        Err(RequestError::KeyspaceGone { id })
    }
}

fn confinement(info: &KeyspaceInfo) -> Option<&Area> {
    info.area.as_ref().filter(|area| area.is_confined)
}
