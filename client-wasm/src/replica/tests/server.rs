//! A node for tests of single rules, which decide when it gets each request. It has all keys and
//! one list of changes.

use std::collections::BTreeMap;

use bytes::Bytes;
use shoal_protocol::address::Place;
use shoal_protocol::causality::{Context, ContextKey, ContextKeys, Dot, EncodedContext};
use shoal_protocol::client::{
    ClientResponse, DataRequest, Got, OperateOnCopy, SessionClaim, SessionGrant, Write, Written,
};
use shoal_protocol::error::RequestError;
use shoal_protocol::id::Actor;
use shoal_protocol::object::{
    Limits, Mint, Object, Operation, bind_offline, bind_seen, floors_known, validate_concurrent,
};
use shoal_protocol::time::{Day, WallTime};

pub(super) fn day_of(wall: WallTime) -> Day {
    Day(u16::try_from(wall.day()).unwrap())
}

pub(super) struct Server {
    /// The horizon that reads name.
    horizon: Day,
    objects: BTreeMap<Place, Object>,
    /// The place of every change, in order.
    pub(super) feed: Vec<Place>,
    keys: ContextKeys,
    granted: u64,
    /// Sessions up to this number are no longer accepted.
    known_from: u64,
    pub(super) limits: Limits,
}

impl Server {
    pub(super) fn new() -> Self {
        let keys = ContextKeys(vec![ContextKey { id: 1, key: [7; 32] }]);
        Self {
            horizon: Day::NONE,
            objects: BTreeMap::new(),
            feed: Vec::new(),
            keys,
            granted: 0,
            known_from: 0,
            limits: Limits::default(),
        }
    }

    /// Responds to a hello with the session to use; `None` if the presented session is refused.
    pub(super) fn welcome(
        &mut self,
        wall: WallTime,
        presented: (Option<SessionGrant>, SessionClaim),
    ) -> Option<SessionGrant> {
        let (session, claim) = presented;
        let SessionClaim::New(family) = claim else {
            return session.filter(|grant| self.accepts(wall, *grant));
        };
        if session.is_some_and(|grant| !self.knows(grant)) {
            return None;
        }
        self.granted += 1;
        let last_day = u16::try_from(wall.day() + 30).unwrap();
        let actor = Actor::in_family(last_day, family << 24, self.granted);
        Some(SessionGrant { actor, mac: [0; 16], lag_days: 0 })
    }

    fn knows(&self, grant: SessionGrant) -> bool {
        grant.actor.0 & 0xff_ffff > self.known_from
    }

    fn accepts(&self, wall: WallTime, grant: SessionGrant) -> bool {
        self.knows(grant) && wall.day() <= u64::from(grant.actor.expiry_day().unwrap()) + 60
    }

    /// Stops accepting all existing sessions.
    pub(super) fn forget_sessions(&mut self) {
        self.known_from = self.granted;
    }

    /// Responds to a read, or to a write as `write` does.
    pub(super) fn serve(
        &mut self,
        wall: WallTime,
        grant: SessionGrant,
        request: &DataRequest,
    ) -> Result<ClientResponse, RequestError> {
        let DataRequest::Get(get) = request else {
            return self.write(wall, grant, request).map(ClientResponse::Written);
        };
        let (object, context) = self.told(&get.place);
        Ok(ClientResponse::Got(Got {
            object: object.encode(),
            context,
            replies: 2,
            weak: false,
            horizon: self.horizon,
        }))
    }

    /// Checks and stores a write.
    pub(super) fn write(
        &mut self,
        wall: WallTime,
        grant: SessionGrant,
        request: &DataRequest,
    ) -> Result<Written, RequestError> {
        if !self.accepts(wall, grant) {
            return Err(RequestError::SessionExpired);
        }
        let (place, delta, returned) = if let DataRequest::OperateOnCopy(operate) = request {
            let mut delta = self.mint(wall, operate);
            delta.set_trace(operate.addition.map(|addition| addition.trace(day_of(wall))));
            (&operate.place, delta.clone(), delta.encode())
        } else {
            let DataRequest::Write(write) = request else { panic!("not a write: {request:?}") };
            (&write.place, self.check(wall, grant, write)?, Bytes::new())
        };
        let whole = self.object(place);
        assert!(floors_known(&whole, &delta, Day::NONE), "a floor above every known total");
        if whole.is_revived_by(&delta) {
            return Err(RequestError::CounterChanged);
        }
        let has_read = matches!(
            request,
            DataRequest::Write(Write { has_read: true, .. })
                | DataRequest::OperateOnCopy(OperateOnCopy { operation: Operation::Patch(_), .. })
        );
        validate_concurrent(&whole, &delta, &Limits::default(), wall, has_read)?;
        self.objects.entry(place.clone()).or_default().merge_into(&delta);
        self.feed.push(place.clone());
        let context = EncodedContext::seal(&self.keys, place, delta.context());
        Ok(Written {
            acks: 2,
            fallbacks: 0,
            context,
            weak: false,
            hlc: delta.hlc_max(),
            delta: returned,
            at_least_once: false,
        })
    }

    /// Brings further sessions into the context of a key.
    pub(super) fn add_sessions(&mut self, place: &Place, count: usize) {
        let dots = (0..count as u64)
            .map(|number| Dot { actor: Actor::session(20_000, 1_000 + number), n: 1 });
        let delta = Object::of_context(dots.collect());
        self.objects.entry(place.clone()).or_default().merge_into(&delta);
        self.feed.push(place.clone());
    }

    /// Removes the row of a deleted key, as tombstone GC does at `horizon`.
    pub(super) fn remove_row(&mut self, place: &Place, horizon: Day) {
        self.objects.remove(place);
        self.horizon = horizon;
    }

    /// Runs tombstone GC on a key.
    pub(super) fn purge(&mut self, place: &Place, horizon: Day) {
        self.objects.entry(place.clone()).or_default().purge(horizon);
        self.feed.push(place.clone());
    }

    /// Returns the delta of a bound write, if its key has capacity for the session.
    fn check(
        &self,
        wall: WallTime,
        grant: SessionGrant,
        write: &Write,
    ) -> Result<Object, RequestError> {
        let mut delta = Object::decode(&write.delta).unwrap();
        let presented = self.open(&write.place, &write.contexts);
        delta
            .authored_by(grant.actor, &presented, Day::NONE)
            .expect("a replica never claims more than it can prove");
        let stored = self.object(&write.place);
        if let Some(check) = &write.copy_check {
            if check.finds_copy_in(&stored) || check.is_too_late_for(&stored, day_of(wall), wall) {
                return Err(RequestError::WrittenByCopy);
            }
            delta.set_trace(Some(Dot { actor: grant.actor, n: delta.context().max(grant.actor) }));
        }
        let is_crowded = write.can_fall_back && self.limits.crowds_out(&stored, grant.actor);
        if is_crowded { Err(RequestError::Crowded) } else { Ok(delta) }
    }

    /// Binds an operation under the server's own actor.
    fn mint(&self, wall: WallTime, operate: &OperateOnCopy) -> Object {
        let OperateOnCopy { place, operation, seen, contexts, offline, .. } = operate;
        let whole = self.object(place);
        let actor = Actor::incarnation(7);
        let proven = self.open(place, contexts).without_gaps();
        let seen = seen.as_ref().map(|seen| Context::decode(seen).unwrap());
        let seen = seen.map_or(whole.context().clone(), |seen| proven.minus(&proven.minus(&seen)));
        let prev = whole.context().max(actor);
        let mint = Mint {
            dot: Dot { actor, n: prev + operation.dots_count() },
            prev,
            hlc: whole.hlc_max().next(wall),
            total: None,
        };
        let Some(terms) = offline else {
            return bind_seen(operation, &mint, &whole, &seen).unwrap();
        };
        let removal = Object::decode_delta(&terms.removal).unwrap();
        removal
            .check_removal(&proven, Day::NONE)
            .expect("a replica never claims more than it can prove");
        bind_offline(operation, &Mint { hlc: terms.date, ..mint }, &whole, &removal).unwrap()
    }

    fn open(&self, place: &Place, contexts: &[EncodedContext]) -> Context {
        let mut presented = Context::default();
        for context in contexts.iter() {
            presented.join(&context.open(&self.keys, place).unwrap());
        }
        presented
    }

    /// Returns the state of a key, with its sealed context.
    pub(super) fn told(&self, place: &Place) -> (Object, EncodedContext) {
        let object = self.object(place);
        let context = EncodedContext::seal(&self.keys, place, object.context());
        (object, context)
    }

    pub(super) fn object(&self, place: &Place) -> Object {
        self.objects.get(place).cloned().unwrap_or_default()
    }
}
