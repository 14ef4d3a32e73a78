//! Formats the progress of nodes that receive or repair partitions.

use indicatif::HumanBytes;
use shoal_protocol::healing::RepairProgress;

use crate::terminal::output::plural;
use crate::terminal::progress::span;

/// Formats the progress on one line, with a bar for terminals.
pub(crate) fn line(progress: &RepairProgress, with_bar: bool) -> String {
    let RepairProgress { left, bytes_done, bytes_left, bytes_per_s, seconds_left, .. } = *progress;
    let done = HumanBytes(bytes_done);
    let partitions = plural(left, "partition");
    let time = seconds_left
        .map_or_else(|| "time unknown".to_owned(), |seconds| format!("about {}", span(seconds)));
    if bytes_left == 0 {
        return format!("{done} done, {partitions} left to compare, {time}");
    }

    let percent = bytes_done * 100 / (bytes_done + bytes_left);
    let filled = usize::try_from(percent).unwrap_or_default() * BAR_CHARS / 100;
    let bar =
        if with_bar { format!("{:░<BAR_CHARS$} ", "█".repeat(filled)) } else { String::new() };
    let speed =
        seconds_left.map_or_else(String::new, |_| format!(" at {}/s", HumanBytes(bytes_per_s)));
    format!("{bar}{done} done ({percent}%), {} left, {time}{speed}", HumanBytes(bytes_left))
}

const BAR_CHARS: usize = 20;

#[cfg(test)]
mod tests {
    use shoal_protocol::healing::{RepairReport, RepairView};
    use shoal_protocol::id::NodeId;
    use shoal_server::json::reports::total_progress;

    use super::*;

    fn node(bytes_left: u64, seconds_left: Option<u64>) -> RepairView {
        let progress = RepairProgress {
            left: 2,
            done: 9,
            bytes_done: 1_024,
            bytes_left,
            bytes_per_s: 10,
            seconds_left,
            is_transfer: true,
        };
        let report = RepairReport { progress, ..RepairReport::default() };
        RepairView { node: NodeId(1), name: "n".into(), report: Some(report) }
    }

    #[test]
    fn the_slowest_node_determines_the_estimated_time() {
        let silent = RepairView { report: None, ..node(9, None) };
        let all = total_progress(&[node(548, Some(55)), node(1_500, Some(150)), silent]);
        assert_eq!(line(&all, false), "2.00 KiB done (50%), 2.00 KiB left, about 2 min at 20 B/s");
        assert!(line(&all, true).starts_with(&format!("{}{} 2", "█".repeat(10), "░".repeat(10))));
    }

    #[test]
    fn there_is_no_estimate_while_a_node_does_not_advance() {
        let all = total_progress(&[node(10, Some(1)), node(10, None)]);
        assert_eq!(line(&all, false), "2.00 KiB done (99%), 20 B left, time unknown");
    }
}
