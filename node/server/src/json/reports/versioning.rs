//! The version and the lease of a key in a consistent keyspace, as members of its record.

use serde::Serialize;
use shoal_protocol::conditional::Version;
use shoal_protocol::object::{LeaseTerms, Object, Versioned};

/// Both are missing for an absent key, and in other keyspaces.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub struct Versioning {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<Version>,
    #[serde(skip_serializing_if = "Option::is_none")]
    lease: Option<LeaseDocument>,
}

#[derive(Clone, Copy, Debug, Serialize)]
struct LeaseDocument {
    fence: Version,
    seconds: f64,
}

impl Versioning {
    pub fn new(version: Option<Version>, lease: Option<LeaseTerms>) -> Self {
        let lease = lease.map(|lease| LeaseDocument {
            fence: lease.fence,
            seconds: f64::from(lease.lease_ms) / 1e3,
        });
        Self { version, lease }
    }

    pub fn of(object: &Object) -> Self {
        Versioned::of(object)
            .map(|state| Self::new(state.version(), state.ledger.lease))
            .unwrap_or_default()
    }

    /// Appends the members that are present to an object, each after a comma.
    pub fn write_members(&self, out: &mut String) {
        if let Some(Version(version)) = self.version {
            out.extend([r#","version":"#, &version.to_string()]);
        }
        if let Some(lease) = self.lease {
            let lease = serde_json::to_string(&lease).expect("a lease has only numbers");
            out.extend([r#","lease":"#, &lease]);
        }
    }
}
