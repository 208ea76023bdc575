//! The socket of a client's connection, with or without TLS.

use std::io;
use std::time::Duration;

use axum::http::StatusCode;
use slotkeeper_api::problem::PROBLEM_MEDIA_TYPE;
use slotkeeper_api::{Problem, ProblemCode};
use slotkeeper_base::sockets;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_rustls::server::TlsStream;
use tokio_util::either::Either;

use crate::access::Security;

pub(crate) type Socket = Either<TcpStream, Box<TlsStream<TcpStream>>>;

/// The first byte of a TLS handshake. No HTTP request starts with it.
const HANDSHAKE: u8 = 0x16;

/// Waits for the client's first byte, and does the handshake if it asks for one. The caller limits the time.
pub(crate) async fn open(stream: TcpStream, security: &Security) -> io::Result<Socket> {
    let mut first = [0];
    stream.peek(&mut first).await?;
    if security.serves_only_own_user && !sockets::is_own_user(stream.peer_addr()?, stream.local_addr()?) {
        let detail =
            "this development cluster runs commands, so it serves only the Unix user who has started it";
        return refuse(stream, ProblemCode::Forbidden, detail).await;
    }

    match &security.tls {
        Some(tls) if first == [HANDSHAKE] => {
            Ok(Either::Right(Box::new(Box::pin(tls.accept_client(stream)).await?)))
        }
        Some(tls) if tls.is_required() => {
            refuse(stream, ProblemCode::InvalidRequest, "this server needs TLS; use `https://`").await
        }
        _ => Ok(Either::Left(stream)),
    }
}

/// Answers in plain text without parsing a request, and closes the connection.
async fn refuse(mut stream: TcpStream, code: ProblemCode, detail: &'static str) -> io::Result<Socket> {
    let status = StatusCode::from_u16(code.status()).map_err(io::Error::other)?;
    let body = serde_json::to_string(&Problem::new(code, detail))?;
    let head = format!("HTTP/1.1 {status}\r\ncontent-type: {PROBLEM_MEDIA_TYPE}\r\nconnection: close");
    stream.write_all(format!("{head}\r\ncontent-length: {}\r\n\r\n{body}", body.len()).as_bytes()).await?;
    stream.shutdown().await?;

    // Closing a socket with unread bytes would reset it, and the client would miss the answer.
    let (mut unread, mut sink) = (stream.take(1 << 20), tokio::io::sink());
    let _ = tokio::time::timeout(Duration::from_secs(1), tokio::io::copy(&mut unread, &mut sink)).await;
    Err(io::Error::other(detail))
}
