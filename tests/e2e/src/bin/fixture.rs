//! Writes or reads a collection with a key of every type, with the native client. Clients in other
//! languages must read the same values.
//!
//! Usage: `SHOAL_URL=... fixture write COLLECTION`, or `fixture read COLLECTION`, which prints a
//! line of JSON. The test is client-wasm/npm/test/languages.test.mjs.

use std::process::ExitCode;

use serde_json::{Value, json};
use shoal_client::{Client, Collection, Error};
use shoal_protocol::object::Element;

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    match run().await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

async fn run() -> Result<(), Error> {
    let wrong = |reason: &str| Error::Config { reason: reason.into() };
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [what, name] = &arguments[..] else { return Err(wrong("fixture write|read COLLECTION")) };
    let url = std::env::var("SHOAL_URL").map_err(|_| wrong("set SHOAL_URL"))?;
    let collection =
        Client::connect(&url).await?.keyspace("app").await?.collection(name.clone())?;
    match what.as_str() {
        "write" => write(&collection).await,
        _ => {
            println!("{}", read(&collection).await?);
            Ok(())
        }
    }
}

async fn write(all: &Collection) -> Result<(), Error> {
    all.register("note")?.update(|_: Vec<Value>| json!({ "é": [1, null, "x"] })).await?;
    all.counter("count")?.add(7).await?;
    all.counter("count")?.add(-2).await?;
    all.set("tags")?.add("a").await?;
    all.set("tags")?.add(7).await?;
    all.flag("on")?.enable().await?;
    let milk = all.map("milk")?;
    milk.counter("wanted").add(2).await?;
    milk.register("brand").update(|_: Vec<String>| "A".into()).await?;
    milk.flag("organic").enable().await?;
    Ok(())
}

async fn read(all: &Collection) -> Result<Value, Error> {
    let tags = all.set("tags")?.read().await?.into_iter().map(|element| match element {
        Element::Text(text) => text,
        Element::Int(int) => int.to_string(),
        Element::Bytes(bytes) => format!("{bytes:?}"),
    });
    let mut tags: Vec<String> = tags.collect();
    tags.sort();
    let milk = all.map("milk")?;
    Ok(json!({
        "note": all.register("note")?.read().await?.value::<Value>()?,
        "count": all.counter("count")?.read().await?,
        "tags": tags,
        "on": all.flag("on")?.read().await?,
        "milk": {
            "wanted": milk.counter("wanted").read().await?,
            "brand": milk.register("brand").read().await?.value::<Value>()?,
            "organic": milk.flag("organic").read().await?,
        },
    }))
}
