//! Read consistency: the query parameters `consistency` and `min_revision`.
//!
//! - A linearizable read sees every write acknowledged before it began.
//! - A stale read returns this replica's applied state at once, but never a state older than the one it had
//!   applied before a restart.
//! - No read returns a revision below `min_revision`.

use axum::http::Uri;
use futures::FutureExt as _;
use slotkeeper_api::{Problem, ProblemCode};
use slotkeeper_state::Revision;

use crate::App;
use crate::response::error::Refusal;

/// How fresh a read is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Freshness {
    /// Whether the client accepts a stale read.
    pub(crate) is_stale_enough: bool,
    /// The least revision.
    pub(crate) min_revision: Option<Revision>,
}

/// Reads the freshness out of the query.
///
/// # Errors
/// An unknown consistency, a revision that is no number, a parameter that comes twice.
pub(crate) fn freshness(uri: &Uri) -> Result<Freshness, Refusal> {
    let mut freshness = Freshness { is_stale_enough: false, min_revision: None };
    let (mut consistencies, mut revisions) = (0, 0);
    for pair in uri.query().unwrap_or("").split('&') {
        match pair.split_once('=').unwrap_or((pair, "")) {
            ("consistency", value) => {
                consistencies += 1;
                freshness.is_stale_enough = match value {
                    "linearizable" => false,
                    "stale" => true,
                    _ => return Err(Refusal::invalid("consistency", "it is `linearizable` or `stale`")),
                };
            }
            ("min_revision", value) => {
                revisions += 1;
                let revision =
                    value.parse().map_err(|_| Refusal::invalid("min_revision", "it is a revision"))?;
                freshness.min_revision = Some(Revision(revision));
            }
            _ => {}
        }
    }
    match (consistencies, revisions) {
        (2.., _) => Err(Refusal::invalid("consistency", "it is given more than once")),
        (_, 2..) => Err(Refusal::invalid("min_revision", "it is given more than once")),
        _ => Ok(freshness),
    }
}

/// Waits until this replica has applied again what it had applied before it was restarted.
///
/// # Errors
/// `no_leader` after the configured wait: without a leader a restarted node does not know how much of its log
/// is committed.
pub(crate) async fn wait_for_recovery(app: &App) -> Result<(), Refusal> {
    if app.has_recovered.get().is_some() {
        return Ok(());
    }
    let recovered = tokio::time::timeout(app.options.leader_wait, app.services.cluster.recovered());
    let behind = || {
        Refusal::no_leader(
            "this node was restarted and has not applied again what it had applied before; it needs a leader for that",
        )
    };
    recovered.await.map_err(|_| behind())??;
    // Another request may have set it already.
    let _ = app.has_recovered.set(());
    Ok(())
}

/// Whether [`wait_for_recovery`] would not have to wait.
pub(crate) fn has_recovered(app: &App) -> bool {
    let recovered = || app.services.cluster.recovered().now_or_never();
    app.has_recovered.get().is_some() || matches!(recovered(), Some(Ok(())))
}

/// Waits until this replica has applied `min_revision`.
///
/// # Errors
/// `revision_timeout` after `HttpOptions::revision_wait`.
pub(crate) async fn wait_for_revision(app: &App, min_revision: Option<Revision>) -> Result<(), Refusal> {
    let Some(wanted) = min_revision.filter(|wanted| app.services.replica.revision() < *wanted) else {
        return Ok(());
    };
    let applied = tokio::time::timeout(app.options.revision_wait, app.services.replica.wait_for(wanted));
    applied.await.map_err(|_| {
        let reached = app.services.replica.revision();
        let detail = format!("revision {wanted} was asked for, this replica has applied {reached}");
        Problem::new(ProblemCode::RevisionTimeout, detail).with_retry_after_ms(1_000).into()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(query: &str) -> Result<Freshness, Refusal> {
        freshness(&format!("http://a/v1/jobs?{query}").parse().unwrap())
    }

    #[test]
    fn reads_are_linearizable_unless_they_say_otherwise() {
        assert!(!read("").unwrap().is_stale_enough);
        assert!(!read("consistency=linearizable").unwrap().is_stale_enough);
        assert!(read("limit=2&consistency=stale").unwrap().is_stale_enough);
        assert_eq!(read("min_revision=7").unwrap().min_revision, Some(Revision(7)));
    }

    #[test]
    fn a_freshness_that_is_none_is_refused_by_name() {
        for (query, field) in [
            ("consistency=eventual", "consistency"),
            ("consistency", "consistency"),
            ("consistency=stale&consistency=stale", "consistency"),
            ("min_revision=-1", "min_revision"),
            ("min_revision=18446744073709551616", "min_revision"),
        ] {
            assert_eq!(read(query).unwrap_err().field(), Some(field), "{query}");
        }
    }
}
