//! Replaces text that varies between runs with placeholders of the same width, so that columns stay
//! aligned.

/// A pattern and its replacement.
///
/// In a pattern, `0` matches a digit, `h` a lowercase hex digit, `W` a three-letter weekday and `M`
/// a three-letter month. Other characters match themselves.
struct Rule {
    pattern: &'static str,
    replacement: &'static str,
    /// Whether the match must not be adjacent to a digit, letter, dot or colon.
    whole_word: bool,
}

const fn rule(pattern: &'static str, replacement: &'static str, whole_word: bool) -> Rule {
    Rule {
        pattern,
        replacement,
        whole_word,
    }
}

/// The first matching rule wins, so longer patterns come first.
const RULES: &[Rule] = &[
    rule(
        "hhhhhhhh-hhhh-hhhh-hhhh-hhhhhhhhhhhh",
        "xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx",
        true,
    ),
    rule(
        "hhhhhhhhhhhhhhhhhhhhhhhhhhhhhhhh",
        "xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx",
        true,
    ),
    rule("0000-00-00T00:00:00.000Z", "yyyy-mm-ddThh:mm:ss.mmmZ", true),
    rule("0000-00-00 00:00:00", "yyyy-mm-dd hh:mm:ss", true),
    rule("0000-00-00", "yyyy-mm-dd", true),
    rule("W, 00 M 0000", "Www, dd Mmm yyyy", true),
    rule("W 00 M 0000", "Www dd Mmm yyyy", true),
    rule("00 M 0000", "dd Mmm yyyy", true),
    rule("W 0000-00-00", "Www yyyy-mm-dd", true),
    rule("00:00:00", "hh:mm:ss", true),
    rule("00:00", "hh:mm", true),
    // Test ports have five digits.
    rule("127.0.0.1:00000", "127.0.0.1:ppppp", true),
    rule("[::1]:00000", "[::1]:ppppp", true),
    // The variable suffix of a message's `origin` field, which identifies the publishing server's
    // process, such as `alpha-ad608d`.
    rule("-hhhhhh", "-xxxxxx", false),
];

const WEEKDAYS: &[&str] = &["Mon", "Tue", "Wed", "Thu", "Fri", "Sat", "Sun"];
const MONTHS: &[&str] = &[
    "Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec",
];
/// Duration units. Both the number before a unit and its leading spaces are replaced, because the
/// width of a right-aligned number varies.
const UNITS: &[&str] = &[" ms", " µs", " us", " ns"];

/// Replaces IDs, dates, times, ports, durations and the version number with placeholders.
pub fn normalize(text: &str) -> String {
    let characters: Vec<char> = text.chars().collect();
    let mut normalized = String::with_capacity(text.len());
    let mut start = 0;
    while start < characters.len() {
        if let Some(rule) = RULES
            .iter()
            .find(|rule| rule.matches_at(&characters, start))
        {
            normalized.push_str(rule.replacement);
            start += rule.replacement.chars().count();
        } else if let Some(width) = version_len(&characters, start) {
            normalized.extend(
                characters[start..start + width]
                    .iter()
                    .map(|c| if *c == '.' { '.' } else { 'v' }),
            );
            start += width;
        } else if let Some((spaces, digits)) = duration_len(&characters, start) {
            normalized.extend(std::iter::repeat_n(' ', spaces + digits - 1));
            normalized.push('N');
            start += spaces + digits;
        } else {
            normalized.push(characters[start]);
            start += 1;
        }
    }
    normalized
}

impl Rule {
    fn matches_at(&self, text: &[char], start: usize) -> bool {
        let mut end = start;
        for symbol in self.pattern.chars() {
            let Some(character) = text.get(end) else {
                return false;
            };
            let (is_match, width) = match symbol {
                '0' => (character.is_ascii_digit(), 1),
                'h' => (is_hex(*character), 1),
                'W' => (is_one_of(WEEKDAYS, text, end), 3),
                'M' => (is_one_of(MONTHS, text, end), 3),
                symbol => (*character == symbol, 1),
            };
            if !is_match {
                return false;
            }
            end += width;
        }

        let is_alphanumeric = |c: Option<&char>| c.is_some_and(|c| c.is_alphanumeric());
        let at_boundary = !is_alphanumeric(text.get(end));
        if self.whole_word {
            let before = start.checked_sub(1).and_then(|before| text.get(before));
            let token_continues =
                matches!(text.get(end), Some('.' | ':')) && is_alphanumeric(text.get(end + 1));
            at_boundary
                && !token_continues
                && !is_alphanumeric(before)
                && !matches!(before, Some('.' | ':'))
        } else {
            // The `origin` suffix must contain a digit, so that a word such as "re-decade" does not
            // match.
            let before = start.checked_sub(1).and_then(|before| text.get(before));
            at_boundary
                && is_alphanumeric(before)
                && text[start..end].iter().any(char::is_ascii_digit)
        }
    }
}

/// Returns the length of the crate's version number if it occurs at `start`.
fn version_len(text: &[char], start: usize) -> Option<usize> {
    let version = env!("CARGO_PKG_VERSION");
    let is_version_char = |c: Option<&char>| c.is_some_and(|c| c.is_alphanumeric() || *c == '.');
    let width = version.chars().count();
    let before = start.checked_sub(1).and_then(|before| text.get(before));
    let is_match = text
        .get(start..start + width)?
        .iter()
        .copied()
        .eq(version.chars());
    (is_match && !is_version_char(before) && !is_version_char(text.get(start + width)))
        .then_some(width)
}

/// If a duration begins at `start`, returns the lengths of its padding and its number.
fn duration_len(text: &[char], start: usize) -> Option<(usize, usize)> {
    // Do not match in the middle of the padding or the number.
    let before = start.checked_sub(1).and_then(|before| text.get(before));
    let continues_token =
        |c: &char| *c == ' ' || (text[start] != ' ' && (c.is_alphanumeric() || *c == '.'));
    if before.is_some_and(continues_token) {
        return None;
    }

    let rest = &text[start..];
    let spaces = rest.iter().take_while(|c| **c == ' ').count();
    let number = &rest[spaces..];
    let digits = number
        .iter()
        .take_while(|c| c.is_ascii_digit() || **c == '.')
        .count();
    let unit = &number[digits..];
    let is_unit = |unit_text: &&&str| {
        let width = unit_text.chars().count();
        unit.get(..width)
            .is_some_and(|u| u.iter().copied().eq(unit_text.chars()))
            && !unit.get(width).is_some_and(|c| c.is_alphanumeric())
    };
    (number.first().is_some_and(char::is_ascii_digit) && UNITS.iter().find(is_unit).is_some())
        .then_some((spaces, digits))
}

fn is_hex(character: char) -> bool {
    character.is_ascii_digit() || ('a'..='f').contains(&character)
}

fn is_one_of(names: &[&str], text: &[char], start: usize) -> bool {
    names.iter().any(|name| {
        text.get(start..start + 3)
            .is_some_and(|t| t.iter().copied().eq(name.chars()))
    })
}

#[cfg(test)]
mod tests {
    use super::normalize;
    use proptest::prelude::*;

    #[test]
    fn variable_text_becomes_placeholder_of_same_width() {
        for (text, expected) in [
            ("12:34 bob: hi", "hh:mm bob: hi"),
            ("12:34:56 │ 07:08", "hh:mm:ss │ hh:mm"),
            ("at 127.0.0.1:40123, done", "at 127.0.0.1:ppppp, done"),
            ("[::1]:40123", "[::1]:ppppp"),
            ("alpha-ad608d said", "alpha-xxxxxx said"),
            ("origin: hub.one-0a1b2c", "origin: hub.one-xxxxxx"),
            (
                "id 01930000-aaaa-7bbb-8ccc-0123456789ab.",
                "id xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx.",
            ),
            (
                "since 2026-11-21T00:18:53.611Z",
                "since yyyy-mm-ddThh:mm:ss.mmmZ",
            ),
            ("─ Sat 21 Nov 2026 ─", "─ Www dd Mmm yyyy ─"),
            ("─ Sat 2026-11-21 ─", "─ Www yyyy-mm-dd ─"),
        ] {
            assert_eq!(normalize(text), expected);
        }
        let version = env!("CARGO_PKG_VERSION");
        assert_eq!(
            normalize(&format!("alpha {version};")),
            format!("alpha {};", version.replace(char::is_numeric, "v"))
        );
    }

    #[test]
    fn right_aligned_durations_become_equal() {
        assert_eq!(normalize("alpha   0.4 ms │"), "alpha     N ms │");
        assert_eq!(normalize("alpha  12.4 ms │"), normalize("alpha   0.4 ms │"));
        assert_eq!(normalize("alpha   123 ms │"), normalize("alpha   0.4 ms │"));
        assert_eq!(normalize("(0.4 ms)"), "(  N ms)");
        assert_eq!(normalize("85 µs"), " N µs");
    }

    #[test]
    fn other_text_is_unchanged() {
        for text in [
            "1:2 and 12:345",
            "re-decade",
            "room-facade",
            "build 512 failed in 81.4 s",
            "10 msgs",
            "sha 123",
            "10.0.0.1:80",
            "a  b   c",
        ] {
            assert_eq!(normalize(text), text);
        }
    }

    proptest! {
        #[test]
        fn line_widths_are_preserved(text in "[ 0-9a-f:.\\-Tms\nµSatNov│]{0,200}") {
            let width = |line: &str| line.chars().count();
            let widths = |text: &str| text.split('\n').map(width).collect::<Vec<_>>();
            prop_assert_eq!(widths(&normalize(&text)), widths(&text));
        }

        #[test]
        fn normalization_is_idempotent(text in "[ 0-9a-f:.\\-Tms\nµ│]{0,200}") {
            let once = normalize(&text);
            prop_assert_eq!(normalize(&once), once);
        }
    }
}
