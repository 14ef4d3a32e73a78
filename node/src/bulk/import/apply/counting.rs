//! Sends the counter operations of an import, in a session that nothing else uses.
//!
//! Invariant: an operation is in the ledger before it is sent, and only those bytes are sent again.

use futures_util::future::join_all;
use shoal_client::session::{BindError, Intent, Observed, Session, Verdict};
use shoal_client::{BoundOperation, Client, Error};
use shoal_protocol::address::Place;
use shoal_protocol::client::SessionGrant;
use shoal_protocol::error::RequestError;
use shoal_protocol::object::Operation;
use shoal_protocol::time::{Instant, Now};

use super::{Applier, PendingLine};
use crate::bulk::import::chunk::rounds;
use crate::bulk::import::ledger::{CountId, Counted};
use crate::bulk::import::plan::ImportStep;
use crate::bulk::import::refusal::{LineAttempt, concerns_only_line, note_error, with_code};
use crate::terminal::failure::{CONFIG, Failure};

/// A counter operation of the line at position `at`.
pub(super) struct CountStep<'a> {
    pub(super) at: usize,
    pub(super) id: CountId,
    pub(super) step: ImportStep<'a>,
}

impl Applier<'_> {
    /// Sends the counter operations, in rounds.
    pub(super) async fn count(
        &self,
        client: &Client,
        lines: &[PendingLine],
        counts: Vec<CountStep<'_>>,
        tried: &mut [Option<LineAttempt>],
    ) -> Result<(), Failure> {
        // Each round binds its new operations, stores them in the ledger, and only then sends them.
        for round in rounds(&counts, |count| count.at) {
            let of_round = round.into_iter().filter(|count| tried[count.at].is_none());
            let mut sending = Vec::new();
            let mut fresh = Vec::new();
            for CountStep { at, id, step } in of_round.collect::<Vec<_>>() {
                let known = self.ledger().counted(id).cloned();
                match known {
                    Some(Counted::Done) => {}
                    Some(Counted::Bound(bound)) => {
                        sending.push((*at, *id, BoundOperation { w: self.options.w, ..*bound }))
                    }
                    None => match self.bind(&lines[*at].place, &step.operation()).await? {
                        Ok(bound) => {
                            fresh.push((*id, bound.clone()));
                            sending.push((*at, *id, bound));
                        }
                        Err(why) => tried[*at] = Some(LineAttempt::Bad(why)),
                    },
                }
            }
            let fresh_ids: Vec<CountId> = fresh.iter().map(|(id, _)| *id).collect();
            self.ledger().bind(fresh)?;

            let responses = join_all(sending.iter().map(|(_, _, bound)| client.offer(bound))).await;
            let mut done = Vec::new();
            for ((at, id, bound), response) in sending.into_iter().zip(responses) {
                match response {
                    Ok(_) => done.push(id),
                    // A session ends early when the calendar catches up after an outage. This first
                    // attempt has stored nothing.
                    Err(error @ Error::Request(RequestError::SessionExpired))
                        if fresh_ids.contains(&id) =>
                    {
                        self.ledger().refused(id)?;
                        self.renew(Some(bound.grant)).await?;
                        tried[at] = Some(LineAttempt::Again(error));
                    }
                    Err(Error::Request(
                        RequestError::SessionExpired | RequestError::ForeignSession,
                    )) => {
                        return Err(foreign_session());
                    }
                    // An earlier attempt may be stored, and later totals of the session include
                    // this addition.
                    Err(error) if concerns_only_line(&error, self.options.is_restore) => {
                        tried[at] = Some(LineAttempt::refused(
                            &error,
                            format!("{}; the addition counts at most once", with_code(&error)),
                        ))
                    }
                    Err(error) => note_error(&mut tried[at], Some(error), self.options.is_restore)?,
                }
            }
            self.ledger().done(&done)?;
        }
        Ok(())
    }

    /// Binds a counter operation in the shared session. The inner error means that the line is
    /// wrong.
    async fn bind(
        &self,
        place: &Place,
        operation: &Operation,
    ) -> Result<Result<BoundOperation, String>, Failure> {
        let now = Now { instant: Instant::default(), wall: self.client.time() };
        let spec = &self.keyspace.info().spec;
        let observed = &Observed::default();
        for _ in 0..SESSIONS_TRIED {
            let mut over = None;
            if let Some(session) = self.counting.borrow_mut().as_mut() {
                let intent = Intent {
                    place,
                    spec,
                    operation,
                    observed,
                    w: self.options.w,
                    quorum: None,
                    level: None,
                };
                match session.bind(now, &intent) {
                    Ok(bound) => {
                        // No operation in the ledger is taken out of the totals, so the next one
                        // need not wait for its outcome.
                        session.verdict(bound.dot, Verdict::Unknown);
                        return Ok(Ok(bound));
                    }
                    // The session is too old or has no capacity for another counter.
                    Err(BindError::SessionOver) => over = Some(session.grant()),
                    Err(error) => return Ok(Err(error.to_string())),
                }
            }
            self.renew(over).await?;
        }
        Ok(Err("cannot open a session for counters".into()))
    }

    /// Opens a new session for counters unless another chunk has just done so.
    async fn renew(&self, over: Option<SessionGrant>) -> Result<(), Failure> {
        let _renewing = self.renewing.lock().await;
        if self.counting.borrow().as_ref().map(Session::grant) != over {
            return Ok(());
        }
        let session = self.connect.new_session().await?;
        *self.counting.borrow_mut() = Some(session);
        Ok(())
    }
}

/// Creates the error for increments of an earlier run that this one cannot repeat.
fn foreign_session() -> Failure {
    Failure::new(
        CONFIG,
        "the cluster refuses the session in which the interrupted import has changed counters",
    )
    .hint("continue with a token of the same name as before; a session lasts for two days")
}

/// Enough, even if a session ends between its creation and its first use.
const SESSIONS_TRIED: u32 = 3;
