//! Tests for parsing, normalizing and rebinding keys.
#![allow(clippy::unwrap_used)]

use super::chord::{normalize, pretty_key};
use super::*;
use crate::tests::check_reference_section;
use crossterm::event::{KeyCode, KeyEvent, KeyEventKind, KeyModifiers};
use proptest::prelude::*;
use std::collections::{BTreeMap, HashSet};
use std::sync::LazyLock;

fn event(code: KeyCode, modifiers: KeyModifiers) -> KeyEvent {
    KeyEvent::new(code, modifiers)
}

/// Builds a keymap from overrides written as `"list-up = ctrl-y alt-y; undo ="`.
fn rebind(overrides: &str) -> Result<Keymap, String> {
    let row = |row: &str| {
        let (action, keys) = row.split_once('=').unwrap();
        (
            action.trim().to_owned(),
            keys.split_whitespace().map(str::to_owned).collect(),
        )
    };
    let overrides: BTreeMap<String, Vec<String>> = overrides.split(';').map(row).collect();
    Keymap::with_overrides(&overrides)
        .map_err(|error| format!("{}: {}", error.action, error.message))
}

#[test]
fn default_bindings_are_valid() {
    let names: HashSet<_> = BINDINGS.iter().map(|row| row.name).collect();
    let actions: HashSet<_> = BINDINGS.iter().map(|row| row.action).collect();
    assert_eq!(
        (names.len(), actions.len()),
        (BINDINGS.len(), BINDINGS.len()),
        "names and actions must be unique"
    );
    assert!(Keymap::with_overrides(&BTreeMap::new()).is_ok());
    for row in BINDINGS {
        assert!(
            row.name
                .bytes()
                .all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-'),
            "{row:?}"
        );
        assert!(
            !row.keys.is_empty() && !row.about.is_empty() && !row.about.ends_with('.'),
            "{row:?}"
        );
        for key in row.keys {
            assert_eq!(
                format_key(parse_key(key).unwrap()),
                *key,
                "default keys must be in canonical form"
            );
            let (code, modifiers) = parse_key(key).unwrap();
            assert_eq!(
                Keymap::default().find(row.context, &event(code, modifiers)),
                Some(row.action),
                "{key}"
            );
            // The default keys must also be valid as overrides.
            assert!(
                rebind(&format!("{} = {}", row.name, row.keys.join(" "))).is_ok(),
                "{row:?}"
            );
        }
    }
}

#[test]
fn keys_are_parsed_and_formatted() {
    let none = KeyModifiers::NONE;
    let ctrl = KeyModifiers::CONTROL;
    let alt = KeyModifiers::ALT;
    let shift = KeyModifiers::SHIFT;
    for (text, code, modifiers, shown) in [
        ("ctrl-k", KeyCode::Char('k'), ctrl, "Ctrl-K"),
        ("Ctrl-K", KeyCode::Char('k'), ctrl, "Ctrl-K"),
        ("alt-1", KeyCode::Char('1'), alt, "Alt-1"),
        ("alt-up", KeyCode::Up, alt, "Alt-Up"),
        ("F1", KeyCode::F(1), none, "F1"),
        ("page-up", KeyCode::PageUp, none, "Page-Up"),
        ("PageUp", KeyCode::PageUp, none, "Page-Up"),
        ("shift-tab", KeyCode::Tab, shift, "Shift-Tab"),
        ("enter", KeyCode::Enter, none, "Enter"),
        ("escape", KeyCode::Esc, none, "Esc"),
        ("space", KeyCode::Char(' '), none, "Space"),
        ("ctrl-home", KeyCode::Home, ctrl, "Ctrl-Home"),
        ("shift-g", KeyCode::Char('g'), shift, "Shift-G"),
        ("G", KeyCode::Char('g'), shift, "Shift-G"),
        ("g", KeyCode::Char('g'), none, "g"),
        (
            "shift-alt-ctrl-x",
            KeyCode::Char('x'),
            ctrl | alt | shift,
            "Ctrl-Alt-Shift-X",
        ),
        ("-", KeyCode::Char('-'), none, "-"),
        ("ctrl--", KeyCode::Char('-'), ctrl, "Ctrl--"),
        ("ctrl-/", KeyCode::Char('_'), ctrl, "Ctrl-_"),
        ("ctrl-i", KeyCode::Tab, none, "Tab"),
        ("ä", KeyCode::Char('ä'), none, "ä"),
    ] {
        assert_eq!(parse_key(text), Ok((code, modifiers)), "{text}");
        assert_eq!(pretty_key((code, modifiers)), shown, "{text}");
        assert_eq!(parse_key(shown), Ok((code, modifiers)), "{shown}");
    }
    for text in [
        "",
        "ctrl",
        "ctrl-",
        "hyper-k",
        "ctrl-ctrl-k",
        "kk",
        "f0",
        "f25",
        "f01",
        "f+1",
        "ctrl+k",
        "^K",
    ] {
        assert!(
            parse_key(text)
                .unwrap_err()
                .contains("expected a key such as ctrl-k, alt-1"),
            "{text}"
        );
    }
    assert!(
        parse_key("shift-1")
            .unwrap_err()
            .contains("use the shifted character")
    );
}

#[test]
fn equivalent_key_events_map_to_same_action() {
    let keymap = Keymap::default();
    let none = KeyModifiers::NONE;
    let ctrl = KeyModifiers::CONTROL;
    let alt = KeyModifiers::ALT;
    let shift = KeyModifiers::SHIFT;
    for (context, code, modifiers, action) in [
        (
            KeyContext::Copy,
            KeyCode::Char('G'),
            none,
            Some(KeyAction::CopyBottom),
        ),
        (
            KeyContext::Copy,
            KeyCode::Char('G'),
            shift,
            Some(KeyAction::CopyBottom),
        ),
        (
            KeyContext::Copy,
            KeyCode::Char('g'),
            shift,
            Some(KeyAction::CopyBottom),
        ),
        (
            KeyContext::Copy,
            KeyCode::Char('g'),
            none,
            Some(KeyAction::CopyTop),
        ),
        (
            KeyContext::Copy,
            KeyCode::Char(' '),
            shift,
            Some(KeyAction::CopyMark),
        ),
        (
            KeyContext::Typing,
            KeyCode::BackTab,
            none,
            Some(KeyAction::CompleteBack),
        ),
        (
            KeyContext::Typing,
            KeyCode::BackTab,
            shift,
            Some(KeyAction::CompleteBack),
        ),
        (
            KeyContext::Typing,
            KeyCode::Tab,
            shift,
            Some(KeyAction::CompleteBack),
        ),
        (
            KeyContext::Typing,
            KeyCode::Char('K'),
            ctrl,
            Some(KeyAction::Switcher),
        ),
        (KeyContext::Typing, KeyCode::Char('k'), ctrl | shift, None),
        (
            KeyContext::Typing,
            KeyCode::Char('A'),
            alt | shift,
            Some(KeyAction::NextUnread),
        ),
        (
            KeyContext::Typing,
            KeyCode::Char('7'),
            ctrl,
            Some(KeyAction::Undo),
        ),
        (
            KeyContext::Typing,
            KeyCode::Char('_'),
            ctrl | shift,
            Some(KeyAction::Undo),
        ),
        (
            KeyContext::Typing,
            KeyCode::Char('3'),
            alt,
            Some(KeyAction::Conversation(3)),
        ),
        (
            KeyContext::Typing,
            KeyCode::Char('m'),
            ctrl,
            Some(KeyAction::Send),
        ),
        (
            KeyContext::Typing,
            KeyCode::Char('j'),
            ctrl,
            Some(KeyAction::NewLine),
        ),
        (KeyContext::Typing, KeyCode::Char('a'), none, None),
        (KeyContext::Typing, KeyCode::Char('A'), shift, None),
        (
            KeyContext::List,
            KeyCode::Char('p'),
            ctrl,
            Some(KeyAction::ListUp),
        ),
        (
            KeyContext::Typing,
            KeyCode::Char('p'),
            ctrl,
            Some(KeyAction::HistoryEarlier),
        ),
        (
            KeyContext::Copy,
            KeyCode::PageUp,
            none,
            Some(KeyAction::PageUp),
        ),
        (
            KeyContext::Anywhere,
            KeyCode::F(1),
            none,
            Some(KeyAction::Help),
        ),
        (KeyContext::Anywhere, KeyCode::Enter, none, None),
    ] {
        assert_eq!(
            keymap.find(context, &event(code, modifiers)),
            action,
            "{context:?} {code:?} {modifiers:?}"
        );
    }
    let mut key = event(KeyCode::Enter, none);
    key.kind = KeyEventKind::Repeat;
    assert_eq!(keymap.find(KeyContext::Typing, &key), Some(KeyAction::Send));
    key.kind = KeyEventKind::Release;
    assert_eq!(
        keymap.find(KeyContext::Typing, &key),
        None,
        "key releases are ignored"
    );
}

#[test]
fn actions_can_be_rebound_and_unbound() {
    let keymap = rebind("switcher = alt-g ctrl-g Ctrl-G; undo =").unwrap();
    let find = |key: &str| {
        let (code, modifiers) = parse_key(key).unwrap();
        keymap.find(KeyContext::Typing, &event(code, modifiers))
    };
    assert_eq!(
        (find("alt-g"), find("ctrl-g")),
        (Some(KeyAction::Switcher), Some(KeyAction::Switcher))
    );
    assert_eq!(
        (find("ctrl-k"), find("alt-z"), find("ctrl-_")),
        (None, None, None)
    );
    assert_eq!(keymap.keys_for(KeyAction::Switcher), ["Alt-G", "Ctrl-G"]);
    assert!(keymap.keys_for(KeyAction::Undo).is_empty());
    assert!(
        keymap
            .help(KeyContext::Typing)
            .iter()
            .all(|line| line.name != "undo")
    );
    // Rebinding an action frees its default key.
    assert!(rebind("switcher = ctrl-f; search = ctrl-k").is_ok());
    assert!(rebind("copy-mark = x").is_ok());
}

#[test]
fn invalid_overrides_produce_helpful_errors() {
    for (overrides, expected) in [
        (
            "swicher = ctrl-k",
            "swicher: unknown action; did you mean switcher?",
        ),
        (
            "zzz = ctrl-k",
            "zzz: unknown action; see the terminal guide for the list",
        ),
        (
            "undo = ctrl+z",
            "undo: invalid key \"ctrl+z\": expected a key such as ctrl-k",
        ),
        (
            "undo = ctrl-w",
            "undo: ctrl-w is already bound to delete-word",
        ),
        (
            "delete-word = ctrl-_",
            "delete-word: ctrl-_ is already bound to undo",
        ),
        ("undo = ctrl-z", "undo: ctrl-z is already bound to suspend"),
        ("help = esc", "help: esc is already bound to cancel"),
        (
            "help = x",
            "help: cannot bind \"x\", which is needed for typing; add ctrl- or alt-",
        ),
        (
            "list-up = X",
            "list-up: cannot bind \"X\", which is needed for typing",
        ),
        (
            "send = space",
            "send: cannot bind \"space\", which is needed for typing",
        ),
        ("copy-up = y", "copy-up: y is already bound to copy-take"),
    ] {
        let error = rebind(overrides).unwrap_err();
        assert!(error.starts_with(expected), "{overrides}: {error}");
    }
}

#[test]
fn help_collapses_conversation_shortcuts_unless_rebound() {
    let line = |keymap: &Keymap, name: &str| {
        keymap
            .help(KeyContext::Anywhere)
            .into_iter()
            .find(|line| line.name == name)
            .map(|line| line.keys)
    };
    assert_eq!(
        line(&Keymap::default(), "conversation-1…9").unwrap(),
        ["Alt-1…9"]
    );
    assert_eq!(line(&Keymap::default(), "conversation-2"), None);
    let keymap = rebind("conversation-2 = f2").unwrap();
    assert_eq!(line(&keymap, "conversation-2").unwrap(), ["F2"]);
    assert_eq!(line(&keymap, "conversation-3").unwrap(), ["Alt-3"]);
}

#[test]
fn guide_lists_default_bindings() {
    check_reference_section("keys", &markdown());
}

static KEYMAP: LazyLock<Keymap> = LazyLock::new(Keymap::default);

proptest! {
    #[test]
    fn parsed_keys_round_trip(
        text in "((ctrl|Alt|shift)-){0,3}(\\PC|page-up|f[0-9]{1,2}|Enter|[a-zA-Z]{1,6})|\\PC{0,12}"
    ) {
        if let Ok(chord) = parse_key(&text) {
            prop_assert_eq!(parse_key(&format_key(chord)), Ok(chord));
            prop_assert_eq!(parse_key(&pretty_key(chord)), Ok(chord));
            prop_assert_eq!(normalize(chord.0, chord.1), chord, "normalization is idempotent");
        }
    }

    #[test]
    fn arbitrary_key_event_does_not_panic(c in any::<char>(), bits in any::<u8>()) {
        let modifiers = KeyModifiers::from_bits_truncate(bits);
        let (code, modifiers) = normalize(KeyCode::Char(c), modifiers);
        prop_assert_eq!(normalize(code, modifiers), (code, modifiers));
        KEYMAP.find(KeyContext::Copy, &event(code, modifiers));
    }
}
