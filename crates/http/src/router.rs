//! Assembles the router and the OpenAPI document from the declared routes.

use std::sync::LazyLock;

use axum::Router;
use axum::body::Body;
use axum::http::{HeaderValue, header};
use axum::middleware::from_fn_with_state;
use axum::response::{IntoResponse, Response};

use crate::middleware::dispatch::{dispatch, method_not_allowed, not_found};
use crate::routes::{Route, routes};
use crate::{App, handlers, openapi};

routes! {
    get_openapi: Here, Any;
}

static ROUTES: LazyLock<Vec<Route>> = LazyLock::new(|| handlers::routes().chain(routes()).collect());

static DOCUMENT: LazyLock<String> = LazyLock::new(|| format!("{:#}\n", openapi::document(&ROUTES)));

/// The router with its middleware.
pub(crate) fn router(app: App) -> Router {
    ROUTES
        .iter()
        .flat_map(|route| route.patterns.iter().map(move |pattern| (pattern, route.handler.clone())))
        .fold(handlers::monitoring::ui::router(), |router, (pattern, handler)| router.route(pattern, handler))
        .fallback(not_found)
        .method_not_allowed_fallback(method_not_allowed)
        // `dispatch` has read each body within its own limit.
        .layer(axum::extract::DefaultBodyLimit::disable())
        .layer(from_fn_with_state((app.clone(), ROUTES.as_slice()), dispatch))
        .with_state(app)
}

/// The OpenAPI document of this server, as it is in `docs/openapi.json`.
pub fn openapi_json() -> &'static str {
    &DOCUMENT
}

/// The OpenAPI document of this server.
#[utoipa::path(get, path = "/openapi.json", tag = "Node", responses((status = 200, description = "This document")))]
async fn get_openapi() -> Response {
    let mut response = Body::from(openapi_json()).into_response();
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}
