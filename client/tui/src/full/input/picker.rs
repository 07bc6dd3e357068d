//! A fuzzy-filtered list with a selection, used by the history search. The conversation switcher
//! shares its ranking.

use nucleo_matcher::chars::to_lower_case;
use nucleo_matcher::{Config, Matcher, Utf32String};
use std::cmp::Reverse;

/// Maximum query length in characters. The limit ensures that thousands of items can be ranked
/// within one frame.
pub(crate) const MAX_QUERY_CHARS: usize = 64;
/// Number of characters of an item that are searched. The matcher's 16-bit arithmetic overflows for
/// a match that starts after about 21,800.
const MAX_ITEM_CHARS: usize = 20_000;

/// Returns the indices of the matching items, stably sorted from best to worst.
///
/// An item matches if it contains `query` as a case-insensitive subsequence. An empty query matches
/// every item.
pub(crate) fn rank(query: &str, items: &[&str]) -> Vec<usize> {
    let mut config = Config::DEFAULT;
    config.normalize = false;
    config.prefer_prefix = true;
    let mut matcher = Matcher::new(config);
    let query: String = query.chars().map(to_lower_case).collect();
    let needle = Utf32String::from(query.as_str());

    let mut scored = Vec::new();
    for (index, item) in items.iter().enumerate() {
        // The matcher folds case too, but misses lowercase variants such as the final sigma.
        let fold = |c: char| if c.is_ascii() { c } else { to_lower_case(c) };
        let item: String = item.chars().take(MAX_ITEM_CHARS).map(fold).collect();
        let name = item.trim_start_matches(['#', '@']);
        let is_prefix = name.to_ascii_lowercase().starts_with(&query);
        let item = Utf32String::from(item);
        if let Some(score) = matcher.fuzzy_match(item.slice(..), needle.slice(..)) {
            let is_exact = item.len() == needle.len();
            scored.push((Reverse((is_exact, is_prefix, score)), index));
        }
    }
    scored.sort_unstable();
    scored.into_iter().map(|(_, index)| index).collect()
}

/// Returns up to `height` of `items` with their indices, centered on `selected` if possible.
pub(crate) fn window<T>(
    items: &[T],
    selected: usize,
    height: usize,
) -> impl Iterator<Item = (usize, &T)> {
    let first = selected
        .saturating_sub(height / 2)
        .min(items.len().saturating_sub(height));
    items.iter().enumerate().skip(first).take(height)
}

/// A list with a query and a selected item.
#[derive(Debug, Clone, Default)]
pub(crate) struct Picker {
    items: Vec<String>,
    query: String,
    /// The indices of the matching items, best first.
    matches: Vec<usize>,
    /// The selected position in `matches`.
    selected: usize,
}

impl Picker {
    /// Creates a picker. The order of `items` breaks ties.
    pub(crate) fn new(items: Vec<String>) -> Picker {
        let mut picker = Picker {
            items,
            ..Picker::default()
        };
        picker.refilter();
        picker
    }

    pub(crate) fn query(&self) -> &str {
        &self.query
    }

    /// Changes the query, and removes whitespace and control characters from it.
    pub(crate) fn edit(&mut self, edit: impl FnOnce(&mut String)) {
        edit(&mut self.query);
        self.query.retain(|c| !c.is_whitespace() && !c.is_control());
        self.query = self.query.chars().take(MAX_QUERY_CHARS).collect();
        self.refilter();
    }

    /// Selects the previous match, wrapping around.
    pub(crate) fn up(&mut self) {
        self.selected = self
            .selected
            .checked_sub(1)
            .unwrap_or(self.matches.len().saturating_sub(1));
    }

    /// Selects the next match, wrapping around.
    pub(crate) fn down(&mut self) {
        self.selected = if self.selected + 1 < self.matches.len() {
            self.selected + 1
        } else {
            0
        };
    }

    /// Returns the index of the selected item in the unfiltered list.
    pub(crate) fn selected(&self) -> Option<usize> {
        self.matches.get(self.selected).copied()
    }

    pub(crate) fn selected_item(&self) -> Option<&str> {
        self.selected().map(|index| self.items[index].as_str())
    }

    /// Returns the number of matches.
    pub(crate) fn len(&self) -> usize {
        self.matches.len()
    }

    /// Returns `true` if no item matches.
    pub(crate) fn is_empty(&self) -> bool {
        self.matches.is_empty()
    }

    /// Returns up to `height` matches around the selection. Each is a tuple of its index in the
    /// unfiltered list, its text and whether it is selected.
    pub(crate) fn rows(&self, height: usize) -> impl Iterator<Item = (usize, &str, bool)> {
        window(&self.matches, self.selected, height).map(|(position, &index)| {
            (index, self.items[index].as_str(), position == self.selected)
        })
    }

    fn refilter(&mut self) {
        let items: Vec<&str> = self.items.iter().map(String::as_str).collect();
        self.matches = rank(&self.query, &items);
        self.selected = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn ranked<'a>(query: &str, items: &[&'a str]) -> Vec<&'a str> {
        rank(query, items)
            .into_iter()
            .map(|index| items[index])
            .collect()
    }

    fn is_subsequence(query: &[char], item: &str) -> bool {
        let mut chars = item.chars().map(to_lower_case);
        query.iter().all(|expected| chars.any(|c| c == *expected))
    }

    #[test]
    fn better_match_ranks_first() {
        for (query, better, worse) in [
            ("ops", "ops", "ops.deploy"),
            ("ops", "ops.deploy", "dev-ops"),
            ("ops", "dev-ops", "stopsign"),
            ("ops", "#ops", "devops"),
            ("a", "@alice", "@bob (Bob Allen)"),
            ("bd", "build.deploy", "embedded"),
            ("bd", "build-deploy", "abide"),
            ("dep", "ops.deploy", "dxexpx"),
            ("gh", "gitHub", "gothic-he"),
            ("dev", "team_dev", "mydevice"),
            ("log", "ops.logs.web", "oplxogs"),
            ("ab", "x.ab", "xa.xb"),
        ] {
            assert_eq!(ranked(query, &[worse, better]), [better, worse], "{query}");
            assert_eq!(ranked(query, &[better, worse]), [better, worse], "{query}");
        }
    }

    #[test]
    fn ties_keep_order_and_empty_query_matches_all() {
        assert_eq!(ranked("", &["c", "a", "b"]), ["c", "a", "b"]);
        assert_eq!(
            ranked("o", &["ops", "old", "bob", "oak"]),
            ["ops", "old", "oak", "bob"]
        );
        assert_eq!(ranked("BOB", &["bob", "Bob"]), ["bob", "Bob"]);
        assert_eq!(ranked("x", &["ops", ""]), [""; 0]);
        assert_eq!(ranked("opss", &["ops"]), [""; 0]);
        assert_eq!(ranked("Ä", &["bär"]), ["bär"]);
        assert!(rank("ab", &[&("x".repeat(70_000) + "ab")]).is_empty());
        assert_eq!(ranked("ος", &["νέος κόσμος"]), ["νέος κόσμος"]);
    }

    #[test]
    fn query_filters_and_selection_moves() {
        let items = ["ops", "build.ops", "bob", "lobby"];
        let mut picker = Picker::new(items.map(str::to_owned).to_vec());
        assert_eq!((picker.selected_item(), picker.len()), (Some("ops"), 4));
        picker.up();
        assert_eq!(
            picker.selected_item(),
            Some("lobby"),
            "the selection wraps around"
        );
        picker.down();
        picker.down();
        assert_eq!(picker.selected_item(), Some("build.ops"));
        picker.edit(|query| query.push_str(" b"));
        picker.edit(|query| query.push_str("o\n\u{1b}"));
        assert_eq!(
            (picker.query(), picker.selected_item(), picker.selected()),
            ("bo", Some("bob"), Some(2))
        );
        picker.edit(|query| query.push_str("zzz"));
        assert!(
            picker.is_empty()
                && picker.selected_item().is_none()
                && picker.rows(5).next().is_none()
        );
        picker.up();
        picker.down();
        assert_eq!(picker.selected(), None);
        picker.edit(|query| _ = query.pop());
        assert_eq!(picker.query(), "bozz");
        picker.edit(String::clear);
        assert_eq!((picker.len(), picker.selected_item()), (4, Some("ops")));
        picker.edit(|query| query.push_str(&"a".repeat(1000)));
        assert_eq!(picker.query().len(), MAX_QUERY_CHARS);
    }

    #[test]
    fn visible_rows_follow_selection() {
        let mut picker = Picker::new((0..10).map(|n| n.to_string()).collect());
        let visible = |picker: &Picker| picker.rows(4).map(|(index, ..)| index).collect::<Vec<_>>();
        assert_eq!(visible(&picker), [0, 1, 2, 3]);
        for _ in 0..5 {
            picker.down();
        }
        assert_eq!(visible(&picker), [3, 4, 5, 6]);
        for _ in 0..4 {
            picker.down();
        }
        assert_eq!(visible(&picker), [6, 7, 8, 9]);
        assert_eq!(picker.rows(0).count(), 0);
        assert_eq!(
            picker.rows(99).filter(|(_, _, selected)| *selected).count(),
            1
        );
    }

    proptest! {
        #[test]
        fn matches_contain_query_as_subsequence(
            query in "[a-cA-C.]{0,4}|\\PC{0,6}",
            items in proptest::collection::vec("[a-cA-C.#_-]{0,12}|\\PC{0,20}", 0..12),
        ) {
            let items: Vec<&str> = items.iter().map(String::as_str).collect();
            let matches = rank(&query, &items);
            let folded: Vec<char> = query.chars().map(to_lower_case).collect();
            for (index, item) in items.iter().enumerate() {
                prop_assert_eq!(
                    matches.contains(&index),
                    is_subsequence(&folded, item),
                    "{:?} in {:?}", query, item
                );
            }
            let mut deduped = matches.clone();
            deduped.sort_unstable();
            deduped.dedup();
            prop_assert_eq!(deduped.len(), matches.len());
        }

        #[test]
        fn selection_stays_valid_under_arbitrary_operations(
            steps in proptest::collection::vec(0u8..5, 0..40),
            height in 0usize..7,
        ) {
            let mut picker = Picker::new(["ops", "bob", "build.ops"].map(str::to_owned).to_vec());
            for step in steps {
                match step {
                    0 => picker.up(),
                    1 => picker.down(),
                    2 => picker.edit(|query| query.push('o')),
                    3 => picker.edit(|query| _ = query.pop()),
                    _ => picker.edit(String::clear),
                }
                prop_assert_eq!(picker.selected().is_some(), !picker.is_empty());
                let visible = picker.rows(height).filter(|(_, _, selected)| *selected).count();
                prop_assert_eq!(visible, usize::from(height > 0 && !picker.is_empty()));
            }
        }
    }
}
