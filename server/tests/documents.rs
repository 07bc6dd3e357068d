//! The tables in `docs/` that come from the code. If one is out of date, this renews it:
//!
//!     UPDATE_DOCS=1 cargo test -p hubbub-server --test documents

use hubbub_server::config::OPTIONS;
use hubbub_shared::command::{Arg, Kind, Needs, Spoken, Verb, VERBS};
use std::path::Path;

/// Compares the part of a document between `<!-- name -->` and `<!-- /name -->` with what it should be, or
/// writes it.
fn check_part(document: &str, name: &str, wanted: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs").join(document);
    let text = std::fs::read_to_string(&path).expect("the document is there");
    let (start, end) = (format!("<!-- {name} -->\n"), format!("<!-- /{name} -->"));
    let (before, rest) = text.split_once(&start).expect("the part's start is marked");
    let (now, after) = rest.split_once(&end).expect("the part's end is marked");
    if now == wanted {
        return;
    }
    assert!(
        std::env::var_os("UPDATE_DOCS").is_some(),
        "the table `{name}` of {document} is out of date: renew it with\n  \
         UPDATE_DOCS=1 cargo test -p hubbub-server --test documents"
    );
    std::fs::write(&path, format!("{before}{start}{wanted}{end}{after}")).expect("the document is written");
}

/// A `|` would end the cell.
fn cell(text: &str) -> String {
    text.replace('|', "\\|")
}

#[test]
fn configuration_has_the_table_of_options() {
    let mut table = "| option | default | meaning |\n|---|---|---|\n".to_owned();
    for option in OPTIONS {
        let (value, default, about) = (cell(option.value), cell(option.default), cell(option.about));
        table += &format!("| `--{} {value}` | {default} | {about} |\n", option.name);
    }
    check_part("reference/configuration.md", "options", &table);
}

#[test]
fn protocol_has_the_table_of_commands() {
    let mut table = "| text | also | JSON arguments | does |\n|---|---|---|---|\n".to_owned();
    for verb in VERBS {
        let aliases: Vec<_> = verb.aliases.iter().map(|alias| format!("`{alias}`")).collect();
        let in_json = verb.args.iter().filter(|_| verb.spoken != Spoken::TextOnly);
        let arguments: Vec<_> = in_json.map(argument).collect();
        let (aliases, arguments) = (aliases.join(", "), arguments.join(", "));
        table += &format!("| {} | {aliases} | {arguments} | {} |\n", text_form(verb), meaning(verb));
    }
    check_part("reference/protocol.md", "commands", &table);
}

fn argument(arg: &Arg) -> String {
    format!("`{}{}`", arg.name, if arg.required { "" } else { "?" })
}

/// With the `name=VALUE` arguments that the short form in `help` leaves out.
fn text_form(verb: &Verb) -> String {
    let mut form = verb.usage_line();
    for arg in verb.args.iter().filter(|arg| arg.kind == Kind::Flag) {
        let flag = format!("{}=", arg.name);
        if !form.contains(&flag) {
            form += &format!(" [{flag}…]");
        }
    }
    format!("`{}`", cell(&form))
}

fn meaning(verb: &Verb) -> String {
    let only = match (verb.needs, verb.spoken) {
        (Needs::Admin, _) => " (admins only)",
        (_, Spoken::JsonOnly) => " (JSON only)",
        (_, Spoken::TextOnly) => " (text only)",
        (_, Spoken::Everywhere) => "",
    };
    cell(verb.about) + only
}
