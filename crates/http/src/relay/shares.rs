//! Limits the reads of logs and files that are under way.

use std::sync::Arc;

use crate::App;
use crate::access::Actor;
use crate::access::shares::SharedLimit;
/// One read under way.
pub(crate) use crate::access::shares::Taken as Permit;
use crate::response::error::Refusal;

const READS: SharedLimit = SharedLimit { what: "reads of logs and files", max: 512 };

pub(crate) fn permit(app: &App, actor: &Actor) -> Result<Arc<Permit>, Refusal> {
    READS.open_at_most(app, actor).map(Arc::new)
}
