//! The public status page. It needs no login, and is rendered once for all visitors.

mod page;

use crate::error::HttpError;
use crate::request::HttpRequest;
use crate::response::{self, JSON, Response, ResponseExt};
use bytes::Bytes;
use hubbub_app::Server;
use hubbub_shared::protocol::uptime::StatusPage;
use hyper::header;
use parking_lot::Mutex;
use std::sync::Arc;

/// The latest content of the status page, in both formats.
#[derive(Default)]
pub struct StatusCache(Mutex<Option<Rendered>>);

#[derive(Clone)]
struct Rendered {
    content: Arc<StatusPage>,
    html: Bytes,
    json: Bytes,
}

impl StatusCache {
    /// Returns the page as HTML to a browser, and otherwise as JSON.
    pub(super) fn respond(
        &self,
        server: &Server,
        request: &HttpRequest<'_>,
    ) -> Result<Response, HttpError> {
        let content = server.status_page()?.ok_or_else(|| {
            let message = "there is no status page; an admin can give a monitor a public name";
            HttpError::new(40401, message)
        })?;
        let rendered = self.render(content, server.is_drill());
        let response = if request.accepts_html() {
            response::ok("text/html; charset=utf-8", rendered.html).with_header(
                header::CONTENT_SECURITY_POLICY,
                &page::CONTENT_SECURITY_POLICY,
            )
        } else {
            response::ok(JSON, rendered.json)
        };
        Ok(response.with_header(header::CACHE_CONTROL, "no-store"))
    }

    fn render(&self, content: Arc<StatusPage>, is_drill: bool) -> Rendered {
        let mut cached = self.0.lock();
        cached.take_if(|cached| !Arc::ptr_eq(&cached.content, &content));
        let render = || {
            let json = serde_json::to_string(&*content).expect("the page serializes to JSON");
            Rendered {
                html: page::render(&content, is_drill).into(),
                json: (json + "\n").into(),
                content,
            }
        };
        cached.get_or_insert_with(render).clone()
    }
}
