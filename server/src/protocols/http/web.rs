//! The files of the web client, compiled into the program.

use super::response::Response;
use std::hash::BuildHasher;
use std::sync::LazyLock;

/// Nothing of another host runs or is loaded, except for pictures in messages. DNS prefetching would reveal to the
/// sender of a link that it was displayed.
const HEADERS: &str = "Cache-Control: no-cache\r\n\
    Content-Security-Policy: default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; \
    img-src 'self' http: https:; manifest-src 'self'; base-uri 'none'; form-action 'none'; \
    frame-ancestors 'none'\r\n\
    Referrer-Policy: no-referrer\r\nX-DNS-Prefetch-Control: off\r\n";

macro_rules! files {
    ($($name:literal)*) => {
        const FILES: &[(&str, &[u8])] = &[$(($name, include_bytes!(concat!("../../../web/", $name)))),*];
    };
}

files! {
    "index.html" "hubbub.css" "icon.svg" "manifest.json"
    "admin.js" "choices.js" "commands.js" "composer.js" "connection.js" "dom.js" "door.js" "emoji.js" "keys.js" "log.js"
    "main.js" "markdown.js" "message.js" "search.js" "settings.js" "side.js" "state.js" "switcher.js" "table.js" "text.js"
    "welcome.js" "actions.js" "sanitize.js"
}

/// The version of all files together: a browser asks whether it has them.
static VERSION: LazyLock<String> =
    LazyLock::new(|| format!("\"{:x}\"", foldhash::fast::FixedState::default().hash_one(FILES)));

/// One file.
pub struct File {
    name: &'static str,
    body: &'static [u8],
}

/// Finds a file by its name.
pub fn find(name: &str) -> Option<File> {
    FILES.iter().find(|(file, _)| *file == name).map(|(name, body)| File { name, body })
}

impl File {
    /// Appends the response. `known` is the version that the browser has.
    pub fn push(&self, known: Option<&str>, is_head: bool, out: &mut Vec<u8>) {
        let kind = match self.name.rsplit('.').next() {
            Some("html") => "text/html; charset=utf-8",
            Some("css") => "text/css; charset=utf-8",
            Some("js") => "text/javascript; charset=utf-8",
            Some("svg") => "image/svg+xml",
            _ => "application/manifest+json",
        };
        let headers = format!("{HEADERS}ETag: {}\r\n", *VERSION);
        let is_known = known == Some(VERSION.as_str());
        let (status, body) = if is_known { (304, [].as_slice()) } else { (200, self.body) };
        Response { status, kind, headers: &headers, body }.push(is_head, out);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_file_of_the_web_client_is_served() {
        let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/web");
        let files =
            std::fs::read_dir(folder).expect("the folder").map(|file| file.expect("a file").file_name());
        let mut there: Vec<String> = files.map(|name| name.to_string_lossy().into_owned()).collect();
        let mut served: Vec<&str> = FILES.iter().map(|(name, _)| *name).collect();
        there.sort();
        served.sort_unstable();
        assert_eq!(there, served);
    }
}
