//! Users of an issuer and their groups, in a simulated cluster. Tests play scripts on it, and
//! `churn` random histories.
//!
//! Shape: a user is a number. Each request is sent once, and the caller decides when to wait for
//! its response.
//! Units: virtual time.

pub mod churn;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use shoal_core::node::Principal;
use shoal_protocol::address::{KeyspaceName, Place};
use shoal_protocol::client::{
    AccessRequest, ClientCall, ClientRequest, ClientResponse, DataRequest, Get, KeyspaceLayout,
    KeyspaceSpec, Operate, SessionGrant,
};
use shoal_protocol::error::RequestError;
use shoal_protocol::group::{GroupChange, GroupRequest, GroupResponse, InvitationSecret, Nonce};
use shoal_protocol::id::KeyspaceId;
use shoal_protocol::object::Operation;
use shoal_protocol::policy::{ACCESS_KEYSPACE, GroupId, Policy, UserId};
use shoal_protocol::time::Instant;

use super::Sim;
use super::paper::quiet_with;
use super::stage::{CONSISTENT, USUAL};
use super::world::{ClientMessage, Outcome, Outside, World};

/// A cluster with a policy. All functions panic if the cluster does not do what they ask for.
#[derive(Debug)]
pub struct Teams {
    sim: Sim,
    /// The keyspace of the projects.
    pub app: KeyspaceId,
    /// A consistent keyspace with the same rights.
    pub stock: KeyspaceId,
    pub access: KeyspaceId,
    sessions: Vec<SessionGrant>,
    responses: BTreeMap<u64, TeamResponse>,
    last_number: u64,
}

/// A lost response counts as `unknown`.
pub type TeamResponse = Result<ClientResponse, RequestError>;

impl Teams {
    /// Starts three nodes without faults, with the default of `revoke_within`.
    #[must_use]
    pub fn quiet() -> Self {
        Self::new(quiet_with(3, 0, |_| ()), None)
    }

    /// Does the same with each node in a region of its own.
    #[must_use]
    pub fn in_three_regions() -> Self {
        Self::new(quiet_with(3, 0, |scenario| scenario.regions = vec!["eu", "us", "ap"]), None)
    }

    fn new(mut sim: Sim, revoke_within: Option<Duration>) -> Self {
        assert!(sim.wait_until_serving());
        let collections = |spec| KeyspaceSpec { layout: KeyspaceLayout::Collection, ..spec };
        let keyspaces = [
            ("app", collections(USUAL)),
            ("stock", collections(CONSISTENT)),
            (ACCESS_KEYSPACE, CONSISTENT),
        ];
        let [app, stock, access] = keyspaces.map(|(name, spec)| {
            let name = KeyspaceName::new(name).expect("a name");
            (0..100).find_map(|_| sim.make(&name, spec)).expect("the keyspace is created").id
        });

        let file = json!({
            "revoke_within": revoke_within.map(|time| format!("{}ms", time.as_millis())),
            "issuer": { "main": {
                "url": ISSUER,
                "audience": "sim",
                "create": { "project": 1_000, "club": 1, "channel": 100 },
                "join": { "channel": "member" },
                "grants": [
                    "insert:app/inbox keys={time}*:{user}",
                    "insert:stock/inbox keys={time}*:{user}",
                    "delete:app/inbox:{user}",
                ],
            } },
            "fields": {
                "draft": { "title": "string", "place.city": "string", "extra": "any" },
                "order": {
                    "item.name": { "type": "string", "required": true },
                    "note": "string",
                    "tags": { "type": "array", "max_bytes": 12 },
                    "extra": { "type": "object", "max_bytes": 14 },
                    "amount": { "type": "integer", "max_bytes": 1 },
                },
                "memo": { "note": "string", "tags": { "type": "array", "max_bytes": 16 } },
                "message": { "text": { "type": "string", "required": true }, "author": "user", "at": "time" },
            },
            "group": {
                "channel": {
                    "muted": ["read:app/channel:{group}"],
                    "member": ["write:app/channel:{group} keys={time}*:{user} fields=message"],
                    "admin": ["member", "delete:app/channel:{group}"],
                },
                "club": { "admin": ["write:app/club:{group}"] },
                "project": {
                    "public": ["read:app/project:{group}"],
                    "viewer": ["read:app/project:{group}", "read:stock/project:{group}"],
                    "author": ["create:app/project:{group} fields=draft", "create:stock/project:{group} fields=draft"],
                    "drafter": ["write:app/project:{group} fields=draft", "write:stock/project:{group} fields=draft"],
                    "buyer": ["write:app/project:{group} fields=order", "write:stock/project:{group} fields=order"],
                    "clerk": ["buyer", "write:app/project:{group} fields=memo", "write:stock/project:{group} fields=memo"],
                    "moderator": ["delete:stock/project:{group}"],
                    "editor": ["write:app/project:{group}", "write:stock/project:{group}"],
                    "admin": ["editor", "write:app/votes:{group} keys={user}:"],
                },
            },
        });
        let policy = Arc::new(Policy::from_json(&file.to_string()).expect("the policy is valid"));
        let applied = sim
            .insist(0, &ClientRequest::Access(AccessRequest::SetPolicy(policy.to_json().into())));
        assert!(matches!(applied, Some(Ok(_))), "{applied:?}");
        sim.run_for(Duration::from_secs(3));

        for user in ADA..OPERATOR {
            // Two users claim the same address.
            let claims = json!({ "sub": user.to_string(), "email": "bob@example.com", "email_verified": user == BOB });
            let principal =
                Principal::of_claims(&policy, "main", claims.as_object().expect("an object"));
            sim.world.principals.insert(user, Arc::new(principal.expect("the claims are valid")));
        }
        let sessions = (0..=OPERATOR)
            .map(|user| sim.world.grant_session(user, 0).expect("node 0 serves"))
            .collect();
        Self { sim, app, stock, access, sessions, responses: BTreeMap::new(), last_number: 0 }
    }

    pub const fn world(&mut self) -> &mut World {
        &mut self.sim.world
    }

    /// Returns the sum of a metric of the status over all running nodes.
    #[must_use]
    pub fn sum(&self, metric: &str) -> u64 {
        self.sim.sum(metric)
    }

    /// Sends a request, and returns its number.
    pub fn send(&mut self, user: usize, node: usize, request: ClientRequest) -> u64 {
        self.send_within(user, node, request, DEADLINE)
    }

    fn send_within(
        &mut self,
        user: usize,
        node: usize,
        request: ClientRequest,
        deadline: Duration,
    ) -> u64 {
        self.last_number += 1;
        let call = Box::new(ClientCall::new(deadline.as_millis() as u32, request));
        self.sim.world.send_request(
            user,
            node,
            self.last_number,
            ClientMessage::Call(self.sessions[user], call),
        );
        self.last_number
    }

    #[must_use]
    pub fn has_response(&self, number: u64) -> bool {
        self.responses.contains_key(&number)
    }

    /// Waits for the response to a request.
    pub fn finish(&mut self, number: u64) -> TeamResponse {
        self.run_until(self.sim.world.now + 2 * DEADLINE, Some(number));
        self.responses.remove(&number).unwrap_or(Err(LOST))
    }

    pub fn call(&mut self, user: usize, node: usize, request: ClientRequest) -> TeamResponse {
        let number = self.send(user, node, request);
        self.finish(number)
    }

    pub fn pause_ms(&mut self, ms: u64) {
        self.run_until(self.sim.world.now + Duration::from_millis(ms), None);
    }

    /// Sends a request about groups to one node after the other, until it succeeds.
    pub fn demand(
        &mut self,
        user: usize,
        first_node: usize,
        request: &ClientRequest,
    ) -> GroupResponse {
        for node in first_node..first_node + 100 {
            match self.call(user, node % 3, request.clone()) {
                Ok(ClientResponse::Group(response)) => return *response,
                Err(error) if error.is_retryable() => self.pause_ms(100),
                other => panic!("{other:?} to {request:?}"),
            }
        }
        panic!("no node responds to {request:?}");
    }

    /// Creates a project of `ADA` with further members.
    pub fn project(&mut self, members: &[(usize, &str)]) -> GroupId {
        let nonce = Nonce(self.secret().0);
        self.demand(ADA, 0, &about_groups(GroupRequest::Create { kind: "project".into(), nonce }));
        let group = nonce.group_id("project", user_id(ADA));
        for (user, role) in members {
            let secret = self.invite(ADA, group, role);
            self.demand(*user, 0, &change(group, GroupChange::Accept(secret)));
        }
        group
    }

    pub fn invite(&mut self, admin: usize, group: GroupId, role: &str) -> InvitationSecret {
        let secret = self.secret();
        self.demand(admin, 0, &change(group, invitation(secret, role)));
        secret
    }

    pub fn secret(&mut self) -> InvitationSecret {
        InvitationSecret(u128::from(self.sim.world.dice.number()).to_le_bytes())
    }

    /// Returns a key of a project; with an empty key, its collection.
    #[must_use]
    pub fn place(&self, group: GroupId, key: &str) -> Place {
        Place {
            keyspace: self.app,
            collection: format!("project:{group}").into(),
            key: key.to_owned().into(),
        }
    }

    fn run_until(&mut self, end: Instant, awaited: Option<u64>) {
        while !awaited.is_some_and(|number| self.has_response(number))
            && let Some(outside) = self.sim.world.next(end)
        {
            if let Outside::Response { client: ADA.., attempt, outcome } = outside {
                self.responses.insert(
                    attempt,
                    if let Outcome::Response(response) = *outcome { response } else { Err(LOST) },
                );
            } else {
                self.sim.happen(outside);
            }
        }
    }
}

#[must_use]
pub fn user_id(user: usize) -> UserId {
    UserId::of(ISSUER, &user.to_string())
}

#[must_use]
pub fn about_groups(request: GroupRequest) -> ClientRequest {
    ClientRequest::Access(AccessRequest::Group(Box::new(request)))
}

#[must_use]
pub fn change(group: GroupId, change: GroupChange) -> ClientRequest {
    about_groups(GroupRequest::Change { group, change, idempotency_key: None })
}

#[must_use]
pub fn invitation(secret: InvitationSecret, role: &str) -> GroupChange {
    GroupChange::Invite {
        invitation: secret.id(),
        role: role.into(),
        email: None,
        expires_in_s: 3_600,
        uses_count: 1,
    }
}

/// Returns a read that a node can serve alone, so that only the check of the group needs other
/// nodes.
#[must_use]
pub const fn local_get(place: Place) -> Get {
    Get { place, r: Some(1), min_ctx: None, level: None }
}

#[must_use]
pub fn addition(place: Place) -> Operate {
    Operate {
        place,
        operation: Operation::CounterAdd { by: 1 },
        context: None,
        w: None,
        quorum: None,
        level: None,
        is_lifetime_new: false,
    }
}

#[must_use]
pub const fn read(place: Place) -> ClientRequest {
    ClientRequest::Data(DataRequest::Get(local_get(place)))
}

#[must_use]
pub fn write(place: Place) -> ClientRequest {
    ClientRequest::Data(DataRequest::Operate(addition(place)))
}

pub const ADA: usize = 1;
pub const BOB: usize = 2;
pub const EVE: usize = 3;
pub const OPERATOR: usize = 4;
const ISSUER: &str = "https://id.example.com";
const DEADLINE: Duration = Duration::from_secs(30);
const LOST: RequestError = RequestError::Unknown { acked: 0, needed: 1 };
