//! ACL rule evaluation.
//!
//! The first matching rule wins. An account's rules precede those for `everyone`, and within each
//! list more specific rules come first. For a member, [`for_members`] replaces the second list.

use hubbub_shared::names::is_system_channel;
use hubbub_shared::protocol::access::{Access, Permission, Rule, Subject, SubjectKind};
use std::collections::HashSet;

/// Maximum number of candidates that [`widest_allowed`] evaluates. Each costs a pass over all
/// rules.
const MAX_SUGGESTIONS: usize = 8;

pub(crate) fn has_wildcard(subject: &Subject) -> bool {
    subject.pattern.contains(['*', '>'])
}

/// Returns `true` if `rule` neither grants nor denies `permission`, because it only allows pushes.
pub(crate) fn only_pushes(rule: &Rule, permission: Permission) -> bool {
    rule.allows_pushes() && (permission == Permission::Write || rule.access == Access::Write)
}

/// Returns the sort key that puts more specific rules first.
fn precedence(subject: &Subject) -> impl Ord + '_ {
    (subject.sort_key(), subject)
}

/// Sorts the rules of one account by precedence.
pub fn sort(rules: &mut [Rule]) {
    rules.sort_by(|a, b| precedence(&a.subject).cmp(&precedence(&b.subject)));
}

/// Inserts or replaces a rule in a sorted list, or removes it if `access` is `None`.
pub(crate) fn set(rules: &mut Vec<Rule>, subject: Subject, access: Option<Access>) {
    let found = rules.binary_search_by(|rule| precedence(&rule.subject).cmp(&precedence(&subject)));
    match (found, access) {
        (Ok(index), Some(access)) => rules[index].access = access,
        (Ok(index), None) => drop(rules.remove(index)),
        (Err(index), Some(access)) => rules.insert(index, Rule { access, subject }),
        (Err(_), None) => {}
    }
}

/// Returns the rules that follow the own rules of an account with the role `member`.
///
/// They grant everything but offering services, except where a rule for everyone restricts it. A rule
/// restricts if it is `none`, or if it grants less than a wider rule for everyone. The rule for `>`
/// does not, because it is the default for strangers. Nor does a rule that only opens a channel or
/// a person to strangers, such as `write=alerts`: it would deny members the rest.
pub(crate) fn for_members(everyone: &[Rule]) -> Vec<Rule> {
    let defaults = ["write=service:>", "read-write=>"]
        .map(|text| text.parse::<Rule>().expect("the default rules are valid"));
    let specific = || {
        let catch_all = &defaults[1].subject;
        everyone
            .iter()
            .filter(move |rule| rule.subject != *catch_all && !only_pushes(rule, Permission::Read))
    };
    let narrows = |rule: &Rule, wider: &Rule| {
        let is_withdrawn =
            |permission| wider.access.grants(permission) && !rule.access.grants(permission);
        wider.subject.covers(&rule.subject)
            && [Permission::Read, Permission::Write]
                .into_iter()
                .any(is_withdrawn)
    };
    let denials: Vec<_> = specific()
        .filter(|rule| {
            rule.access == Access::None || everyone.iter().any(|wider| narrows(rule, wider))
        })
        .collect();

    let applies = |Rule { subject, .. }: &&Rule| {
        subject.kind == SubjectKind::Service
            || is_system_channel(&subject.pattern)
            || denials.iter().any(|denial| denial.subject.covers(subject))
    };
    specific()
        .filter(applies)
        .chain(&defaults)
        .cloned()
        .collect()
}

/// Returns `Ok` with the rule that grants `permission` on `subject`. Otherwise returns `Err` with
/// the rule that denies it, or `Err(None)` if no rule applies.
///
/// A pattern is allowed only if all channels that it matches are allowed. A subscriber to `team.>`
/// would otherwise miss some channels without noticing.
pub(crate) fn evaluate<'a>(
    rules: impl Iterator<Item = &'a Rule>,
    permission: Permission,
    subject: &Subject,
) -> Result<&'a Rule, Option<&'a Rule>> {
    // A rule that denies part of `subject` has no effect if an earlier rule has allowed that part.
    // Track the allowed subjects in a set, and the allowed wildcards in a list that can be scanned.
    let mut allowed = HashSet::new();
    let mut wildcards = Vec::new();
    // As a request, `>` stands for all channels, so rules for services and people are irrelevant.
    let is_relevant = |rule: &&Rule| {
        if only_pushes(rule, permission) {
            false
        } else if rule.subject.kind == subject.kind {
            rule.subject.overlaps(subject)
        } else {
            rule.subject.covers(subject)
        }
    };
    for rule in rules.filter(is_relevant) {
        let grants = rule.access.grants(permission);
        if rule.subject.covers(subject) {
            return if grants { Ok(rule) } else { Err(Some(rule)) };
        }
        if grants {
            if allowed.insert(&rule.subject) && has_wildcard(&rule.subject) {
                wildcards.push(&rule.subject);
            }
        } else if !allowed.contains(&rule.subject)
            && !wildcards
                .iter()
                .any(|earlier| earlier.covers(&rule.subject))
        {
            return Err(Some(rule));
        }
    }
    Err(None)
}

/// Returns `true` if a rule grants `permission` on some of the names that `subject` matches, and no
/// earlier rule denies all of them.
pub(crate) fn grants_any_part<'a>(
    rules: impl Iterator<Item = &'a Rule>,
    permission: Permission,
    subject: &Subject,
) -> bool {
    rules
        .filter(|rule| !only_pushes(rule, permission))
        .filter(|rule| rule.subject.kind == subject.kind && rule.subject.overlaps(subject))
        .find(|rule| rule.access.grants(permission) || rule.subject.covers(subject))
        .is_some_and(|rule| rule.access.grants(permission))
}

/// Returns the broadest pattern within `subject` on which `permission` is granted, as a suggestion
/// for error messages.
pub(crate) fn widest_allowed<'a>(
    rules: impl Iterator<Item = &'a Rule> + Clone,
    permission: Permission,
    subject: &Subject,
) -> Option<Subject> {
    if !has_wildcard(subject) {
        return None;
    }

    let to_subject = |pattern: String| Subject {
        pattern: pattern.into(),
        kind: subject.kind,
    };
    // The denied channels may all be at deeper levels, so also try `*` and `*.*` in place of `>`.
    let shallower = subject
        .pattern
        .strip_suffix('>')
        .map(|prefix| [format!("{prefix}*.*"), format!("{prefix}*")]);
    let granted = rules
        .clone()
        .filter(|rule| rule.access.grants(permission) && subject.covers(&rule.subject));
    let mut candidates: Vec<Subject> = granted.map(|rule| rule.subject.clone()).collect();
    candidates.extend(shallower.into_iter().flatten().map(to_subject));
    candidates.retain(|candidate| candidate.kind == subject.kind && !candidate.is_push_topics());
    candidates.sort_by_cached_key(|candidate| std::cmp::Reverse(candidate.sort_key()));

    candidates
        .into_iter()
        .take(MAX_SUGGESTIONS)
        .find(|candidate| evaluate(rules.clone(), permission, candidate).is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;
    use hubbub_shared::names::Pattern;
    use proptest::prelude::*;

    /// Parses an account's rules and those for `everyone`, in order of precedence.
    fn rules(account: &str, everyone: &str) -> Vec<Rule> {
        let parse = |texts: &str| {
            let mut rules: Vec<Rule> = texts
                .split_whitespace()
                .map(|text| text.parse().expect(text))
                .collect();
            sort(&mut rules);
            rules
        };
        [parse(account), parse(everyone)].concat()
    }

    fn decision(rules: &[Rule], permission: Permission, subject: &str) -> String {
        match evaluate(rules.iter(), permission, &subject.parse().expect(subject)) {
            Ok(rule) => format!("yes {rule}"),
            Err(Some(rule)) => format!("no {rule}"),
            Err(None) => "no".to_owned(),
        }
    }

    #[test]
    fn account_rules_and_specific_rules_take_precedence() {
        let rules = rules(
            "read=team.> read-write=team.private.ann",
            "read=> none=team.private.> read-write=lobby",
        );
        for (permission, subject, expected) in [
            (Permission::Read, "team.private.x", "yes read=team.>"),
            (
                Permission::Write,
                "team.private.ann",
                "yes read-write=team.private.ann",
            ),
            (Permission::Write, "team.x", "no read=team.>"),
            (Permission::Write, "lobby", "yes read-write=lobby"),
            (Permission::Read, "service:deploy", "yes read=>"),
            (Permission::Read, "$sys.>", "no"),
        ] {
            assert_eq!(
                decision(&rules, permission, subject),
                expected,
                "{permission} {subject}"
            );
        }
    }

    #[test]
    fn members_keep_restrictions_but_not_openings() {
        for (everyone, may_write) in [("read-write=> read=news", false), ("read=news", true)] {
            let rules = for_members(&rules("", everyone));
            let decision = decision(&rules, Permission::Write, "news");
            assert_eq!(decision.starts_with("yes"), may_write, "{everyone}");
        }
    }

    #[test]
    fn set_preserves_sort_order() {
        let mut inserted = Vec::new();
        let all = rules(
            "read=team.> none=> write=team.x read=*.x read=service:>",
            "",
        );
        for rule in all.iter().rev().chain(&all) {
            set(&mut inserted, rule.subject.clone(), Some(rule.access));
        }
        assert_eq!(inserted, all);
        set(&mut inserted, all[0].subject.clone(), None);
        set(&mut inserted, all[0].subject.clone(), None);
        assert_eq!(inserted, all[1..]);
    }

    #[test]
    fn partly_denied_pattern_is_denied() {
        let rules = rules("", "read=> none=team.private.> read=team.private.open");
        assert_eq!(
            decision(&rules, Permission::Read, ">"),
            "no none=team.private.>"
        );
        assert_eq!(decision(&rules, Permission::Read, "team.*"), "yes read=>");
        assert_eq!(
            decision(&rules, Permission::Read, "team.private.open"),
            "yes read=team.private.open"
        );
        let suggest = |subject: &str| {
            let candidate = widest_allowed(
                rules.iter(),
                Permission::Read,
                &subject.parse().expect(subject),
            );
            candidate.map(|candidate| candidate.to_string())
        };
        assert_eq!(suggest(">").as_deref(), Some("*.*"));
        assert_eq!(
            suggest("team.private.*").as_deref(),
            Some("team.private.open")
        );
        assert_eq!(suggest("team.private.x"), None);
    }

    const PATTERN: &str = "(a|b|\\*)(\\.(a|b|\\*)){0,2}(\\.>)?|>";

    proptest! {
        /// Read access to a pattern implies read access to every channel that it matches.
        #[test]
        fn readable_pattern_implies_readable_channels(
            own in prop::collection::vec((any::<bool>(), PATTERN), 0..4),
            everyone in prop::collection::vec((any::<bool>(), PATTERN), 0..4),
            requested in PATTERN,
            channel in "(a|b|c)(\\.(a|b|c)){0,3}",
        ) {
            let texts = |rules: Vec<(bool, String)>| {
                let access = |grants| if grants { "read" } else { "none" };
                let to_text = |(grants, pattern): (bool, String)| {
                    format!("{}={pattern}", access(grants))
                };
                rules.into_iter().map(to_text).collect::<Vec<_>>().join(" ")
            };
            let rules = rules(&texts(own), &texts(everyone));
            let pattern = Pattern::parse(&requested).expect("valid pattern");
            let can_read = |text: &str| {
                let subject = Subject::new(SubjectKind::Channel, text).expect(text);
                evaluate(rules.iter(), Permission::Read, &subject).is_ok()
            };
            prop_assert!(!pattern.matches(&channel) || !can_read(&requested) || can_read(&channel));
            // A filtered subscription is accepted if its pattern matches any readable channel.
            let subject = Subject::new(SubjectKind::Channel, &requested).expect("valid pattern");
            let is_accepted = grants_any_part(rules.iter(), Permission::Read, &subject);
            prop_assert!(!pattern.matches(&channel) || !can_read(&channel) || is_accepted);
        }
    }
}
