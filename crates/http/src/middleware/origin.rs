//! Refuses a request for where it comes from, or for the host that it names.

use axum::extract::Request;
use axum::http::{Version, header, request};
use slotkeeper_api::ProblemCode;
use slotkeeper_api::headers::FORWARDED_IN;

use crate::App;
use crate::response::error::Refusal;

/// Refuses a request forwarded from another cluster. After a recovery, a server of the old cluster may still
/// forward to an address that the new cluster now uses.
pub(super) fn refuse_other_clusters(app: &App, head: &request::Parts) -> Result<(), Refusal> {
    let Some(sender_cluster) = head.headers.get(FORWARDED_IN) else { return Ok(()) };
    if app.cluster_id().is_none_or(|own| *sender_cluster == *own.to_string()) {
        return Ok(());
    }
    Err(Refusal::no_leader("a server of another cluster has sent this on").undecided())
}

/// Refuses a request whose host is ambiguous (RFC 9112, section 3.2).
pub(super) fn refuse_ambiguous_host(request: &Request) -> Result<(), Refusal> {
    let hosts = request.headers().get_all(header::HOST).iter().count();
    if request.version() != Version::HTTP_11 || hosts == 1 {
        return Ok(());
    }
    Err(Refusal::invalid("host", format!("a request has one such header, not {hosts}")))
}

/// Refuses writes that a browser sends on behalf of another site.
pub(super) fn refuse_other_sites(head: &request::Parts) -> Result<(), Refusal> {
    let text = |name: &str| head.headers.get(name).and_then(|value| value.to_str().ok());
    let own_host = text("host").or_else(|| head.uri.authority().map(|authority| authority.as_str()));
    let origin_host = text("origin").map(|origin| origin.split_once("://").map_or(origin, |(_, host)| host));
    let is_other_origin = origin_host.is_some() && origin_host != own_host;

    if text("sec-fetch-site") == Some("cross-site") || is_other_origin {
        return Err(Refusal::new(ProblemCode::CrossSiteRequest, "a browser sent this for another web site"));
    }
    Ok(())
}
