//! Client calls for planning moves and carrying them out.

use std::time::Duration;

use slotkeeper_api::capacity::defrag::{
    DefragPlan, DefragRequest, Moved, Moves, TIME_LIMIT_MS_DEFAULT, TIME_LIMIT_MS_MAX,
};

use crate::error::ClientError;
use crate::transport::call::Client;
use crate::transport::request::{Method, Request, Target};

impl Client {
    /// The fewest moves that would reach the goal of `request`. Nothing is moved.
    pub async fn plan_moves(&self, request: &DefragRequest) -> Result<DefragPlan, ClientError> {
        let target = Target::new(&["v1", "defrag", "plan"])?;
        let solving_ms =
            request.time_limit.map_or(TIME_LIMIT_MS_DEFAULT, |limit| limit.ms.min(TIME_LIMIT_MS_MAX));
        let request = Request::new(Method::Post, target).with_body(request)?.unkeyed();
        self.call(request.waiting(Duration::from_millis(solving_ms))).await
    }

    /// Carries out a plan, whole or not at all.
    ///
    /// # Errors
    /// See [`ClientError`]; `invalid_request` if the plan no longer fits.
    pub async fn make_moves(&self, moves: &Moves) -> Result<Moved, ClientError> {
        self.call(Request::new(Method::Post, Target::new(&["v1", "defrag", "moves"])?).with_body(moves)?)
            .await
    }
}
