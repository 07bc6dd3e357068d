//! A fuzzy-filtered list with a selection, used by the history search. The conversation switcher
//! shares its ranking.

/// Scoring weights, modeled on fzf's. Only their relative sizes matter.
mod points {
    /// Base score of each matched character.
    pub(super) const MATCH: i32 = 16;
    /// Bonus for directly following the previous match.
    pub(super) const CONSECUTIVE: i32 = 12;
    /// Bonus for a match at a word boundary.
    pub(super) const BOUNDARY: i32 = 10;
    /// Bonus for a match at the start of the item.
    pub(super) const START: i32 = 14;
    /// Bonus for an uppercase letter after a lowercase one.
    pub(super) const CAMEL_CASE: i32 = 9;
    /// Maximum penalty for a gap between matches. Each skipped character costs one point. The cap
    /// lets a distant match at a word boundary still score well.
    pub(super) const MAX_GAP_PENALTY: usize = 8;
    /// Bonus for matching the entire item.
    pub(super) const EXACT: i32 = 40;
}

/// Maximum query length in characters. The limit ensures that thousands of items can be ranked
/// within one frame.
pub(crate) const MAX_QUERY_CHARS: usize = 64;

/// Returns the indices of the matching items, stably sorted from best to worst.
///
/// An item matches if it contains `query` as a case-insensitive subsequence. An empty query matches
/// every item.
pub(crate) fn rank(query: &str, items: &[&str]) -> Vec<usize> {
    let query: Vec<char> = query.chars().map(fold_case).collect();
    let mut scored: Vec<(i32, usize)> = items
        .iter()
        .enumerate()
        .filter_map(|(index, item)| Some((score(&query, item)?, index)))
        .collect();
    scored.sort_by_key(|(score, index)| (std::cmp::Reverse(*score), *index));
    scored.into_iter().map(|(_, index)| index).collect()
}

/// Lowercases `c`, unless its lowercase form has several characters.
fn fold_case(c: char) -> char {
    let mut lower = c.to_lowercase();
    lower.next().filter(|_| lower.next().is_none()).unwrap_or(c)
}

fn is_subsequence(query: &[char], item: &str) -> bool {
    let mut chars = item.chars().map(fold_case);
    query.iter().all(|expected| chars.any(|c| c == *expected))
}

/// Returns the best score over all ways to match the lowercase `query` as a subsequence of `item`,
/// or `None` if it does not match.
fn score(query: &[char], item: &str) -> Option<i32> {
    // Reject non-matching items cheaply before the dynamic programming below.
    if !is_subsequence(query, item) {
        return None;
    }
    let chars: Vec<char> = item.chars().collect();
    let bonuses: Vec<i32> = (0..chars.len())
        .map(|index| position_bonus(&chars, index))
        .collect();
    let chars: Vec<char> = chars.into_iter().map(fold_case).collect();

    // `scores[i]` is the best score for the query characters processed so far, given that the last
    // of them is matched at index `i`.
    let mut scores: Vec<Option<i32>> = Vec::new();
    for (query_index, expected) in query.iter().enumerate() {
        let mut next_scores = vec![None; chars.len()];
        let mut best_distant = None;
        for index in 0..chars.len() {
            // All earlier matches at a distance of `MAX_GAP_PENALTY` or more have the same penalty.
            // Only the best of them matters, so keep a running maximum instead of rescanning them.
            if let Some(from) = index
                .checked_sub(points::MAX_GAP_PENALTY + 1)
                .filter(|_| query_index > 0)
            {
                best_distant = best_distant.max(scores[from]);
            }
            if chars[index] == *expected {
                let before = if query_index == 0 {
                    Some(0)
                } else {
                    best_predecessor(&scores, best_distant, index)
                };
                next_scores[index] = before.map(|before| before + points::MATCH + bonuses[index]);
            }
        }
        scores = next_scores;
    }

    let best = if query.is_empty() {
        Some(0)
    } else {
        scores.into_iter().flatten().max()
    };
    let exact_bonus = if chars == query { points::EXACT } else { 0 };
    best.map(|best| best + exact_bonus)
}

/// Returns the best score with which the previous query character can be matched before `index`,
/// including the gap penalty or the bonus for a consecutive match.
///
/// `best_distant` is the best of the `scores` that are far enough back to incur the maximum
/// penalty.
fn best_predecessor(
    scores: &[Option<i32>],
    best_distant: Option<i32>,
    index: usize,
) -> Option<i32> {
    let near = scores[index.saturating_sub(points::MAX_GAP_PENALTY)..index]
        .iter()
        .rev()
        .zip(0..);
    let near = near.filter_map(|(score_so_far, gap)| {
        Some((*score_so_far)? + if gap == 0 { points::CONSECUTIVE } else { -gap })
    });
    near.max()
        .max(best_distant.map(|best_distant| best_distant - points::MAX_GAP_PENALTY as i32))
}

/// Returns the bonus for a match at `index`.
fn position_bonus(chars: &[char], index: usize) -> i32 {
    // The item starts after any leading punctuation, such as `#` or `@`.
    if chars[..index].iter().all(|c| !c.is_alphanumeric()) {
        return points::START;
    }
    match (chars[index - 1], chars[index]) {
        (before, _) if !before.is_alphanumeric() => points::BOUNDARY,
        (before, c) if before.is_lowercase() && c.is_uppercase() => points::CAMEL_CASE,
        _ => 0,
    }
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

    /// Appends `text` to the query, ignoring whitespace and control characters.
    pub(crate) fn insert(&mut self, text: &str) {
        let remaining = MAX_QUERY_CHARS.saturating_sub(self.query.chars().count());
        self.query.extend(
            text.chars()
                .filter(|c| !c.is_whitespace() && !c.is_control())
                .take(remaining),
        );
        self.refilter();
    }

    /// Deletes the last character of the query.
    pub(crate) fn backspace(&mut self) {
        self.query.pop();
        self.refilter();
    }

    /// Clears the query.
    pub(crate) fn clear(&mut self) {
        self.query.clear();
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
        // Center the selection, except near either end of the list.
        let last = self.matches.len().saturating_sub(height);
        let first = self.selected.saturating_sub(height / 2).min(last);
        let row = move |(position, index): (usize, &usize)| {
            (
                *index,
                self.items[*index].as_str(),
                position == self.selected,
            )
        };
        self.matches
            .iter()
            .enumerate()
            .skip(first)
            .take(height)
            .map(row)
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

    #[test]
    fn better_match_ranks_first() {
        for (query, better, worse) in [
            ("ops", "ops", "ops.deploy"),
            ("ops", "ops.deploy", "dev-ops"),
            ("ops", "dev-ops", "stopsign"),
            ("ops", "#ops", "devops"),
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
        picker.insert(" b");
        picker.insert("o\n\u{1b}");
        assert_eq!(
            (picker.query(), picker.selected_item(), picker.selected()),
            ("bo", Some("bob"), Some(2))
        );
        picker.insert("zzz");
        assert!(
            picker.is_empty()
                && picker.selected_item().is_none()
                && picker.rows(5).next().is_none()
        );
        picker.up();
        picker.down();
        assert_eq!(picker.selected(), None);
        picker.backspace();
        assert_eq!(picker.query(), "bozz");
        picker.clear();
        assert_eq!((picker.len(), picker.selected_item()), (4, Some("ops")));
        picker.insert(&"a".repeat(1000));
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
            let folded: Vec<char> = query.chars().map(fold_case).collect();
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
                    2 => picker.insert("o"),
                    3 => picker.backspace(),
                    _ => picker.clear(),
                }
                prop_assert_eq!(picker.selected().is_some(), !picker.is_empty());
                let visible = picker.rows(height).filter(|(_, _, selected)| *selected).count();
                prop_assert_eq!(visible, usize::from(height > 0 && !picker.is_empty()));
            }
        }
    }
}
