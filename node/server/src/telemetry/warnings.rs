//! Logs the warnings of the node's status when they begin and end, and likewise why it is not ready
//! or lacks a majority.
//!
//! Invariant: a warning in which only figures change, such as its duration, is logged once.

use std::collections::BTreeMap;

use shoal_protocol::client::Status;
use tracing::{info, warn};

use crate::json::reports::limitation;

/// The warnings of the last status, by their text without figures.
#[derive(Default)]
pub(crate) struct WarningLog(BTreeMap<String, String>);

impl WarningLog {
    pub(crate) fn follow(&mut self, status: &Status) {
        let mut warnings = status.warnings.clone();
        let unready =
            status.ready.as_ref().err().filter(|reason| !status.warnings.contains(reason));
        warnings.extend(unready.map(|reason| format!("not ready: {reason}")));
        warnings
            .extend(limitation(status).map(|limitation| format!("this node serves {limitation}")));

        let [ended, begun] = self.replace(warnings);
        for warning in ended {
            info!("resolved: {warning}");
        }
        for warning in begun {
            warn!("{warning}");
        }
    }

    /// Returns the warnings that have ended, and those that have begun.
    fn replace(&mut self, warnings: Vec<String>) -> [Vec<String>; 2] {
        let current =
            warnings.into_iter().map(|warning| (without_figures(&warning), warning)).collect();
        let earlier = std::mem::replace(&mut self.0, current);
        [missing_in(&self.0, &earlier), missing_in(&earlier, &self.0)]
    }
}

/// Returns the texts of the `warnings` that `other` lacks.
fn missing_in(
    other: &BTreeMap<String, String>,
    warnings: &BTreeMap<String, String>,
) -> Vec<String> {
    let missing = warnings.iter().filter(|(key, _)| !other.contains_key(*key));
    missing.map(|(_, text)| text.clone()).collect()
}

/// Removes the numbers, and the plural endings that change with them. Names such as `n2` stay.
fn without_figures(text: &str) -> String {
    let words = text.split([' ', '(', ')', ',']).filter(|word| word.parse::<f64>().is_err());
    words.map(|word| word.trim_end_matches('s')).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_warning_begins_and_ends_once_although_its_figures_change() {
        let mut log = WarningLog::default();
        let mut counts =
            |text: &str| log.replace(vec![text.to_owned()]).map(|changed| changed.len());
        assert_eq!(counts("stalled for 1 day, by n2"), [0, 1]);
        assert_eq!(counts("stalled for 2 days, by n2"), [0, 0]);
        assert_eq!(counts("stalled for 2 days, by n3"), [1, 1]);
    }
}
