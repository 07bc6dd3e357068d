//! The iCalendar feed of the rotations. The secret in the URL is the only credential.

use crate::error::HttpError;
use crate::request::HttpRequest;
use crate::response::{self, Response, ResponseExt};
use crate::session::HttpSession;
use hyper::header;

impl HttpSession {
    pub(super) async fn calendar(
        &mut self,
        secret: &str,
        request: &HttpRequest<'_>,
    ) -> Result<Response, HttpError> {
        let server = &self.shared.server;
        let feed = self.wait_for(server.calendar_feed(secret, self.client.tenant().id));
        let feed = feed.await?.ok_or_else(|| {
            HttpError::new(
                40401,
                "there is no such calendar; the calendar command gives you a new URL",
            )
        })?;
        self.admit_public()?;

        let rotation = request.query_parameter(&["rotation"]).map(String::from);
        let person = request.query_parameter(&["person"]).map(String::from);
        let text = self.render(move || Ok(feed.render(rotation.as_deref(), person.as_deref())?));
        Ok(response::ok("text/calendar; charset=utf-8", text.await?)
            .with_header(header::CACHE_CONTROL, "no-store"))
    }
}
