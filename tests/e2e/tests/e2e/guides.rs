//! The Rust examples of the README and the guides, which `build.rs` collects. Each page runs on a
//! new node, in a spawned task as a handler of a web framework does.

#![allow(unused_variables, dead_code, reason = "an example names the results that it shows")]

type AnyError = Box<dyn std::error::Error + Send + Sync>;

macro_rules! page {
    ($name:ident, |$client:ident, $url:ident| { $($body:tt)* }) => {
        #[tokio::test]
        async fn $name() {
            let cluster = shoal_server::testing::Cluster::start(1).await.unwrap();
            let $url = cluster.url();
            let $client = cluster.client().await.unwrap();
            let example = tokio::spawn(async move {
                $($body)*
                Ok::<(), AnyError>(())
            });
            example.await.unwrap().unwrap();
        }
    };
}

include!(concat!(env!("OUT_DIR"), "/guides.rs"));
