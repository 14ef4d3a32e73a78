//! Crowded keys: they take any number of visitors, and do not grow with them.

use shoal_protocol::object::{Element, Operation, View};
use shoal_sim::cluster::crowd::Crowd;
use shoal_testkit::tier;

fn visitors_count() -> usize {
    tier::count("visitors", [1_000, 1_000, 5_000])
}

/// Lets all visitors perform `operations` in turn, and checks the key after that.
fn stays_small(operations: &[Operation], expected: &View) {
    let mut crowd = Crowd::start();
    let mut operations = operations.iter().cycle();
    for operation in operations.by_ref().take(visitors_count() / 4) {
        crowd.visit(operation);
    }
    let early = crowd.look();
    for operation in operations.take(visitors_count() / 4 * 3) {
        crowd.visit(operation);
    }
    let late = crowd.look();

    assert_eq!(late.view, *expected);
    assert!((200..210).contains(&late.exact_count), "{late:?}");
    assert!(late.context_bytes < 4 << 10, "{late:?}");
    assert!(late.object_bytes < early.object_bytes + 100, "{early:?}, then {late:?}");
}

#[test]
fn a_counter_and_its_context_stay_small_with_thousands_of_sessions() {
    stays_small(&[Operation::CounterAdd { by: 1 }], &View::Counter(visitors_count() as _));
}

#[test]
fn a_flag_and_its_context_stay_small_with_thousands_of_sessions() {
    stays_small(&[Operation::Enable], &View::Flag(true));
}

#[test]
fn thousands_of_sessions_that_remove_and_delete_leave_the_context_small() {
    let element = || Element::Int(1);
    let add = Operation::SetAdd { element: element() };
    let remove = Operation::SetRemove { element: element() };
    stays_small(&[add.clone(), remove, add, Operation::Delete], &View::Absent);
}
