//! The stories: one for each promise about failures that a script can show. `sim --mix` covers the
//! rest with random faults.
//!
//! `sim SEED --story NAME` runs one story.
//! Source: docs/design/README.md#failures. The table in tests/sim/tests/sim/stories.rs says which
//! story covers which failure.
//! With three replicas, three nodes hold every key. So a story with three nodes, or with three that
//! are left, can name the holders of its key.

use shoal_protocol::client::QuorumMode;

use super::faults::Talk;
use super::story::Step::{
    Add, Apart, CallsNothingAbsent, CannotWrite, Copy, Delete, Drain, EndCopy, Freeze, Hear, Hush,
    Leave, Off, On, Pause, Restore, ServesOnce, Settle, Shows, ShowsIfAny, Together, Wipe, Write,
};
use super::story::Story;

const THREE: Story = Story::THREE;
/// Two of the five nodes do not hold the story's key, and can be its fallbacks.
const SLOPPY_FIVE: Story = Story { nodes: 5, quorum: QuorumMode::Sloppy, ..THREE };

/// All stories by name. Steps that belong together are on one line.
#[rustfmt::skip]
pub const STORIES: &[(&str, Story)] = &[
    ("acknowledged_writes_survive_a_loss_of_power_at_all_nodes", Story {
        steps: &[Write(0, "1"), Off(0), Off(1), Off(2), On(2), On(1), On(0), Shows(1, &["1"])],
        ends: &["1"],
        ..THREE
    }),
    // Node 0 has the write but goes down, and node 2 has an older value. The wiped node must not
    // form a quorum with node 2.
    ("a_wiped_node_serves_no_reads_before_it_has_its_acknowledged_writes", Story {
        loser: Some(1),
        steps: &[
            Write(0, "1"), Off(2), Write(0, "2"),
            Wipe(1), Hush(1, Talk::Repair), On(1), Pause(3), Off(0), On(2), Pause(3),
            ShowsIfAny(1, &["2"]), ShowsIfAny(2, &["2"]),
            Hear(1), Pause(60), ShowsIfAny(1, &["2"]), ShowsIfAny(2, &["2"]),
        ],
        ends: &["2"],
        ..THREE
    }),
    // A coordinator would not ask a node that is catching up. So the test asks its replica
    // directly.
    ("a_wiped_node_reports_no_key_as_absent_before_it_has_caught_up", Story {
        loser: Some(1),
        steps: &[
            Write(0, "1"), Wipe(1), Hush(1, Talk::Repair), On(1), Pause(5), CallsNothingAbsent(1), Hear(1),
        ],
        ends: &["1"],
        ..THREE
    }),
    ("a_node_with_an_older_disk_does_not_bring_back_old_values", Story {
        loser: Some(1),
        steps: &[
            Write(0, "1"), Off(1), On(1), Settle, Off(2), Write(0, "2"),
            Restore(1), Hush(1, Talk::Repair), On(1), Pause(3), Off(0), On(2), Pause(3),
            ShowsIfAny(1, &["2"]), ShowsIfAny(2, &["2"]),
            Hear(1), Pause(60), ShowsIfAny(1, &["2"]), ShowsIfAny(2, &["2"]),
        ],
        ends: &["2"],
        ..THREE
    }),
    ("writes_to_a_node_with_a_running_copy_are_not_lost", Story {
        loser: Some(1),
        steps: &[
            Write(0, "1"), Copy(1), Pause(5), Write(0, "2"), Off(1), Pause(5), Write(2, "3"), EndCopy(1), On(1), Pause(5), Write(1, "4"),
            ShowsIfAny(0, &["4"]), ShowsIfAny(2, &["4"]),
        ],
        ends: &["4"],
        ..THREE
    }),
    ("a_process_that_a_copy_has_replaced_during_a_split_shows_nothing_afterwards", Story {
        loser: Some(1),
        steps: &[
            Apart(&[1]), Pause(5), Copy(1), Pause(20), Together, Pause(20), Write(0, "1"), CallsNothingAbsent(1),
            EndCopy(1), Pause(30),
        ],
        ends: &["1"],
        ..THREE
    }),
    ("only_one_process_of_a_node_serves_after_a_loss_of_power_that_spared_its_copy", Story {
        loser: Some(1),
        steps: &[
            Write(0, "1"), Copy(1), Pause(5), Off(0), Off(1), Off(2), Pause(6), On(0), On(1), On(2), ServesOnce(1, 15),
            EndCopy(1), Pause(30),
        ],
        ends: &["1"],
        ..THREE
    }),
    ("damaged_rows_are_never_shown_and_are_repaired_within_a_scrub_period", Story {
        rots: true,
        steps: &[Write(0, "1")],
        ends: &["1"],
        ..THREE
    }),
    ("both_sides_of_a_split_take_sloppy_writes_and_all_of_them_are_kept", Story {
        steps: &[Apart(&[0, 3, 4]), Pause(10), Add(0, "1"), Add(1, "2"), Together],
        ends: &["1", "2"],
        ..SLOPPY_FIVE
    }),
    ("two_of_three_nodes_serve_while_the_third_is_gone_deaf_mute_or_stuck_for_good", Story { lasting_fault: true, ..THREE }),
    ("a_suspended_node_does_not_return_old_values_when_it_continues", Story {
        newcomers: 2,
        steps: &[
            Write(0, "1"), Freeze(0, 40), On(3), On(4), Write(1, "2"), Pause(20), Write(2, "3"), Pause(20),
            ShowsIfAny(0, &["3"]), Shows(0, &["3"]),
        ],
        ends: &["3"],
        ..THREE
    }),
    // When the primaries return, the node that acknowledged the write is down. Only a fallback has
    // a hint, and has lost power since.
    ("hints_survive_the_restart_of_their_holder_and_are_handed_on", Story {
        steps: &[
            Off(1), Off(2), Pause(10), Add(0, "1"), Off(3), Off(4), On(3), On(4), Pause(2),
            Off(0), On(1), On(2), Pause(20), Shows(1, &["1"]),
        ],
        ends: &["1"],
        ..SLOPPY_FIVE
    }),
    // Either of the other two nodes can be the fallback. The one that stays must have the hint in
    // the end.
    ("hints_are_handed_on_when_their_holder_is_stopped_while_their_target_is_away", Story {
        steps: &[
            Off(1), Off(2), Pause(10), Add(0, "1"), Drain(3), Pause(10), Off(3), Off(0), On(1), On(2), Pause(20), Shows(1, &["1"]),
        ],
        ends: &["1"],
        ..SLOPPY_FIVE
    }),
    ("a_write_that_no_node_has_space_to_keep_is_not_acknowledged", Story {
        keeps_no_hints: true,
        steps: &[Add(0, "1"), Off(1), Off(2), Pause(10), CannotWrite(0), On(1), Pause(5), Add(0, "2")],
        ends: &["1", "2"],
        ..SLOPPY_FIVE
    }),
    ("deleted_values_stay_deleted_when_an_absent_replica_returns", Story {
        steps: &[Write(0, "1"), Off(2), Delete(0), On(2), Off(0), Pause(3), ShowsIfAny(2, &[])],
        ends: &[],
        ..THREE
    }),
    ("deleted_values_stay_deleted_when_a_hint_arrives_late", Story {
        steps: &[
            Off(1), Off(2), Pause(10), Add(0, "1"), Apart(&[3, 4]), On(1), On(2), Pause(5), Shows(1, &["1"]), Delete(1),
            Together, Pause(20), Shows(2, &[]),
        ],
        ends: &[],
        ..SLOPPY_FIVE
    }),
    ("a_write_after_a_delete_stays_when_a_hint_arrives_late", Story {
        steps: &[
            Off(1), Off(2), Pause(10), Add(0, "1"), Apart(&[3, 4]), On(1), On(2), Pause(5), Delete(1), Write(1, "2"),
            Together, Pause(20), Shows(2, &["2"]),
        ],
        ends: &["2"],
        ..SLOPPY_FIVE
    }),
    ("a_cluster_moves_to_other_machines_during_writes_without_losses", Story {
        newcomers: 3,
        leavers: &[0, 1, 2],
        steps: &[
            Write(0, "1"), On(3), On(4), On(5), Pause(5), Leave(3, 0), Leave(3, 1), Write(2, "2"), Leave(3, 2), Settle,
        ],
        ends: &["2"],
        ..THREE
    }),
    // The new nodes know the layout, but cannot pull anything.
    ("old_holders_serve_until_the_new_ones_have_everything", Story {
        newcomers: 2,
        leavers: &[1, 2],
        steps: &[
            Write(0, "1"), Hush(3, Talk::Repair), Hush(4, Talk::Repair), On(3), On(4), Pause(5), Leave(0, 1), Leave(0, 2),
            Pause(20), Off(0), Pause(2), Shows(3, &["1"]),
        ],
        ends: &["1"],
        ..THREE
    }),
    // In these two, the world counts the copies.
    ("a_slow_join_takes_no_copy_away", Story {
        newcomers: 1,
        steps: &[Write(0, "1"), Pause(5), Hush(3, Talk::Repair), On(3), Pause(30), Off(1), Shows(3, &["1"])],
        ends: &["1"],
        ..THREE
    }),
    ("a_past_owner_keeps_a_write_that_an_absent_owner_has_missed", Story {
        newcomers: 1,
        steps: &[Off(1), Write(0, "1"), On(3), Pause(30)],
        ends: &["1"],
        ..THREE
    }),
    ("writes_to_old_holders_that_do_not_know_the_next_layout_are_not_lost", Story {
        newcomers: 3,
        steps: &[
            Write(0, "1"), Hush(1, Talk::Metadata), Hush(2, Talk::Metadata), On(3), On(4), On(5), Pause(25), Write(1, "2"),
            Hush(3, Talk::Repair), Hush(4, Talk::Repair), Hush(5, Talk::Repair), Hear(1), Hear(2), Pause(20),
            Apart(&[3, 4, 5]), ShowsIfAny(3, &["2"]), Together, Hear(3), Hear(4), Hear(5),
        ],
        ends: &["2"],
        ..THREE
    }),
    // Only node 0 has the second write. The new node must not replace it after pulling from a wiped
    // node and an outdated one.
    ("a_new_node_pulls_nothing_from_a_node_that_is_catching_up", Story {
        newcomers: 1,
        loser: Some(1),
        steps: &[
            Write(0, "1"), Off(2), Write(0, "2"), Wipe(1), Hush(1, Talk::Repair), On(1), Pause(3), Off(0), Hear(1),
            On(2), On(3), Pause(40), ShowsIfAny(1, &["2"]), ShowsIfAny(2, &["2"]), ShowsIfAny(3, &["2"]),
        ],
        ends: &["2"],
        ..THREE
    }),
    ("a_node_that_lacks_a_layout_neither_reads_nor_writes_under_the_previous_one", Story {
        newcomers: 1,
        leavers: &[1],
        steps: &[
            Write(0, "1"), Hush(1, Talk::Metadata), On(3), Pause(5), Leave(0, 1), Pause(30),
            Apart(&[0, 1]), Write(2, "2"), ShowsIfAny(1, &["2"]), CannotWrite(1), Together,
        ],
        ends: &["2"],
        ..THREE
    }),
    // A node that does not know the new layout would continue to respond to reads alone, as r = 1.
    ("a_layout_stays_while_a_quorum_of_it_may_still_serve_reads", Story {
        newcomers: 1,
        leavers: &[2],
        class: (3, 1, 3),
        steps: &[Write(0, "1"), Hush(2, Talk::Metadata), On(3), Pause(5), Leave(0, 2), Pause(30), CannotWrite(0)],
        ends: &["1"],
        ..THREE
    }),
    ("a_node_that_joins_on_the_small_side_of_a_split_hides_nothing_of_the_other", Story {
        newcomers: 1,
        steps: &[
            Write(0, "1"), Apart(&[2, 3]), On(3), Pause(5), Write(0, "2"), ShowsIfAny(2, &["2"]), ShowsIfAny(3, &["2"]),
            Pause(30), ShowsIfAny(2, &["2"]), ShowsIfAny(3, &["2"]), Together,
        ],
        ends: &["2"],
        ..THREE
    }),
    ("two_layout_changes_on_two_sides_of_a_split_become_one", Story {
        newcomers: 2,
        steps: &[
            Write(0, "1"), Apart(&[0, 3]), On(3), On(4), Pause(10), Write(1, "2"), ShowsIfAny(0, &["2"]),
            ShowsIfAny(3, &["2"]), Together, Pause(1), ShowsIfAny(0, &["2"]), ShowsIfAny(3, &["2"]),
        ],
        ends: &["2"],
        ..THREE
    }),
    ("a_loss_of_power_while_nodes_join_and_leave_loses_nothing", Story {
        newcomers: 2,
        leavers: &[0],
        steps: &[
            Write(0, "1"), On(3), On(4), Pause(2), Leave(1, 0), Write(1, "2"), Off(0), Off(1), Off(2), Off(3), Off(4),
            On(4), On(3), On(2), On(1), On(0),
        ],
        ends: &["2"],
        ..THREE
    }),
];
