//! A client for the three calls of etcd that the benchmark needs: gRPC over HTTP/2, written by
//! hand.
//!
//! Shape: a call is a POST request. Its body is one message (flag byte, length, protobuf), and the
//! trailers of the response contain the status.
//! Source: etcd 3.4 `rpc.proto` and `kv.proto` (field numbers), gRPC over HTTP2. Fields that the
//! benchmark does not use are left out, and protobuf skips them in responses.

use bytes::{BufMut, Bytes, BytesMut};
use h2::client::SendRequest;
use http::{HeaderMap, Method, Request, Uri};
use prost::Message;
use tokio::net::TcpStream;

use crate::Outcome;

/// A connection to a member of the cluster. Clones share it.
#[derive(Clone)]
pub struct Member {
    requests: SendRequest<Bytes>,
    authority: String,
}

#[derive(Clone, PartialEq, Message)]
struct PutRequest {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    value: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
struct PutResponse {}

/// Without the field `serializable`, so the read is linearizable.
#[derive(Clone, PartialEq, Message)]
struct RangeRequest {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    end: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
struct RangeResponse {
    #[prost(message, repeated, tag = "2")]
    pairs: Vec<KeyValue>,
}

#[derive(Clone, PartialEq, Message)]
struct KeyValue {
    #[prost(int64, tag = "3")]
    mod_revision: i64,
    #[prost(bytes = "vec", tag = "5")]
    value: Vec<u8>,
}

/// Puts if the keys have their revisions, and otherwise reads.
#[derive(Clone, PartialEq, Message)]
struct TxnRequest {
    #[prost(message, repeated, tag = "1")]
    compare: Vec<Compare>,
    #[prost(message, repeated, tag = "2")]
    success: Vec<RequestOp>,
    #[prost(message, repeated, tag = "3")]
    failure: Vec<RequestOp>,
}

/// Without the field `result`, so it asks for equality.
#[derive(Clone, PartialEq, Message)]
struct Compare {
    #[prost(int32, tag = "2")]
    target: i32,
    #[prost(bytes = "vec", tag = "3")]
    key: Vec<u8>,
    #[prost(int64, optional, tag = "6")]
    mod_revision: Option<i64>,
}

#[derive(Clone, PartialEq, Message)]
struct RequestOp {
    #[prost(message, tag = "1")]
    range: Option<RangeRequest>,
    #[prost(message, tag = "2")]
    put: Option<PutRequest>,
}

#[derive(Clone, PartialEq, Message)]
struct TxnResponse {
    #[prost(message, tag = "1")]
    header: Option<ResponseHeader>,
    #[prost(bool, tag = "2")]
    succeeded: bool,
    #[prost(message, repeated, tag = "3")]
    responses: Vec<ResponseOp>,
}

#[derive(Clone, PartialEq, Message)]
struct ResponseHeader {
    #[prost(int64, tag = "3")]
    revision: i64,
}

#[derive(Clone, PartialEq, Message)]
struct ResponseOp {
    #[prost(message, tag = "1")]
    range: Option<RangeResponse>,
}

impl Member {
    /// Connects to `host:port`.
    pub async fn connect(authority: &str) -> Outcome<Self> {
        let stream = TcpStream::connect(authority).await?;
        stream.set_nodelay(true)?;
        let (requests, connection) = h2::client::handshake(stream).await?;
        tokio::task::spawn_local(async move {
            // If the connection fails, all open calls fail and report the error.
            let _ = connection.await;
        });
        Ok(Self { requests, authority: authority.to_owned() })
    }

    /// Writes a value. Returns after etcd has committed it.
    pub async fn put(&mut self, key: Vec<u8>, value: Vec<u8>) -> Outcome<()> {
        self.call::<PutResponse>("Put", &PutRequest { key, value }).await.map(drop)
    }

    /// Reads the values from `key` until before `end`, or that of `key` if `end` is empty. Returns
    /// whether there is any.
    pub async fn read(&mut self, key: Vec<u8>, end: Vec<u8>) -> Outcome<bool> {
        Ok(!self.call::<RangeResponse>("Range", &RangeRequest { key, end }).await?.pairs.is_empty())
    }

    /// Writes a value to all keys if each has its revision. Returns whether they had, and updates
    /// the revisions.
    pub async fn replace(&mut self, keys: &mut [(Vec<u8>, i64)], value: &[u8]) -> Outcome<bool> {
        let mut request = TxnRequest::default();
        for (key, revision) in keys.iter().cloned() {
            request.compare.push(Compare {
                target: TARGET_MOD_REVISION,
                key: key.clone(),
                mod_revision: Some(revision),
            });
            request.success.push(RequestOp {
                range: None,
                put: Some(PutRequest { key: key.clone(), value: value.to_vec() }),
            });
            request
                .failure
                .push(RequestOp { range: Some(RangeRequest { key, end: Vec::new() }), put: None });
        }
        let TxnResponse { header, succeeded, responses } =
            self.call::<TxnResponse>("Txn", &request).await?;
        let written = header.ok_or("a response without a header")?.revision;
        for ((_, revision), response) in keys.iter_mut().zip(responses) {
            let found = response.range.and_then(|mut range| range.pairs.pop());
            *revision = if succeeded { written } else { found.map_or(0, |pair| pair.mod_revision) };
        }
        Ok(succeeded)
    }

    /// Returns the revision of a key's last write.
    pub async fn revision(&mut self, key: Vec<u8>) -> Outcome<i64> {
        let found =
            self.call::<RangeResponse>("Range", &RangeRequest { key, end: Vec::new() }).await?;
        Ok(found.pairs.first().map_or(0, |pair| pair.mod_revision))
    }

    async fn call<A: Message + Default>(&mut self, name: &str, sent: &impl Message) -> Outcome<A> {
        let uri = Uri::builder()
            .scheme("http")
            .authority(self.authority.as_str())
            .path_and_query(format!("/etcdserverpb.KV/{name}"))
            .build()?;
        let request = Request::builder()
            .method(Method::POST)
            .uri(uri)
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .body(())?;
        let mut requests = self.requests.clone().ready().await?;
        let (response, mut body) = requests.send_request(request, false)?;
        body.send_data(framed(sent)?, true)?;
        let (head, mut body) = response.await?.into_parts();
        let mut message = BytesMut::new();
        while let Some(chunk) = body.data().await {
            let chunk = chunk?;
            body.flow_control().release_capacity(chunk.len())?;
            message.extend_from_slice(&chunk);
        }
        // If a call fails at once, there are no trailers, and the status is in the headers.
        let trailers = body.trailers().await?;
        check(trailers.as_ref().unwrap_or(&head.headers))?;
        Ok(A::decode(message.get(PREFIX_BYTES..).ok_or("a response without a message")?)?)
    }
}

fn framed(message: &impl Message) -> Outcome<Bytes> {
    let mut framed = BytesMut::with_capacity(PREFIX_BYTES + message.encoded_len());
    framed.put_u8(0); // not compressed
    framed.put_u32(u32::try_from(message.encoded_len())?);
    message.encode(&mut framed)?;
    Ok(framed.freeze())
}

fn check(trailers: &HeaderMap) -> Outcome<()> {
    match trailers.get("grpc-status") {
        Some(status) if status == "0" => Ok(()),
        Some(status) => {
            Err(format!("gRPC status {status:?}: {:?}", trailers.get("grpc-message")).into())
        }
        None => Err("a response without a gRPC status".into()),
    }
}

const PREFIX_BYTES: usize = 5;
const TARGET_MOD_REVISION: i32 = 2;
