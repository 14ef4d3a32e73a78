//! Keeps the access policy of the cluster metadata in its validated form, and makes the principals that it admits.
//!
//! Shape: a principal holds the policy that gave it its rights. After a change, `Node::check_proof` refuses it, and the
//! client is authenticated again. Source: docs/design/login.md#changes-of-the-policy.

use core::net::IpAddr;
use std::sync::Arc;

use shoal_protocol::access::Rights;
use shoal_protocol::client::ClientResponse;
use shoal_protocol::id::Tenant;
use shoal_protocol::policy::{ANONYMOUS_TENANT, Claims, Policy, issuer_tenant};

use super::{Node, Principal};

impl Principal {
    /// Returns the user of a token that the issuer with this name has signed, without an expiry.
    ///
    /// # Errors
    /// The reason for which the policy refuses these claims.
    pub fn of_claims(policy: &Arc<Policy>, issuer: &str, claims: &Claims) -> Result<Self, String> {
        let rights = Rights::of_claims(policy, issuer, claims)?;
        let id = rights.user().expect("claims describe a user").id.to_string();
        let tenant = Tenant::named(&issuer_tenant(issuer), Some(&id));
        // Sessions belong to the name, and must outlast a renamed issuer. The users of signing keys have ` of ` in theirs.
        Ok(Self { name: format!("user {id}"), tenant, rights, ..Self::operator() })
    }

    /// Returns a caller without a token, if the policy admits any. Each `network` is one subject of their tenant.
    #[must_use]
    pub fn anonymous(policy: &Arc<Policy>, network: Option<IpAddr>) -> Option<Self> {
        policy.admits_anonymous().then(|| {
            let subject = network.map(|network| network.to_string()).unwrap_or_default();
            let tenant = Tenant::named(ANONYMOUS_TENANT, Some(&subject));
            Self { name: "anonymous".into(), tenant, rights: Rights::anonymous(policy), ..Self::operator() }
        })
    }
}

impl Node {
    /// Returns the policy. It is another `Arc` only after its content has changed.
    #[must_use]
    pub const fn policy(&self) -> &Arc<Policy> {
        &self.cluster.policy
    }

    /// Takes the policy and the limits of all tenants from the durable cluster metadata.
    pub(super) fn follow_policy(&mut self) {
        let state = self.cluster.metadata.state();
        if let Some(json) = state.policy().filter(|json| *json != self.cluster.policy.to_json()) {
            // An unknown setting may restrict rights, so it cannot be skipped.
            self.cluster.policy = Arc::new(Policy::from_json(json).unwrap_or_else(|error| {
                tracing::error!(%error, "this version cannot read the policy; refusing its users and anonymous callers");
                Policy::default()
            }));
        }
        let mut limits = state.tenant_limits();
        limits.extend(self.cluster.policy.tenant_limits().clone());
        self.budget.set_limits(limits);
    }

    pub(super) fn policy_report(&self) -> ClientResponse {
        ClientResponse::Policy(self.cluster.metadata.state().policy().unwrap_or(self.policy().to_json()).into())
    }
}
