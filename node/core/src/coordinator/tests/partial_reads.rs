//! Reads that ask only for the footprint of a write.

use shoal_protocol::object::{Element, Footprint};

use super::*;

fn removal() -> Operation {
    Operation::SetRemove { element: Element::Int(1) }
}

/// Returns a set in which each element has the dot of the same number.
fn set(elements: &[u8]) -> Object {
    let mut set = Object::default();
    for &n in elements {
        let mint = Mint {
            dot: Dot { actor: SESSION, n: n.into() },
            prev: u64::from(n) - 1,
            hlc: Hlc(1),
            total: None,
        };
        set.merge_into(
            &bind(&Operation::SetAdd { element: Element::Int(n.into()) }, &mint, &set).unwrap(),
        );
    }
    set
}

impl Scene {
    fn removing() -> Self {
        let mut scene = Self::new();
        let operate = client::Operate {
            place: place(),
            operation: removal(),
            context: None,
            w: None,
            quorum: None,
            level: None,
            is_lifetime_new: false,
        };
        scene.start(DataRequest::Operate(operate));
        scene
    }

    fn show_excerpt(&mut self, node: u64, elements: &[u8]) {
        self.respond(node, self.state(&set(elements).excerpt(&Footprint::of(&removal()).unwrap())));
    }

    /// Returns the replica requests since the last call.
    fn take_requests(&mut self) -> Vec<String> {
        let trace = std::mem::take(&mut self.trace);
        trace.lines().filter_map(|line| line.strip_prefix("request ")).map(str::to_owned).collect()
    }
}

#[test]
fn a_replica_that_lags_outside_the_footprint_is_neither_read_whole_nor_repaired() {
    let mut scene = Scene::removing();
    scene.show_excerpt(1, &[1, 2]);
    scene.show_excerpt(2, &[1]);
    assert_eq!(scene.take_requests(), ["1 get part", "2 get part", "1 mint over 1 actors"]);
}

#[test]
fn unless_one_excerpt_subsumes_the_others_the_objects_are_read_and_repaired() {
    for (own, other) in [(&[2][..], &[1, 2][..]), (&[1, 2], &[1, 3])] {
        let mut scene = Scene::removing();
        scene.show_excerpt(1, own);
        scene.show_excerpt(2, other);
        assert_eq!(scene.take_requests()[2..], ["1 get", "2 get"]);
        scene.respond(1, scene.state(&set(own)));
        scene.respond(2, scene.state(&set(other)));
        let requests = scene.take_requests();
        assert_eq!(
            [&requests[0], requests.last().unwrap()],
            ["1 apply (ReadRepair)", "1 mint over 1 actors"]
        );
    }
}

#[test]
fn a_late_excerpt_is_not_taken_for_an_object() {
    let mut scene = Scene::removing();
    scene.show_excerpt(1, &[2]);
    scene.wait(50);
    scene.show_excerpt(3, &[1, 2]);
    scene.respond(1, scene.state(&set(&[2])));
    scene.take_requests();
    scene.show_excerpt(2, &[1, 2]);
    assert_eq!(scene.take_requests(), ["2 get, have"]);
}
