//! A TCP proxy that counts pipelined answers, and can lose one.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

#[derive(Default)]
pub struct Tap {
    /// The answers that have confirmed pipelining, without the first of each connection.
    pub pipelined: AtomicUsize,
    /// The connection of the next such answer closes, or becomes silent.
    pub breaks: AtomicBool,
    pub stalls: AtomicBool,
}

impl Tap {
    /// Returns the address at which it passes connections on to `server`.
    pub async fn before(self: &Arc<Self>, server: String) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let tap = Arc::clone(self);
        tokio::spawn(async move {
            while let Ok((near, _)) = listener.accept().await {
                tokio::spawn(Arc::clone(&tap).relay(near, server.clone()));
            }
        });
        address
    }

    async fn relay(self: Arc<Self>, mut near: TcpStream, server: String) -> std::io::Result<()> {
        let mut far = TcpStream::connect(server).await?;
        near.set_nodelay(true).and(far.set_nodelay(true))?;
        let (mut requests, mut to_client) = near.split();
        let (mut answers, mut to_server) = far.split();

        let answering = async {
            let mut chunk = Vec::with_capacity(64 << 10);
            let mut is_first = true;
            while answers.read_buf(&mut chunk).await? > 0 {
                let count = String::from_utf8_lossy(&chunk).matches("slotkeeper-pipelining").count();
                if !std::mem::take(&mut is_first) && count > 0 {
                    self.pipelined.fetch_add(count, Ordering::SeqCst);
                    if self.breaks.swap(false, Ordering::SeqCst) {
                        break;
                    }
                    if self.stalls.swap(false, Ordering::SeqCst) {
                        std::future::pending::<()>().await;
                    }
                }
                to_client.write_all(&chunk).await?;
                chunk.clear();
            }
            Ok(())
        };
        tokio::select! {
            ended = answering => ended,
            ended = tokio::io::copy(&mut requests, &mut to_server) => ended.map(drop),
        }
    }
}
