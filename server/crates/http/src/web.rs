//! Serves the web client's files, which are embedded in the binary.

use super::request::HttpRequest;
use super::response::{self, Response, ResponseExt};
use flate2::Compression;
use flate2::write::GzEncoder;
use hubbub_runtime::rt;
use hyper::{StatusCode, header};
use std::hash::BuildHasher;
use std::io::Write;
use std::sync::{LazyLock, OnceLock};

/// Blocks all cross-origin resources except images in messages. `data:` is for payloads that are
/// images, and `blob:` for the previews of files.
const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; \
    connect-src 'self'; img-src 'self' http: https: data: blob:; manifest-src 'self'; \
    worker-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

macro_rules! files {
    ($($name:literal)*) => {
        const FILES: &[(&str, &[u8])] = &[
            $(($name, include_bytes!(concat!("../../../web/", $name)))),*
        ];
    };
}

files! {
    "hubbub.css" "icon.svg" "index.html" "load-retry.js" "main.js" "manifest.json"
    "pages.css" "service-worker.js"
    "core/app.js" "core/command-parser.js" "core/connection.js" "core/conversations.js"
    "core/http.js" "core/names.js" "core/notifications.js" "core/protocol.js" "core/push.js"
    "core/attention.js" "core/storage.js" "core/store.js"
    "core/ids.js" "core/saved-conversations.js" "core/timeline.js" "core/unread.js"
    "core/controllers/history.js" "core/controllers/search.js" "core/controllers/sync.js"
    "core/controllers/admin.js" "core/controllers/delivery.js" "core/controllers/device.js"
    "core/controllers/messages.js" "core/controllers/navigation.js"
    "core/controllers/session.js" "core/controllers/slash-commands.js"
    "core/controllers/subscriptions.js" "core/controllers/oncall.js" "core/schedules.js"
    "core/channels.js" "core/destinations.js" "core/people.js" "core/controllers/channels.js"
    "core/controllers/people.js" "core/controllers/signup.js"
    "core/controllers/sso.js"
    "icons/192.png" "icons/512.png" "icons/apple-touch.png" "icons/badge.png" "icons/maskable.png"
    "lib/dom.js" "lib/emoji.js" "lib/format.js" "lib/markdown.js" "lib/sanitize.js" "lib/text.js"
    "lib/ansi.js" "lib/tree.js" "lib/types.js"
    "views/device-control.js" "views/listbox.js" "views/login-form.js" "views/member-list.js"
    "views/notification-level.js" "views/notifications.js"
    "views/search.js" "views/settings.js" "views/shell.js" "views/shortcuts.js" "views/sidebar.js"
    "views/switcher.js"
    "views/admin/page.js" "views/admin/routes.js"
    "views/admin/providers.js"
    "views/labels.js" "views/signup-form.js"
    "core/setup.js" "core/controllers/setup.js" "views/admin/invitation.js" "views/setup.js"
    "views/channels/browser.js" "views/channels/dialog.js" "views/channels/people-picker.js"
    "views/channels/retained-value.js" "views/channels/settings.js"
    "views/composer/file-previews.js"
    "views/composer/completion.js" "views/composer/composer.js" "views/composer/options.js"
    "views/admin/people.js" "views/admin/rules.js" "views/admin/servers.js"
    "views/admin/sparkline.js" "views/admin/table.js" "views/admin/tokens.js"
    "views/delivery/alerts.js" "views/delivery/descriptions.js" "views/delivery/monitors.js"
    "views/delivery/pane.js" "views/delivery/parts.js" "views/delivery/record-list.js"
    "views/delivery/banners.js" "views/delivery/contacts.js"
    "views/delivery/controls.js" "views/delivery/editor.js" "views/delivery/monitor-form.js"
    "views/delivery/oncall.js" "views/delivery/pickers.js" "views/delivery/policy.js"
    "views/delivery/requests.js" "views/delivery/rotation.js" "views/delivery/shifts.js"
    "views/delivery/silences.js"
    "views/messages/action-buttons.js" "views/messages/alert-controls.js"
    "views/messages/attachment.js"
    "views/messages/command-output.js" "views/messages/empty-state.js" "views/messages/layout.js"
    "views/messages/message-menu.js"
    "views/messages/message-list.js" "views/messages/message.js" "views/messages/scheduled.js"
}

/// The entity tag of every file, without the `W/` prefix. It is sent as a weak tag because it is
/// the same for the plain and gzip versions of a file.
static ETAG: LazyLock<String> = LazyLock::new(|| {
    format!(
        "\"{:x}\"",
        foldhash::fast::FixedState::default().hash_one(FILES)
    )
});
/// The gzip-compressed contents of [`FILES`], each computed on first request.
static COMPRESSED: [OnceLock<Vec<u8>>; FILES.len()] = [const { OnceLock::new() }; FILES.len()];

/// Serves the named file, or responds with 304 if the browser's copy is current. Returns `None` if
/// there is no such file.
pub(super) async fn respond(name: &str, request: &HttpRequest<'_>) -> Option<Response> {
    let index = FILES.iter().position(|(file, _)| *file == name)?;
    let media_type = match name.rsplit('.').next() {
        Some("html") => "text/html; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("js") => "text/javascript; charset=utf-8",
        Some("png") => "image/png",
        Some("svg") => "image/svg+xml",
        _ => "application/manifest+json",
    };

    let response = if request
        .header("if-none-match")
        .is_some_and(|tags| tags.contains(ETAG.as_str()))
    {
        response::empty(StatusCode::NOT_MODIFIED)
    } else if request.header("accept-encoding").is_some_and(accepts_gzip) {
        response::ok(media_type, compressed(index).await)
            .with_header(header::CONTENT_ENCODING, "gzip")
    } else {
        response::ok(media_type, FILES[index].1)
    };

    let response = response
        .with_header_value(header::ETAG, format!("W/{}", *ETAG))
        .with_header(header::CACHE_CONTROL, "no-cache")
        .with_header(header::VARY, "Accept, Accept-Encoding")
        .with_header(header::CONTENT_SECURITY_POLICY, CONTENT_SECURITY_POLICY)
        .with_header(header::REFERRER_POLICY, "no-referrer")
        // DNS prefetching would let the sender of a link detect that the message was displayed.
        .with_header(header::X_DNS_PREFETCH_CONTROL, "off");
    if name == "service-worker.js" {
        // Without this header, the worker's scope would be limited to `/static/`.
        let allowed = header::HeaderName::from_static("service-worker-allowed");
        return Some(response.with_header(allowed, "/"));
    }
    Some(response)
}

/// Returns `true` if an `Accept-Encoding` value permits gzip (RFC 9110 §12.5.3).
fn accepts_gzip(codings: &str) -> bool {
    codings.split(',').any(|coding| {
        let (name, weight) = coding.split_once(';').unwrap_or((coding, ""));
        let weight = weight
            .trim()
            .strip_prefix("q=")
            .and_then(|weight| weight.parse::<f32>().ok());
        name.trim().eq_ignore_ascii_case("gzip") && weight != Some(0.0)
    })
}

async fn compressed(index: usize) -> &'static [u8] {
    let compress = move || {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
        encoder
            .write_all(FILES[index].1)
            .and_then(|()| encoder.finish())
            .expect("writing to a Vec cannot fail")
    };
    match COMPRESSED[index].get() {
        Some(bytes) => bytes,
        None => rt::unblock(move || COMPRESSED[index].get_or_init(compress)).await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_web_client_files_are_served() {
        let root = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../../web");
        let mut pending = vec![root.clone()];
        let mut on_disk = Vec::new();
        while let Some(path) = pending.pop() {
            if path.is_dir() {
                pending.extend(
                    path.read_dir()
                        .expect("directory is readable")
                        .map(|entry| entry.expect("entry is readable").path()),
                );
            } else {
                on_disk.push(
                    path.strip_prefix(&root)
                        .expect("path is below the root")
                        .to_string_lossy()
                        .into_owned(),
                );
            }
        }
        let mut served: Vec<&str> = FILES.iter().map(|(name, _)| *name).collect();
        on_disk.sort();
        served.sort_unstable();
        assert_eq!(on_disk, served);
    }
}
