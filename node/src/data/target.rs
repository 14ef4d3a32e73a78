//! The target of a command: a key, or a place inside the map at a key; and the output of its
//! content.

use serde_json::json;
use shoal_client::{Client, Key, Snapshot, nested};
use shoal_protocol::address::Address;
use shoal_protocol::client::Written;
use shoal_protocol::object::{ContentType, Operation, TypeTag, Value, View};
use shoal_server::json::record;
use shoal_server::json::reports::Versioning;

use crate::connection::{Connect, address};
use crate::terminal::failure::{Failure, to_write};
use crate::terminal::output::{Output, note, plural};
use crate::terminal::value::{plain_document, plain_view};

/// A key, or a place inside the map at the key.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Target {
    /// KEYSPACE/COLLECTION/KEY or KEYSPACE/KEY
    #[arg(value_parser = address)]
    pub(crate) address: Address,
    /// A field of the map at the key; repeat it for a field of a nested map.
    #[arg(long = "field", value_name = "FIELD")]
    pub(crate) path: Vec<String>,
}

/// The acknowledgements that a write needs.
#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct AckArgs {
    /// Acks to wait for [default: the keyspace's].
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..))]
    w: Option<u8>,
    /// Count acks of fallbacks for unreachable replicas [default: the keyspace's setting].
    #[arg(long)]
    sloppy: bool,
}

impl AckArgs {
    pub(crate) const fn is_given(self) -> bool {
        self.w.is_some() || self.sloppy
    }

    /// Applies these options to the key.
    pub(crate) fn of(self, key: Key) -> Key {
        let key = self.w.map_or(key.clone(), |w| key.w(w));
        if self.sloppy { key.sloppy() } else { key }
    }
}

/// The target of a write.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct WriteArgs {
    #[command(flatten)]
    pub(crate) target: Target,
    #[command(flatten)]
    pub(crate) acks: AckArgs,
}

impl WriteArgs {
    /// Applies `operations` in order and prints the acknowledgement of the last one.
    pub(crate) async fn operate(
        &self,
        operations: Vec<Operation>,
        connect: &Connect,
        out: &mut Output,
    ) -> Result<(), Failure> {
        self.operate_on(|key| key, operations, connect, out).await
    }

    /// Does the same with a handle to which `adapt` has added options.
    pub(crate) async fn operate_on(
        &self,
        adapt: impl FnOnce(Key) -> Key,
        operations: Vec<Operation>,
        connect: &Connect,
        out: &mut Output,
    ) -> Result<(), Failure> {
        let apply = async |client: Client| {
            let key = adapt(self.acks.of(self.target.key(&client).await?));
            let mut last = None;
            for operation in operations {
                last = Some(key.operate(self.target.wrap(operation)).await?);
            }
            Ok(last)
        };
        let written = connect.in_session(apply).await.map_err(to_write)?;
        written.map_or(Ok(()), |written| print_written(&self.target.address, &written, out))
    }
}

impl Target {
    /// Returns the place of a field of the map at this place.
    pub(crate) fn field(mut self, field: String) -> Self {
        self.path.push(field);
        self
    }

    /// Turns an operation on this place into one on the key.
    pub(crate) fn wrap(&self, operation: Operation) -> Operation {
        nested::wrap(&self.path, operation)
    }

    /// Returns the content at this place; it has several elements if concurrent writes used several
    /// types.
    pub(crate) fn views(&self, snapshot: &Snapshot) -> Result<Vec<View>, Failure> {
        Ok(nested::views_at(snapshot.view().clone(), &self.path)?)
    }

    /// Reads the key.
    pub(crate) async fn read(&self, connect: &Connect) -> Result<Snapshot, Failure> {
        Ok(self.key(&connect.open().await?).await?.read().await?)
    }

    /// Reads this place and fails if its content is not of type `wanted`.
    pub(crate) async fn read_as(
        &self,
        connect: &Connect,
        wanted: TypeTag,
    ) -> Result<Option<View>, Failure> {
        let snapshot = self.read(connect).await?;
        Ok(nested::typed_at(snapshot.view().clone(), &self.path, wanted)?)
    }

    async fn key(&self, client: &Client) -> Result<Key, Failure> {
        Ok(client.key(&self.address).await?)
    }

    /// Returns the record for the content of one type, with the address and the path of this place.
    fn record(&self, content: &View, snapshot: &Snapshot) -> String {
        let mut text = format!(r#"{{"address":{},"#, json!(self.address.to_string()));
        record::write_names(&self.address.collection, &self.address.key, &mut text);
        if !self.path.is_empty() {
            text.extend([r#","field":"#, &json!(self.path).to_string()]);
        }
        text.push(',');
        record::write_typed(content, &mut text);
        text.extend([r#","context":""#, &snapshot.context().to_string(), "\""]);
        Versioning::new(snapshot.version(), snapshot.lease()).write_members(&mut text);
        text + "}"
    }

    /// Prints the content of this place: plain, or as JSON with all details.
    pub(crate) fn print(&self, snapshot: &Snapshot, out: &mut Output) -> Result<(), Failure> {
        let views = self.views(snapshot)?;
        if views.is_empty() {
            return Err(Failure::not_found(&self.address));
        }
        if out.is_json() {
            for content in record::by_type(&views) {
                out.json(&self.record(content, snapshot))?;
            }
            return Ok(());
        }
        if views.len() > 1 {
            note(format_args!(
                "note: the key holds values of {} types; `shoal del` removes them all",
                views.len()
            ));
        }
        views.iter().try_for_each(|view| {
            if let View::Map(_) = view {
                out.json(&plain_document(&self.address.to_string(), view))
            } else {
                print_view(view, out)
            }
        })
    }
}

/// Reads the lifetimes that a write keeps. Without a quorum, a weak or sloppy write takes those of
/// one replica.
pub(crate) async fn read_lifetimes(key: &Key) -> Result<Snapshot, Failure> {
    match key.read_before_write().await? {
        Some(snapshot) => Ok(snapshot),
        None => Ok(key.r(1).read().await?),
    }
}

/// Prints plain content: one line, or one per sibling.
pub(crate) fn print_view(view: &View, out: &mut Output) -> Result<(), Failure> {
    if let View::Register { values } = view {
        if let [value] = &values[..] {
            return print_value(value, out);
        }
        note(format_args!("note: {} siblings; `shoal put` replaces them all", values.len()));
    }
    plain_view(view).split('\n').try_for_each(|line| out.json(line))
}

/// Prints the result of a write as JSON; without `--json`, success prints nothing.
pub(crate) fn print_written(
    address: &Address,
    written: &Written,
    out: &mut Output,
) -> Result<(), Failure> {
    if written.weak {
        note(
            "note: the write is weak; reads or queries can miss it, and it is lost if the nodes that have it fail",
        );
    }
    if written.at_least_once {
        note(
            "note: at_least_once: the write had no session, or too many sessions have written this key; a \
             retry may have been applied twice",
        );
    }
    if written.fallbacks > 0 {
        let acks = plural(written.acks, "ack");
        let fallbacks = written.fallbacks;
        note(format_args!(
            "note: {fallbacks} of {acks} came from fallback nodes; reads may miss the write until those deliver it to the replicas"
        ));
    }
    if !out.is_json() {
        return Ok(());
    }
    out.document(&serde_json::json!({
        "address": address.to_string(),
        "acks": written.acks,
        "fallbacks": written.fallbacks,
        "weak": written.weak,
        "at_least_once": written.at_least_once,
        "context": written.context.to_string(),
    }))
}

/// Prints one value: JSON and text as a line, other types as raw bytes.
fn print_value(value: &Value, out: &mut Output) -> Result<(), Failure> {
    let is_line =
        value.content_type == ContentType::Json || value.content_type.name().starts_with("text/");
    if !is_line && out.is_terminal() {
        let bytes = value.bytes.len();
        let kind = &value.content_type;
        return Err(Failure::usage(format!(
            "refusing to print {} of {kind} on a terminal",
            plural(bytes, "byte")
        ))
        .hint("redirect standard output, or use --json"));
    }
    if out.is_terminal() {
        let text = String::from_utf8_lossy(&value.bytes);
        return if value.content_type == ContentType::Json {
            out.json(&text)
        } else {
            out.line(text)
        };
    }
    out.bytes(&value.bytes)?;
    if is_line { out.bytes(b"\n") } else { Ok(()) }
}
