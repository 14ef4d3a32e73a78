//! The forms of one write, without I/O: bound by a session, bound again with a later timestamp, or
//! left to a node.
//!
//! A key can refuse a bound write for two reasons that another form avoids: it holds a value with a
//! later timestamp, or it is *crowded* (it records too many sessions). `Session::bind` makes the
//! first form, and `retry` decides about its attempts. If they fail, `next_form` says what to send
//! instead. The native client and the simulator both follow it. The rules are only in
//! `shoal_protocol::client::Fallback`, so that the simulator tests those that users run. A write
//! without its session can count twice, so its result says `at_least_once`.

use shoal_protocol::client::{Fallback, Operate};
use shoal_protocol::time::Hlc;

use crate::retry::GiveUp;
use crate::session::Intent;

/// What to send after a bound write has failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NextForm {
    /// Bind the operation again, and send it without `must_win`. Only a concurrent value can have a
    /// still later timestamp.
    Rebound,
    /// Send `BoundOperation::request`, which has the same delta.
    Repeated,
    /// Send this request. Its result is `at_least_once`.
    WithoutSession(Box<Operate>),
}

/// Returns the next form of a write whose attempts have ended with `why`; `None` if that is its
/// result. `date_after` is `Session::date_after`. It must return false for a write that is
/// `Rebound` already.
pub fn next_form(
    intent: &Intent<'_>,
    why: &GiveUp,
    date_after: impl FnOnce(Hlc) -> bool,
) -> Option<NextForm> {
    let is_dated_later =
        match Fallback::after(why.response.as_ref()?, intent.operation, why.may_have_happened)? {
            Fallback::KeepDate => return Some(NextForm::Repeated),
            Fallback::DateAfter(hlc) => date_after(hlc),
            Fallback::WithoutSession => false,
        };
    Some(if is_dated_later {
        NextForm::Rebound
    } else {
        NextForm::WithoutSession(Box::new(fallback(intent)))
    })
}

/// Creates the request for an operation without a session, for which a node makes the delta.
#[must_use]
pub fn operate(intent: &Intent<'_>) -> Operate {
    Operate {
        place: intent.place.clone(),
        operation: intent.operation.clone(),
        context: intent.observed.contexts.first().cloned(),
        w: intent.w,
        quorum: intent.quorum,
        level: intent.level,
        is_lifetime_new: false,
    }
}

/// Creates that request for an operation whose bound form was refused.
#[must_use]
pub fn fallback(intent: &Intent<'_>) -> Operate {
    operate(intent).into_fallback()
}
