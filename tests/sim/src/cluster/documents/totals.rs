//! The sum and the maximum that the pages of a count may report together.
//!
//! Rule: both lie between the least and the greatest that the readings allow. Without siblings and open writes, these are
//! equal. Source: docs/documents.md#aggregates.

use shoal_protocol::client::Page;

use super::filter::{Scalar, scalars};

/// The least and the greatest value of each aggregate.
#[derive(Debug)]
pub(super) struct TotalBounds {
    sum: [i64; 2],
    max: [Scalar; 2],
}

impl TotalBounds {
    pub(super) const fn new() -> Self {
        Self { sum: [0; 2], max: [Scalar::Null, Scalar::Null] }
    }

    /// Adds a document that counts with one of these lists of terms.
    pub(super) fn add(&mut self, choices: &[Vec<Scalar>]) {
        let sums = choices.iter().map(|terms| sum(terms));
        self.sum[0] += sums.clone().min().unwrap_or(0);
        self.sum[1] += sums.max().unwrap_or(0);
        let maxima = choices.iter().map(|terms| terms.iter().max());
        for (bound, term) in self.max.iter_mut().zip([maxima.clone().min(), maxima.max()]) {
            *bound = bound.clone().max(term.flatten().cloned().unwrap_or(Scalar::Null));
        }
    }

    /// Checks pages whose aggregates have the sum at `sum_index`, and the maximum at the other one.
    pub(super) fn check(&self, pages: &[&Page], sum_index: usize) -> Result<(), String> {
        let values = |at: usize| -> Vec<Scalar> {
            pages
                .iter()
                .flat_map(|page| scalars(&page.aggregates[at].parse::<serde_json::Value>().expect("nodes send JSON")))
                .collect()
        };
        let (sum, max) = (sum(&values(sum_index)), values(1 - sum_index).into_iter().max().unwrap_or(Scalar::Null));
        if (self.sum[0]..=self.sum[1]).contains(&sum) && self.max[0] <= max && max <= self.max[1] {
            Ok(())
        } else {
            Err(format!("the sum is {sum} and the maximum {max:?}, not within {self:?}"))
        }
    }
}

fn sum(terms: &[Scalar]) -> i64 {
    terms.iter().map(|term| if let Scalar::Number(number) = term { *number } else { 0 }).sum()
}
