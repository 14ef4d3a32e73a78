//! The shop's routes, on a cluster inside the test process.

use std::time::Duration;

use axum::Router;
use axum::body::{Body, Bytes, to_bytes};
use axum::http::{Request, StatusCode};
use futures_util::future::join_all;
use serde_json::{Value, json};
use shoal_client::Client;
use shoal_server::testing::Cluster;
use tower::ServiceExt;
use uuid::Uuid;

#[derive(Clone)]
struct Caller(Router);

impl Caller {
    /// Starts a service that uses the whole cluster.
    async fn of(cluster: &Cluster) -> Self {
        Self::at(Client::builder(), &cluster.url()).await
    }

    /// Starts a service that reaches only one node.
    async fn of_node(cluster: &Cluster, index: usize) -> Self {
        let url = format!("shoal://{}/?ca={}", cluster.address(index), cluster.ca_pin());
        Self::at(Client::builder().unrouted(), &url).await
    }

    async fn at(builder: shoal_client::Builder, url: &str) -> Self {
        // A busy machine must not fail a test.
        let client = builder.deadline(Duration::from_secs(20)).connect(url).await.unwrap();
        Self(shop::routes(client).await.unwrap())
    }

    async fn send(&self, request: Request<Body>) -> (StatusCode, Bytes) {
        let response = self.0.clone().oneshot(request).await.unwrap();
        (response.status(), to_bytes(response.into_body(), usize::MAX).await.unwrap())
    }

    async fn call(&self, method: &str, path: &str, body: &Value) -> (StatusCode, Value) {
        let request = Request::builder().method(method).uri(path);
        let request = request.header("content-type", "application/json");
        let (status, body) = self.send(request.body(body.to_string().into()).unwrap()).await;
        (status, serde_json::from_slice(&body).unwrap_or_default())
    }

    /// Repeats a request until it has a definite response, as a caller should.
    async fn repeat(&self, method: &str, path: &str, body: &Value) -> (StatusCode, Value) {
        loop {
            let (status, response) = self.call(method, path, body).await;
            if !matches!(status, StatusCode::SERVICE_UNAVAILABLE | StatusCode::GATEWAY_TIMEOUT) {
                return (status, response);
            }
        }
    }

    async fn ok(&self, method: &str, path: &str, body: Value) -> Value {
        let (status, response) = self.call(method, path, &body).await;
        assert_eq!(status, StatusCode::OK, "{method} {path}");
        response
    }

    /// Waits until a cart shows these items. Its additions are weak writes, which a read can miss.
    async fn until_cart_has(&self, cart: &str, items: Value) {
        while self.repeat("GET", cart, &Value::Null).await.1["items"] != items {}
    }
}

fn product(cents: u32, stock: u32) -> Value {
    json!({ "name": "A product", "cents": cents, "stock": stock })
}

#[tokio::test]
async fn a_cart_keeps_the_additions_from_both_sides_of_a_partition() {
    let mut cluster = Cluster::start(3).await.unwrap();
    let phone = Caller::of_node(&cluster, 0).await;
    let laptop = Caller::of_node(&cluster, 2).await;
    let cart = format!("/customers/{}/cart", Uuid::from_u128(1));

    cluster.split(&[2]).await;
    phone.ok("POST", &cart, json!({ "sku": "lamp", "quantity": 1 })).await;
    laptop.ok("POST", &cart, json!({ "sku": "lamp", "quantity": 2 })).await;
    laptop.ok("POST", &cart, json!({ "sku": "no.5", "quantity": 1 })).await;
    cluster.heal_all().await;
    cluster.settled().await.unwrap();
    laptop.until_cart_has(&cart, json!({ "lamp": 3, "no.5": 1 })).await;

    for sku in ["lamp", "no.5"] {
        laptop.ok("DELETE", &format!("{cart}/{sku}"), Value::Null).await;
    }
    assert_eq!(phone.ok("GET", &cart, Value::Null).await, json!({ "items": {} }));
}

#[tokio::test]
async fn products_are_listed_by_price_in_pages_and_have_a_photo() {
    let cluster = Cluster::start(1).await.unwrap();
    let shop = Caller::of(&cluster).await;
    for (sku, cents, stock) in [("a", 10_000, 1), ("b", 900, 1), ("c", 50, 0), ("d", 2_000, 1)] {
        shop.ok("PUT", &format!("/products/{sku}"), product(cents, stock)).await;
    }
    let damaged = json!({ "name": 7, "cents": 3_000, "stock": 1 });
    let products = cluster.client().await.unwrap().documents("core/products").await.unwrap();
    products.put("e", &damaged).await.unwrap();

    let first = shop.ok("GET", "/products?limit=2", Value::Null).await;
    assert_eq!([&first["products"][0]["sku"], &first["products"][1]["sku"]], ["b", "d"]);
    let next = format!("/products?limit=3&cursor={}", first["cursor"].as_str().unwrap());
    let second = shop.ok("GET", &next, Value::Null).await;
    assert_eq!(second["products"][0]["sku"], "a");
    assert_eq!([&second["unreadable"], &second["cursor"]], [&json!({ "e": "name" }), &Value::Null]);

    let photo: Vec<u8> = (0..600_000_u32).map(|at| (at % 251) as u8).collect();
    let upload = Request::put("/products/a/photo").body(photo.clone().into()).unwrap();
    assert_eq!(shop.send(upload).await.0, StatusCode::OK);
    let whole = Request::get("/products/a/photo").body(Body::empty()).unwrap();
    assert!(shop.send(whole).await == (StatusCode::OK, photo.clone().into()));
    let part = Request::get("/products/a/photo").header("range", "bytes=262000-262999");
    let wanted = Bytes::copy_from_slice(&photo[262_000..263_000]);
    assert!(
        shop.send(part.body(Body::empty()).unwrap()).await == (StatusCode::PARTIAL_CONTENT, wanted)
    );
}

#[tokio::test]
async fn under_faults_no_item_is_sold_twice_and_no_address_is_given_twice() {
    const STOCK: usize = 5;
    let mut cluster = Cluster::start(3).await.unwrap();
    let shop = Caller::of(&cluster).await;
    shop.ok("PUT", "/products/lamp", product(1_999, STOCK as u32)).await;
    shop.ok("PUT", "/products/vase", product(500, 100)).await;

    let customers: Vec<_> = (0..9).map(|n| format!("/customers/{}", Uuid::from_u128(n))).collect();
    for customer in &customers {
        let cart = format!("{customer}/cart");
        for sku in ["lamp", "vase"] {
            shop.ok("POST", &cart, json!({ "sku": sku, "quantity": 1 })).await;
        }
        shop.until_cart_has(&cart, json!({ "lamp": 1, "vase": 1 })).await;
    }

    // In each round, three customers act while one node dies, returns, and is cut off.
    let ada = json!({ "name": "Ada", "email": "ada@example.com" });
    let mut statuses = Vec::new();
    for (victim, some) in customers.chunks(3).enumerate() {
        let visits = join_all(some.iter().map(async |customer| {
            let order = format!("{customer}/orders/{}", &customer["/customers/".len()..]);
            let signed_up = shop.repeat("PUT", customer, &ada).await.0;
            let ordered = shop.repeat("PUT", &order, &Value::Null).await.0;
            assert_eq!(shop.repeat("PUT", &order, &Value::Null).await.0, ordered);
            (signed_up, ordered)
        }));
        let faults = async {
            cluster.restart(victim).await.unwrap();
            cluster.split(&[victim]).await;
        };
        statuses.extend(tokio::join!(visits, faults).0);
        cluster.heal_all().await;
        cluster.settled().await.unwrap();
    }

    let (signed_up, ordered): (Vec<_>, Vec<_>) = statuses.into_iter().unzip();
    for (statuses, successes_count) in [(signed_up, 1), (ordered, STOCK)] {
        let count = |wanted| statuses.iter().filter(|status| **status == wanted).count();
        let counts = [count(StatusCode::OK), count(StatusCode::CONFLICT)];
        assert_eq!(counts, [successes_count, customers.len() - successes_count], "{statuses:?}");
    }
    let left = shop.repeat("GET", "/products", &Value::Null).await.1["products"].take();
    assert_eq!(left.as_array().unwrap().len(), 1, "no lamp is left");
    assert_eq!(left[0]["stock"], 100 - STOCK);
}
