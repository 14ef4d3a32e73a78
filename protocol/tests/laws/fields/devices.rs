//! Devices that write offline, in the steps of docs/design/fields.md#offline-writes.

use proptest::prelude::*;
use shoal_protocol::id::Actor;
use shoal_protocol::object::{Object, OfflineWrite, Path, bind, bind_offline};
use shoal_testkit::fields::{Change, Request};

use super::cluster::{Cluster, REPLICAS_COUNT};
use super::requests::Dated;
use super::twin::Twin;

pub(super) struct Device {
    client: usize,
    /// `None` if the device does not hold the key.
    pub(super) copy: Option<Twin>,
    outbox: Vec<Dated>,
}

impl Device {
    pub(super) fn new(client: usize, copy: Option<Twin>) -> Self {
        Self { client, copy, outbox: Vec::new() }
    }

    pub(super) fn write(
        &mut self,
        cluster: &mut Cluster,
        request: Request,
        lifetime_ms: Option<u64>,
    ) {
        let after = self.copy.as_ref().map(|copy| copy.object.hlc_max()).unwrap_or_default();
        self.outbox.push(cluster.date(self.client, request, after, lifetime_ms));
    }

    /// Delivers the outbox to a replica, takes a new copy from it, and goes offline again.
    pub(super) fn reconnect(
        &mut self,
        cluster: &mut Cluster,
        at: usize,
        is_crowded: bool,
    ) -> Result<(), TestCaseError> {
        cluster.catch_up(at, self.copy.as_ref().map_or(0, Twin::past))?;
        cluster.note(format_args!(
            "client {} reconnects to replica {at}; crowded: {is_crowded}",
            self.client
        ));
        let session = cluster.session(self.client);
        // The model needs rising dates from each actor, so a store has one for each device.
        let store = Actor::incarnation(((self.client * REPLICAS_COUNT + at) as u64) << 8)
            .until(session.last_day());
        let actor = if is_crowded { store } else { session };

        for dated in std::mem::take(&mut self.outbox) {
            let found = &cluster.replicas[at];
            let delta = self.bind(cluster, actor, &dated, found)?;
            if cluster.accepts(at, &delta.object, true) {
                // The next write was made before this delivery, so it has not seen what this one
                // has overtaken.
                let mut preview = cluster.bind(actor, &dated, self.copy.as_ref(), None)?;
                preview.has = cluster.store(at, actor, &dated, delta)?.has;
                if let Some(copy) = &mut self.copy {
                    copy.merge(&preview);
                }
            } else {
                let adds = dated
                    .request
                    .parts()
                    .iter()
                    .any(|(_, part)| matches!(part, Change::Add(_) | Change::Append(_)));
                prop_assert!(
                    adds || found.object.is_sum_split_by(&delta.object, cluster.horizon),
                    "a write is refused"
                );
                cluster.note(format_args!("refused"));
            }
        }
        if let Some(copy) = &mut self.copy {
            copy.clone_from(&cluster.replicas[at]);
        }
        Ok(())
    }

    fn bind(
        &self,
        cluster: &Cluster,
        actor: Actor,
        dated: &Dated,
        found: &Twin,
    ) -> Result<Twin, TestCaseError> {
        let operation = &dated.operation(cluster.conflict);
        let nothing = Object::default();
        let (seen, changes) = match &self.copy {
            Some(copy) if cluster.conflict.is_lww() => {
                (&copy.object, copy.object.changes(operation, dated.made_at))
            }
            Some(copy) => (&copy.object, Vec::new()),
            None => (&nothing, vec![Path::new()]),
        };
        let write = OfflineWrite {
            operation,
            date: dated.date,
            changes: &changes,
            spares_values: false,
            session: cluster.session(self.client),
        };
        let overtaken = write.overtaken(&found.object, cluster.horizon, cluster.now)?;

        let mut delta = cluster.bind(actor, dated, self.copy.as_ref(), Some(&found.model))?;
        delta.follows |= found.past();
        if actor.is_session() {
            delta.object.merge_removal(&overtaken);
            delta.object.authored_by(actor, found.object.context(), cluster.horizon)?;
        } else {
            // The device has prepared the write for its session, before it learned that the key is
            // crowded.
            delta.model.merge(&found.model.expired_totals(
                &dated.request,
                write.session.0,
                dated.date.0,
            ));
            let mut preview = bind(operation, &cluster.mint(PREVIEW, operation, dated.date), seen)?;
            preview.merge_removal(&overtaken);
            let removal = Object::decode_delta(&preview.removal(PREVIEW).encode())?;
            removal.check_removal(found.object.context(), cluster.horizon)?;
            delta.object = bind_offline(
                operation,
                &cluster.mint(actor, operation, dated.date),
                &found.object,
                &removal,
            )?;
        }
        Ok(delta)
    }
}

/// The actor under which a browser binds what it only shows.
const PREVIEW: Actor = Actor(0);
