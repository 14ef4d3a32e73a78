//! Formats the progress of nodes that copy partitions after a layout change.

use indicatif::HumanBytes;
use shoal_server::json::reports::Transfer;

use crate::terminal::progress::span;

/// Formats the bytes moved so far and the estimated time left.
pub(crate) fn remark(transfer: &Transfer) -> String {
    let left = transfer.seconds_left.map(|seconds| format!(", about {} left", span(seconds)));
    format!("{}{}", HumanBytes(transfer.bytes), left.unwrap_or_default())
}

/// Formats the progress on one line, with a bar for terminals.
pub(crate) fn line(transfer: &Transfer, with_bar: bool) -> String {
    let all = transfer.left + transfer.done;
    let share = |whole: u64| (transfer.done * whole).checked_div(all).unwrap_or(whole);
    let filled = usize::try_from(share(BAR_CHARS)).unwrap_or_default();
    let width = usize::try_from(BAR_CHARS).unwrap_or_default();
    let bar = if with_bar { format!("{:░<width$} ", "█".repeat(filled)) } else { String::new() };
    format!("{bar}{} of {all} ({}%), {}", transfer.done, share(100), remark(transfer))
}

const BAR_CHARS: u64 = 30;

#[cfg(test)]
mod tests {
    use shoal_protocol::healing::{Amount, Pulls, RepairReport, RepairView};
    use shoal_protocol::id::NodeId;

    use super::*;

    fn node(left: u64, done: u64, running_s: u64) -> RepairView {
        let running_ms = running_s * 1_000;
        let pulls = Pulls { left, done, moved: Amount { keys: 1, bytes: 1_024 }, running_ms };
        let report = RepairReport { pulls, ..RepairReport::default() };
        RepairView { node: NodeId(1), name: "n".into(), report: Some(report) }
    }

    #[test]
    fn the_slowest_node_determines_the_estimated_time() {
        let silent = RepairView { report: None, ..node(9, 9, 9) };
        let all = Transfer::of(&[node(10, 30, 60), node(50, 10, 30), node(0, 20, 500), silent]);
        assert_eq!((all.left, all.done, all.seconds_left), (60, 60, Some(150)));
        assert_eq!(line(&all, false), "60 of 120 (50%), 3.00 KiB, about 2 min left");
        assert!(line(&all, true).starts_with(&format!("{}{} 60", "█".repeat(15), "░".repeat(15))));
    }

    #[test]
    fn there_is_no_estimate_before_the_first_partition_is_copied() {
        assert_eq!(line(&Transfer::of(&[node(10, 0, 60)]), false), "0 of 10 (0%), 1.00 KiB");
    }
}
