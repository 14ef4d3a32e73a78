//! Grants sessions to clients, and checks those that they bring.
//!
//! A *session* is the actor under which a client numbers its writes, like a node's entry in a
//! Dynamo vector clock. Two writers must never share one, because replicas would take two different
//! writes for the same. So a node chooses a random actor, and adds a keyed hash (MAC) that binds it
//! to the caller's name. Every node can check that hash, and none has to store anything.
//!
//! A session that a client has stored may have copies. `shoal_protocol::client::SessionClaim` says
//! how at most one of them goes on with it.
//!
//! Source: docs/design/data-model.md#actors.

use constant_time_eq::constant_time_eq_16;
use rand_core::Rng;
use shoal_protocol::client::{ClientHello, PROTOCOL_VERSIONS, SessionClaim, SessionGrant, Welcome};
use shoal_protocol::error::RequestError;
use shoal_protocol::feature::Features;
use shoal_protocol::id::Actor;
use shoal_protocol::time::{Day, Now};

use crate::cluster::metadata::SessionKey;
use crate::coordinator::session_lives;
use crate::node::{Node, Principal};
use crate::rules::Rule;

impl Node {
    /// Responds to a client's hello: confirms the session that it names, or grants a new one.
    ///
    /// # Errors
    /// If there is no common protocol version, and for the reasons given at `check_session`.
    pub fn welcome(
        &mut self,
        now: Now,
        hello: &ClientHello,
        principal: &Principal,
    ) -> Result<Welcome, RequestError> {
        // Choose the newest protocol version that both sides support.
        let low = hello.versions.0.max(PROTOCOL_VERSIONS.0);
        let high = hello.versions.1.min(PROTOCOL_VERSIONS.1);
        if low > high {
            return Err(RequestError::Incompatible {
                reason: format!(
                    "this node supports protocol versions {PROTOCOL_VERSIONS:?}, the client \
                     {:?}; upgrade the older one",
                    hello.versions
                ),
            });
        }

        let session = self.claim_session(now, hello, principal)?;
        Ok(Welcome {
            version: high,
            cluster: self.config.cluster,
            node: self.config.node,
            session,
            wall: now.wall,
            features: Features::OWN,
            region: self.cluster.metadata.region().to_owned(),
            ticket: self.tickets.issue(),
        })
    }

    /// Returns the session that a hello asks for.
    fn claim_session(
        &mut self,
        now: Now,
        hello: &ClientHello,
        principal: &Principal,
    ) -> Result<SessionGrant, RequestError> {
        match (hello.claim, hello.session) {
            (SessionClaim::InUse | SessionClaim::Suspended(_), None) => {
                self.grant_session(now, principal)
            }
            (SessionClaim::InUse, Some(brought)) => {
                self.check_session(now, brought, principal).map(|()| brought)
            }
            (SessionClaim::Suspended(ticket), Some(brought)) => {
                self.check_session(now, brought, principal)?;
                if self.tickets.redeem(ticket, brought.actor) {
                    Ok(brought)
                } else {
                    self.grant_session(now, principal)
                }
            }
            (SessionClaim::New(family), brought) => {
                if let Some(brought) = brought {
                    self.check_grant(now, brought, principal)?;
                }
                let family = (!Rule::SuccessorsAreRelated.is_broken()).then_some(family);
                self.grant_in(now, family, principal)
            }
        }
    }

    /// Checks the session that a caller has brought.
    ///
    /// # Errors
    /// If the session belongs to another cluster or another principal, if its operations are no
    /// longer accepted, or if this node does not serve yet.
    pub fn check_session(
        &self,
        now: Now,
        grant: SessionGrant,
        principal: &Principal,
    ) -> Result<(), RequestError> {
        // After the last day on which a session may make new writes, it can still retry earlier
        // ones for some days.
        let today = self.check_grant(now, grant, principal)?;
        session_lives(grant.actor, today)
    }

    /// Checks that this cluster has granted a session to the principal. Returns the present day.
    fn check_grant(
        &self,
        now: Now,
        grant: SessionGrant,
        principal: &Principal,
    ) -> Result<Day, RequestError> {
        let (key, today) = self.session_key(now)?;
        if !constant_time_eq_16(&grant.mac, &mac(&key, grant.actor, principal)) {
            // A client that has only lost its token should log in again and keep its session. After
            // `SessionExpired` it would give up the session, and the writes that it has prepared
            // under it.
            let is_anonymous = principal.rights.is_anonymous();
            return Err(if is_anonymous {
                RequestError::token_needed()
            } else {
                RequestError::SessionExpired
            });
        }
        Ok(today)
    }

    /// Grants a new session.
    ///
    /// # Errors
    /// If this node does not serve yet.
    pub fn grant_session(
        &mut self,
        now: Now,
        principal: &Principal,
    ) -> Result<SessionGrant, RequestError> {
        self.grant_in(now, None, principal)
    }

    /// Grants a new session, in the family of this secret number if there is one.
    fn grant_in(
        &mut self,
        now: Now,
        family: Option<u64>,
        principal: &Principal,
    ) -> Result<SessionGrant, RequestError> {
        let (key, today) = self.session_key(now)?;
        let expiry_day = today.plus(Actor::BIND_DAYS).0;
        let random = self.rng.next_u64();
        let actor = match family {
            Some(secret) => {
                Actor::in_family(expiry_day, family_bits(&key, secret, principal), random)
            }
            None => Actor::session(expiry_day, random),
        };
        let lag_days = Day::of(now.wall).0.saturating_sub(today.0);
        Ok(SessionGrant { actor, mac: mac(&key, actor, principal), lag_days })
    }

    /// Returns the key that proves sessions, and the present day.
    fn session_key(&self, now: Now) -> Result<(SessionKey, Day), RequestError> {
        let keys = self.cluster.metadata.keys().ok_or_else(|| self.not_serving())?;
        Ok((keys.session, self.cluster.calendar(now.instant).day_at(now.wall)))
    }
}

/// Returns the bits that name a family. They are a keyed hash, because actors are public: a client
/// that could choose them would make the late writes of others look like those of copies.
fn family_bits(key: &SessionKey, secret: u64, principal: &Principal) -> u64 {
    // The key also proves sessions, so the input must differ from that of `mac`.
    let mut hasher = blake3::Hasher::new_keyed(&blake3::derive_key("shoal session family", &key.0));
    let hash = hasher.update(&secret.to_be_bytes()).update(principal.name.as_bytes()).finalize();
    u64::from_be_bytes(*hash.as_bytes().first_chunk().expect("a hash has 32 bytes"))
}

/// Returns the proof that this cluster granted a session to a principal of this name.
fn mac(key: &SessionKey, actor: Actor, principal: &Principal) -> [u8; 16] {
    let mut hasher = blake3::Hasher::new_keyed(&key.0);
    let hash = hasher.update(&actor.0.to_be_bytes()).update(principal.name.as_bytes()).finalize();
    *hash.as_bytes().first_chunk().expect("a hash has 32 bytes")
}
