//! The paths of the API, and the requests that each path accepts.

use axum::http::header::ALLOW;
use axum::http::{HeaderValue, Method};
use axum::response::Response;

use super::response;
use super::tokens::Right;
use crate::failure::{Code, Failure};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Endpoint {
    Command,
    Query,
    Ids,
    OpenApi,
    Ready,
    Live,
    Metrics,
    /// Works like `Ready`, because many load balancers check `/` by default.
    Root,
}

impl Endpoint {
    pub(super) const CALLS: [Self; 3] = [Self::Command, Self::Query, Self::Ids];
    pub(super) const MONITORING: [Self; 3] = [Self::Ready, Self::Live, Self::Metrics];

    pub(super) fn path(self) -> &'static str {
        match self {
            Self::Command => "/v1/command",
            Self::Query => "/v1/query",
            Self::Ids => "/v1/ids",
            Self::OpenApi => "/v1/openapi.json",
            Self::Ready => "/ready",
            Self::Live => "/live",
            Self::Metrics => "/metrics",
            Self::Root => "/",
        }
    }

    pub(super) fn needed_right(self) -> Option<Right> {
        match self {
            Self::Command | Self::Ids => Some(Right::Write),
            Self::Query | Self::Metrics | Self::OpenApi => Some(Right::Read),
            Self::Ready | Self::Live | Self::Root => None,
        }
    }

    pub(super) fn check_method(self, method: &Method) -> Result<(), Failure> {
        let methods = self.methods();
        let is_allowed = methods == method || methods.split(", ").any(|allowed| allowed == method);
        if !is_allowed {
            let detail = format!("{} allows only {methods}", self.path());
            return Err(Failure::new(Code::MethodNotAllowed, detail));
        }
        Ok(())
    }

    /// Returns the response to a failed request.
    pub(super) fn failed(self, failure: &Failure) -> Response {
        let mut response = match self {
            Self::Command => response::failed_command(failure),
            _ => response::failed(failure),
        };
        if failure.code == Code::MethodNotAllowed {
            response.headers_mut().insert(ALLOW, HeaderValue::from_static(self.methods()));
        }
        response
    }

    /// Returns the value of the header `Allow`.
    fn methods(self) -> &'static str {
        match self {
            Self::Command | Self::Query | Self::Ids => "POST",
            Self::Metrics | Self::OpenApi => "GET, HEAD",
            // HAProxy's health checks use `OPTIONS` by default.
            Self::Ready | Self::Live | Self::Root => "GET, HEAD, OPTIONS",
        }
    }
}
