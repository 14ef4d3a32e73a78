//! Retry budget: retries may add a tenth of the requests as load, plus a small reserve.
//!
//! Without a budget, retries would multiply the load on a cluster that is failing from overload.
//! Units: thousandths of a retry. Repeating work that a live node refused or did not respond to
//! costs one retry. Trying another node after a lost connection, or after a node that could not
//! serve, costs nothing, because the first node does no work any more. Early hedges have a budget
//! of the same size, so that they cannot use up the retries of requests that have failed.

/// Tokens for retries, earned by requests.
#[derive(Clone, Debug)]
pub struct RetryBudget {
    tokens: u32,
    hedge_tokens: u32,
}

impl RetryBudget {
    /// Adds a tenth of a retry, for the first attempt of a request.
    pub fn earn(&mut self) {
        self.tokens = (self.tokens + EARNED).min(TOKENS_MAX);
        self.hedge_tokens = (self.hedge_tokens + EARNED).min(TOKENS_MAX);
    }

    /// Takes one retry from the budget. Returns false if there is none.
    pub fn spend(&mut self) -> bool {
        take(&mut self.tokens)
    }

    /// Takes one early hedge from the budget. Returns false if there is none.
    pub fn spend_on_hedge(&mut self) -> bool {
        take(&mut self.hedge_tokens)
    }
}

const fn take(tokens: &mut u32) -> bool {
    let enough = *tokens >= COST;
    if enough {
        *tokens -= COST;
    }
    enough
}

impl Default for RetryBudget {
    fn default() -> Self {
        Self { tokens: TOKENS_MAX, hedge_tokens: TOKENS_MAX }
    }
}

const COST: u32 = 1_000;
/// What each request earns: a tenth of a retry (docs/design/requests.md#retries).
const EARNED: u32 = COST / 10;
/// Twenty retries, so that the first requests of a client can wait for a cluster that is being
/// formed.
const TOKENS_MAX: u32 = 20 * COST;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retries_are_a_tenth_of_the_requests_once_the_reserve_is_gone() {
        let mut budget = RetryBudget::default();
        let reserve = std::iter::repeat_with(|| budget.spend()).take_while(|spent| *spent).count();
        assert_eq!(reserve, 20);
        let retries = (0..1_000)
            .filter(|_| {
                budget.earn();
                budget.spend()
            })
            .count();
        assert_eq!(retries, 100);
    }
}
