//! Bit rot: bits flip on the disk of one machine while it is off.
//!
//! Rule: damaged rows are never shown, and reads continue without them. Within a scrub period the
//! node restores them from the other replicas. Only bits in objects and keys are flipped; the tests
//! of storage cover damage in redb's own data.

use std::time::Duration;

use shoal_protocol::address::Place;
use shoal_protocol::client::{ClientRequest, ClientResponse, DataRequest, Get};
use shoal_protocol::id::ReplicationClass;
use shoal_protocol::object::Object;
use shoal_storage::RowKey;

use super::Sim;
use super::disk::SimDisk;
use super::ending::metric;
use super::faults::Act;
use super::history::BegunRead;

impl Sim {
    /// Flips bits on one machine, and checks that its rows are restored. `objects` are what all
    /// replicas hold.
    pub(super) fn rot(&mut self, objects: &[Object]) {
        // A node that has left drops its rows, and does not restore any.
        let leavers = &self.scenario.leavers;
        let stay: Vec<usize> =
            (0..self.world.nodes()).filter(|node| !leavers.contains(node)).collect();
        let node = self.world.dice.pick(&stay);

        let rotten = self.flip_bits(node, objects);
        if !self.wait_until_serving() {
            return;
        }

        for (key, object) in objects.iter().enumerate() {
            let get = Get {
                place: self.history.keys[key].place.clone(),
                r: None,
                min_ctx: None,
                level: None,
            };
            let Some((get, got)) = self.read_patiently(get) else { return };
            let floor = self.history.floor(key, get.r);
            if self.history.got(&mut self.world, BegunRead { key, floor: &floor }, &get, &got)
                != *object
            {
                self.world.find(
                    "rot",
                    format!("{:?} is shown with another content", self.history.keys[key].place),
                );
            }
        }
        self.run_for(Duration::from_secs(self.scenario.scrub_period_s as u64) + HEAL_MAX);
        for (key, held) in self.compare_replicas().into_iter().enumerate() {
            if held.is_some_and(|held| held != objects[key]) {
                self.world
                    .find("rot", format!("{:?} was not restored", self.history.keys[key].place));
            }
        }

        let Some(status) = self.world.status(node) else { return };
        // The scrub restores rows, and so does any write to them before the scrub arrives.
        let damaged = metric(&status, "damaged_rows");
        if damaged > 0 {
            self.world.find("rot", format!("of {rotten} rows {damaged} are still damaged"));
        }
    }

    /// Does the same with regions. One that has no other copy may refuse reads until the row is
    /// back.
    pub(super) fn rot_in_a_region(&mut self, objects: &[Object]) {
        let owners = self.world.owners(&self.history.keys[0].place);
        if owners.len() < 2 {
            return;
        }
        let node = self.world.dice.pick(&owners);
        self.flip_bits(node, objects);
        if !self.wait_until_serving() {
            return;
        }

        for (key, object) in objects.iter().enumerate() {
            let place = self.history.keys[key].place.clone();
            let get =
                DataRequest::Get(Get { place: place.clone(), r: None, min_ctx: None, level: None });
            if let Some(Ok(ClientResponse::Got(got))) = self.insist(node, &ClientRequest::Data(get))
                && got.object != object.encode()
            {
                self.world.find("rot", format!("{place:?} is shown with another content"));
            }
            if self.await_equal(&place).is_some_and(|held| held != *object) {
                self.world.find("rot", format!("{place:?} was not restored"));
            }
        }
    }

    /// Restarts a node with flipped bits. Returns the number of objects that were hit.
    pub(super) fn flip_bits(&mut self, node: usize, objects: &[Object]) -> usize {
        self.world.act(Act::Halt(node));
        let rotten = objects.iter().filter(|object| self.world.rot(node, object)).count();
        for key in self.history.keys.iter().step_by(3) {
            flip_key(&self.world.disk(node), &key.place);
        }
        self.world.act(Act::Boot(node));
        for _ in 0..rotten {
            self.world.count("rows rotten");
        }
        rotten
    }
}

/// Flips a bit of a key in each leaf that has it: in its row, in the ranges that it begins, and in
/// its other entries.
fn flip_key(disk: &SimDisk, place: &Place) {
    // The position is the same in every partition.
    let key = RowKey::new(place.partition(ReplicationClass::new(1, 0, 0)), place);
    let position = key.position();
    for (name, _) in disk.files().into_iter().filter(|(name, _)| name.contains("rows")) {
        let file = disk.bytes(&name);
        let leaves = (0..file.len()).step_by(PAGE_BYTES).filter(|page| file[*page] == LEAF);
        let found = leaves
            .flat_map(|page| page..page + PAGE_BYTES)
            .filter(|at| file[*at..].starts_with(position));
        for at in found {
            disk.flip(&name, at + position.len() - 1, 1);
        }
    }
}

/// The size of redb's pages, and the first byte of a leaf.
const PAGE_BYTES: usize = 4096;
const LEAF: u8 = 1;
/// Time to restore a row after the scrub found it: a round of requests, a sync, and a pause after a
/// failed attempt.
pub(super) const HEAL_MAX: Duration = Duration::from_secs(10);
