//! Converts the markup of Slack and Discord to plain text, in linear time.
//!
//! Neither is CommonMark, and their senders do not escape logs, so a conversion to Markdown would
//! lose characters. A marker is removed only if it has a partner.

use std::collections::HashMap;
use std::sync::LazyLock;

const FENCE: &str = "```";
/// The languages that commonly follow an opening fence. In Slack, any other word there is code.
const LANGUAGES: &str = "bash console diff js json log python sh shell sql text xml yaml";

/// Common names in Slack and Discord that follow from neither GitHub's nor Unicode's.
const EMOJI_ALIASES: [(&str, &str); 21] = [
    ("black_square_for_stop", "⏹️"),
    ("double_vertical_bar", "⏸️"),
    ("face_palm", "🤦"),
    ("hugging_face", "🤗"),
    ("ladybug", "🐞"),
    ("lightning", "🌩️"),
    ("mostly_sunny", "🌤️"),
    ("octagonal_sign", "🛑"),
    ("rain_cloud", "🌧️"),
    ("scales", "⚖️"),
    ("simple_smile", "🙂"),
    ("skin_tone_2", "🏻"),
    ("skin_tone_3", "🏼"),
    ("skin_tone_4", "🏽"),
    ("skin_tone_5", "🏾"),
    ("skin_tone_6", "🏿"),
    ("slight_smile", "🙂"),
    ("snow_cloud", "🌨️"),
    ("thunder_cloud_and_rain", "⛈️"),
    ("tools", "🛠️"),
    ("white_frowning_face", "☹️"),
];

/// The emoji by their aliases, and by their Unicode names in snake case.
static EMOJI_BY_NAME: LazyLock<HashMap<String, &str>> = LazyLock::new(|| {
    let names = emojis::iter().map(|it| (it.name().replace([' ', '-'], "_"), it.as_str()));
    let aliases = EMOJI_ALIASES.map(|(name, emoji)| (name.to_owned(), emoji));
    names.chain(aliases).collect()
});

/// A markup language.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Markup {
    /// Slack's `mrkdwn`, with the bold text and links of Mattermost's Markdown.
    Slack,
    /// Discord's Markdown.
    Discord,
}

impl Markup {
    /// Removes emphasis and code fences, and spells out emoji, links, mentions and times. Code stays
    /// as it is, apart from Slack's links and entities.
    pub(super) fn to_plain_text(self, mut rest: &str) -> String {
        let mut out = String::new();
        while let Some((prose, after)) = rest.split_once(FENCE)
            && let Some((code, after)) = after.split_once(FENCE)
        {
            self.push_prose(prose, &mut out);
            end_line(&mut out);
            self.push_code(
                self.strip_language(code).trim_matches(['\r', '\n']),
                &mut out,
            );
            if !after.is_empty() && !after.starts_with(['\r', '\n']) {
                end_line(&mut out);
            }
            rest = after.trim_start_matches(' ');
        }
        self.push_prose(rest, &mut out);

        self.unescape(out)
    }

    /// Converts a text whose sender has turned formatting off, as if it were code.
    pub(super) fn literal_to_plain_text(self, text: &str) -> String {
        let mut out = String::new();
        self.push_code(text, &mut out);
        self.unescape(out)
    }

    fn unescape(self, text: String) -> String {
        match self {
            Markup::Slack => text
                .replace("&lt;", "<")
                .replace("&gt;", ">")
                .replace("&amp;", "&"),
            Markup::Discord => text,
        }
    }

    /// Removes the name of the language from the start of a code block.
    fn strip_language(self, code: &str) -> &str {
        let (first, rest) = code.split_once('\n').unwrap_or_default();
        let is_language = match self {
            Markup::Slack => LANGUAGES.split(' ').any(|it| it == first),
            Markup::Discord => first.bytes().all(|byte| byte.is_ascii_lowercase()),
        };
        if is_language && !rest.trim().is_empty() {
            rest
        } else {
            code
        }
    }

    fn push_code(self, code: &str, out: &mut String) {
        if self == Markup::Discord {
            return out.push_str(code);
        }
        let mut pieces = code.split('<');
        out.extend(pieces.next());
        for piece in pieces {
            match piece.split_once('>') {
                Some((sequence, rest)) if self.push_sequence(sequence, out) => out.push_str(rest),
                _ => out.extend(["<", piece]),
            }
        }
    }

    fn push_prose(self, prose: &str, out: &mut String) {
        let headings: &[&str] = match self {
            Markup::Slack => &[],
            Markup::Discord => &["# ", "## ", "### ", "-# "],
        };
        for line in prose.split_inclusive('\n') {
            let heading = headings.iter().find_map(|it| line.strip_prefix(it));
            self.push_line(heading.unwrap_or(line), out);
        }
    }

    fn push_line(self, mut rest: &str, out: &mut String) {
        let markers: &[&str] = match self {
            Markup::Slack => &["**", "~~", "*", "_", "~"],
            Markup::Discord => &["**", "~~", "__", "||", "*", "_"],
        };
        // The markers that wait for a partner, with their positions in `out`. None occurs twice.
        let mut open: Vec<(&str, usize)> = Vec::new();
        while let Some(c) = rest.chars().next() {
            if let Some(after) = self.push_span(rest, out) {
                rest = after;
                continue;
            }
            let Some(&marker) = markers.iter().find(|it| rest.starts_with(**it)) else {
                out.push(c);
                rest = &rest[c.len_utf8()..];
                continue;
            };

            rest = &rest[marker.len()..];
            let ignores_words = self == Markup::Discord && marker == "**";
            let partner = open.iter().position(|(other, _)| *other == marker);
            if let Some(index) = partner
                && (ignores_words || ends_emphasis(out, rest))
                && out[open[index].1..].contains(|c| !marker.contains(c))
            {
                let (_, start) = open.remove(index);
                out.replace_range(start..start + marker.len(), "");
                for (_, later) in &mut open[index..] {
                    *later -= marker.len();
                }
                continue;
            }
            if ignores_words || starts_emphasis(out, rest) {
                open.retain(|(other, _)| *other != marker);
                open.push((marker, out.len()));
            }
            out.push_str(marker);
        }
    }

    /// Appends the code, link, mention, emoji or escaped character with which `text` starts, and
    /// returns the rest. Returns `None` if it starts with none of these.
    ///
    /// A label cannot contain the bracket that opens it, which bounds the recursion.
    fn push_span<'a>(self, text: &'a str, out: &mut String) -> Option<&'a str> {
        let (first, rest) = text.split_at_checked(1)?;
        match first {
            "`" => {
                let (code, rest) = rest.split_once('`').filter(|it| !it.0.is_empty())?;
                self.push_code(code, out);
                Some(rest)
            }
            "<" => {
                let (sequence, rest) = take_until(rest, &['<', '>']);
                let rest = rest.strip_prefix('>')?;
                self.push_sequence(sequence, out).then_some(rest)
            }
            "[" => {
                let (label, rest) = take_until(rest, &['[', ']']);
                let (url, rest) = take_until(rest.strip_prefix("](")?, &['[', ' ', ')']);
                let url = url.trim_matches(['<', '>']);
                let rest = rest.strip_prefix(')').filter(|_| url.contains("://"))?;
                push_link(url, &self.label(label), out);
                Some(rest)
            }
            // After a word or a colon, it is part of something like `main.rs:100:` or `fe80::a:1`.
            ":" if !out.ends_with(|c: char| c.is_ascii_alphanumeric() || c == ':') => {
                let (name, rest) = take_until(rest, &[':', ' ']);
                let rest = rest.strip_prefix(':')?;
                out.push_str(find_emoji(name)?);
                Some(rest)
            }
            "\\" if self == Markup::Discord => {
                out.push(rest.chars().next().filter(char::is_ascii_punctuation)?);
                Some(&rest[1..])
            }
            _ => None,
        }
    }

    /// Appends the link, mention, time or custom emoji that is written as `<sequence>`. Returns
    /// `false` for anything else, because many senders do not escape angle brackets.
    fn push_sequence(self, sequence: &str, out: &mut String) -> bool {
        let (target, label) = sequence.split_once('|').unwrap_or((sequence, ""));
        match target.split_at_checked(1) {
            Some(("!", name)) if label.is_empty() => out.extend(["@", name]),
            Some(("!", _)) => out.push_str(label),
            Some(("@" | "#", _)) if label.is_empty() => out.push_str(target),
            Some((sigil @ ("@" | "#"), _)) => out.extend([sigil, label]),
            _ if target.contains("://") || target.starts_with("mailto:") => {
                push_link(target, &self.label(label), out);
            }
            _ if self == Markup::Discord => return push_discord_sequence(sequence, out).is_some(),
            _ => return false,
        }
        true
    }

    fn label(self, markup: &str) -> String {
        let mut label = String::new();
        self.push_line(markup, &mut label);
        label
    }
}

/// Appends a link as `label (url)`.
pub(super) fn push_link(url: &str, label: &str, out: &mut String) {
    if label.is_empty() || label == url {
        out.push_str(url);
    } else {
        out.extend([label, " (", url, ")"]);
    }
}

/// Returns the emoji that has this name in Slack or Discord, such as `warning`.
pub(super) fn find_emoji(name: &str) -> Option<&'static str> {
    if let Some(emoji) = emojis::get_by_shortcode(name) {
        return Some(emoji.as_str());
    }
    if let Some(country) = name.strip_prefix("flag-").or(name.strip_prefix("flag_")) {
        let indicators = ('a'..='z').zip('🇦'..='🇿');
        let letters = country.chars().take(3);
        let flag = letters.filter_map(|c| Some(indicators.clone().find(|it| it.0 == c)?.1));
        return emojis::get(&flag.collect::<String>()).map(|emoji| emoji.as_str());
    }
    // Slack has `large_green_circle` and `robot_face`, where Unicode has neither affix.
    let name = name.replace('-', "_");
    let short = name.trim_start_matches("large_").trim_end_matches("_face");
    EMOJI_BY_NAME
        .get(&name)
        .or(EMOJI_BY_NAME.get(short))
        .copied()
}

/// Appends Discord's `t:SECONDS:STYLE` as a time in UTC, or `:NAME:ID` as the name of a custom emoji.
/// Returns `None` for any other sequence.
fn push_discord_sequence(sequence: &str, out: &mut String) -> Option<()> {
    match Vec::from_iter(sequence.splitn(3, ':'))[..] {
        ["t", seconds, ..] => {
            let time = chrono::DateTime::from_timestamp(seconds.parse().ok()?, 0)?;
            out.push_str(&time.to_string());
        }
        ["" | "a", name, id] if id.parse::<u64>().is_ok() => out.extend([":", name, ":"]),
        _ => return None,
    }
    Some(())
}

/// Returns `true` if a marker between these texts starts a word, and is not part of code, a glob or
/// a URL.
fn starts_emphasis(before: &str, after: &str) -> bool {
    !before.ends_with(|c: char| c.is_alphanumeric() || r"/=?&.-\#".contains(c))
        && !after.starts_with(|c: char| c.is_whitespace() || "./),".contains(c))
}

/// Returns `true` if a marker between these texts ends a word, and not a part of `__init__.py`.
fn ends_emphasis(before: &str, after: &str) -> bool {
    let after = after.trim_start_matches('_');
    let after = after.strip_prefix('.').unwrap_or(after);
    !before.ends_with(char::is_whitespace) && !after.starts_with(char::is_alphanumeric)
}

/// Splits `text` before the first of `delimiters`, or else at its end.
fn take_until<'a>(text: &'a str, delimiters: &[char]) -> (&'a str, &'a str) {
    text.split_at(text.find(delimiters).unwrap_or(text.len()))
}

fn end_line(out: &mut String) {
    if !out.is_empty() && !out.ends_with('\n') {
        out.push('\n');
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn slack_markup_becomes_plain_text() {
        for (markup, expected) in [
            ("<https://ci/?a=1&amp;b=2|*#7*>", "#7 (https://ci/?a=1&b=2)"),
            ("<https://ci> <!here> <#C1|ops>", "https://ci @here #ops"),
            ("<!date^1^{date}|today> <@U1>", "today @U1"),
            ("&lt;https://x|y&gt; &amp;lt;", "<https://x|y> &lt;"),
            (
                "*Host:* _*db1*_ *_is_* ~up~ `*x* :x:`",
                "Host: db1 is up *x* :x:",
            ),
            (
                "[*FIRING*] Status:*down* *Failed*...again",
                "[FIRING] Status:down Failed...again",
            ),
            (r"C:\_tmp_\x", r"C:\_tmp_\x"),
            ("**Log** [7](https://ci/7)", "Log 7 (https://ci/7)"),
            ("a ```*b* &lt;``` c\n```sh\nd\n```\ne", "a \n*b* <\nc\nd\ne"),
            (":x:Down :fire::+1::skin-tone-3:", "❌Down 🔥👍🏼"),
            (
                ":large_green_circle: :robot_face: :thinking_face:",
                "🟢 🤖 🤔",
            ),
            (":flag-de: :man-shrugging: :our_logo:", "🇩🇪 🤷‍♂️ :our_logo:"),
        ] {
            assert_eq!(Markup::Slack.to_plain_text(markup), expected);
        }
    }

    #[test]
    fn discord_markup_becomes_plain_text() {
        for (markup, expected) in [
            (
                "## Disk\n**Host: **db1 ***is*** ||__full__||",
                "Disk\nHost: db1 is full",
            ),
            ("```json\n{\"a\": \"<@1>\"}```", "{\"a\": \"<@1>\"}"),
            ("<t:1800000000:R>", "2027-01-15 08:00:00 UTC"),
            (
                r"[a](<https://b>) \_c\_ <:logo:12>",
                "a (https://b) _c_ :logo:",
            ),
        ] {
            assert_eq!(Markup::Discord.to_plain_text(markup), expected);
        }
    }

    #[test]
    fn text_that_resembles_markup_is_kept() {
        for text in [
            "1 < 2, Vec<é> <",
            "*/5 * * * * rm *.log /tmp/*",
            "max_open_files, файл_имя_два, ~/a ~/b, 2*3*4",
            "SELECT count(*), sum(*) https://x.org/a#_b_",
            "__init__.py",
            "main.rs:100: fe80::a:1 12:100:30",
            "https://x/_a_/?b=*c* a[0](1) C:\\Users",
            "***** ----- _____ `open",
        ] {
            assert_eq!(Markup::Slack.to_plain_text(text), text);
            assert_eq!(Markup::Discord.to_plain_text(text), text);
        }
    }

    #[test]
    fn unmatched_markers_take_linear_time() {
        for unit in ["<", "[a](", " :", " *a", " _a *b* ", "<a://|[", "`"] {
            Markup::Discord.to_plain_text(&unit.repeat(100_000));
        }
    }

    proptest! {
        #[test]
        fn any_text_is_converted(text in r"([*_~|`<>\[\]():\\ \né]|```|a://|t:1|:x:|(?s:.)){0,40}") {
            Markup::Slack.to_plain_text(&text);
            Markup::Discord.to_plain_text(&text);
        }
    }
}
