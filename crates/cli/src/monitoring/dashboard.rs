//! `slotkeeper dashboard`: serves the dashboard on loopback, so that the browser need not trust the cluster's CA.
//!
//! It passes connections on as they are, and adds no token: other users of the machine can reach the port. The
//! browser gets the token from a URL that works once, because they can also read its command line.

use std::process::Stdio;
use std::sync::{Arc, Mutex};

use futures::FutureExt as _;
use slotkeeper_base::sockets;
use slotkeeper_base::sync::locked;
use slotkeeper_client::Client;
use slotkeeper_server::signals::StopSignals;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;

const SIGN_IN: &str = "/sign-in/";
const FORBIDDEN: &[u8] = b"HTTP/1.1 403 Forbidden\r\nconnection: close\r\ncontent-length: 0\r\n\r\n";
const FIRST_BYTES_MAX: usize = 16 << 10;

/// Open the dashboard in a signed-in browser, until Ctrl-C
#[derive(Debug, clap::Args)]
pub(crate) struct Dashboard {
    /// Port on 127.0.0.1 [default: a free one]
    #[arg(long, value_name = "PORT", default_value_t = 0, hide_default_value = true)]
    port: u16,
    /// Only print the URL
    #[arg(long)]
    no_browser: bool,
}

pub(crate) async fn run(verb: &Dashboard, context: &Context) -> Result<(), Failure> {
    let unavailable =
        |error: std::io::Error| Failure::new(Exit::Unavailable, format!("port {}: {error}", verb.port));
    context.client.settings().await?;
    let mut signals = StopSignals::listen().map_err(unavailable)?;
    let listener = TcpListener::bind(("127.0.0.1", verb.port)).await.map_err(unavailable)?;
    let code = hex::encode(rand::random::<[u8; 16]>());
    let url = format!("http://{}{SIGN_IN}{code}", listener.local_addr().map_err(unavailable)?);
    context.printer.data(&serde_json::json!({ "url": url }), |_| format!("{url}\n"));
    let opens = !verb.no_browser && open_browser(&url);
    let next = if opens { "a browser opens this URL" } else { "open this URL in a browser" };
    context.printer.talk(&format!("{next}; it signs in once, and the dashboard works until Ctrl-C"));
    let code = Arc::new(Mutex::new(Some(code)));
    loop {
        let (browser, _) = tokio::select! {
            accepted = listener.accept() => accepted.map_err(unavailable)?,
            _ = signals.next() => return Ok(()),
        };
        tokio::spawn(serve(browser, context.client.clone(), Arc::clone(&code)).boxed());
    }
}

fn open_browser(url: &str) -> bool {
    let default = if cfg!(target_os = "macos") { "open" } else { "xdg-open" };
    let named = std::env::var("BROWSER").unwrap_or_default();
    // By convention, the variable lists commands in which `%s` stands for the URL.
    named.split(':').chain([default]).any(|command| {
        let mut words: Vec<_> = command.split_whitespace().map(|word| word.replace("%s", url)).collect();
        words.extend((!words.is_empty() && !command.contains("%s")).then(|| url.to_owned()));
        let Some((program, args)) = words.split_first() else { return false };
        let mut process = tokio::process::Command::new(program);
        process
            .args(args)
            .env_remove("SLOTKEEPER_TOKEN")
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .spawn()
            .is_ok()
    })
}

async fn serve(
    mut browser: TcpStream,
    client: Client,
    code: Arc<Mutex<Option<String>>>,
) -> std::io::Result<()> {
    browser.set_nodelay(true)?;
    let mut first = Vec::new();
    while !first.windows(4).any(|end| end == b"\r\n\r\n") && first.len() < FIRST_BYTES_MAX {
        if browser.read_buf(&mut first).await? == 0 {
            return Ok(());
        }
    }
    let head = String::from_utf8_lossy(&first);
    if let Some(given) =
        head.strip_prefix("GET ").and_then(|rest| rest.split(' ').next()?.strip_prefix(SIGN_IN))
    {
        let is_given = |code: &mut String| blake3::hash(code.as_bytes()) == blake3::hash(given.as_bytes());
        let is_first = locked(&code).take_if(is_given).is_some();
        return browser.write_all(sign_in_page(is_first, &client).as_bytes()).await;
    }
    if client.credentials().token().is_none() && !is_own_request(&browser, &head)? {
        return browser.write_all(FORBIDDEN).await;
    }

    let mut server = client.open_connection().await?;
    server.write_all(&first).await?;
    server.flush().await?;
    tokio::io::copy_bidirectional(&mut browser, &mut server).await.map(drop)
}

/// A cluster without tokens would take the request of another user or web site for one of this user.
fn is_own_request(browser: &TcpStream, head: &str) -> std::io::Result<bool> {
    let mut headers = head.lines().filter_map(|line| line.split_once(':'));
    let host = headers.find(|(name, _)| name.eq_ignore_ascii_case("host"));
    let is_own_user =
        !sockets::TELLS_USERS || sockets::is_own_user(browser.peer_addr()?, browser.local_addr()?);
    Ok(is_own_user && host.is_some_and(|(_, host)| sockets::is_loopback(host.trim())))
}

fn sign_in_page(is_first: bool, client: &Client) -> String {
    let (status, body) = if is_first {
        let token = client.credentials().token();
        let escaped = |byte: u8| {
            if byte.is_ascii_alphanumeric() || byte == b'_' {
                char::from(byte).to_string()
            } else {
                format!("%{byte:02X}")
            }
        };
        // In a URL, the token would stay in the browser's history.
        let token: String = token.iter().flat_map(|token| token.expose().bytes()).map(escaped).collect();
        let script = format!(
            "sessionStorage.token = decodeURIComponent('{token}'); sessionStorage.forwarded = true; location.replace('/ui/')"
        );
        ("200 OK", format!("<script>{script}</script>"))
    } else {
        ("410 Gone", "This link has been used. Run <code>slotkeeper dashboard</code> again.".to_owned())
    };
    format!(
        "HTTP/1.1 {status}\r\ncontent-type: text/html\r\ncache-control: no-store\r\nconnection: close\r\n\
         content-length: {}\r\n\r\n{body}",
        body.len()
    )
}
