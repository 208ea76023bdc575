//! The HTTP API server.

pub use slotkeeper_http::http::{
    App, AuthMode, BarrierFailure, CONTACT_AGE_MAX, ClusterFigures, ClusterMember, ClusterPicture,
    ClusterView, HttpOptions, MemberReport, MembershipFailure, Panicked, Services, contain, is_contained,
    openapi_json, serve, serve_startup,
};

// Names of an earlier release.
#[doc(hidden)]
pub use slotkeeper_http::http::serve_unsettled;
