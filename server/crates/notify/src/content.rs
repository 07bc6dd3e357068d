//! What a message shows besides its title and its text: links, a picture, an icon and tags.
//!
//! All of it comes from the publisher. The hub passes the URLs on, and never requests them. A URL is
//! never shown without its host.

use crate::address::is_public_domain;
use crate::notification::{single_line, truncate};
use hubbub_shared::message::Headers;
use hubbub_shared::message::notification::{ActionKind, Attachment, Notification};
use url::Url;

/// The longest URL that is passed on, in bytes. Discord rejects longer ones.
const MAX_URL_BYTES: usize = 2048;
/// The longest label, in bytes. A longer one would push the host off a button.
const MAX_LABEL_BYTES: usize = 40;
/// The schemes, besides those of the web, of the addresses that a button may open on any target.
const ADDRESS_SCHEMES: [&str; 3] = ["geo", "mailto", "tel"];
/// The number of emojis that may precede a title. Further ones are listed like other tags.
const MAX_EMOJIS: usize = 5;
/// The file extensions of the pictures that browsers and chat services show.
const PICTURE_EXTENSIONS: [&str; 5] = ["gif", "jpeg", "jpg", "png", "webp"];
/// The headers that determine how a message looks, as opposed to how it is delivered.
const DISPLAYED_HEADERS: [&str; 7] = [
    "title",
    "click",
    "actions",
    "attachment",
    "icon",
    "tags",
    "content-type",
];

/// The links, the picture, the icon and the tags of a message.
#[derive(Debug, Default)]
pub struct Content {
    /// What a tap on the notification opens.
    pub click: Option<Link>,
    /// The buttons that open an address.
    pub buttons: Vec<Link>,
    /// The attached file, labeled with its name.
    pub file: Option<Link>,
    /// Whether `file` is a picture.
    pub is_picture: bool,
    pub icon: Option<Link>,
    /// The tags that name an emoji, such as `warning`, as emojis.
    pub emojis: Vec<&'static str>,
    /// The other tags.
    pub tags: Vec<String>,
}

/// A URL with a label.
#[derive(Debug, Clone)]
pub struct Link {
    label: String,
    url: Url,
}

impl Content {
    /// Reads the headers of a message, and ignores those that are invalid.
    pub fn new(headers: &Headers<'_>) -> Content {
        let notification = Notification::from_headers(headers);
        let views = notification
            .buttons()
            .into_iter()
            .filter(|it| it.action == ActionKind::View);
        let file = notification.attachment.as_ref();
        let mut content = Content {
            buttons: Vec::from_iter(views.filter_map(|it| Link::new(&it.label, &it.url?))),
            click: notification.click.and_then(|url| Link::new("Link", &url)),
            file: file
                .and_then(|file| Link::new(&file.name, &file.url))
                .filter(Link::is_web),
            is_picture: file.is_some_and(is_picture),
            icon: notification
                .icon
                .and_then(|url| Link::new("Icon", &url))
                .filter(Link::is_web),
            ..Content::default()
        };
        for tag in &notification.tags {
            match emojis::get_by_shortcode(tag) {
                Some(emoji) if content.emojis.len() < MAX_EMOJIS => {
                    content.emojis.push(emoji.as_str());
                }
                _ => content.tags.push(single_line(tag)),
            }
        }
        content
    }

    /// Iterates over the link of a tap, unless a button has the same URL, and over the buttons.
    pub fn links(&self) -> impl Iterator<Item = &Link> {
        let is_button = |link: &Link| self.buttons.iter().any(|it| it.url == link.url);
        let click = self.click.as_ref().filter(|link| !is_button(link));
        click.into_iter().chain(&self.buttons)
    }

    /// Returns the attached file, if it is a picture.
    pub fn picture(&self) -> Option<&Link> {
        self.file.as_ref().filter(|_| self.is_picture)
    }
}

impl Link {
    /// Returns `None` unless `url` is a URL of the web, or has one of the [`ADDRESS_SCHEMES`].
    pub(crate) fn new(label: &str, url: &str) -> Option<Link> {
        let link = Link::with_any_scheme(label, url)?;
        (link.is_web() || ADDRESS_SCHEMES.contains(&link.url.scheme())).then_some(link)
    }

    /// Like [`Link::new`], but also accepts the links of apps, such as `homeassistant://`.
    pub(crate) fn with_any_scheme(label: &str, url: &str) -> Option<Link> {
        let url = Url::parse(url)
            .ok()
            .filter(|it| it.as_str().len() <= MAX_URL_BYTES)?;
        let label = sanitize_label(label);
        Some(Link { label, url })
    }

    /// Returns the URL in its normal form, in which all parsers find the same host.
    pub fn url(&self) -> &str {
        self.url.as_str()
    }

    /// Returns the label with the host, as in `Runbook (wiki.example.org)`, for wherever the URL
    /// itself is not visible. It is not escaped.
    pub fn caption(&self) -> String {
        caption(&self.label, &self.place())
    }

    pub(crate) fn is_web(&self) -> bool {
        matches!(self.url.scheme(), "http" | "https")
    }

    /// Returns the host of a web link, and the start of any other. An international name is in
    /// Punycode, so it cannot imitate another.
    pub(crate) fn place(&self) -> String {
        match self.url.host_str() {
            Some(host) if self.is_web() => host.to_owned(),
            _ => sanitize_label(self.url()),
        }
    }

    /// Formats the link as `LABEL: URL`.
    pub(crate) fn to_text(&self) -> String {
        format!("{}: {}", self.label, self.url)
    }

    /// Returns the URL if a service on the internet could load it.
    pub(crate) fn public_url(&self) -> Option<&str> {
        let is_public = self.url.domain().is_some_and(is_public_domain);
        is_public.then(|| self.url())
    }
}

/// Returns those of a message's headers that people see: its title, its [`Content`], and whether it
/// is Markdown.
pub fn displayed_headers(all: &Headers<'_>) -> Headers<'static> {
    let mut displayed = Headers::default();
    all.for_each(|name, value| {
        if DISPLAYED_HEADERS.contains(&name) {
            displayed.append(name, &value);
        }
    });
    displayed
}

/// Returns a publisher's label, followed by the `place` that it leads to.
pub(crate) fn caption(label: &str, place: &str) -> String {
    format!("{} ({place})", sanitize_label(label))
}

/// Shortens a label. Also removes brackets, with which it could imitate a host or end the markup
/// around it, and Unicode's directional formatting characters, which could reverse the real host.
fn sanitize_label(label: &str) -> String {
    let is_directional = |c| matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    let label = label.replace(|c| "()[]<>|（）".contains(c) || is_directional(c), " ");
    truncate(&single_line(&label), MAX_LABEL_BYTES).into_owned()
}

/// Judges by the media type, which a file outside the hub usually lacks, or else by the extension.
fn is_picture(file: &Attachment) -> bool {
    if let Some(media_type) = &file.media_type {
        return media_type.starts_with("image/");
    }
    let name_in_url = hubbub_shared::message::notification::file_name(&file.url);
    let mut extensions = [&file.name, &name_in_url]
        .into_iter()
        .filter_map(|it| it.rsplit('.').next());
    extensions.any(|it| PICTURE_EXTENSIONS.contains(&it.to_ascii_lowercase().as_str()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn caption_shows_the_real_host() {
        for (label, url, caption) in [
            ("Bank", "https://bank.com@evil.org/", "Bank (evil.org)"),
            (
                "Bank (bank.com)",
                "https://evil.org",
                "Bank bank.com (evil.org)",
            ),
            ("a](x)\u{202e}\n", "https://evil.org", "a x (evil.org)"),
            ("Call", "tel:+12025550187", "Call (tel:+12025550187)"),
            ("Shop", "https://аpple.com", "Shop (xn--pple-43d.com)"),
        ] {
            let link = Link::new(label, url).expect("the URL is valid");
            assert_eq!(link.caption(), caption);
        }
        assert!(Link::new("a", "javascript:alert(1)").is_none());
    }
}
