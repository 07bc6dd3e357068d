//! Tests for configuration parsing and its error messages.
#![allow(clippy::unwrap_used)]

use super::*;
use crate::full::input::keys::KeyAction;
use crate::tests::check_reference_section;
use hubbub_shared::clock;
use proptest::prelude::*;

#[test]
fn empty_file_and_example_yield_defaults() {
    assert_eq!(parse(""), Ok(TuiConfig::default()));
    assert_eq!(parse(EXAMPLE), Ok(TuiConfig::default()));
    // In the example, a commented-out setting has no space after the `#`, whereas an explanatory
    // comment does.
    let is_setting = |line: &str| line.starts_with('#') && !line.starts_with("# ");
    let uncomment = |text: &str| {
        if is_setting(text) {
            text[1..].to_owned()
        } else {
            text.to_owned()
        }
    };
    let uncommented = EXAMPLE
        .lines()
        .map(uncomment)
        .collect::<Vec<_>>()
        .join("\n");
    assert_eq!(
        parse(&uncommented),
        Ok(TuiConfig::default()),
        "{uncommented}"
    );
    for (name, _) in OPTIONS
        .iter()
        .filter(|(name, _)| *name != "name" && *name != "keys")
    {
        assert!(
            uncommented.contains(&format!("\n{name} = ")),
            "{name} is missing from the example"
        );
    }
}

#[test]
fn guide_contains_example_config() {
    check_reference_section("config", &format!("```toml\n{EXAMPLE}```"));
}

#[test]
fn every_setting_is_parsed() {
    let config = parse(
        "name = 'bob'\ntheme = 'Light'\njoin = ['#ops', 'build.>']\nrejoin = false\npeople = \
         false\nconversations = false\nmouse = false\nscrollback = 0x100\nhistory = \
         0\npaste-lines = 1\ntime = '%d.%m. %H:%M'\nhighlight = [' deploy ', 'ø']\naway-after = \
         '1h 30m'\nbell = 'all'\ntitle = false\nframes = 1_00\n[keys]\nundo = []\nswitcher = \
         'ctrl-g'\nnew-line = ['alt-n', 'f5']\n",
    )
    .unwrap();
    assert_eq!(config.name.as_deref(), Some("bob"));
    assert_eq!(
        (config.theme, config.bell),
        (theme::ThemeChoice::Light, BellPolicy::All)
    );
    assert_eq!(
        config.join.iter().map(Pattern::as_str).collect::<Vec<_>>(),
        ["ops", "build.>"]
    );
    assert!(
        !config.rejoin
            && !config.show_members
            && !config.show_conversations
            && !config.mouse
            && !config.title
    );
    assert_eq!(
        (
            config.scrollback,
            config.history_limit,
            config.paste_lines,
            config.max_frame_rate
        ),
        (256, 0, 1, 100)
    );
    assert_eq!(
        (config.time_format.as_str(), config.highlight.join(",")),
        ("%d.%m. %H:%M", "deploy,ø".into())
    );
    assert_eq!(config.away_after, Some(Duration::from_secs(5400)));
    assert_eq!(config.keys.keys_for(KeyAction::NewLine), ["Alt-N", "F5"]);
    assert_eq!(config.keys.keys_for(KeyAction::Switcher), ["Ctrl-G"]);
    assert!(config.keys.keys_for(KeyAction::Undo).is_empty());
    assert_eq!(parse("away-after = 'never'").unwrap().away_after, None);
    assert_eq!(parse("time = ''").unwrap().time_format, "");
}

#[test]
fn errors_report_position_key_and_expected_value() {
    for (text, expected) in [
        (
            "nmae = 'bob'",
            "line 1, column 1: unknown setting \"nmae\"; did you mean name?",
        ),
        (
            "\npaste_lines = 5",
            "line 2, column 1: unknown setting \"paste_lines\"; did you mean paste-lines?",
        ),
        (
            "zebra = 1",
            "line 1, column 1: unknown setting \"zebra\"; expected one of name, theme, join",
        ),
        (
            "[colours]\nx = 1",
            "line 1, column 2: unknown setting \"colours\"; expected one of name",
        ),
        (
            "name = 'b b'",
            "line 1, column 8: name: \"b b\": a name must be 1 to 32 characters",
        ),
        (
            "name = 7",
            "line 1, column 8: name: expected a quoted name, found 7",
        ),
        (
            "theme = 'drak'",
            "line 1, column 9: theme: expected one of auto, dark, light, none, found \"drak\"; \
             did you mean dark?",
        ),
        (
            "theme = 'blue'",
            "line 1, column 9: theme: expected one of auto, dark, light, none, found \"blue\"",
        ),
        (
            "join = 'ops'",
            "line 1, column 8: join: expected a list of channels, such as [\"ops\", \"build.>\"], \
             found \"ops\"",
        ),
        (
            "join = ['ops',\n 'a..b']",
            "line 2, column 2: join: \"a..b\": a token between dots",
        ),
        (
            "join = ['ops', 7]",
            "line 1, column 16: join: expected a string, found 7",
        ),
        (
            "rejoin = 'yes'",
            "line 1, column 10: rejoin: expected true or false, found \"yes\"",
        ),
        (
            "scrollback = 99",
            "line 1, column 14: scrollback: expected an integer from 100 to 1000000, found 99",
        ),
        (
            "scrollback = 1e3",
            "line 1, column 14: scrollback: expected an integer from 100 to 1000000, found 1e3",
        ),
        (
            "history = -1",
            "line 1, column 11: history: expected an integer from 0 to 1000, found -1",
        ),
        (
            "history = 99999999999999999999999",
            "line 1, column 11: history: expected an integer from 0 to 1000, found \
             99999999999999999999999",
        ),
        (
            "frames = 9",
            "line 1, column 10: frames: expected an integer from 10 to 240, found 9",
        ),
        (
            "frames = 65546",
            "line 1, column 10: frames: expected an integer from 10 to 240, found 65546",
        ),
        (
            "time = '%Q'",
            "line 1, column 8: time: \"%Q\" is not a valid time format: use %H (hour), %M (minute)",
        ),
        (
            "time = '%'",
            "line 1, column 8: time: \"%\" is not a valid time format",
        ),
        (
            "time = '%A %H:%M'",
            "line 1, column 8: time: \"%A %H:%M\" is up to 15 columns wide (the limit is 12)",
        ),
        (
            "time = '%B %d. %y'",
            "line 1, column 8: time: \"%B %d. %y\" is up to 16 columns wide (the limit is 12)",
        ),
        ("time = '%c'", "line 1, column 8: time: \"%c\" is up to "),
        (
            "time = '漢漢漢漢漢漢漢'",
            "line 1, column 8: time: \"漢漢漢漢漢漢漢\" is up to 14 columns wide",
        ),
        (
            "time = '%H%n%M'",
            "line 1, column 8: time: \"%H%n%M\" contains line breaks or unprintable",
        ),
        (
            "time = \"\\u001b[2J\"",
            "line 1, column 8: time: \"\\u{1b}[2J\" contains line breaks or unprintable",
        ),
        (
            "time = 12:30:00",
            "line 1, column 8: time: expected a time format such as \"%H:%M\", found a date",
        ),
        (
            "highlight = ['a', ' ']",
            "line 1, column 19: highlight: a highlight word must not be empty",
        ),
        (
            "highlight = [\"\\u202e\"]",
            "line 1, column 14: highlight: \"\\u{202e}\" contains unprintable",
        ),
        (
            "away-after = '9s'",
            "line 1, column 14: away-after: expected a duration from 10s to 7days, such as \
             \"15m\" or \"1h 30m\", or \"never\", found \"9s\"",
        ),
        (
            "away-after = '8days'",
            "line 1, column 14: away-after: expected a duration from 10s to 7days",
        ),
        (
            "away-after = 15",
            "line 1, column 14: away-after: expected a duration from 10s to 7days, such as \"15m\"",
        ),
        (
            "bell = true",
            "line 1, column 8: bell: expected one of mentions, all, never, found true",
        ),
        (
            "keys = 1",
            "line 1, column 8: keys: expected a [keys] section",
        ),
        (
            "[keys]\nswicher = 'f2'",
            "line 2, column 1: keys: swicher: unknown action; did you mean switcher?",
        ),
        (
            "[keys]\nundo = 'ctrl+z'",
            "line 2, column 1: keys: undo: invalid key \"ctrl+z\": expected a key such as",
        ),
        (
            "[keys]\nundo = 7",
            "line 2, column 8: keys: undo: expected a key such as \"ctrl-k\", or a list of keys, \
             found 7",
        ),
        (
            "[keys]\nhelp = 'f3'\nundo = 'f3'",
            "line 3, column 1: keys: undo: f3 is already bound to help",
        ),
        (
            "[keys]\n'a b' = 'f3'",
            "line 2, column 1: keys: \"a b\": unknown action",
        ),
        ("name = 'bob", "line 1, column 12: "),
        ("name 'bob'", "line 1, column "),
        ("title = true\ntitle = false", "line 2, column 1: "),
    ] {
        let error = parse(text).expect_err(text);
        assert!(
            error.starts_with(expected),
            "{text}\n  actual   {error}\n  expected {expected}"
        );
        assert!(
            !error.contains('\n') && error.len() > expected.len() - 1,
            "{error}"
        );
    }
    let many = format!("highlight = [{}]", "'x',".repeat(101));
    assert!(
        parse(&many)
            .unwrap_err()
            .contains("too many items: 101 (the limit is 100)")
    );
    let long = format!("time = '{}'", "%".repeat(100));
    assert!(parse(&long).unwrap_err().contains("is too long"));
}

#[test]
fn all_errors_are_reported_in_file_order() {
    let errors = parse("title = 1\nbell = 'loud'\nabsent = 2\n").unwrap_err();
    let lines: Vec<_> = errors
        .lines()
        .map(|line| line.split(": ").nth(1).unwrap())
        .collect();
    assert_eq!(
        lines,
        [
            "title",
            "bell",
            "unknown setting \"absent\"; expected one of name, theme, join, rejoin, people, \
             conversations, mouse, scrollback, history, paste-lines, time, highlight, away-after, \
             bell, title, frames, keys"
        ]
    );
}

#[test]
fn explicit_file_must_exist_and_be_readable() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("terminal.toml");
    let load_bytes = |bytes: &[u8]| {
        std::fs::write(&path, bytes).unwrap();
        load(Some(&path)).map_err(|failure| failure.message.replace(path.to_str().unwrap(), "FILE"))
    };
    let absent = load(Some(&dir.path().join("absent.toml"))).unwrap_err();
    assert_eq!(absent.exit, hubbub_console::exit::Exit::Usage);
    assert!(
        absent.message.contains("absent.toml: No such file"),
        "{}",
        absent.message
    );
    assert!(load(Some(dir.path())).is_err(), "a directory is rejected");
    assert_eq!(load_bytes(b"frames = 60").unwrap().max_frame_rate, 60);
    assert_eq!(
        load_bytes(b"\nframes = 1").unwrap_err(),
        "FILE:2:10: frames: expected an integer from 10 to 240, found 1"
    );
}

proptest! {
    #[test]
    fn arbitrary_config_does_not_panic(
        text in "\\PC{0,80}|(time|away-after|name|theme) = '\\PC{0,20}'|\
                 time = '(%[ -~]{1,3}){0,4}'",
    ) {
        if let Ok(config) = parse(&text) {
            // An accepted format must not panic when used.
            let _ = clock::local().format(&config.time_format).to_string();
        }
    }
}
