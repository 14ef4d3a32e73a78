//! A numbered write needs only the excerpt of its footprint.

use proptest::collection::vec;
use proptest::prelude::*;
use shoal_protocol::id::Actor;
use shoal_protocol::object::{Conflict, Footprint, Numbered, Object, merge};
use shoal_protocol::time::WallTime;

use super::history::{config, history_and_parts, operation};

proptest! {
    #![proptest_config(config())]

    #[test]
    fn an_operation_binds_to_its_excerpt_as_to_the_object((_, parts) in history_and_parts(2), operations in vec(operation(), 8)) {
        let object = merge(&parts[0], &parts[1]);
        let wall = WallTime(5);
        for operation in &operations {
            let Some(footprint) = Footprint::of(operation) else { continue };
            let outcome = |found: &Object| {
                let write = |seen| Numbered { session: Actor::session(20_000, 9), number: 1, operation, seen, seen_totals: None };
                let checks = [Conflict::Siblings, Conflict::Lww, Conflict::DeleteWins].map(|conflict| {
                    let depends = operation.depends_on(found, conflict);
                    (found.check_target(operation, conflict, wall), depends)
                });
                ([None, Some(parts[0].context())].map(|seen| write(seen).bind(found, wall)), checks, found.hlc_before(operation))
            };
            let excerpt = Object::decode(&object.excerpt(&footprint).encode()).expect("an excerpt is canonical");
            prop_assert_eq!(outcome(&excerpt), outcome(&object));
        }
    }
}
