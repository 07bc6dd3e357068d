//! Keyboard input: key bindings, the draft editor, completion and the picker.

pub(crate) mod completion;
pub(crate) mod draft;
pub(crate) mod keys;
pub(crate) mod picker;
pub(crate) mod switcher;
