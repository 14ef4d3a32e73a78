//! Steps for scripts with bulk loads.

use shoal_client::load::LoadAuthor;
use shoal_protocol::address::Place;
use shoal_protocol::client::{DataRequest, KeyspaceSpec, LoadPage, LoadRow};
use shoal_protocol::error::RequestError;
use shoal_protocol::object::Operation;

use super::{DEADLINE, Stage};
use crate::days::Cluster;

impl Stage {
    /// Makes the pages that perform an operation on each of these places, in a new session.
    pub fn make_pages(
        &mut self,
        spec: KeyspaceSpec,
        places: &[Place],
        operation: &Operation,
    ) -> (LoadAuthor, Vec<LoadPage>) {
        let grant = self.0.session().expect("a node grants a session");
        let author = LoadAuthor { grant, wall: self.0.now().wall, spec };
        self.0.admin.forget_session();

        let object = author.object([operation.clone()]).expect("the operation is valid").encode();
        let row = |place: &Place| LoadRow {
            collection: place.collection.clone(),
            key: place.key.clone(),
            object: object.clone(),
        };
        (author, author.pages(places[0].keyspace, places.iter().map(row).collect()))
    }

    /// Sends a page to a node, once.
    ///
    /// # Errors
    /// The node's response.
    pub fn load(
        &mut self,
        node: usize,
        author: &LoadAuthor,
        page: &LoadPage,
    ) -> Result<(), RequestError> {
        let request = DataRequest::Load(Box::new(page.clone()));
        self.0.send_to(node, author.grant, request, DEADLINE).expect("the node runs").map(drop)
    }
}
