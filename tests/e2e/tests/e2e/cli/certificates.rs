//! Certificates from an operator's own authority: nodes and clients trust them, and they can be
//! replaced while the cluster runs.

use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, ExtendedKeyUsagePurpose, IsCa, KeyPair,
};
use sha2::{Digest, Sha256};
use shoal_client::{Client, Error};

use super::program::{Place, signal};
use super::servers::Servers;

struct Authority(CertifiedIssuer<'static, KeyPair>);

impl Authority {
    fn new() -> Self {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        Self(CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap())
    }

    fn pin(&self) -> String {
        Sha256::digest(self.0.der())
            .iter()
            .fold("sha256:".into(), |pin, byte| format!("{pin}{byte:02x}"))
    }

    /// Issues one certificate for all nodes, and writes the list of trusted authorities.
    fn issue(&self, files: &Place, trusted: &[&Self]) {
        let names = ["node.shoal.internal", "*.node.shoal.internal"].map(str::to_owned);
        let mut params = CertificateParams::new(names).unwrap();
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let key = KeyPair::generate().unwrap();
        files.write("cert.pem", &params.signed_by(&key, &self.0).unwrap().pem());
        files.write("key.pem", &key.serialize_pem());
        files.write(
            "ca.pem",
            &trusted.iter().map(|authority| authority.0.pem()).collect::<String>(),
        );
    }
}

#[tokio::test]
async fn sighup_replaces_certificates_without_closing_connections() {
    let files = Place::new();
    let old = Authority::new();
    let new = Authority::new();
    old.issue(&files, &[&old]);
    let cert = files.path("cert.pem").display().to_string();
    let key = files.path("key.pem").display().to_string();
    let ca = files.path("ca.pem").display().to_string();
    let mut servers = Servers::start_with(
        3,
        &[("SHOAL_CERT_FILE", &cert), ("SHOAL_KEY_FILE", &key), ("SHOAL_CA_FILE", &ca)],
    );
    while servers.run(0, &["keyspace", "create", "app", "--conflict", "lww"]).code != Some(0) {}
    let token = servers.run(0, &["token", "create", "ci", "--grant", "write:app"]).ok();
    let url =
        |authority: &Authority| format!("shoal://{}/?ca={}", servers.address(0), authority.pin());
    assert_eq!(servers.url(0), url(&old), "clients pin the authority");
    let client =
        |deadline| Client::builder().access_token(token.trim()).unrouted().deadline(deadline);
    let connect = async |url: String| client(Duration::from_mins(1)).connect(&url).await;
    let before = connect(url(&old)).await.unwrap();
    let count =
        before.keyspace("app").await.unwrap().collection("c").unwrap().counter("n").unwrap();
    count.add(1).await.unwrap();

    // Invalid files change nothing.
    files.write("cert.pem", "no certificate");
    signal("-HUP", servers.pid(0));
    new.issue(&files, &[&new, &old]);
    for index in 0..3 {
        signal("-HUP", servers.pid(index));
    }
    let after = loop {
        match connect(url(&new)).await {
            Ok(client) => break client,
            Err(error) => assert!(matches!(error, Error::Untrusted { .. }), "{error}"),
        }
    };
    // New connections that pin the old authority fail, so this request still uses the old
    // connection.
    // A client tries until its deadline, and on a busy machine a short one can pass before the
    // handshake.
    loop {
        let refusal = client(Duration::from_secs(1))
            .connect(&url(&old))
            .await
            .expect_err("the old pin is refused");
        if matches!(refusal, Error::Untrusted { .. }) {
            break;
        }
    }
    count.add(1).await.unwrap();

    // The nodes must accept each other's new certificates: the restarted node is needed for a
    // majority.
    servers.kill(1);
    servers.start_again(1);
    servers.kill(2);
    let same = after.keyspace("app").await.unwrap().collection("c").unwrap().counter("n").unwrap();
    while same.add(1).await.is_err() {}
    assert!(same.read().await.unwrap() >= 3);
}

#[test]
fn config_check_refuses_a_certificate_that_other_nodes_would_refuse() {
    let files = Place::new();
    let own = Authority::new();
    let other = Authority::new();
    own.issue(&files, &[&other]);
    let least = ["config", "check", "--data-dir", "d", "--name", "a"];
    let of = |names: &[&str]| {
        let flags = names
            .iter()
            .map(|name| format!("--{name}-file={}", files.path(&format!("{name}.pem")).display()));
        let flags: Vec<String> = flags.collect();
        files.run(&[&least[..], &flags.iter().map(String::as_str).collect::<Vec<_>>()].concat())
    };
    let refused = of(&["cert", "key", "ca"]);
    refused.fails("config", 2);
    assert!(refused.err.contains("cert.pem: invalid peer certificate"), "{refused:?}");
    of(&["cert", "key"]).fails("config", 2);
    own.issue(&files, &[&own]);
    assert_eq!(of(&["cert", "key", "ca"]).ok(), "ok\n");
}
