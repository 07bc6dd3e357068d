//! Decides by rules. The first rule that is about a subject counts: the account's own come first, then those for
//! everyone, and among these the more specific one. Pure.

use hubbub_shared::access::{Access, Right, Rule, Subject};
use std::collections::HashSet;

/// Candidates that [`widest`] evaluates. Each costs a pass over all rules.
const MAX_SUGGESTIONS: usize = 8;

fn has_wildcard(subject: &Subject) -> bool {
    subject.pattern.contains(['*', '>'])
}

/// The more specific rules come first, so that [`decide`] finds them first.
fn order(subject: &Subject) -> impl Ord + '_ {
    (subject.rank(), subject)
}

/// Sorts the rules of one account.
pub fn sort(rules: &mut [Rule]) {
    rules.sort_by(|a, b| order(&a.subject).cmp(&order(&b.subject)));
}

/// Sets one of an account's sorted rules, or removes it.
pub fn set(rules: &mut Vec<Rule>, subject: Subject, access: Option<Access>) {
    let found = rules.binary_search_by(|rule| order(&rule.subject).cmp(&order(&subject)));
    match (found, access) {
        (Ok(at), Some(access)) => rules[at].access = access,
        (Ok(at), None) => drop(rules.remove(at)),
        (Err(at), Some(access)) => rules.insert(at, Rule { access, subject }),
        (Err(_), None) => {}
    }
}

/// The rule that allows something; or the one that forbids it, if any. A pattern must be allowed as a whole: nobody who
/// subscribes to `team.>` would notice that a part of it is left out.
pub fn decide<'a>(
    rules: impl Iterator<Item = &'a Rule>,
    right: Right,
    subject: &Subject,
) -> Result<&'a Rule, Option<&'a Rule>> {
    // Only a wildcard covers a subject other than itself, so only wildcards need a scan.
    let (mut allowed, mut wildcards) = (HashSet::new(), Vec::new());
    for rule in rules.filter(|rule| rule.subject.overlaps(subject)) {
        let gives = rule.access.gives(right);
        if rule.subject.covers(subject) {
            return if gives { Ok(rule) } else { Err(Some(rule)) };
        }
        if gives {
            if allowed.insert(&rule.subject) && has_wildcard(&rule.subject) {
                wildcards.push(&rule.subject);
            }
        } else if !allowed.contains(&rule.subject)
            && !wildcards.iter().any(|earlier| earlier.covers(&rule.subject))
        {
            return Err(Some(rule));
        }
    }
    Err(None)
}

/// Returns whether a rule grants a part of a subject before another one denies all of it.
pub fn grants_part<'a>(rules: impl Iterator<Item = &'a Rule>, right: Right, subject: &Subject) -> bool {
    rules
        .filter(|rule| rule.subject.kind == subject.kind && rule.subject.overlaps(subject))
        .find(|rule| rule.access.gives(right) || rule.subject.covers(subject))
        .is_some_and(|rule| rule.access.gives(right))
}

/// The widest part of a subject that is allowed, to suggest it in place of the whole.
pub fn widest<'a>(
    rules: impl Iterator<Item = &'a Rule> + Clone,
    right: Right,
    subject: &Subject,
) -> Option<Subject> {
    if !has_wildcard(subject) {
        return None;
    }
    let with = |pattern: String| Subject { pattern: pattern.into(), kind: subject.kind };
    // A closed part may begin deeper: `*` and `*.*` are parts of `>`.
    let stem = subject.pattern.strip_suffix('>').map(|stem| [format!("{stem}*.*"), format!("{stem}*")]);
    let inside = rules.clone().filter(|rule| rule.access.gives(right) && subject.covers(&rule.subject));
    let mut parts: Vec<Subject> = inside.map(|rule| rule.subject.clone()).collect();
    parts.extend(stem.into_iter().flatten().map(with));
    parts.retain(|part| part.kind == subject.kind);
    parts.sort_by_cached_key(|part| std::cmp::Reverse(part.rank()));
    parts.into_iter().take(MAX_SUGGESTIONS).find(|part| decide(rules.clone(), right, part).is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;
    use hubbub_shared::access::Kind;
    use hubbub_shared::names::Pattern;
    use proptest::prelude::*;

    /// `own` come before `everyone`.
    fn rules(own: &str, everyone: &str) -> Vec<Rule> {
        let parse = |texts: &str| {
            let mut rules: Vec<Rule> =
                texts.split_whitespace().map(|text| text.parse().expect(text)).collect();
            sort(&mut rules);
            rules
        };
        [parse(own), parse(everyone)].concat()
    }

    fn verdict(rules: &[Rule], right: Right, subject: &str) -> String {
        match decide(rules.iter(), right, &subject.parse().expect(subject)) {
            Ok(rule) => format!("yes {rule}"),
            Err(Some(rule)) => format!("no {rule}"),
            Err(None) => "no".to_owned(),
        }
    }

    #[test]
    fn own_rules_come_first_and_the_more_specific_wins() {
        let rules =
            rules("read=team.> read-write=team.private.ann", "read=> none=team.private.> read-write=lobby");
        for (right, subject, wanted) in [
            (Right::Read, "team.private.x", "yes read=team.>"),
            (Right::Write, "team.private.ann", "yes read-write=team.private.ann"),
            (Right::Write, "team.x", "no read=team.>"),
            (Right::Write, "lobby", "yes read-write=lobby"),
            (Right::Read, "service:deploy", "yes read=>"),
            (Right::Read, "$sys.>", "no"),
        ] {
            assert_eq!(verdict(&rules, right, subject), wanted, "{right} {subject}");
        }
    }

    #[test]
    fn a_rule_that_is_set_has_the_place_that_sorting_gives_it() {
        let mut one_by_one = Vec::new();
        let all = rules("read=team.> none=> write=team.x read=*.x read=service:>", "");
        for rule in all.iter().rev().chain(&all) {
            set(&mut one_by_one, rule.subject.clone(), Some(rule.access));
        }
        assert_eq!(one_by_one, all);
        set(&mut one_by_one, all[0].subject.clone(), None);
        set(&mut one_by_one, all[0].subject.clone(), None);
        assert_eq!(one_by_one, all[1..]);
    }

    #[test]
    fn a_pattern_is_allowed_only_as_a_whole() {
        let rules = rules("", "read=> none=team.private.> read=team.private.open");
        assert_eq!(verdict(&rules, Right::Read, ">"), "no none=team.private.>");
        assert_eq!(verdict(&rules, Right::Read, "team.*"), "yes read=>");
        assert_eq!(verdict(&rules, Right::Read, "team.private.open"), "yes read=team.private.open");
        let widest = |subject: &str| {
            let part = widest(rules.iter(), Right::Read, &subject.parse().expect(subject));
            part.map(|part| part.to_string())
        };
        assert_eq!(widest(">").as_deref(), Some("*.*"));
        assert_eq!(widest("team.private.*").as_deref(), Some("team.private.open"));
        assert_eq!(widest("team.private.x"), None);
    }

    const PATTERN: &str = "(a|b|\\*)(\\.(a|b|\\*)){0,2}(\\.>)?|>";

    proptest! {
        /// Who may read a pattern may read each channel that it covers.
        #[test]
        fn a_pattern_shows_nothing_that_the_channel_does_not(
            own in prop::collection::vec((any::<bool>(), PATTERN), 0..4),
            everyone in prop::collection::vec((any::<bool>(), PATTERN), 0..4),
            wanted in PATTERN,
            channel in "(a|b|c)(\\.(a|b|c)){0,3}",
        ) {
            let texts = |rules: Vec<(bool, String)>| {
                let access = |gives| if gives { "read" } else { "none" };
                rules.into_iter().map(|(gives, it)| format!("{}={it}", access(gives))).collect::<Vec<_>>().join(" ")
            };
            let rules = rules(&texts(own), &texts(everyone));
            let pattern = Pattern::parse(&wanted).expect("a pattern");
            let may = |text: &str| {
                decide(rules.iter(), Right::Read, &Subject::new(Kind::Channel, text).expect(text)).is_ok()
            };
            prop_assert!(!pattern.matches(&channel) || !may(&wanted) || may(&channel));
            // A pattern with a readable channel is not refused to those who take a subset.
            let subject = Subject::new(Kind::Channel, &wanted).expect("a pattern");
            prop_assert!(!pattern.matches(&channel) || !may(&channel) || grants_part(rules.iter(), Right::Read, &subject));
        }
    }
}
