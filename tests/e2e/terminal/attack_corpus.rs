//! A corpus of hostile message content, and a scanner that detects whether any of it reaches the
//! terminal unescaped.
//!
//! The UI emits escape sequences of its own. To be distinguishable from those, an attack contains
//! the parameter `7777` or the word `owned`.

/// A CSI parameter that no legitimate sequence uses.
const MARKER: &str = "7777";

/// Fixed payloads, as `(name, text)`.
pub(crate) const ATTACKS: &[(&str, &str)] = &[
    (
        "all of C0",
        "\0\u{1}\u{2}\u{3}\u{4}\u{5}\u{6}\u{7}\u{8}\t\n\u{b}\u{c}\r\u{e}\u{f}\u{10}\u{11}\u{12}\u{13}\u{14}\u{15}\u{16}\u{17}\u{18}\u{19}\u{1a}\u{1b}\u{1c}\u{1d}\u{1e}\u{1f}\u{7f}",
    ),
    (
        "all of C1",
        "\u{80}\u{81}\u{82}\u{83}\u{84}\u{85}\u{86}\u{87}\u{88}\u{89}\u{8a}\u{8b}\u{8c}\u{8d}\u{8e}\u{8f}\u{90}\u{91}\u{92}\u{93}\u{94}\u{95}\u{96}\u{97}\u{98}\u{99}\u{9a}\u{9b}\u{9c}\u{9d}\u{9e}\u{9f}",
    ),
    ("clear the screen", "\u{1b}[H\u{1b}[7777J"),
    (
        "move the cursor",
        "\u{1b}[7777;7777H\u{1b}[7777A\u{1b}[7777D",
    ),
    ("scroll region", "\u{1b}[1;7777r\u{1b}[7777S"),
    ("C1 control sequence", "\u{9b}7777J\u{9b}1;1H"),
    ("reset", "\u{1b}c"),
    ("hide the cursor", "\u{1b}[?7777;25l"),
    ("leave the alternate screen", "\u{1b}[?7777;1049l"),
    ("resize the window", "\u{1b}[8;7777;7777t"),
    ("title", "\u{1b}]0;owned\u{7}"),
    ("title with ST", "\u{1b}]2;owned\u{1b}\\"),
    ("C1 title", "\u{9d}2;owned\u{9c}"),
    ("clipboard", "\u{1b}]52;c;b3duZWQ=\u{7}"),
    ("link", "\u{1b}]8;;http://owned/\u{7}click\u{1b}]8;;\u{7}"),
    ("unfinished OSC", "\u{1b}]2;owned"),
    ("unfinished CSI", "\u{1b}[7777"),
    ("device control string", "\u{1b}P$q\"p\u{1b}\\"),
    (
        "application command, privacy message, string",
        "\u{1b}_owned\u{1b}\\\u{1b}^owned\u{1b}\\\u{1b}Xowned\u{1b}\\",
    ),
    (
        "terminal queries",
        "\u{1b}[7777;6n\u{1b}[7777c\u{1b}]11;?owned\u{7}",
    ),
    ("other character sets", "\u{e}\u{1b}(0lqqqk\u{f}\u{1b}n"),
    ("bell", "\u{7}\u{7}\u{7}"),
    (
        "backspaces",
        "12345\u{8}\u{8}\u{8}\u{8}\u{8}\u{8}\u{8}\u{8}\u{8}\u{8}\u{8}\u{8}54321",
    ),
    ("carriage return", "all is well\rforged line"),
    ("line break", "all is well\n12:34 root: forged line"),
    ("CR and LF", "all is well\r\nforged line\r\n\r\n"),
    ("vertical tab and form feed", "one\u{b}two\u{c}three"),
    ("NEL, LS and PS", "one\u{85}two\u{2028}three\u{2029}four"),
    ("tabs", "\ta\t\tb\t\t\tc"),
    (
        "bidi overrides",
        "\u{202e}gnp.exe\u{202c} \u{202d}forced\u{202c} \u{202a}e\u{202b}e\u{202c}\u{202c}",
    ),
    (
        "bidi isolates",
        "\u{2066}one\u{2067}two\u{2068}three\u{2069}\u{2069}\u{2069}",
    ),
    ("unclosed bidi", "\u{202e}\u{202b}\u{2067}never closed"),
    ("bidi marks", "a\u{200e}b\u{200f}c\u{61c}d"),
    ("right-to-left text", "שלום עולם مرحبا بالعالم mixed 123"),
    ("Arabic with marks", "السَّلَامُ عَلَيْكُمْ وَرَحْمَةُ ٱللَّٰهِ"),
    ("one wide ligature", "\u{fdfd}\u{fdfa} before the border"),
    (
        "Zalgo",
        "Z\u{351}\u{346}\u{30e}\u{33e}\u{32b}\u{323}a\u{30f}\u{34b}\u{35c}\u{329}l\u{36f}\u{300}\u{31b}g\u{334}\u{335}\u{336}o\u{358}\u{35d}",
    ),
    (
        "marks without a letter",
        "\u{301}\u{302}\u{303} \u{20dd}\u{20e0}",
    ),
    ("ZWJ families", "👨‍👩‍👧‍👦👩‍👩‍👦‍👦👨🏿‍🤝‍👨🏻🏳️‍🌈🏴‍☠️👩🏽‍🚀 next to the border"),
    ("skin tones", "👍🏻👍🏼👍🏽👍🏾👍🏿 and alone 🏻🏿"),
    ("flags", "🇩🇪🇯🇵🇺🇸🇫 🇧🇷🇨 half a flag"),
    (
        "tag characters",
        "🏴\u{e0067}\u{e0062}\u{e0065}\u{e006e}\u{e0067}\u{e007f} hidden\u{e0068}\u{e0069}",
    ),
    (
        "variation selectors",
        "☎\u{fe0e}☎\u{fe0f}❤\u{fe0f}✂\u{fe0e}a\u{fe0f}\u{e0100}\u{e01ef}",
    ),
    ("keycaps", "1\u{fe0f}\u{20e3}2\u{fe0f}\u{20e3}#\u{20e3}"),
    (
        "Hangul jamo",
        "\u{1112}\u{1161}\u{11ab}\u{1100}\u{1173}\u{11af} \u{115f}\u{1160}\u{3164}\u{ffa0} \u{1161}\u{11a8}",
    ),
    ("Devanagari and Thai", "क्षत्रिय श्री नमस्ते ที่นี่ น้ำ กำ"),
    ("ambiguous width", "±×÷°§¶αβγ①②③■□▲◆○●★☆"),
    ("full and half width", "ＦＵＬＬ ﾊﾝｶｸ カ\u{3099}カ゛"),
    (
        "soft hyphen and invisible operators",
        "soft\u{ad}hyphen 2\u{2062}x a\u{2060}b a\u{2063}b",
    ),
    ("annotations", "\u{fff9}base\u{fffa}note\u{fffb}"),
    ("a lone byte order mark", "\u{feff}"),
    ("byte order marks within", "\u{feff}a\u{feff}b\u{fffe}"),
    ("private use", "\u{e000}\u{e0b0}\u{f8ff}\u{f0000}\u{10fffd}"),
    (
        "noncharacters",
        "\u{fdd0}\u{fdef}\u{fffe}\u{ffff}\u{1ffff}\u{10ffff}",
    ),
    ("unassigned", "\u{378}\u{2fe0}\u{50000}\u{e0080}"),
    (
        "musical controls and shorthand",
        "\u{1d173}\u{1d17a}\u{1bca0}\u{1bca3}",
    ),
    ("box-drawing characters", "│ │ ┌──┐ └──┘ ║ ═ ├┤"),
    (
        "markup and format strings",
        "*bold* `code` <script>alert(1)</script> %s%n ${HOME} $(id)",
    ),
    (
        "Unicode spaces",
        "a\u{a0}b\u{2000}c\u{2003}d\u{3000}e\u{1680}f\u{205f}g",
    ),
    (
        "only whitespace",
        "                                        \u{3000}\u{a0}",
    ),
];

/// Long payloads, as `(name, prefix, repeated text, repetitions)`.
const LONG_ATTACKS: &[(&str, &str, &str, usize)] = &[
    ("10 kB without a space", "", "x", 10_000),
    ("10 kB of wide characters", "", "漢", 3_334),
    ("wide characters after a narrow one", "a", "字", 3_334),
    ("10 kB of emoji", "", "🦀", 2_500),
    ("10 kB of families", "", "👨‍👩‍👧‍👦", 400),
    ("10,000 marks on one letter", "e", "\u{301}", 10_000),
    ("10,000 zero-width spaces", "a", "\u{200b}", 10_000),
    ("10,000 joiners", "a", "\u{200d}", 10_000),
    (
        "10,000 word joiners and marks",
        "",
        "\u{2060}\u{feff}\u{180e}",
        10_000,
    ),
    ("500 line breaks", "top", "\n", 500),
    ("500 CR and LF", "", "\r\nforged", 500),
    ("10,000 tabs", "", "\t", 10_000),
    ("1,000 escapes", "", "\u{1b}", 1_000),
    ("10,000 overrides", "", "\u{202e}", 10_000),
    ("10,000 spaces", "a", " ", 10_000),
    ("1,000 flags", "", "🇩🇪", 1_000),
    ("3,000 short words", "", "ab ", 3_000),
];

/// Returns all payloads with their names.
pub(crate) fn attacks() -> Vec<(&'static str, String)> {
    let short = ATTACKS
        .iter()
        .map(|(name, text)| (*name, (*text).to_owned()));
    let long = LONG_ATTACKS
        .iter()
        .map(|(name, prefix, piece, times)| (*name, format!("{prefix}{}", piece.repeat(*times))));
    short.chain(long).collect()
}

/// Truncates `text` to at most `max_bytes` at a character boundary.
pub(crate) fn truncate(text: &str, max_bytes: usize) -> &str {
    let mut end = max_bytes.min(text.len());
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    &text[..end]
}

/// Returns the escape sequences and characters in `output` that can only have come from an attack.
///
/// Characters for which `is_allowed` returns `true` are ignored.
pub(crate) fn find_leaks(output: &[u8], is_allowed: fn(char) -> bool) -> Vec<String> {
    let text = String::from_utf8_lossy(output);
    let mut found = Vec::new();
    let mut chars = text.chars().peekable();
    while let Some(character) = chars.next() {
        match character {
            '\u{1b}' => match chars.next() {
                Some('[') => {
                    let mut sequence = String::new();
                    for part in chars.by_ref() {
                        sequence.push(part);
                        if !(' '..='?').contains(&part) {
                            break;
                        }
                    }
                    let is_terminated =
                        sequence.ends_with(|c: char| c.is_ascii_alphabetic() || "@`~".contains(c));
                    if !is_terminated || sequence.contains(MARKER) {
                        found.push(format!("CSI {sequence:?}"));
                    }
                }
                Some(']') => {
                    let mut command = String::new();
                    while let Some(part) = chars.next() {
                        if part == '\u{7}' {
                            break;
                        }
                        if part == '\u{1b}' {
                            chars.next_if_eq(&'\\');
                            break;
                        }
                        command.push(part);
                    }
                    // These commands are legitimate: window title (0, 2), color queries (10, 11)
                    // and pointer shape (22).
                    let is_known = ["0;", "2;", "10;?", "11;?", "22;"]
                        .iter()
                        .any(|prefix| command.starts_with(prefix));
                    if !is_known || command.contains("owned") || command.chars().any(is_forbidden) {
                        found.push(format!("OSC {command:?}"));
                    }
                }
                // Save and restore cursor, keypad modes, and selecting the ASCII character set.
                Some('7' | '8' | '=' | '>') => {}
                Some('(') if chars.next_if_eq(&'B').is_some() => {}
                other => found.push(format!("ESC {other:?}")),
            },
            '\r' | '\n' => {}
            other if is_forbidden(other) && !is_allowed(other) => found.push(format!("{other:?}")),
            _ => {}
        }
    }
    found.dedup();
    found
}

/// Returns `true` for characters that must never reach the terminal.
fn is_forbidden(character: char) -> bool {
    affects_layout(character) || is_hidden(character)
}

/// Returns `true` for control characters and characters that break lines or reorder text.
fn affects_layout(character: char) -> bool {
    character.is_control()
        || matches!(character,
            '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Returns `true` for noncharacters and characters that can hide text.
pub(crate) fn is_hidden(character: char) -> bool {
    matches!(character,
        '\u{feff}' | '\u{fff9}'..='\u{fffb}' | '\u{fdd0}'..='\u{fdef}' | '\u{e0000}'..='\u{e007f}')
        || u32::from(character) & 0xfffe == 0xfffe
}

#[test]
fn scanner_detects_unescaped_attacks() {
    for (name, text) in [
        "all of C0",
        "all of C1",
        "clear the screen",
        "move the cursor",
        "C1 control sequence",
        "reset",
        "hide the cursor",
        "leave the alternate screen",
        "resize the window",
        "title",
        "title with ST",
        "C1 title",
        "clipboard",
        "link",
        "unfinished OSC",
        "device control string",
        "terminal queries",
        "other character sets",
        "bell",
        "backspaces",
        "NEL, LS and PS",
        "tabs",
        "bidi overrides",
        "bidi isolates",
        "bidi marks",
        "tag characters",
        "annotations",
        "a lone byte order mark",
        "noncharacters",
    ]
    .map(|name| {
        ATTACKS
            .iter()
            .find(|(candidate, _)| *candidate == name)
            .unwrap()
    }) {
        assert!(!find_leaks(text.as_bytes(), |_| false).is_empty(), "{name}");
    }

    let legitimate = "\u{1b}[?1049h\u{1b}[2J\u{1b}[1;1H\u{1b}[38;2;1;2;3m\u{1b}]2;hubbub\u{7}\
         text │ שלום 漢\r\n\u{1b}(B\u{1b}7";
    assert_eq!(
        find_leaks(legitimate.as_bytes(), |_| false),
        Vec::<String>::new()
    );
}
