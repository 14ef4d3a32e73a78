//! A crowd: visitors that each write once to the same key, in a session of their own.
//!
//! Shape: a quiet cluster of five nodes, which alternate as coordinators. So replicas both mint and
//! bind for others. A visitor that the key refuses as crowded writes without its session, by the
//! code of the native client.

use std::time::Duration;

use shoal_client::retry::GiveUp;
use shoal_client::session::{Intent, Observed, Session, Verdict};
use shoal_client::write::{NextForm, next_form};
use shoal_protocol::address::{KeyspaceName, Place};
use shoal_protocol::client::{
    ClientRequest, ClientResponse, DataRequest, Get, Got, KeyspaceRequest, Written,
};
use shoal_protocol::error::RequestError;
use shoal_protocol::object::{Object, Operation, View};
use shoal_protocol::time::WallTime;

use super::Sim;
use super::paper::{is_at_rest, quiet};
use super::stage::USUAL;
use super::world::client_clock;

/// A cluster with one key. All functions panic if the cluster refuses a request.
#[derive(Debug)]
pub struct Crowd {
    sim: Sim,
    place: Place,
    visitors_count: usize,
    exact_count: usize,
}

/// The state of the key.
#[derive(Debug)]
pub struct Crowding {
    pub view: View,
    /// Visitors that have written in their session.
    pub exact_count: usize,
    pub object_bytes: usize,
    /// Size of the sealed context.
    pub context_bytes: usize,
}

impl Crowd {
    /// Starts the cluster.
    #[must_use]
    pub fn start() -> Self {
        let mut sim = quiet(NODES_COUNT, 0);
        let is_ready = |sim: &Sim| {
            (0..NODES_COUNT).all(|node| {
                sim.world.status(node).is_some_and(|said| is_at_rest(&said, NODES_COUNT))
            })
        };
        assert!(
            sim.run_until(sim.world.now + PATIENCE, is_ready),
            "the cluster does not come to rest"
        );

        let name = KeyspaceName::new("pages").expect("a name");
        let response = sim.insist(
            0,
            &ClientRequest::Keyspace(KeyspaceRequest::Create { name, spec: USUAL, area: None }),
        );
        let Some(Ok(ClientResponse::Keyspace(keyspace))) = response else {
            panic!("no keyspace: {response:?}")
        };
        sim.run_for(Duration::from_secs(5));
        let place = Place { keyspace: keyspace.id, collection: "".into(), key: "likes".into() };
        Self { sim, place, visitors_count: 0, exact_count: 0 }
    }

    /// Lets a new visitor perform an operation.
    pub fn visit(&mut self, operation: &Operation) {
        self.visitors_count += 1;
        self.sim.world.prolong();
        let mut observed = Observed::default();
        if operation.observes() {
            let Got { object, context, .. } = self.read();
            observed = Observed {
                object: Object::decode(&object).expect("an object"),
                contexts: vec![context],
            };
        }

        let place = self.place.clone();
        let intent = Intent {
            place: &place,
            spec: &USUAL,
            operation,
            observed: &observed,
            w: None,
            quorum: None,
            level: None,
        };
        let written = self.sim.write_as_visitor(self.visitors_count % NODES_COUNT, &intent, 0);
        self.exact_count +=
            usize::from(!written.expect("a crowded key takes writes").at_least_once);
    }

    /// Reads the key.
    pub fn look(&mut self) -> Crowding {
        let Got { object, context, .. } = self.read();
        Crowding {
            view: Object::decode(&object).expect("an object").view(USUAL.conflict(), WallTime(0)),
            exact_count: self.exact_count,
            object_bytes: object.len(),
            context_bytes: context.0.len(),
        }
    }

    fn read(&mut self) -> Got {
        let response = self.request(DataRequest::Get(Get {
            place: self.place.clone(),
            r: None,
            min_ctx: None,
            level: None,
        }));
        let Ok(ClientResponse::Got(got)) = response else { panic!("{response:?} to a read") };
        got
    }

    fn request(&mut self, request: DataRequest) -> Result<ClientResponse, RequestError> {
        let node = self.visitors_count % NODES_COUNT;
        self.sim
            .request(node, ClientRequest::Data(request), Duration::from_secs(1))
            .expect("a response")
    }
}

impl Sim {
    /// Writes in a new session, as a native client whose clock is wrong by `skew_ms`. Each form is
    /// sent once.
    pub(super) fn write_as_visitor(
        &mut self,
        node: usize,
        intent: &Intent<'_>,
        skew_ms: i64,
    ) -> Result<Written, RequestError> {
        self.leave_session();
        let mut session = Session::new(self.grant(node, WAIT).ok_or(SILENCE)??);
        let mut must_win = true;
        loop {
            let bound = session
                .bind(client_clock(self.world.now, skew_ms), intent)
                .or(Err(RequestError::SessionExpired))?;
            let refusal = match self
                .send_form(node, DataRequest::Write(bound.request_with_fallback(must_win)))
            {
                Err(error) if !error.may_have_happened() => error,
                result => return result,
            };
            session.verdict(bound.dot, Verdict::Refused);

            let why =
                GiveUp { may_have_happened: false, response: Some(refusal.clone()), sent: true };
            let now = client_clock(self.world.now, skew_ms);
            let next = next_form(intent, &why, |hlc| {
                must_win && session.date_after(now, intent.place, hlc)
            });
            match next.ok_or(refusal)? {
                NextForm::Rebound => must_win = false,
                NextForm::Repeated => {
                    return self.send_form(node, DataRequest::Write(bound.request()));
                }
                NextForm::WithoutSession(operate) => {
                    return self
                        .send_form(node, DataRequest::Operate(*operate))
                        .map(Written::without_session);
                }
            }
        }
    }

    fn send_form(&mut self, node: usize, form: DataRequest) -> Result<Written, RequestError> {
        let response = self.request(node, ClientRequest::Data(form), WAIT).ok_or(SILENCE)??;
        let ClientResponse::Written(written) = response else { panic!("{response:?} to a write") };
        Ok(written)
    }
}

/// Stands for a response that did not arrive within `WAIT`.
const SILENCE: RequestError = RequestError::Unknown { acked: 0, needed: 1 };
const WAIT: Duration = Duration::from_secs(2);
const NODES_COUNT: usize = 5;
/// Longest time to wait for a condition.
const PATIENCE: Duration = Duration::from_secs(120);
