//! The credentials of simulated clients.

use shoal_core::node::Principal;
use shoal_protocol::access::{Credential, Grant, Proof, Right, Rights, token_hash};
use shoal_protocol::client::{AccessRequest, ClientRequest};

use super::Sim;

impl Sim {
    /// Registers a signing key whose users may read and write everything. Returns `None` if that was not acknowledged.
    pub(super) fn register(&mut self, name: &str) -> Option<Credential> {
        let (proof, grants) = (Proof::SigningKey(token_hash(name)), vec![Grant::everywhere(Right::Write)]);
        let credential = Credential { name: name.into(), proof, grants, expires_at: None };
        self.insist(0, &ClientRequest::Access(AccessRequest::Add(credential.clone())))?.ok().map(|_| credential)
    }
}

/// Returns a user of a signing key.
pub(super) fn user(credential: &Credential, subject: usize) -> Principal {
    Principal {
        name: format!("user {subject} of {}", credential.name),
        rights: Rights::of(&credential.grants),
        credential: Some(credential.id()),
        ..Principal::operator()
    }
}
