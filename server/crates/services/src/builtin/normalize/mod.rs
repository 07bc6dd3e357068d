//! The `normalize` service: converts the name of a person or organization to a canonical form.
//!
//! The rules, described in `docs/reference/normalize-service.md`, are heuristics for common
//! European names and legal forms (company suffixes such as `Inc.` and `GmbH`). They do not handle
//! irregular spellings: `MACARTHUR` becomes `Macarthur`. Non-European names are only trimmed and
//! capitalized. A client can replace the service with a better implementation.

use crate::builtin::task::{Task, to_json};
use hubbub_shared::encoding::{Payload, json};
use hubbub_shared::protocol::error::{Code, ProtocolError};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use unicode_normalization::UnicodeNormalization;

/// The maximum length of a name in a request or response. The longest names on record have about
/// 750 characters.
const MAX_NAME_CHARS: usize = 1_000;

/// The maximum number of passes. One rule can enable another, so the rules are applied until the
/// name stops changing. Real names need at most three passes.
const MAX_PASSES: usize = 32;

/// The kind of entity that a name refers to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
enum EntityKind {
    Person,
    #[serde(rename = "organisation")]
    Organization,
}

#[derive(Deserialize)]
struct NormalizeRequest<'a> {
    #[serde(borrow)]
    name: &'a RawValue,
    #[serde(borrow)]
    kind: Option<&'a RawValue>,
}

#[derive(Serialize)]
struct NormalizeResponse<'a> {
    name: &'a RawValue,
    normalized: &'a str,
    kind: EntityKind,
}

pub(crate) fn handle(task: &Task<'_>) -> Result<String, ProtocolError> {
    let usage_error = || {
        ProtocolError::bad_argument(
            "normalize requires a name: a string, or \
             {\"name\":T,\"kind\":\"person\" or \"organisation\"}",
        )
    };
    let Some(object) = task.object() else {
        let (name, _) = normalize(&task.text().ok_or_else(usage_error)?, None)?;
        return Ok(to_json(Payload::Text(&name)));
    };

    let request: NormalizeRequest<'_> = serde_json::from_str(&object).map_err(|_| usage_error())?;
    let name = json::parse_string(request.name.get()).ok_or_else(usage_error)?;
    let kind = match request.kind.map(RawValue::get) {
        None => None,
        Some(r#""person""#) => Some(EntityKind::Person),
        Some(r#""organisation""#) => Some(EntityKind::Organization),
        Some(_) => {
            let message = "kind must be \"person\" or \"organisation\"; \
                           omit it to detect the kind automatically";
            return Err(ProtocolError::bad_argument(message));
        }
    };
    let (normalized, kind) = normalize(&name, kind)?;
    serde_json::to_string(&NormalizeResponse {
        name: request.name,
        normalized: &normalized,
        kind,
    })
    .map_err(|_| usage_error())
}

/// Returns the canonical form of a name and its kind, enforcing the length limit. Detects the kind
/// if `kind` is `None`.
fn normalize(name: &str, kind: Option<EntityKind>) -> Result<(String, EntityKind), ProtocolError> {
    let check_length = |name: &str| match name.chars().nth(MAX_NAME_CHARS) {
        None => Ok(()),
        Some(_) => Err(ProtocolError::new(
            Code::TooLarge,
            format!("a name may have at most {MAX_NAME_CHARS} characters"),
        )),
    };

    check_length(name)?;
    let blank_error =
        || ProtocolError::bad_argument("normalize requires a name with visible characters");
    let result = canonicalize(name, kind).ok_or_else(blank_error)?;
    // NFKC can expand a name, and every response must also be valid as a request.
    check_length(&result.0)?;
    Ok(result)
}

/// Applies the rules until the name stops changing. Returns `None` if the name has no visible
/// characters.
fn canonicalize(name: &str, kind: Option<EntityKind>) -> Option<(String, EntityKind)> {
    let apply_rules = |name: &str| {
        let name = clean(name);
        let detected = if is_organization(&name) {
            EntityKind::Organization
        } else {
            EntityKind::Person
        };
        let kind = kind.unwrap_or(detected);
        let name = match kind {
            EntityKind::Person => normalize_person(&name),
            EntityKind::Organization => normalize_organization(&name),
        };
        Some((name, kind)).filter(|(name, _)| !name.is_empty())
    };

    let mut current = apply_rules(name)?;
    for _ in 1..MAX_PASSES {
        match apply_rules(&current.0) {
            Some(next) if next != current => current = next,
            _ => break,
        }
    }
    Some(current)
}

/// Applies NFKC, unifies spaces, apostrophes, quotation marks and hyphens, and removes invisible
/// characters.
fn clean(name: &str) -> String {
    let unify = |ch: char| match ch {
        '\u{2018}' | '\u{2019}' | '\u{2bc}' | '\u{b4}' | '`' => Some('\''),
        '\u{201c}'..='\u{201f}' | '«' | '»' => Some('"'),
        '\u{2010}'..='\u{2015}' | '\u{2212}' => Some('-'),
        '\u{ad}'
        | '\u{200b}'..='\u{200f}'
        | '\u{202a}'..='\u{202e}'
        | '\u{2060}'..='\u{206f}'
        | '\u{feff}' => None,
        '™' | '®' | '©' => None,
        _ if ch.is_control() && !ch.is_whitespace() => None,
        _ => Some(ch),
    };
    // Unify before NFKC, which would turn ´ into a space and an accent. Unify again afterwards,
    // because NFKC produces an apostrophe from ŉ.
    let name: String = name
        .chars()
        .filter_map(unify)
        .nfkc()
        .filter_map(unify)
        .collect();
    trim_punctuation(&name.split_whitespace().collect::<Vec<_>>().join(" ")).to_owned()
}

/// Removes leading and trailing punctuation, and quotation marks that enclose the whole name.
fn trim_punctuation(name: &str) -> &str {
    let name = name.trim_matches([' ', ',', ';', '-']);
    match name
        .strip_prefix('"')
        .and_then(|name| name.strip_suffix('"'))
    {
        Some(inner) if !inner.contains('"') => trim_punctuation(inner),
        _ => name,
    }
}

/// Returns the key for table lookups: lower case without spaces or punctuation, so that `Ph.D.`,
/// `Ph. D.` and `PhD` are equal.
fn lookup_key(words: &[&str]) -> String {
    let is_significant = |ch: &char| ch.is_alphanumeric() || matches!(ch, '&' | '/');
    words
        .concat()
        .to_lowercase()
        .chars()
        .filter(is_significant)
        .collect()
}

/// Returns `true` if `text` has both upper- and lower-case letters, in which case its
/// capitalization is assumed to be deliberate.
fn is_mixed_case(text: &str) -> bool {
    text.contains(char::is_lowercase) && text.contains(char::is_uppercase)
}

/// Capitalizes the first letter, and any letter after a hyphen or a one-letter prefix: `Jean-Luc`,
/// `O'Neill`.
fn capitalize(word: &str) -> String {
    let word = word.to_lowercase();
    if let Some(rest) = word
        .strip_prefix("mc")
        .filter(|rest| rest.chars().nth(1).is_some())
    {
        return format!("Mc{}", capitalize(rest));
    }

    let mut out = String::with_capacity(word.len());
    let mut letters = 0;
    for ch in word.chars() {
        // Georgian uses capitals only in headings.
        if letters == 0 && !matches!(ch, '\u{10d0}'..='\u{10ff}') {
            out.extend(ch.to_uppercase());
        } else {
            out.push(ch);
        }
        letters = match ch {
            '-' | '&' | '(' | '"' => 0,
            '\'' | '.' if letters <= 1 => 0,
            _ => letters + 1,
        };
    }
    out
}

/// Returns `true` if `word` is a known acronym such as `IBM`, or has no vowels, such as `KPMG`.
fn is_acronym(word: &str) -> bool {
    let has_no_vowel = || {
        word.len() > 2
            && word
                .bytes()
                .all(|b| b.is_ascii_alphabetic() && !b"aeiouyAEIOUY".contains(&b))
    };
    ACRONYMS.contains(&word.to_uppercase().as_str()) || has_no_vowel()
}

fn is_title(words: &[&str]) -> bool {
    let key = lookup_key(words);
    let text = words.concat();
    // Initials are not titles: "M. R. James" is not "Mr. James", and "H. C. Andersen" does not hold
    // an honorary degree ("h.c.").
    let is_initials =
        words.len() > 1 && text.chars().filter(|ch| ch.is_alphabetic()).count() == words.len();
    TITLES.contains(&key.as_str()) && !is_initials
        || key == "hc" && !text.contains(char::is_uppercase)
        || text.contains('.') && DOTTED_TITLES.contains(&key.as_str())
}

/// Returns `true` if the name is an acronym, or contains a legal form, an ampersand or one of the
/// [`ORGANIZATION_WORDS`].
fn is_organization(name: &str) -> bool {
    let words: Vec<&str> = name.split(' ').collect();
    // Two-letter forms are ambiguous: "Smith, A.G." has initials, and "Nguyen Co" is a person.
    let is_unambiguous = |at: usize| {
        let key = lookup_key(&words[at..]);
        let form = words[at..].concat();
        let may_be_name = AMBIGUOUS_FORMS.contains(&key.as_str())
            && !form.contains('.')
            && form.contains(char::is_lowercase);
        key.chars().count() > 2 || !may_be_name && !words[at - 1].ends_with(',')
    };
    // "Mr. & Mrs. Smith" is not an organization.
    let is_couple = |at: usize| {
        at > 0 && at + 1 < words.len() && is_title(&[words[at - 1]]) && is_title(&[words[at + 1]])
    };
    // "University of California, Berkeley" is an organization, but "Bank, Anna" is a person.
    let before_comma = name.split(',').next().unwrap_or_default().to_lowercase();
    legal_form(&words).is_some_and(|(at, _)| is_unambiguous(at))
        || (0..words.len()).any(|at| words[at].contains('&') && !is_couple(at))
        || before_comma.contains(' ')
            && before_comma
                .split(' ')
                .any(|word| ORGANIZATION_WORDS.contains(&word))
        || words.len() == 1 && is_acronym(name)
}

/// Returns the index of the word at which a trailing legal form starts, and the form's canonical
/// spelling.
fn legal_form(words: &[&str]) -> Option<(usize, &'static str)> {
    let start = words.len().saturating_sub(MAX_FORM_WORDS).max(1);
    (start..words.len()).find_map(|at| {
        let key = lookup_key(&words[at..]);
        LEGAL_FORMS
            .iter()
            .find(|(_, keys)| keys.contains(&key.as_str()))
            .map(|(form, _)| (at, *form))
    })
}

fn normalize_organization(name: &str) -> String {
    let words: Vec<&str> = name.split(' ').collect();
    let (end, form) = legal_form(&words).unwrap_or((words.len(), ""));
    let name = words[..end].join(" ");
    let mut name = trim_punctuation(&name).to_owned();
    if !is_mixed_case(&name) {
        let fix_case = |(n, word): (usize, &str)| match word.to_lowercase() {
            lower if n > 0 && LOWERCASE_WORDS.contains(&lower.as_str()) => lower,
            _ if is_acronym(word) => word.to_uppercase(),
            _ => capitalize(word),
        };
        name = name
            .split(' ')
            .enumerate()
            .map(fix_case)
            .collect::<Vec<_>>()
            .join(" ");
    }
    format!("{name} {form}").trim().to_owned()
}

fn normalize_person(name: &str) -> String {
    // Split "Prof.Dr.Braun" and "J.R.R.Tolkien" into words, but not "J.-P.".
    let mut spaced = String::with_capacity(name.len());
    for ch in name.chars() {
        if ch.is_alphabetic() && spaced.ends_with('.') {
            spaced.push(' ');
        }
        spaced.push(ch);
    }

    let parts = spaced
        .split(',')
        .map(|part| part.split_whitespace().collect::<Vec<_>>());
    let parts: Vec<_> = parts.filter(|part| !part.is_empty()).collect();
    let mut generation = None;
    let mut parts = parts.iter().enumerate().map(|(n, part)| {
        // "Smith, M.A." has initials, whereas "John Smith, M.A." has a degree.
        let may_be_initials = n == 1 && parts[0].len() == 1;
        strip_affixes(part, n == 0, may_be_initials, &mut generation)
    });

    // Reorder "Last, First" to "First Last".
    let family_name = parts.next().unwrap_or_default();
    let words: Vec<&str> = parts.flatten().chain(family_name).copied().collect();

    let is_name_mixed_case = is_mixed_case(&words.concat());
    let fix_case = |(n, word): (usize, &&str)| {
        let lower = word.to_lowercase();
        let word = *word;
        let is_single_letter = word.chars().nth(1).is_none() && lower != word.to_uppercase();
        let is_deliberately_lower = is_name_mixed_case && word == lower;
        // Preserve deliberate capitalization, as in "Costa e Silva".
        if is_mixed_case(word)
            || is_deliberately_lower && is_single_letter
            || is_name_mixed_case && word.starts_with('(')
        {
            word.to_owned()
        } else if (n > 0 || is_deliberately_lower) && PARTICLES.contains(&lower.as_str()) {
            lower
        } else if is_single_letter && n + 1 < words.len() {
            format!("{}.", capitalize(word))
        } else {
            capitalize(word)
        }
    };
    let name = words
        .iter()
        .enumerate()
        .map(fix_case)
        .collect::<Vec<_>>()
        .join(" ");

    // Remove a trailing period unless it follows an initial.
    let bare = name.trim_end_matches('.');
    let ends_with_initial = bare
        .rsplit([' ', '-'])
        .next()
        .is_some_and(|last| last.chars().nth(1).is_none());
    let name = if ends_with_initial { &name } else { bare };
    generation.map_or(name.to_owned(), |generation| format!("{name} {generation}"))
}

/// Strips titles, degrees and a generational suffix such as `Jr` from one comma-separated part of a
/// name. The suffix is stored in `generation`.
///
/// The first part contains the family name, so at least one of its words is preserved.
fn strip_affixes<'a, 'b>(
    mut part: &'a [&'b str],
    is_first: bool,
    may_be_initials: bool,
    generation: &mut Option<&'static str>,
) -> &'a [&'b str] {
    let min_words = usize::from(is_first);
    while let Some(count) = (1..=MAX_TITLE_WORDS)
        .rev()
        .find(|count| part.len() >= min_words + count && is_title(&part[..*count]))
    {
        part = &part[count..];
    }

    let mut is_suffix = |words: &[&str]| {
        let key = lookup_key(words);
        let suffix = GENERATIONS
            .iter()
            .find(|(_, keys)| keys.contains(&key.as_str()));
        *generation = suffix.map(|(spelling, _)| *spelling).or(*generation);
        let is_unambiguous = !is_first || words.concat().contains('.');
        suffix.is_some()
            || DEGREES.contains(&key.as_str())
            || is_unambiguous
                && AMBIGUOUS_DEGREES.contains(&key.as_str())
                && !(may_be_initials && words.len() > 1)
    };
    while let Some(at) = (part.len().saturating_sub(MAX_TITLE_WORDS).max(min_words)..part.len())
        .find(|at| is_suffix(&part[*at..]))
    {
        part = &part[..at];
    }
    part
}

/// The maximum number of words in a title or degree, such as `Ph. D.` or `Rt. Hon.`
const MAX_TITLE_WORDS: usize = 3;

/// Titles that precede a person's name. Entries are in the form returned by [`lookup_key`].
#[rustfmt::skip] // avoid one entry per line
const TITLES: &[&str] = &[
    "mr", "mrs", "ms", "miss", "mx", "&", "and", "und", "et", "dr", "doctor", "prof", "professor",
    "sir", "dame", "lord", "lady", "rev", "reverend", "hon", "rthon", "thehon", "therthon", "capt",
    "captain", "sgt", "lt", "herr", "frau", "dring", "dipling", "diplkfm", "univprof", "mag", "med",
    "rernat", "techn", "phil", "jur", "habil", "mult", "fh", "monsieur", "madame", "mademoiselle",
    "mme", "mlle", "señor", "señora", "srta", "sra", "doña", "dra", "senhor", "senhora", "signor",
    "signora", "sig", "sigra", "dott", "dottssa", "avv", "dhr", "mevr", "mevrouw", "drs", "mudr",
    "judr", "phdr", "rndr", "гн", "гжа", "др",
];

/// Words that count as titles only with a period, because they are also surnames.
const DOTTED_TITLES: &[&str] = &["ing", "fr", "sr", "gen", "col", "sen", "gov"];

/// Degrees and honors that follow a person's name.
#[rustfmt::skip] // avoid one entry per line
const DEGREES: &[&str] = &[
    "phd", "dphil", "mphil", "msc", "bsc", "mba", "llm", "llb", "edd", "dds", "csc", "bsn", "esq",
    "cpa", "obe", "mbe", "cbe",
];

/// Words that count as degrees only with periods or after a comma, because they are also names:
/// `Yo-Yo Ma`.
const AMBIGUOUS_DEGREES: &[&str] = &["md", "jd", "ba", "ma", "bs", "ms", "rn", "qc", "kc", "mp"];

/// Generational suffixes: the canonical spelling and its lookup keys.
const GENERATIONS: &[(&str, &[&str])] = &[
    ("Jr", &["jr", "jnr", "junior"]),
    ("Sr", &["sr", "snr", "senior"]),
    ("II", &["ii", "2nd"]),
    ("III", &["iii", "3rd"]),
    ("IV", &["iv", "4th"]),
];

/// Name particles, which are written in lower case within a person's name.
#[rustfmt::skip] // avoid one entry per line
const PARTICLES: &[&str] = &[
    "de", "del", "della", "di", "da", "dos", "du", "la", "las", "los", "van", "von", "zu", "der",
    "den", "ten", "ter", "'t", "af", "av", "bin", "ibn", "al", "el", "y", "und", "and",
];

/// Words that are common in the names of organizations and rare in personal names.
#[rustfmt::skip] // avoid one entry per line
const ORGANIZATION_WORDS: &[&str] = &[
    "university", "universität", "université", "universidad", "università", "college", "institute",
    "institut", "academy", "foundation", "stiftung", "fondation", "ministry", "ministerium", "bank",
    "banque", "banco", "sparkasse", "insurance", "versicherung", "holding", "group", "gruppe",
    "groupe", "industries", "technologies", "systems", "services", "partners", "association",
    "verein", "society", "museum", "hospital", "nations", "club",
];

/// Words that are lower case within an organization's name.
#[rustfmt::skip] // avoid one entry per line
const LOWERCASE_WORDS: &[&str] = &[
    "of", "the", "and", "for", "in", "on", "at", "to", "de", "del", "la", "du", "des", "di", "do",
    "da", "und", "für", "der", "die", "das", "zu", "von", "van", "y", "et",
];

/// Acronyms that the no-vowel heuristic does not detect.
#[rustfmt::skip] // avoid one entry per line
const ACRONYMS: &[&str] = &[
    "3M", "AEG", "AXA", "BASF", "BP", "EU", "HP", "IBM", "IKEA", "LG", "NASA", "NATO", "NEC", "SAP",
    "TUI", "UBS", "UK", "UN", "UNESCO", "UNICEF", "UPS", "USA", "VW",
];

/// The maximum number of words in a legal form, as in `S. A. de C. V.`
const MAX_FORM_WORDS: usize = 5;

/// Legal forms that are also names or words. They indicate an organization only in capitals or with
/// a period.
const AMBIGUOUS_FORMS: &[&str] = &["ab", "co", "sa", "se"];

/// Legal forms: the canonical spelling and its lookup keys.
const LEGAL_FORMS: &[(&str, &[&str])] = &[
    ("Inc.", &["inc", "incorporated"]),
    ("Corp.", &["corp", "corporation"]),
    ("Co.", &["co", "company"]),
    (
        "Co., Ltd.",
        &["coltd", "colimited", "companyltd", "companylimited"],
    ),
    ("LLC", &["llc"]),
    ("LLP", &["llp"]),
    ("Ltd", &["ltd", "limited"]),
    ("PLC", &["plc"]),
    ("Pty Ltd", &["ptyltd", "ptylimited"]),
    ("Pte Ltd", &["pteltd", "ptelimited"]),
    ("Pvt Ltd", &["pvtltd", "pvtlimited", "privatelimited"]),
    (
        "GmbH",
        &["gmbh", "gesmbh", "gesellschaftmitbeschränkterhaftung"],
    ),
    ("GmbH & Co. KG", &["gmbh&cokg", "gmbhundcokg"]),
    ("AG", &["ag", "aktiengesellschaft"]),
    ("KG", &["kg"]),
    ("KGaA", &["kgaa"]),
    ("OHG", &["ohg"]),
    ("SE", &["se"]),
    ("UG (haftungsbeschränkt)", &["ug", "ughaftungsbeschränkt"]),
    ("e.V.", &["ev"]),
    ("S.A.", &["sa", "s/a"]),
    ("S.A. de C.V.", &["sadecv"]),
    ("SARL", &["sarl", "sàrl"]),
    ("SAS", &["sas"]),
    ("S.p.A.", &["spa"]),
    ("S.r.l.", &["srl"]),
    ("S.L.", &["sl"]),
    ("Ltda", &["ltda"]),
    ("B.V.", &["bv"]),
    ("N.V.", &["nv"]),
    ("Oy", &["oy"]),
    ("Oyj", &["oyj"]),
    ("AB", &["ab"]),
    ("ASA", &["asa"]),
    ("A/S", &["a/s"]),
    ("ApS", &["aps"]),
    ("Kft.", &["kft"]),
    ("s.r.o.", &["sro"]),
    ("Sp. z o.o.", &["spzoo"]),
    ("d.o.o.", &["doo"]),
    ("A.Ş.", &["aş"]),
    ("ООО", &["ооо"]),
    ("ОАО", &["оао"]),
    ("K.K.", &["kk"]),
];

#[cfg(test)]
mod tests;
