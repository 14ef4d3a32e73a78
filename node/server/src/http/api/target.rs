//! Reads and writes a single key, with or without a session.
//!
//! Invariant: without a session, a replica creates the dot of a write, so a repeated write counts
//! again. In a session the write has a number, and counts once.

use axum::Json;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use serde::Serialize;
use serde_json::value::RawValue;
use shoal_client::lifetime::{Lifetime, check_within};
use shoal_protocol::address::{Address, Place};
use shoal_protocol::causality::EncodedContext;
use shoal_protocol::client::{
    self, ClientRequest, ClientResponse, DataRequest, Get, Got, KeyspaceInfo, Operate, Row,
};
use shoal_protocol::conditional::Version;
use shoal_protocol::object::{Footprint, Object, Operation};
use shoal_protocol::time::WallTime;

use super::conditional::{DoneDocument, RequestedChange, Terms};
use super::context::SeenContext;
use super::documents::{DocumentForm, DocumentWrite, keep_lifetime, read_lifetime};
use super::parameters::{QuorumParameter, ReadParameters, Representation, WriteParameters};
use super::sessions::WriteNumber;
use super::shown::{RowForm, ShownKey};
use super::{HttpCaller, Problem, context, keyspaces};

/// The object that an address names, and its keyspace.
pub(super) struct AddressedObject {
    pub(super) place: Place,
    pub(super) info: KeyspaceInfo,
}

/// The result of a read.
pub(super) struct FoundRecord<T> {
    /// The key's record in the form that the caller has chosen, or the error that there is none.
    pub(super) record: Result<T, Problem>,
    pub(super) context: EncodedContext,
    /// The version of the value, in a consistent keyspace.
    pub(super) version: Option<Version>,
}

/// A write as a client has sent it, before its keyspace is known.
pub(super) struct SentWrite {
    pub(super) change: RequestedChange,
    pub(super) terms: Terms,
    pub(super) seen: SeenContext,
    pub(super) numbered: Option<WriteNumber>,
    /// The `lifetime` of the row that the client has read.
    pub(super) lifetime: Option<Box<RawValue>>,
}

/// A write that was made.
pub(super) enum WriteOutcome {
    Merged(client::Written),
    Decided(DoneDocument),
}

/// The response to a write.
#[derive(Serialize)]
pub(super) struct WriteDocument {
    acks: u8,
    fallbacks: u8,
    weak: bool,
    /// Whether a numbered write was made without its session.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    at_least_once: bool,
}

impl AddressedObject {
    /// Finds the object at an address. The parts of `path` are percent-encoded.
    pub(super) async fn find(caller: &HttpCaller, path: &str) -> Result<Self, Problem> {
        let Address { keyspace, collection, key } =
            Address::parse(path).map_err(Problem::request)?;
        let info = keyspaces::find(caller, keyspace).await?;
        keyspaces::check_layout(&info, !collection.is_empty())?;
        let place = Place { keyspace: info.id, collection, key };
        Ok(Self { place, info })
    }

    /// Reads the key, in a state that includes `min_ctx`. `show` writes its content.
    pub(super) async fn read<T: Send + 'static>(
        &self,
        caller: &HttpCaller,
        reading: &ReadParameters,
        min_ctx: Option<EncodedContext>,
        show: fn(ShownKey<'_>) -> T,
    ) -> Result<FoundRecord<T>, Problem> {
        let Got { object, context, weak, .. } = self.get(caller, reading, min_ctx, None).await?;

        // Writing JSON can take long, and may run on another thread. So the closure owns all that
        // it uses.
        let object_bytes = object.len();
        let Place { collection, key, .. } = self.place.clone();
        let row = Row { collection, key, object, context: Some(context) };
        let form =
            RowForm { spec: self.info.spec, representation: reading.r#as, now: caller.now() };
        let record = move || {
            let mut shown = form.read(&row)?;
            shown.row.weak = weak;
            let context = shown.row.context.clone().expect("the row was given a context");
            let version = shown.row.versioning.version;
            let is_absent = shown.row.content.is_absent();
            let record = if is_absent { Err(Problem::not_found(weak)) } else { Ok(show(shown)) };
            Ok(FoundRecord { record, context, version })
        };
        caller.compute(object_bytes, record).await?
    }

    /// Performs a write in the way of its keyspace.
    pub(super) async fn write(
        &self,
        caller: &HttpCaller,
        writing: &WriteParameters,
        sent: SentWrite,
    ) -> Result<WriteOutcome, Problem> {
        let SentWrite { mut change, terms, mut seen, numbered, lifetime: kept } = sent;

        // With `as=document`, a put writes the fields of a document, and no write needs a context.
        if writing.r#as == Representation::Document {
            if let RequestedChange::Operation(Operation::Replace { value }) = change {
                change = RequestedChange::Document(DocumentWrite::new(DocumentForm::Whole, value));
            } else if matches!(seen, SeenContext::Missing) {
                seen = SeenContext::Nothing;
            }
        }

        // The usual case: a keyspace whose replicas merge concurrent writes.
        if !self.info.spec.kind.has_versions() {
            let (operation, _memory) = change.merging(caller, terms).await?;
            let mut operation = seen.adapt(operation, self.info.spec.conflict())?;
            if let Some(expiry) = writing.expiry(caller.now())? {
                Box::pin(self.check_expiry(caller, writing, &operation, expiry)).await?;
                operation.expire_by_default(Some(expiry));
            }
            if let Some(kept) = kept {
                let kept_bytes = kept.get().len();
                let keep = move || keep_lifetime(&kept, operation);
                let (keeping, lifetime) = caller.compute(kept_bytes, keep).await??;
                operation =
                    Box::pin(self.renew_lifetime(caller, writing, keeping, lifetime)).await?;
            }
            let quorum = writing.quorum.map(QuorumParameter::mode);
            let operate = Operate {
                place: self.place.clone(),
                operation,
                context: seen.into(),
                w: writing.w,
                quorum,
                level: writing.level,
                is_lifetime_new: false,
            };
            let written = if let Some(WriteNumber { session, number }) = numbered {
                let is_exact = writing.fallback == Some(false);
                let request =
                    DataRequest::Numbered { operate: Box::new(operate), number, is_exact };
                send(&caller.in_session(session), writing, request).await
            } else {
                send(caller, writing, DataRequest::Operate(operate)).await
            };
            return written.map(WriteOutcome::Merged);
        }

        // A consistent keyspace, whose replicas vote on each write.
        if numbered.is_some() || matches!(seen, SeenContext::This(_)) {
            return Err(Problem::request(
                "a consistent keyspace takes a version and an idempotency key, not a context or a session",
            ));
        }

        // The value keeps the expiry that the client has read, unless the request sets another one.
        let kept = kept
            .as_deref()
            .map(read_lifetime)
            .transpose()?
            .and_then(|lifetime| lifetime.expires_at);
        let kept = kept.filter(|_| writing.expires_in.is_none()).map(|at| at.0);
        let writing = WriteParameters { expires_at: writing.expires_at.or(kept), ..*writing };
        self.decide(caller, &writing, change, terms).await.map(WriteOutcome::Decided)
    }

    /// Checks that the values of a write can live until `expiry`. If the read for that fails, the
    /// write is allowed.
    async fn check_expiry(
        &self,
        caller: &HttpCaller,
        writing: &WriteParameters,
        operation: &Operation,
        expiry: WallTime,
    ) -> Result<(), Problem> {
        let conflict = self.info.spec.conflict();
        let now = caller.now();
        if !operation.can_expire() {
            return Err(Problem::request(
                "expires_in, expires_at: only values and the additions of a patch can expire",
            ));
        } else if !operation.needs_document(conflict) {
            return Ok(());
        }

        let Ok(object) = self.read_excerpt(caller, writing, operation).await else {
            return Ok(());
        };
        let object_bytes = object.len();
        let document =
            move || Object::decode_shared(&object).ok()?.document_lifetime(conflict, now);
        Ok(check_within(caller.compute(object_bytes, document).await?, expiry)?)
    }

    /// Gives the fields of a write the present lifetimes in place of those that they have `kept`
    /// from an earlier read.
    async fn renew_lifetime(
        &self,
        caller: &HttpCaller,
        writing: &WriteParameters,
        mut operation: Operation,
        kept: Lifetime,
    ) -> Result<Operation, Problem> {
        let spec = &self.info.spec;
        let is_relaxed =
            spec.is_relaxed_write(writing.w, writing.quorum.map(QuorumParameter::mode));
        let names_expiry = writing.expiry(caller.now())?.is_some();
        if !operation.changes_fields() || !operation.can_expire() || names_expiry {
            return Ok(operation);
        }
        let object = match self.read_excerpt(caller, writing, &operation).await {
            Ok(object) => object,
            // A weak or sloppy write goes on without a read quorum.
            Err(_) if is_relaxed => return Ok(operation),
            Err(problem) => return Err(problem),
        };

        let conflict = spec.conflict();
        let now = caller.now();
        let object_bytes = object.len();
        let renew = move || {
            let present = Object::decode_shared(&object).map_err(Problem::damaged)?;
            present.renew_lifetimes_in(&mut operation, &|path| kept.at(path), conflict, now);
            Ok(operation)
        };
        caller.compute(object_bytes, renew).await?
    }

    /// Reads the part of the object that `operation` touches.
    async fn read_excerpt(
        &self,
        caller: &HttpCaller,
        writing: &WriteParameters,
        operation: &Operation,
    ) -> Result<Bytes, Problem> {
        let reading = ReadParameters {
            timeout_ms: writing.timeout_ms,
            level: writing.level,
            ..ReadParameters::default()
        };
        Ok(self.get(caller, &reading, None, Footprint::of(operation)).await?.object)
    }

    async fn get(
        &self,
        caller: &HttpCaller,
        reading: &ReadParameters,
        min_ctx: Option<EncodedContext>,
        footprint: Option<Footprint>,
    ) -> Result<Got, Problem> {
        let get = Get { place: self.place.clone(), r: reading.r, min_ctx, level: reading.level };
        let get = match footprint {
            Some(footprint) => DataRequest::GetPart(Box::new(get), footprint),
            None => DataRequest::Get(get),
        };
        let response = caller.request(reading.timeout_ms, ClientRequest::Data(get)).await?;
        if let ClientResponse::Got(got) = response {
            Ok(got)
        } else {
            Err(Problem::unexpected_response())
        }
    }
}

impl From<&client::Written> for WriteDocument {
    fn from(written: &client::Written) -> Self {
        let client::Written { acks, fallbacks, weak, at_least_once, .. } = *written;
        Self { acks, fallbacks, weak, at_least_once }
    }
}

/// Sends a write to the node.
async fn send(
    caller: &HttpCaller,
    writing: &WriteParameters,
    write: DataRequest,
) -> Result<client::Written, Problem> {
    let response = caller.request(writing.timeout_ms, ClientRequest::Data(write)).await?;
    if let ClientResponse::Written(written) = response {
        Ok(written)
    } else {
        Err(Problem::unexpected_response())
    }
}

impl IntoResponse for WriteOutcome {
    fn into_response(self) -> Response {
        match self {
            Self::Merged(written) => {
                (context::headers(&written.context), Json(WriteDocument::from(&written)))
                    .into_response()
            }
            Self::Decided(done) => done.into_response(),
        }
    }
}
