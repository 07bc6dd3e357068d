//! Finds the constant strings in Rust source code, including those that macros assemble.
//!
//! It expands `concat!`, and the `macro_rules!` macros whose arguments are separated by commas and
//! repeat only with `?`.

use proc_macro2::{Group, TokenStream, TokenTree};
use std::collections::HashMap;
use std::fs;
use std::path::Path;

/// One arm of a macro.
#[derive(Clone)]
struct Rule {
    parameters: Vec<String>,
    body: Vec<TokenTree>,
}

type Macros = HashMap<String, Vec<Rule>>;

/// Returns each string in the production code under `root`, after the relative path of its file.
/// Omits the templates of `format!`.
pub(super) fn find(root: &Path) -> Vec<(String, String)> {
    let mut files = Vec::new();
    read_sources(root, "", &mut files);
    files.sort_by(|a, b| a.0.cmp(&b.0));

    // The first pass only collects macros, because a file may use those of a later one.
    let mut macros = Macros::new();
    for (_, tokens) in &files {
        scan(tokens, &mut macros);
    }
    let mut found = Vec::new();
    for (path, tokens) in &files {
        let strings = scan(tokens, &mut macros.clone());
        found.extend(strings.into_iter().map(|text| (path.clone(), text)));
    }
    found
}

fn read_sources(directory: &Path, prefix: &str, files: &mut Vec<(String, Vec<TokenTree>)>) {
    for entry in fs::read_dir(directory).unwrap().map(Result::unwrap) {
        let path = format!("{prefix}/{}", entry.file_name().display());
        if entry.path().is_dir() {
            read_sources(&entry.path(), &path, files);
        } else if path.ends_with(".rs") && path.contains("/src/") && !path.contains("/tests") {
            let text = fs::read_to_string(entry.path()).unwrap();
            let code = text.split("\nmod tests {").next().unwrap();
            let tokens: TokenStream = code.parse().unwrap();
            files.push((path, tokens.into_iter().collect()));
        }
    }
}

/// Returns the strings in `tokens`, and adds the macros that they define to `macros`.
fn scan(mut tokens: &[TokenTree], macros: &mut Macros) -> Vec<String> {
    use TokenTree::{Group, Ident, Literal};

    let mut strings = Vec::new();
    loop {
        tokens = match tokens {
            [Ident(keyword), _, Ident(name), Group(arms), rest @ ..]
                if keyword == "macro_rules" =>
            {
                macros.insert(name.to_string(), parse_rules(arms));
                rest
            }
            [Ident(name), bang, Group(input), rest @ ..] if is_punct(bang, '!') => {
                let input = contents(input);
                if name == "concat" {
                    strings.push(scan(&input, macros).concat());
                } else if name != "format" {
                    let rules = macros.get(&name.to_string());
                    let output = rules.and_then(|rules| expand(rules, &input));
                    strings.extend(scan(&output.unwrap_or(input), macros));
                }
                rest
            }
            // An attribute or a doc comment.
            [hash, Group(_), rest @ ..] if is_punct(hash, '#') => rest,
            [Group(group), rest @ ..] => {
                strings.extend(scan(&contents(group), macros));
                rest
            }
            [Literal(literal), rest @ ..] => {
                strings.extend(unquote(&literal.to_string()));
                rest
            }
            [_, rest @ ..] => rest,
            [] => return strings,
        };
    }
}

/// Parses the arms of a macro, omitting those with repetitions.
fn parse_rules(arms: &Group) -> Vec<Rule> {
    let mut rules = Vec::new();
    for arm in contents(arms).split(|token| is_punct(token, ';')) {
        if let [pattern, _, _, TokenTree::Group(body)] = arm
            && let pattern = pattern.to_string()
            && !pattern.contains(['*', '+'])
        {
            let parameters = pattern.split('$').filter_map(|part| part.split_once(':'));
            rules.push(Rule {
                parameters: parameters.map(|(name, _)| name.trim().to_owned()).collect(),
                body: contents(body),
            });
        }
    }
    rules
}

/// Applies the first rule that has enough parameters.
fn expand(rules: &[Rule], input: &[TokenTree]) -> Option<Vec<TokenTree>> {
    let arguments: Vec<_> = input
        .split(|token| is_punct(token, ','))
        .filter(|argument| !argument.is_empty())
        .collect();
    let rule = rules
        .iter()
        .find(|rule| rule.parameters.len() >= arguments.len())?;
    let bindings = rule.parameters.iter().cloned().zip(arguments).collect();
    substitute(&rule.body, &bindings)
}

/// Replaces the parameters in `body`. Returns `None` if one that is not optional has no binding.
fn substitute(
    body: &[TokenTree],
    bindings: &HashMap<String, &[TokenTree]>,
) -> Option<Vec<TokenTree>> {
    let mut output = Vec::new();
    let mut tokens = body.iter();
    while let Some(token) = tokens.next() {
        match token {
            TokenTree::Group(group) => {
                let inner = substitute(&contents(group), bindings)?;
                output.push(Group::new(group.delimiter(), inner.into_iter().collect()).into());
            }
            _ if is_punct(token, '$') => match tokens.next()? {
                TokenTree::Group(optional) => {
                    output.extend(substitute(&contents(optional), bindings).unwrap_or_default());
                    // Skip the `?`.
                    tokens.next();
                }
                TokenTree::Ident(name) if name == "crate" => {}
                name => output.extend_from_slice(bindings.get(&name.to_string())?),
            },
            _ => output.push(token.clone()),
        }
    }
    Some(output)
}

/// Returns the value of a string literal. Decodes only the escapes that SQL statements use.
fn unquote(literal: &str) -> Option<String> {
    let (_, rest) = literal.split_once('"')?;
    let (text, _) = rest.rsplit_once('"')?;
    Some(text.replace("\\\n", "").replace("\\\"", "\""))
}

fn contents(group: &Group) -> Vec<TokenTree> {
    group.stream().into_iter().collect()
}

fn is_punct(token: &TokenTree, character: char) -> bool {
    matches!(token, TokenTree::Punct(punct) if punct.as_char() == character)
}
