//! `/` and the documentation pages of the problem codes.

use axum::body::Body;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Redirect, Response};
use serde::Serialize;
use slotkeeper_api::ProblemCode;
use utoipa::ToSchema;

use super::monitoring::ui;
use crate::request::extract::PathParameters;
use crate::response::Answer;
use crate::response::error::Refusal;
use crate::routes::routes;

routes! {
    get_error_page: Here, Public;
    get_index: Here, Any;
}

/// Links to the main endpoints.
#[derive(Debug, Clone, Serialize, ToSchema)]
pub(crate) struct Index {
    name: &'static str,
    version: &'static str,
    /// The paths of the main endpoints.
    links: Vec<&'static str>,
}

/// Links to the main endpoints.
#[utoipa::path(get, path = "/", tag = "Node", responses((status = 200, body = Index),
    (status = 303, description = "With `Accept: text/html`: to the dashboard")))]
pub(crate) async fn get_index(headers: HeaderMap) -> Response {
    let vary = [(header::VARY, "accept")];
    if ui::wants_page(&headers) {
        return (vary, Redirect::to(ui::PATH)).into_response();
    }
    let links = vec![ui::PATH, "/v1/overview", "/v1/cluster", "/openapi.json", "/metrics", "/readyz"];
    let index = Index { name: "slotkeeper", version: env!("CARGO_PKG_VERSION"), links };
    (vary, Answer::local(StatusCode::OK, index)).into_response()
}

/// The page about a problem code: what happened, why, what to do.
#[utoipa::path(get, path = "/errors/{code}", tag = "Node",
    params(("code" = String, Path, description = "The code of a problem")),
    responses((status = 200, content_type = "text/markdown", body = String)))]
pub(crate) async fn get_error_page(path: PathParameters) -> Result<Response, Refusal> {
    let code: String = path.get("code")?;
    let page = ProblemCode::page_text(&code)
        .ok_or_else(|| Refusal::new(ProblemCode::NotFound, "there is no such problem code"))?;
    let mut response = Body::from(page).into_response();
    let media_type = HeaderValue::from_static("text/markdown; charset=utf-8");
    response.headers_mut().insert(header::CONTENT_TYPE, media_type);
    Ok(response)
}
