//! Documents: `serde` types that merge by field, with patches, queries and an index.
//!
//! `SHOAL_URL='shoal://127.0.0.1:7400/?ca=sha256:...' cargo run --example document`

use serde::{Deserialize, Serialize};
use shoal_client::{Client, IndexSpec, Patch, StreamExt};

#[derive(Debug, Default, Serialize, Deserialize)]
struct Todo {
    title: String,
    due: u32,
    done: bool,
    votes: i64,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let client = Client::connect(&std::env::var("SHOAL_URL").map_err(|_| "set SHOAL_URL")?).await?;
    let docs = client.keyspace("docs").await?;
    let todos = docs.collection("todos")?;
    for (key, title, due) in [("1", "Milk", 12), ("2", "Taxes", 30), ("3", "Bread", 5)] {
        todos.document(key)?.put(&Todo { title: title.into(), due, ..Todo::default() }).await?;
    }

    // Readers see both changes or neither. Concurrent votes all count.
    let milk = todos.document("1")?;
    milk.patch(Patch::new().put("done", true).add("votes", 1)).await?;
    println!("{:?}", milk.get::<Todo>().await?);

    // An index changes the cost of a query, never its rows.
    docs.create_index(
        "due",
        IndexSpec { collection: "todos".into(), paths: vec!["due".parse()?], across: false },
    )
    .await?;
    let mut open = todos.find().eq("done", false).order("due").limit(20).rows();
    while let Some(row) = open.next().await {
        println!("open: {}", row?.document::<Todo>()?.title);
    }
    println!("due soon: {}", todos.find().lt("due", 20).count().await?.rows);
    Ok(())
}
