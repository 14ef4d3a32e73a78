//! Documents show what the model in `shoal_testkit::fields` says.
//!
//! Shape: objects and model run side by side on three replicas. A history is a list of random
//! numbers, each of which decides one step. A failure shows the shortest list that was found, as a
//! log.
//! Source: docs/design/fields.md.

mod cluster;
mod devices;
mod editors;
mod requests;
mod twin;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::TestRunner;
use shoal_testkit::fields::{Change, Json, Mode, Request, path};
use shoal_testkit::tier;

use cluster::{Cluster, REPLICAS_COUNT};
use devices::Device;
use requests::Dice;

#[test]
fn documents_agree_with_the_model_under_lww() {
    compare(Mode::Lww);
}

#[test]
fn documents_agree_with_the_model_under_delete_wins() {
    compare(Mode::DeleteWins);
}

#[test]
fn documents_agree_with_the_model_under_siblings() {
    compare(Mode::Siblings);
}

#[test]
fn offline_additions_outlive_an_expired_value_beside_a_newer_sibling() -> Result<(), TestCaseError>
{
    let patch = |change| Request::Patch(vec![(path("n"), change)]);
    let cluster = &mut Cluster::new(Mode::Siblings);
    // The clock of the first client is fast, and that of the second slow.
    let mut devices = [2, 3, 5].map(|client| Device::new(client, None));
    devices[0].write(cluster, patch(Change::Write(Json::Number(0))), None);
    devices[1].write(cluster, patch(Change::Write(Json::Number(10))), Some(10));
    for _ in 0..2 {
        devices[2].write(cluster, patch(Change::Add(1)), None);
        cluster.now.0 += 20;
    }
    devices.iter_mut().try_for_each(|device| device.reconnect(cluster, 0, false))
}

#[test]
fn tombstone_gc_drops_the_expired_mark_of_a_live_session() -> Result<(), TestCaseError> {
    let patch = |change| Request::Patch(vec![(path("a"), change)]);
    let array = || patch(Change::Write(Json::Array(vec!["a".into()])));
    let cluster = &mut Cluster::new(Mode::Lww);
    let mut writer = Device::new(0, None);
    let mut remover = Device::new(5, None);
    writer.write(cluster, array(), Some(40));
    remover.write(cluster, patch(Change::Remove("a".into())), None);
    writer.reconnect(cluster, 0, false)?;
    cluster.end_sessions()?;

    remover.reconnect(cluster, 0, false)?;
    cluster.purge(0)?;
    writer.write(cluster, array(), None);
    writer.reconnect(cluster, 1, false)?;
    cluster.converge()
}

#[test]
fn an_addition_at_a_crowded_key_resets_the_expired_total_of_its_session()
-> Result<(), TestCaseError> {
    let patch = |change| Request::Patch(vec![(path("n"), change)]);
    let cluster = &mut Cluster::new(Mode::Siblings);
    let mut writer = Device::new(0, None);
    let mut adder = Device::new(5, None);
    writer.write(cluster, patch(Change::Write(Json::Number(10))), None);
    adder.write(cluster, patch(Change::Write(Json::Number(0))), Some(10));
    for is_crowded in [false, true] {
        adder.write(cluster, patch(Change::Add(1)), None);
        adder.reconnect(cluster, 0, is_crowded)?;
        cluster.now.0 += 20;
    }
    writer.reconnect(cluster, 0, false)
}

#[test]
fn what_an_offline_write_changes_does_not_depend_on_the_delivery_of_earlier_ones()
-> Result<(), TestCaseError> {
    let write =
        |name, number| Request::Patch(vec![(path(name), Change::Write(Json::Number(number)))]);
    let edit = |change| Request::Patch(vec![(path("a"), change)]);
    let cluster = &mut Cluster::new(Mode::Lww);
    let mut phone = Device::new(0, Some(cluster.replicas[0].clone()));
    let mut other = Device::new(4, Some(cluster.replicas[0].clone()));
    other.write(cluster, write("n", 50), None);
    for request in
        [edit(Change::Append("a".into())), write("n", 10), edit(Change::Append("b".into()))]
    {
        phone.write(cluster, request, None);
    }
    cluster.now.0 += 100;
    phone.write(cluster, edit(Change::Unset), None);
    phone.write(cluster, Request::Put([].into()), None);
    [other, phone].iter_mut().try_for_each(|device| device.reconnect(cluster, 0, false))
}

fn compare(mode: Mode) {
    let config = super::history::config();
    let cases = config.cases.max(tier::count("histories", HISTORIES));
    let histories = vec(any::<u64>().no_shrink(), 1..STEPS_MAX);
    let result = TestRunner::new(ProptestConfig { cases, ..config }).run(&histories, |steps| {
        let mut cluster = Cluster::new(mode);
        play(&mut cluster, &steps)
            .map_err(|error| TestCaseError::fail(format!("\n{}\n{error}", cluster.log.join("\n"))))
    });
    result.unwrap_or_else(|error| panic!("{error}"));
}

fn play(cluster: &mut Cluster, steps: &[u64]) -> Result<(), TestCaseError> {
    cluster.create()?;
    let first = &cluster.replicas[0];
    let mut devices = [
        Device::new(3, Some(first.clone())),
        Device::new(4, Some(first.clone())),
        Device::new(5, None),
    ];

    for step in steps {
        let dice = &mut Dice::new(step ^ cluster.conflict as u64, steps[0]);
        let at = dice.below(REPLICAS_COUNT);
        let device = &mut devices[dice.below(3)];
        cluster.now.0 += 10;
        match dice.below(100) {
            0..34 => cluster.write(at, dice)?,
            34..50 => device.write(cluster, dice.request(), dice.lifetime_ms()),
            50..62 => {
                // The model would reset a total that has expired only in the copy. A device does
                // not know that of a store.
                let is_crowded =
                    dice.below(3) == 0 && (device.copy.is_none() || !dice.has_lifetimes);
                device.reconnect(cluster, at, is_crowded)?;
            }
            62..76 => cluster.deliver(at, dice)?,
            76..86 => cluster.repair(at, dice.below(REPLICAS_COUNT))?,
            86..90 => cluster.sweep(at)?,
            90..97 => cluster.purge(at)?,
            _ => cluster.end_sessions()?,
        }
    }
    devices.iter_mut().try_for_each(|device| device.reconnect(cluster, 0, false))?;
    cluster.converge()
}

/// Histories in each of the three kinds of keyspace, by tier. `PROPTEST_CASES` asks for more.
const HISTORIES: [u32; 3] = [256, 512, 3_000];
/// The changes of a history must fit the 128 bits of a `Twin`.
const STEPS_MAX: usize = 40;
