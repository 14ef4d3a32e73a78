//! Serves the shop at `127.0.0.1:3000`, or at the address in `SHOP_LISTEN`.

use shoal_client::Client;
use tokio::net::TcpListener;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let url = std::env::var("SHOAL_URL").map_err(|_| "set SHOAL_URL; `shoal dev` prints it")?;
    let client = Client::connect(&url).await?;
    let routes = shop::routes(client.clone()).await?;

    let address = std::env::var("SHOP_LISTEN").unwrap_or_else(|_| "127.0.0.1:3000".into());
    let listener = TcpListener::bind(&address).await?;
    println!("serving at http://{address}");
    let interrupted = async { _ = tokio::signal::ctrl_c().await };
    axum::serve(listener, routes).with_graceful_shutdown(interrupted).await?;

    client.close().await;
    Ok(())
}
