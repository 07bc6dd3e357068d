//! Key bindings.
//!
//! [`BINDINGS`] lists every action with its configuration name, default keys and description. The
//! help popup, the `[keys]` configuration section and the tables in `docs/reference/terminal.md`
//! are derived from it.

mod chord;
mod keymap;

#[allow(unused_imports)] // some of these are used only by tests
pub(crate) use chord::{Chord, format_key, parse_key, pretty_key};
#[allow(unused_imports)]
pub(crate) use keymap::{HelpLine, Keymap, KeymapError};

/// An action that can be bound to a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum KeyAction {
    // In all modes
    Help,
    /// Opens the switcher, which finds a conversation by name.
    Switcher,
    /// Switches to the conversation at this 1-based position in the list.
    Conversation(u8),
    PreviousConversation,
    NextConversation,
    NextUnread,
    PageUp,
    PageDown,
    ScrollUp,
    ScrollDown,
    ScrollToOldest,
    ScrollToNewest,
    ToggleMemberList,
    ToggleConversationList,
    Search,
    CopyMode,
    Expand,
    Mute,
    Redraw,
    Suspend,
    Interrupt,
    // In the input box
    Send,
    NewLine,
    Complete,
    CompleteBack,
    Up,
    Down,
    HistoryEarlier,
    HistoryLater,
    HistorySearch,
    Left,
    Right,
    WordLeft,
    WordRight,
    LineStart,
    LineEnd,
    DeleteBack,
    DeleteForward,
    DeleteWord,
    DeleteToStart,
    DeleteToEnd,
    Undo,
    /// Dismisses the message in the status line.
    Cancel,
    // In a popup list
    ListUp,
    ListDown,
    ListAccept,
    ListErase,
    ListEraseAll,
    ListClose,
    // In the scrollback search
    SearchOlder,
    SearchNewer,
    SearchErase,
    SearchEraseAll,
    SearchClose,
    // In copy mode, where the user selects messages to copy
    CopyUp,
    CopyDown,
    CopyTop,
    CopyBottom,
    CopyMark,
    CopySelection,
    CopyExpand,
    CopyEdit,
    CopyRedact,
    CopyClose,
}

/// The context in which a binding applies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) enum KeyContext {
    /// In all modes.
    Anywhere,
    /// In the input box.
    Typing,
    /// In the switcher, the completion popup or the history search.
    List,
    /// In the scrollback search.
    Search,
    /// In copy mode.
    Copy,
}

impl KeyContext {
    /// All contexts, in the order in which the help lists them.
    pub(crate) const ALL: [KeyContext; 5] = [
        KeyContext::Anywhere,
        KeyContext::Typing,
        KeyContext::List,
        KeyContext::Search,
        KeyContext::Copy,
    ];

    /// Returns the section heading for the help.
    pub(crate) fn heading(self) -> &'static str {
        match self {
            KeyContext::Anywhere => "Global",
            KeyContext::Typing => "Editing",
            KeyContext::List => "Switcher, completion and other lists",
            KeyContext::Search => "Message search",
            KeyContext::Copy => "Copy mode",
        }
    }

    /// Returns `true` if character keys type text in this context. If so, they can be bound only
    /// together with Ctrl or Alt.
    pub(crate) fn accepts_text(self) -> bool {
        self != KeyContext::Copy
    }

    /// Returns `true` if bindings of both contexts can be active at the same time.
    fn overlaps(self, other: KeyContext) -> bool {
        self == other || self == KeyContext::Anywhere || other == KeyContext::Anywhere
    }
}

/// An action with its default keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Binding {
    pub action: KeyAction,
    /// The action's name in the configuration.
    pub name: &'static str,
    pub context: KeyContext,
    /// The default keys, in the syntax of [`parse_key`].
    pub keys: &'static [&'static str],
    /// A one-line description for the help.
    pub about: &'static str,
}

const fn row(
    context: KeyContext,
    action: KeyAction,
    name: &'static str,
    keys: &'static [&'static str],
    about: &'static str,
) -> Binding {
    Binding {
        action,
        name,
        context,
        keys,
        about,
    }
}

const fn conversation(number: u8, name: &'static str, keys: &'static [&'static str]) -> Binding {
    row(
        KeyContext::Anywhere,
        KeyAction::Conversation(number),
        name,
        keys,
        "Switch to the conversation with this number",
    )
}

/// All actions, in the order in which the help lists them.
///
/// The third column is the name used in configuration files. There, `people` means the member list
/// and `take` means accepting the selection.
#[rustfmt::skip] // one binding per line
pub(crate) const BINDINGS: &[Binding] = {
    use KeyContext::{Anywhere, Copy, List, Search, Typing};
    &[
        row(Anywhere, KeyAction::Help, "help", &["f1"], "Toggle this help"),
        row(Anywhere, KeyAction::Switcher, "switcher", &["ctrl-k"], "Find a conversation, person or channel"),
        conversation(1, "conversation-1", &["alt-1"]),
        conversation(2, "conversation-2", &["alt-2"]),
        conversation(3, "conversation-3", &["alt-3"]),
        conversation(4, "conversation-4", &["alt-4"]),
        conversation(5, "conversation-5", &["alt-5"]),
        conversation(6, "conversation-6", &["alt-6"]),
        conversation(7, "conversation-7", &["alt-7"]),
        conversation(8, "conversation-8", &["alt-8"]),
        conversation(9, "conversation-9", &["alt-9"]),
        row(Anywhere, KeyAction::PreviousConversation, "previous-conversation", &["alt-up", "alt-left"], "Switch to the previous conversation"),
        row(Anywhere, KeyAction::NextConversation, "next-conversation", &["alt-down", "alt-right"], "Switch to the next conversation"),
        row(Anywhere, KeyAction::NextUnread, "next-unread", &["alt-a"], "Switch to the next unread conversation, mentions first"),
        row(Anywhere, KeyAction::PageUp, "page-up", &["page-up"], "Scroll up one page"),
        row(Anywhere, KeyAction::PageDown, "page-down", &["page-down"], "Scroll down one page"),
        row(Anywhere, KeyAction::ScrollUp, "scroll-up", &["shift-up", "ctrl-up"], "Scroll up one line"),
        row(Anywhere, KeyAction::ScrollDown, "scroll-down", &["shift-down", "ctrl-down"], "Scroll down one line"),
        row(Anywhere, KeyAction::ScrollToOldest, "oldest", &["ctrl-home"], "Jump to the oldest message"),
        row(Anywhere, KeyAction::ScrollToNewest, "newest", &["ctrl-end"], "Jump to the newest message"),
        row(Anywhere, KeyAction::ToggleMemberList, "people", &["alt-p"], "Toggle the member list"),
        row(Anywhere, KeyAction::ToggleConversationList, "conversations", &["alt-b"], "Toggle the conversation list"),
        row(Anywhere, KeyAction::Search, "search", &["ctrl-f"], "Search the conversation"),
        row(Anywhere, KeyAction::CopyMode, "copy-mode", &["alt-c"], "Toggle copy mode"),
        row(Anywhere, KeyAction::Expand, "expand", &["alt-e"], "Expand or collapse JSON and long messages"),
        row(Anywhere, KeyAction::Mute, "mute", &["alt-m"], "Mute or unmute the conversation"),
        row(Anywhere, KeyAction::Redraw, "redraw", &["ctrl-l"], "Redraw the screen"),
        row(Anywhere, KeyAction::Suspend, "suspend", &["ctrl-z"], "Suspend to the shell (resume with fg)"),
        row(Anywhere, KeyAction::Interrupt, "interrupt", &["ctrl-c"], "Quit (press twice)"),

        row(Typing, KeyAction::Send, "send", &["enter"], "Send the message or command"),
        row(Typing, KeyAction::NewLine, "new-line", &["alt-enter", "shift-enter", "ctrl-j"], "Insert a line break"),
        row(Typing, KeyAction::Complete, "complete", &["tab"], "Complete a command, channel, name or service"),
        row(Typing, KeyAction::CompleteBack, "complete-back", &["shift-tab"], "Complete, cycling backward"),
        row(Typing, KeyAction::Up, "up", &["up"], "Move up a line, or recall the previous history entry"),
        row(Typing, KeyAction::Down, "down", &["down"], "Move down a line, or recall the next history entry"),
        row(Typing, KeyAction::HistoryEarlier, "history-earlier", &["ctrl-p"], "Recall the previous history entry"),
        row(Typing, KeyAction::HistoryLater, "history-later", &["ctrl-n"], "Recall the next history entry"),
        row(Typing, KeyAction::HistorySearch, "history-search", &["ctrl-r"], "Search the input history"),
        row(Typing, KeyAction::Left, "left", &["left"], "Move left one character"),
        row(Typing, KeyAction::Right, "right", &["right"], "Move right one character"),
        row(Typing, KeyAction::WordLeft, "word-left", &["ctrl-left"], "Move left one word"),
        row(Typing, KeyAction::WordRight, "word-right", &["ctrl-right"], "Move right one word"),
        row(Typing, KeyAction::LineStart, "line-start", &["home", "ctrl-a"], "Move to the start of the line"),
        row(Typing, KeyAction::LineEnd, "line-end", &["end", "ctrl-e"], "Move to the end of the line; when scrolled up, End jumps to the newest message"),
        row(Typing, KeyAction::DeleteBack, "delete-back", &["backspace", "ctrl-h"], "Delete the character before the cursor"),
        row(Typing, KeyAction::DeleteForward, "delete-forward", &["delete", "ctrl-d"], "Delete the character under the cursor; on an empty line, Ctrl-D twice quits"),
        row(Typing, KeyAction::DeleteWord, "delete-word", &["ctrl-w", "alt-backspace"], "Delete the word before the cursor"),
        row(Typing, KeyAction::DeleteToStart, "delete-to-start", &["ctrl-u"], "Delete to the start of the line"),
        row(Typing, KeyAction::DeleteToEnd, "delete-to-end", &["alt-k"], "Delete to the end of the line"),
        row(Typing, KeyAction::Undo, "undo", &["ctrl-_", "alt-z"], "Undo the last change"),
        row(Typing, KeyAction::Cancel, "cancel", &["esc"], "Dismiss the status message and the highlight"),

        row(List, KeyAction::ListUp, "list-up", &["up", "ctrl-p", "shift-tab"], "Select the previous item"),
        row(List, KeyAction::ListDown, "list-down", &["down", "ctrl-n", "ctrl-r"], "Select the next item"),
        row(List, KeyAction::ListAccept, "list-take", &["enter", "tab"], "Accept the selected item"),
        row(List, KeyAction::ListErase, "list-erase", &["backspace", "ctrl-h"], "Delete the last character"),
        row(List, KeyAction::ListEraseAll, "list-erase-all", &["ctrl-u", "ctrl-w"], "Clear the input"),
        row(List, KeyAction::ListClose, "list-close", &["esc"], "Close the list"),

        row(Search, KeyAction::SearchOlder, "search-older", &["enter", "up", "ctrl-p"], "Find the next older match"),
        row(Search, KeyAction::SearchNewer, "search-newer", &["down", "shift-enter", "ctrl-n"], "Find the next newer match"),
        row(Search, KeyAction::SearchErase, "search-erase", &["backspace", "ctrl-h"], "Delete the last character"),
        row(Search, KeyAction::SearchEraseAll, "search-erase-all", &["ctrl-u", "ctrl-w"], "Clear the input"),
        row(Search, KeyAction::SearchClose, "search-close", &["esc"], "Close the search"),

        row(Copy, KeyAction::CopyUp, "copy-up", &["up", "k"], "Move to the previous message"),
        row(Copy, KeyAction::CopyDown, "copy-down", &["down", "j"], "Move to the next message"),
        row(Copy, KeyAction::CopyTop, "copy-top", &["g", "home"], "Jump to the oldest message"),
        row(Copy, KeyAction::CopyBottom, "copy-bottom", &["shift-g", "end"], "Jump to the newest message"),
        row(Copy, KeyAction::CopyMark, "copy-mark", &["space"], "Start or cancel a range selection"),
        row(Copy, KeyAction::CopySelection, "copy-take", &["enter", "y"], "Copy the selection and exit copy mode"),
        row(Copy, KeyAction::CopyExpand, "copy-expand", &["e"], "Expand or collapse the message"),
        row(Copy, KeyAction::CopyEdit, "copy-edit", &["c"], "Edit the message"),
        row(Copy, KeyAction::CopyRedact, "copy-redact", &["d", "delete"], "Delete the message"),
        row(Copy, KeyAction::CopyClose, "copy-close", &["esc", "q"], "Exit copy mode"),
    ]
};

/// Renders the default bindings for `docs/reference/terminal.md`, as one table per context.
#[cfg(test)]
pub(crate) fn markdown() -> String {
    let keymap = Keymap::default();
    let mut out = String::new();
    for context in KeyContext::ALL {
        out.push_str(&format!(
            "### {}\n\n| Keys | Description | Action |\n|---|---|---|\n",
            context.heading()
        ));
        for line in keymap.help(context) {
            let keys: Vec<String> = line.keys.iter().map(|key| format!("`{key}`")).collect();
            out.push_str(&format!(
                "| {} | {} | `{}` |\n",
                keys.join(", "),
                line.about,
                line.name
            ));
        }
        out.push('\n');
    }
    out.truncate(out.trim_end().len());
    out
}

#[cfg(test)]
mod tests;
