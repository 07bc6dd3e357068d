//! The scroll position, anchored to an entry so that it is stable when messages arrive or the
//! screen is resized.

use super::entry::Entry;
use super::scrollback::Scrollback;
use crate::full::view::layout::{LayoutOptions, ScreenRow, layout_entry};

/// Identifies the bottom row of the viewport.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum ScrollPosition {
    /// The viewport follows the newest entry.
    #[default]
    Newest,
    /// The viewport ends inside a specific entry.
    Anchored {
        /// The entry's ID.
        id: u64,
        /// How many rows of that entry are hidden below the viewport.
        rows_below: usize,
    },
}

/// A [`ScrollPosition`] resolved to a scrollback index. Valid only until the scrollback changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Anchor {
    index: usize,
    rows_below: usize,
}

/// A scrollback together with the size and layout of the area that shows it.
pub(crate) struct Viewport<'a> {
    pub scrollback: &'a Scrollback,
    pub options: LayoutOptions<'a>,
    /// The number of rows.
    pub height: usize,
}

impl ScrollPosition {
    /// Returns `true` if the viewport follows new messages.
    pub(crate) fn is_following(self) -> bool {
        self == ScrollPosition::Newest
    }

    /// Returns the number of entries below the viewport.
    pub(crate) fn entries_below(self, scrollback: &Scrollback) -> usize {
        match self {
            ScrollPosition::Newest => 0,
            ScrollPosition::Anchored { id, .. } => {
                let last = scrollback.len().saturating_sub(1);
                last - scrollback.index_of(id).unwrap_or(0).min(last)
            }
        }
    }
}

impl Viewport<'_> {
    /// Returns the rows that are visible at `position`, from top to bottom.
    pub(crate) fn visible_rows(&self, position: ScrollPosition) -> Vec<ScreenRow> {
        let Some(anchor) = self.resolve(position) else {
            return Vec::new();
        };
        let anchor = self.fill(anchor);
        let mut visible: Vec<ScreenRow> = Vec::new();
        let mut hidden = anchor.rows_below;
        for index in (0..=anchor.index).rev() {
            let mut entry_rows = self.entry_rows(index);
            entry_rows.truncate(entry_rows.len().saturating_sub(hidden));
            hidden = 0;
            visible.extend(entry_rows.into_iter().rev());
            if visible.len() >= self.height {
                break;
            }
        }
        visible.truncate(self.height);
        visible.reverse();
        visible
    }

    /// Returns `position` scrolled up by `rows_up` rows, or down if it is negative. The result is
    /// clamped so that the viewport stays filled.
    pub(crate) fn scrolled(&self, position: ScrollPosition, rows_up: isize) -> ScrollPosition {
        let Some(anchor) = self.resolve(position) else {
            return ScrollPosition::Newest;
        };
        let moved = match rows_up {
            0.. => self.move_up(anchor, rows_up.unsigned_abs()),
            _ => self.move_down(anchor, rows_up.unsigned_abs()),
        };
        let Anchor { index, rows_below } = self.fill(moved);
        let is_newest = index + 1 >= self.scrollback.len() && rows_below == 0;
        match self.scrollback.get(index) {
            Some(&Entry { id, .. }) if !is_newest => ScrollPosition::Anchored { id, rows_below },
            _ => ScrollPosition::Newest,
        }
    }

    /// Returns the position that shows the oldest rows.
    pub(crate) fn oldest(&self) -> ScrollPosition {
        let Some(&Entry { id, .. }) = self.scrollback.get(0) else {
            return ScrollPosition::Newest;
        };
        self.scrolled(ScrollPosition::Anchored { id, rows_below: 0 }, 0)
    }

    /// Returns a position in which entry `id` is visible, about a third of the way up from the
    /// bottom of the viewport.
    pub(crate) fn showing(&self, id: u64) -> ScrollPosition {
        let rows_down = isize::try_from(self.height / 3).unwrap_or(0);
        self.scrolled(ScrollPosition::Anchored { id, rows_below: 0 }, -rows_down)
    }

    /// Returns a position in which entry `id` starts a few rows below the top of the viewport.
    pub(crate) fn starting_at(&self, id: u64) -> ScrollPosition {
        // The unread separator and the scroll indicator each take one of these rows.
        const CONTEXT_ROWS: usize = 4;
        let first_row = ScrollPosition::Anchored {
            id,
            rows_below: usize::MAX,
        };
        let rows_down = isize::try_from(self.height.saturating_sub(CONTEXT_ROWS + 1)).unwrap_or(0);
        self.scrolled(first_row, -rows_down)
    }

    /// Returns `None` if the scrollback is empty.
    fn resolve(&self, position: ScrollPosition) -> Option<Anchor> {
        let last = self.scrollback.len().checked_sub(1)?;
        let ScrollPosition::Anchored { id, rows_below } = position else {
            return Some(Anchor {
                index: last,
                rows_below: 0,
            });
        };
        // Fall back to the oldest entry if the anchor was evicted.
        let index = self.scrollback.index_of(id).unwrap_or(0);
        // The entry may have fewer rows after a resize.
        let rows_below = rows_below.min(self.entry_rows(index).len().saturating_sub(1));
        Some(Anchor { index, rows_below })
    }

    /// Lays out the entry at `index` and returns its rows.
    fn entry_rows(&self, index: usize) -> Vec<ScreenRow> {
        let Some(entry) = self.scrollback.get(index) else {
            return Vec::new();
        };
        let previous = index.checked_sub(1).and_then(|i| self.scrollback.get(i));
        layout_entry(entry, previous, &self.options)
    }

    /// Returns the number of rows of the anchor's entry that are not hidden below the viewport.
    fn rows_above(&self, anchor: Anchor) -> usize {
        let rows = self.entry_rows(anchor.index);
        rows.len().saturating_sub(anchor.rows_below)
    }

    fn move_up(&self, mut anchor: Anchor, mut remaining_rows: usize) -> Anchor {
        loop {
            let rows_above = self.rows_above(anchor);
            if remaining_rows < rows_above || anchor.index == 0 {
                anchor.rows_below += remaining_rows.min(rows_above.saturating_sub(1));
                return anchor;
            }
            remaining_rows -= rows_above;
            anchor.index -= 1;
            anchor.rows_below = 0;
        }
    }

    fn move_down(&self, mut anchor: Anchor, mut remaining_rows: usize) -> Anchor {
        while remaining_rows > anchor.rows_below && anchor.index + 1 < self.scrollback.len() {
            remaining_rows -= anchor.rows_below;
            anchor.index += 1;
            anchor.rows_below = self.entry_rows(anchor.index).len();
        }
        anchor.rows_below = anchor.rows_below.saturating_sub(remaining_rows);
        anchor
    }

    /// Moves `anchor` down as far as necessary to fill the viewport.
    fn fill(&self, anchor: Anchor) -> Anchor {
        let mut available = self.rows_above(anchor);
        let mut index = anchor.index;
        while available < self.height && index > 0 {
            index -= 1;
            available += self.entry_rows(index).len();
        }
        self.move_down(anchor, self.height.saturating_sub(available))
    }
}
