//! The HTTP request with which an agent checks a replica.

use std::io;

use slotkeeper_api::workload::services::Endpoint;
use slotkeeper_base::tls::http_client_config;

/// Asks for `path` on a new connection, and returns the status. It reads the whole answer, so that the
/// replica logs no broken connection.
pub async fn status_of(endpoint: &Endpoint, path: &str) -> io::Result<u16> {
    let client = reqwest::Client::builder()
        .tls_backend_preconfigured(http_client_config(Vec::new()).map_err(io::Error::other)?)
        .redirect(reqwest::redirect::Policy::none())
        .no_proxy()
        .user_agent("slotkeeper-health");

    let exchange = async {
        let mut response = client.build()?.get(format!("http://{endpoint}{path}")).send().await?;
        while response.chunk().await?.is_some() {}
        Ok(response.status().as_u16())
    };
    exchange.await.map_err(|error: reqwest::Error| io::Error::other(first_cause(&error).to_string()))
}

fn first_cause<'a>(error: &'a (dyn std::error::Error + 'static)) -> &'a (dyn std::error::Error + 'static) {
    error.source().map_or(error, first_cause)
}
