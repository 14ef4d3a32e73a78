//! Histories of changes of indexes: exactly the acknowledged ones stay.

use shoal_protocol::index::{INDEXES_COUNT_MAX, IndexSpec};
use shoal_protocol::query::FieldPath;

use super::*;
use crate::cluster::metadata::IndexEvidence::{Fenced, Merged};

impl World {
    fn with_keyspace(seed: u64) -> Self {
        let mut world = formed_world(seed, 3);
        world.change(0, keyspaces::create("app"));
        world.run_for(SETTLE);
        world
    }

    /// Gives a name and a path to each of the first nodes at once; an empty path drops. Returns the
    /// verdicts.
    fn define(&mut self, commands: &[(&str, &str)]) -> Vec<Result<(), &'static str>> {
        let keyspace = *self.metadata(0).keyspaces().keys().next().unwrap();
        for (node, (name, path)) in commands.iter().enumerate() {
            let spec = FieldPath::parse(path).ok().map(|path| IndexSpec {
                collection: Bytes::new(),
                paths: vec![path],
                across: false,
            });
            let command = IntentCommand::Index(IndexCommand {
                keyspace,
                name: (*name).into(),
                spec,
                store: self.incarnation(node),
            });
            let call = IntentCall {
                request: RequestId(node as u64),
                deadline: self.now + SETTLE / 2,
                command,
            };
            self.handle(node, MetadataInput::Intend(call));
        }
        self.run_for(SETTLE);
        std::mem::take(&mut self.intended)
            .into_values()
            .map(|verdict| verdict.map_err(|error| error.code()))
            .collect()
    }

    fn paths(&self) -> Vec<String> {
        self.assert_equal();
        let indexes =
            self.metadata(0).keyspaces().keys().flat_map(|id| self.metadata(0).indexes(*id));
        indexes.map(|index| index.spec.paths[0].to_string()).collect()
    }
}

#[test]
fn of_concurrent_indexes_with_one_name_exactly_the_acknowledged_one_stays() {
    for seed in 0..10 {
        let mut world = World::with_keyspace(seed);
        let commands = [("i", "a"), ("i", "b"), ("i", "c")];
        let acked = world
            .define(&commands)
            .into_iter()
            .zip(commands)
            .filter(|(verdict, _)| verdict.is_ok());
        let acked: Vec<_> = acked.map(|(_, (_, path))| path).collect();
        assert_eq!(acked.len(), 1, "seed {seed}");
        assert_eq!(world.paths(), acked, "seed {seed}");
    }
}

#[test]
fn equal_indexes_coincide_and_only_one_of_two_gets_the_last_place() {
    let mut world = World::with_keyspace(1);
    for number in 1..INDEXES_COUNT_MAX {
        assert_eq!(world.define(&[(number.to_string().as_str(), "a"); 2]), [Ok(()); 2]);
    }
    let verdicts = world.define(&[("x", "x"), ("y", "y")]);
    assert!(verdicts.contains(&Ok(())) && verdicts.contains(&Err("limit")), "{verdicts:?}");
    assert_eq!(
        world.define(&[("1", ""), ("none", ""), ("..", "a")]),
        [Ok(()), Err("bad_request"), Err("bad_request")]
    );
    assert_eq!(world.paths().len(), INDEXES_COUNT_MAX - 1);
}

#[test]
fn a_node_that_was_away_brings_no_dropped_index_back() {
    let mut world = World::with_keyspace(1);
    world.define(&[("i", "a")]);
    world.crash(2);
    assert_eq!([world.define(&[("i", "")]), world.define(&[("i", "b")])], [[Ok(())]; 2]);
    world.start(2);
    world.run_for(SETTLE);
    assert_eq!(world.paths(), ["b"]);
}

#[test]
fn the_first_fence_of_an_index_changes_the_view_and_further_ones_not_even_the_schema() {
    for is_dropped in [false, true] {
        let mut world = World::with_keyspace(1);
        let plain = world.metadata(1).view();
        assert_eq!(world.define(&[("i", "a")]), [Ok(())]);
        assert_eq!(world.metadata(1).view(), plain);

        let keyspace = *world.metadata(0).keyspaces().keys().next().unwrap();
        let id = world
            .metadata(0)
            .index_repair(keyspace, &world.metadata(0).indexes(keyspace)[0])
            .unwrap()
            .0;
        let mut attest = |evidence| {
            world.handle(0, MetadataInput::Index(id, evidence));
            world.run_for(SETTLE);
            (world.metadata(1).view(), world.metadata(1).copies.encoded.schema.fingerprint)
        };
        let fenced = attest(Fenced(NodeId(1)));
        assert_ne!(fenced.0, plain);
        assert_eq!(attest(Fenced(NodeId(2))), fenced);

        if is_dropped {
            assert_eq!(world.define(&[("i", "")]), [Ok(())]);
        } else {
            assert_eq!(attest(Merged).0, fenced.0);
        }
        world.assert_equal();
        assert!(world.metadata(1).state().index_evidence.is_empty());
    }
}
