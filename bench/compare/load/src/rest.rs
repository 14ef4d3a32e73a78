//! Clients for three JSON APIs over HTTP/1.1: Shoal's, etcd's gateway, and Garage's K2V.
//!
//! Shape: each client has one connection, without TLS. A value is a JSON string. All keys are in
//! one collection or partition, so that they can be scanned in order.

use std::rc::Rc;

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use http::{Method, Request, StatusCode};
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tokio::sync::Mutex;

use crate::{Outcome, garage};

#[derive(Clone)]
pub enum Api {
    Shoal { token: String },
    Etcd,
    Garage(garage::Access),
}

#[derive(Clone)]
pub struct Server {
    requests: Rc<Mutex<SendRequest<Full<Bytes>>>>,
    authority: String,
    api: Api,
}

impl Server {
    /// Connects to `host:port`.
    pub async fn connect(authority: &str, api: Api) -> Outcome<Self> {
        let stream = TcpStream::connect(authority).await?;
        stream.set_nodelay(true)?;
        let (requests, connection) = http1::handshake(TokioIo::new(stream)).await?;
        // If the connection fails, its request reports the error.
        tokio::task::spawn_local(connection);
        Ok(Self { requests: Rc::new(Mutex::new(requests)), authority: authority.to_owned(), api })
    }

    /// Writes a JSON string that is as long as `value`.
    pub async fn put(&self, key: &str, value: &[u8]) -> Outcome<()> {
        let value = format!("\"{}\"", &base64(value)[..value.len().saturating_sub(2)]);
        let (method, path, body) = match self.api {
            Api::Shoal { .. } => (Method::PUT, format!("{SHOAL_COLLECTION}{key}"), value),
            Api::Etcd => (
                Method::POST,
                "/v3/kv/put".into(),
                format!(r#"{{"key":"{}","value":"{}"}}"#, base64(key), base64(value)),
            ),
            Api::Garage(_) => (Method::PUT, format!("/bench/all?sort_key={key}"), value),
        };
        self.send(method, &path, body).await?.map(drop).ok_or_else(|| "not found".into())
    }

    /// Reads a value. Returns whether there is one.
    pub async fn get(&self, key: &str) -> Outcome<bool> {
        let path = match self.api {
            Api::Shoal { .. } => format!("{SHOAL_COLLECTION}{key}"),
            Api::Garage(_) => format!("/bench/all?sort_key={key}"),
            Api::Etcd => {
                let response = self
                    .send(Method::POST, "/v3/kv/range", format!(r#"{{"key":"{}"}}"#, base64(key)))
                    .await?;
                return Ok(response.is_some_and(|body| body.contains("\"kvs\"")));
            }
        };
        Ok(self.send(Method::GET, &path, String::new()).await?.is_some())
    }

    /// Reads `limit` values from `from` on; `to` is the key after them. Returns whether there is
    /// any.
    pub async fn scan(&self, from: &str, to: &str, limit: u32) -> Outcome<bool> {
        let (method, path, body) = match self.api {
            Api::Shoal { .. } => (
                Method::GET,
                format!("{SHOAL_COLLECTION}?from={from}&limit={limit}"),
                String::new(),
            ),
            Api::Etcd => (
                Method::POST,
                "/v3/kv/range".into(),
                format!(r#"{{"key":"{}","range_end":"{}"}}"#, base64(from), base64(to)),
            ),
            Api::Garage(_) => (
                Method::POST,
                "/bench?search=".into(),
                format!(r#"[{{"partitionKey":"all","start":"{from}","limit":{limit}}}]"#),
            ),
        };
        let field = if matches!(self.api, Api::Garage(_)) { "\"sk\"" } else { "\"key\"" };
        Ok(self.send(method, &path, body).await?.is_some_and(|body| body.contains(field)))
    }

    /// Returns the body of the response; `None` for the status 404.
    async fn send(&self, method: Method, path: &str, body: String) -> Outcome<Option<String>> {
        let mut request =
            Request::builder().method(&method).uri(path).header("host", &self.authority);
        request =
            request.header("accept", "application/json").header("content-type", "application/json");
        request = match &self.api {
            Api::Shoal { token } => request.header("authorization", format!("Bearer {token}")),
            Api::Etcd => request,
            Api::Garage(access) => access.sign(request, &method, path, &self.authority),
        };

        let mut requests = self.requests.lock().await;
        requests.ready().await?;
        let (head, body) = requests.send_request(request.body(body.into())?).await?.into_parts();
        let body = String::from_utf8(body.collect().await?.to_bytes().into())?;
        match head.status {
            status if status.is_success() => Ok(Some(body)),
            StatusCode::NOT_FOUND => Ok(None),
            status => Err(format!("{status}: {body}").into()),
        }
    }
}

fn base64(bytes: impl AsRef<[u8]>) -> String {
    BASE64_STANDARD.encode(bytes)
}

const SHOAL_COLLECTION: &str = "/v1/data/cache/all/";
