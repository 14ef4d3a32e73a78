//! Opens a bucket, with the settings and corrections that real S3 servers need.
//!
//! Source: docs/runbooks/restoring.md#s3.

use futures_util::future::BoxFuture;
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey, Checksum};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpRequest, HttpResponse, HttpService, ReqwestConnector,
};
use object_store::{ClientConfigKey, ClientOptions};

use super::listing::ListingFilter;

/// Corrects the responses of a server before the library reads them.
#[derive(Debug)]
struct CorrectingClient {
    client: HttpClient,
    filter: ListingFilter,
}

pub(super) fn open_bucket(bucket: &str, filter: ListingFilter) -> object_store::Result<AmazonS3> {
    // An error only says that a provider is installed already.
    #[expect(
        deprecated,
        reason = "the other provider would bring a second library of cryptography"
    )]
    let _ = rustls::crypto::ring::default_provider().install_default();
    let mut builder = AmazonS3Builder::from_env()
        .with_bucket_name(bucket)
        .with_http_connector(filter)
        // Files are deleted one at a time. In a request for several, Garage takes a missing one for
        // an error, and other servers refuse such requests.
        .with_disable_bulk_delete(true);
    if builder.get_config_value(&AmazonS3ConfigKey::Checksum).is_none() {
        // A bucket with Object Lock takes no upload without a checksum.
        builder = builder.with_checksum_algorithm(Checksum::SHA256);
    }
    let endpoint = [AmazonS3ConfigKey::S3Endpoint, AmazonS3ConfigKey::Endpoint]
        .iter()
        .find_map(|key| builder.get_config_value(key));
    if std::env::var_os("AWS_TIMEOUT").is_none() {
        builder = builder
            .with_config(AmazonS3ConfigKey::Client(ClientConfigKey::Timeout), REQUEST_TIMEOUT);
    }
    if !endpoint.is_some_and(|url| url.starts_with("http://")) {
        return builder.build();
    }

    // Plain HTTP also works on a machine without CA certificates.
    let builder = builder.with_allow_http(true);
    let no_certificates = AmazonS3ConfigKey::Client(ClientConfigKey::NoSystemCertificates);
    builder.clone().build().or_else(|_| builder.with_config(no_certificates, "true").build())
}

/// Returns whether the text of an error says that the credentials have expired or are wrong.
pub(in crate::bulk::backup) fn refuses_credentials(error: &str) -> bool {
    CREDENTIAL_CODES.iter().any(|code| has_code(error, code))
}

/// Returns whether the text of an error says that a file is in an archive, and cannot be read.
pub(super) fn says_archived(error: &str) -> bool {
    has_code(error, "InvalidObjectState")
}

/// The library passes the error codes of S3 on only as the XML in its messages.
fn has_code(error: &str, code: &str) -> bool {
    error.contains(&format!("<Code>{code}</Code>"))
}

impl HttpConnector for ListingFilter {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(CorrectingClient {
            client: ReqwestConnector::default().connect(options)?,
            filter: *self,
        }))
    }
}

impl HttpService for CorrectingClient {
    fn call<'a, 'future>(
        &'a self,
        request: HttpRequest,
    ) -> BoxFuture<'future, Result<HttpResponse, HttpError>>
    where
        'a: 'future,
        Self: 'future,
    {
        Box::pin(async move {
            let is_listing =
                request.uri().query().is_some_and(|query| query.contains("list-type=2"));
            let response = self.client.execute(request).await?;
            if !is_listing && response.status() != BAD_REQUEST {
                return Ok(response);
            }
            let (mut head, body) = response.into_parts();
            let xml = body.bytes().await?;
            let xml = String::from_utf8_lossy(&xml);

            // Amazon gives a stalled upload the status of a bad request. The library repeats it
            // only with that of a timeout.
            if has_code(&xml, "RequestTimeout") {
                head.status = TIMED_OUT.try_into().unwrap_or(head.status);
            }
            Ok(HttpResponse::from_parts(head, self.filter.apply(&xml).into()))
        })
    }
}

const BAD_REQUEST: u16 = 400;
const TIMED_OUT: u16 = 408;
const CREDENTIAL_CODES: [&str; 5] = [
    "ExpiredToken",
    "InvalidAccessKeyId",
    "InvalidToken",
    "SignatureDoesNotMatch",
    "TokenRefreshRequired",
];
/// Time for one request. A part that does not compress takes this long at 2 Mbit/s.
const REQUEST_TIMEOUT: &str = "5 min";
