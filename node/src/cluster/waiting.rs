//! `--wait`: follows a rebalancing until all data has moved.
//!
//! That can take hours, so there is no timeout, and the wait outlasts restarts of nodes. Progress goes to standard error.
//! Invariant: a holder that lacked data is waited for until it says that it has all, also while it does not respond.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use shoal_client::Client;
use shoal_protocol::client::Status;
use shoal_protocol::cluster::Layouts;
use shoal_protocol::healing::{RepairReport, RepairView};
use shoal_protocol::id::NodeId;
use shoal_server::json::reports::total_progress;

use super::transfer::line;
use crate::terminal::failure::{Failure, NOT_SERVING};
use crate::terminal::output::note;
use crate::terminal::progress;

/// Waits until only one layout is left and all data has moved. Returns the layout.
pub(super) async fn settled(client: &Client) -> Result<Layouts, Failure> {
    let (bar, began) = (progress::message(), Instant::now());
    let (mut receivers, mut noted_at) = (Receivers::default(), began);
    loop {
        let (layouts, views, status) = look(client).await?;
        receivers.update(&views, |node| status.members.iter().any(|one| one.endpoint.node == node && one.in_layout));
        if layouts.active.len() <= 1 && layouts.parting.is_empty() && receivers.lacking.is_empty() {
            bar.finish_and_clear();
            return Ok(layouts);
        }
        if status.metrics.iter().any(|(name, count)| name == "lost_votes_partitions" && *count > 0) {
            let failure = Failure::new(NOT_SERVING, "the change was made, but cannot complete while votes are lost");
            return Err(failure.hint("`shoal status` says what to do"));
        }

        let text = receivers.describe(&views, !bar.is_hidden());
        if bar.is_hidden() && noted_at.elapsed() >= NOTE_PERIOD {
            noted_at = Instant::now();
            note(&text);
        }
        bar.set_message(text);
        tokio::time::sleep((began.elapsed() / 20).clamp(PAUSE_MIN, PAUSE_MAX)).await;
    }
}

async fn look(client: &Client) -> Result<(Layouts, Vec<RepairView>, Status), Failure> {
    let began = Instant::now();
    loop {
        let seen =
            async { Ok::<_, Failure>((client.layouts().await?, client.repair().await?, client.status().await?)) };
        match seen.await {
            Err(failure) if began.elapsed() < OUTAGE_MAX && failure.code() != "unauthenticated" => {
                tokio::time::sleep(PAUSE_MAX).await;
            }
            seen => return seen.map_err(|failure| failure.hint("the data goes on moving: see `shoal cluster status`")),
        }
    }
}

/// The nodes that receive data.
#[derive(Default)]
struct Receivers {
    lacking: BTreeSet<NodeId>,
    /// Bytes done and left. A node that has finished or was restarted no longer reports what it has done.
    total_bytes: u64,
}

impl Receivers {
    fn update(&mut self, views: &[RepairView], is_holder: impl Fn(NodeId) -> bool) {
        let lacks = |view: &&RepairView| match &view.report {
            Some(report) => lacks_partitions(report, views),
            None => self.lacking.contains(&view.node) && is_holder(view.node),
        };
        self.lacking = views.iter().filter(lacks).map(|view| view.node).collect();
    }

    fn describe(&mut self, views: &[RepairView], with_bar: bool) -> String {
        if let Some(silent) = views.iter().find(|view| view.report.is_none() && self.lacking.contains(&view.node)) {
            return format!("waiting for {}, which does not respond", silent.name);
        }
        let mut progress = total_progress(views);
        if progress.bytes_left > 0 {
            self.total_bytes = self.total_bytes.max(progress.bytes_done + progress.bytes_left);
            progress.bytes_done = self.total_bytes - progress.bytes_left;
        }
        let text = if progress.left > 0 {
            line(&progress, with_bar)
        } else {
            "waiting: see `shoal cluster status`".to_owned()
        };
        let mut failing = views.iter().flat_map(|view| &view.report).flat_map(|report| &report.failing);
        match failing.find(|one| one.is_stalled) {
            Some(stalled) => format!("{text}; repair is stalled, because {}", stalled.cause),
            None => text,
        }
    }
}

/// Returns whether a node receives a partition, or has one that it has never found equal to that of another holder which
/// runs. A layout is retired as soon as a quorum has its data, and the last holder then gets it by anti-entropy.
fn lacks_partitions(report: &RepairReport, views: &[RepairView]) -> bool {
    let runs = |node: NodeId| views.iter().any(|view| view.node == node && view.report.is_some());
    let equal: BTreeSet<_> = report.anti_entropy.iter().filter_map(|one| one.clean_s.map(|_| one.partition)).collect();
    report.progress.is_transfer
        || report.anti_entropy.iter().any(|one| runs(one.peer) && !equal.contains(&one.partition))
}

/// The pause between two checks grows with the wait, because each one asks all nodes.
const PAUSE_MIN: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// Time between two lines of progress without a terminal.
const NOTE_PERIOD: Duration = Duration::from_secs(10);
/// The wait fails when no node has responded for this long. Guess: enough for a reboot.
const OUTAGE_MAX: Duration = Duration::from_mins(5);

#[cfg(test)]
mod tests {
    use shoal_protocol::healing::ExchangeStatus;
    use shoal_protocol::id::{Partition, ReplicationClass};

    use super::*;

    /// Takes for each peer of node 1 whether it runs, and when both were equal.
    fn views(peers: [(bool, Option<u64>); 2]) -> Vec<RepairView> {
        let partition = Partition { class: ReplicationClass { n: 3, r: 0, w: 0 }, index: 0 };
        let compared =
            (2..).zip(peers).map(|(n, (_, clean_s))| ExchangeStatus { partition, peer: NodeId(n), clean_s, held_s: 0 });
        let own = Some(RepairReport { anti_entropy: compared.collect(), ..RepairReport::default() });
        let reports = [own].into_iter().chain(peers.map(|(runs, _)| runs.then(RepairReport::default)));
        (1..).zip(reports).map(|(n, report)| RepairView { node: NodeId(n), name: format!("n{n}"), report }).collect()
    }

    #[test]
    fn data_has_moved_when_each_holder_was_equal_to_one_that_runs() {
        let lacks = |peers| lacks_partitions(views(peers)[0].report.as_ref().unwrap(), &views(peers));
        assert!(lacks([(true, None), (false, None)]));
        assert!(!lacks([(true, None), (true, Some(0))]) && !lacks([(false, None), (false, None)]));
    }

    #[test]
    fn a_receiver_that_stops_is_waited_for_until_it_is_removed() {
        let (mut receivers, mut views) = (Receivers::default(), views([(true, None); 2]));
        receivers.update(&views, |_| true);
        views[0].report = None;
        receivers.update(&views, |_| true);
        assert_eq!(receivers.describe(&views, false), "waiting for n1, which does not respond");
        receivers.update(&views, |_| false);
        assert!(receivers.lacking.is_empty());
    }
}
