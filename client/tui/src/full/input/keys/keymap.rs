//! Maps keys to actions by applying the configured overrides to the default bindings.

use super::chord::{Chord, format_key, normalize, parse_key, pretty_key};
use super::{BINDINGS, Binding, KeyAction, KeyContext};
use crossterm::event::{KeyCode, KeyEvent, KeyEventKind, KeyModifiers};
use hubbub_shared::names::{closest_match, quote};
use std::collections::BTreeMap;

/// The effective key bindings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Keymap {
    /// The chords of each entry of [`BINDINGS`], in the same order.
    chords_by_binding: Vec<Vec<Chord>>,
}

/// An invalid entry in the `[keys]` configuration section.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct KeymapError {
    /// The action name as written in the configuration.
    pub action: String,
    pub message: String,
}

impl KeymapError {
    fn new(action: &str, message: String) -> Self {
        let action = action.to_owned();
        KeymapError { action, message }
    }
}

/// One row of the key help.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct HelpLine {
    /// The display names of the bound keys.
    pub keys: Vec<String>,
    /// The action's description.
    pub about: &'static str,
    /// The action's name in the configuration.
    pub name: &'static str,
}

impl Default for Keymap {
    fn default() -> Self {
        Keymap::with_overrides(&BTreeMap::new()).expect("the default bindings are valid")
    }
}

impl Keymap {
    /// Builds a keymap in which `overrides` replace the default keys of the named actions. An empty
    /// list unbinds an action.
    ///
    /// Fails on an unknown action, an invalid key or conflicting bindings.
    pub(crate) fn with_overrides(
        overrides: &BTreeMap<String, Vec<String>>,
    ) -> Result<Keymap, KeymapError> {
        let names = || BINDINGS.iter().map(|binding| binding.name);
        for action in overrides.keys() {
            if !names().any(|name| name == action) {
                let message = match closest_match(action, names()) {
                    Some(suggestion) => format!("unknown action; did you mean {suggestion}?"),
                    None => "unknown action; see the terminal guide for the list".to_owned(),
                };
                return Err(KeymapError::new(action, message));
            }
        }

        let chords_by_binding: Result<Vec<_>, _> = BINDINGS
            .iter()
            .map(|binding| resolve_chords(binding, overrides.get(binding.name)))
            .collect();
        let chords_by_binding = chords_by_binding?;

        for (second, binding) in BINDINGS.iter().enumerate() {
            for (first, other) in BINDINGS.iter().enumerate().take(second) {
                let conflict = chords_by_binding[second]
                    .iter()
                    .find(|chord| chords_by_binding[first].contains(chord));
                if let Some(conflict) = conflict
                    && binding.context.overlaps(other.context)
                {
                    // Report the conflict on the action that the user rebound.
                    let (reported, conflicting) = if overrides.contains_key(binding.name) {
                        (binding, other)
                    } else {
                        (other, binding)
                    };
                    let key = format_key(*conflict);
                    let message = format!("{key} is already bound to {}", conflicting.name);
                    return Err(KeymapError::new(reported.name, message));
                }
            }
        }

        Ok(Keymap { chords_by_binding })
    }

    /// Returns each binding with its effective chords.
    fn bindings(&self) -> impl Iterator<Item = (&Binding, &Vec<Chord>)> {
        BINDINGS.iter().zip(&self.chords_by_binding)
    }

    /// Returns the action bound to `key` in `context` or globally. Key releases are ignored.
    pub(crate) fn find(&self, context: KeyContext, key: &KeyEvent) -> Option<KeyAction> {
        if key.kind == KeyEventKind::Release {
            return None;
        }
        let (code, modifiers) = normalize(key.code, key.modifiers);
        // At most one binding matches, because conflicts are rejected.
        let lookup = |modifiers: KeyModifiers| {
            self.bindings()
                .filter(|(binding, _)| [context, KeyContext::Anywhere].contains(&binding.context))
                .find(|(_, chords)| chords.contains(&(code, modifiers)))
                .map(|(binding, _)| binding.action)
        };
        // With Alt, an uppercase letter is more likely due to Caps Lock than to Shift.
        let may_be_caps_lock =
            modifiers.contains(KeyModifiers::ALT) && matches!(code, KeyCode::Char(_));
        match lookup(modifiers) {
            None if may_be_caps_lock => lookup(modifiers - KeyModifiers::SHIFT),
            action => action,
        }
    }

    /// Returns the display names of the keys bound to `action`.
    pub(crate) fn keys_for(&self, action: KeyAction) -> Vec<String> {
        self.bindings()
            .filter(|(binding, _)| binding.action == action)
            .flat_map(|(_, chords)| chords)
            .map(|chord| pretty_key(*chord))
            .collect()
    }

    /// Returns the help rows for `context`, omitting unbound actions. The nine shortcuts that
    /// switch conversations (Alt-1 to Alt-9) share one row unless any of them was rebound.
    pub(crate) fn help(&self, context: KeyContext) -> Vec<HelpLine> {
        let is_numbered = |binding: &Binding| matches!(binding.action, KeyAction::Conversation(_));
        let is_default = |(binding, chords): (&Binding, &Vec<Chord>)| {
            default_chords(binding).as_ref() == Ok(chords)
        };
        let collapse = self
            .bindings()
            .filter(|(binding, _)| is_numbered(binding))
            .all(is_default);

        let mut lines = Vec::new();
        for (binding, chords) in self
            .bindings()
            .filter(|(binding, _)| binding.context == context)
        {
            let mut keys: Vec<String> = chords.iter().map(|chord| pretty_key(*chord)).collect();
            let mut name = binding.name;
            if collapse && is_numbered(binding) {
                if binding.action != KeyAction::Conversation(1) {
                    continue;
                }
                keys = vec!["Alt-1…9".to_owned()];
                name = "conversation-1…9";
            }
            if !keys.is_empty() {
                lines.push(HelpLine {
                    keys,
                    about: binding.about,
                    name,
                });
            }
        }
        lines
    }
}

fn default_chords(binding: &Binding) -> Result<Vec<Chord>, String> {
    binding.keys.iter().map(|key| parse_key(key)).collect()
}

/// Returns the chords of `binding`: the configured ones if given, otherwise the defaults.
fn resolve_chords(
    binding: &Binding,
    configured: Option<&Vec<String>>,
) -> Result<Vec<Chord>, KeymapError> {
    let error = |message| KeymapError::new(binding.name, message);
    let Some(keys) = configured else {
        return default_chords(binding).map_err(error);
    };
    let mut chords = Vec::with_capacity(keys.len());
    for key in keys {
        let chord = parse_key(key).map_err(error)?;
        let is_character =
            matches!(chord.0, KeyCode::Char(_)) && (chord.1 - KeyModifiers::SHIFT).is_empty();
        if is_character && binding.context.accepts_text() {
            let message = format!(
                "cannot bind {}, which is needed for typing; add ctrl- or alt-",
                quote(key)
            );
            return Err(error(message));
        }
        if !chords.contains(&chord) {
            chords.push(chord);
        }
    }
    Ok(chords)
}
