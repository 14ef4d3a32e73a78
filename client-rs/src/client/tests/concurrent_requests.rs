//! Requests that a program makes at the same time leave together, however it polls them.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures_util::stream;
use tokio::io::AsyncWrite;

use super::*;
use crate::transport::{Dial, Dialing, Stream};

/// Counts the flushes of a writer, or of all writers that a dialer opens. Each flush is at least
/// one packet.
struct Counting<T>(T, Arc<AtomicUsize>);

impl Dial for Counting<Arc<dyn Dial>> {
    fn dial<'a>(&'a self, address: &'a str) -> Dialing<'a> {
        Box::pin(async move {
            let Stream { reader, writer, path } = self.0.dial(address).await?;
            Ok(Stream { reader, writer: Box::new(Counting(writer, Arc::clone(&self.1))), path })
        })
    }
}

impl<W: AsyncWrite + Unpin> AsyncWrite for Counting<W> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.1.fetch_add(1, Ordering::Relaxed);
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}

#[tokio::test(start_paused = true)]
async fn concurrent_requests_share_their_flushes() {
    let cluster = FakeCluster::start(1);
    let flushes = Arc::new(AtomicUsize::new(0));
    let dial = Arc::new(Counting(cluster.dial(), Arc::clone(&flushes)));
    let counter =
        counter(&Client::builder().connect_over(dial, cluster.addresses()).await.unwrap()).await;
    let read = |_| {
        let counter = counter.clone();
        async move { counter.read().await.unwrap() }
    };
    let check = |way: &str| {
        let count = flushes.swap(0, Ordering::Relaxed);
        assert!(
            count <= REQUESTS_COUNT / 8,
            "{count} flushes for {REQUESTS_COUNT} requests with {way}"
        );
    };

    join_all((0..REQUESTS_COUNT).map(read)).await;
    check("`join_all`");
    stream::iter(0..REQUESTS_COUNT).map(read).buffer_unordered(64).count().await;
    check("`buffer_unordered`");
    join_all((0..REQUESTS_COUNT).map(read).map(tokio::spawn)).await;
    check("a task for each");
}

const REQUESTS_COUNT: usize = 640;
