//! The socket of a client's connection, with or without TLS.

use std::io;
use std::time::Duration;

use slotkeeper_api::problem::PROBLEM_MEDIA_TYPE;
use slotkeeper_api::{Problem, ProblemCode};
use slotkeeper_base::tls::ServerTls;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_rustls::server::TlsStream;
use tokio_util::either::Either;

pub(crate) type Socket = Either<TcpStream, Box<TlsStream<TcpStream>>>;

/// The first byte of a TLS handshake. No HTTP request starts with it.
const HANDSHAKE: u8 = 0x16;

/// Waits for the client's first byte, and does the handshake if it asks for one. The caller limits the time.
pub(crate) async fn open(mut stream: TcpStream, tls: Option<&ServerTls>) -> io::Result<Socket> {
    let mut first = [0];
    stream.peek(&mut first).await?;
    match tls {
        Some(tls) if first == [HANDSHAKE] => {
            Ok(Either::Right(Box::new(Box::pin(tls.accept_client(stream)).await?)))
        }
        Some(tls) if tls.is_required() => {
            let problem = Problem::new(ProblemCode::InvalidRequest, "this server needs TLS; use `https://`");
            let body = serde_json::to_string(&problem)?;
            let head = format!(
                "HTTP/1.1 400 Bad Request\r\ncontent-type: {PROBLEM_MEDIA_TYPE}\r\nconnection: close"
            );
            stream
                .write_all(format!("{head}\r\ncontent-length: {}\r\n\r\n{body}", body.len()).as_bytes())
                .await?;
            stream.shutdown().await?;
            // Closing a socket with unread bytes would reset it, and the client would miss the answer.
            let (mut unread, mut sink) = (stream.take(1 << 20), tokio::io::sink());
            let _ =
                tokio::time::timeout(Duration::from_secs(1), tokio::io::copy(&mut unread, &mut sink)).await;
            Err(io::Error::other("the client does not use TLS"))
        }
        _ => Ok(Either::Left(stream)),
    }
}
