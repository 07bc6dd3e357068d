//! Checks that the generated tables in `docs/` and the generated files of the web client are up to
//! date. To regenerate them, run:
//!
//!     UPDATE_DOCS=1 cargo test -p hubbub-server --test documents

mod web_client;

use hubbub_server::config::OPTIONS;
use hubbub_shared::protocol::command::{
    Arg, ArgKind, COMMANDS, CommandFlag, CommandSpec, Encodings, RequiredAccess,
};
use std::path::{Path, PathBuf};

/// Returns the location of a path that is relative to the repository.
fn locate(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path)
}

/// Asserts that the file at `path` contains exactly `expected`. If `UPDATE_DOCS` is set, rewrites
/// the file instead.
fn check_file(path: &str, expected: &str) {
    if std::fs::read_to_string(locate(path)).is_ok_and(|actual| actual == expected) {
        return;
    }
    assert!(
        std::env::var_os("UPDATE_DOCS").is_some(),
        "{path} is out of date; regenerate it with\n  \
         UPDATE_DOCS=1 cargo test -p hubbub-server --test documents"
    );
    std::fs::write(locate(path), expected).expect("the file is writable");
}

/// Like [`check_file`], for the section of `document` between `<!-- name -->` and `<!-- /name -->`.
fn check_section(document: &str, name: &str, expected: &str) {
    let path = format!("docs/{document}");
    let text = std::fs::read_to_string(locate(&path)).expect("the document exists");
    let start = format!("<!-- {name} -->\n");
    let end = format!("<!-- /{name} -->");
    let (before, rest) = text
        .split_once(&start)
        .expect("the section has a start marker");
    let (_, after) = rest
        .split_once(&end)
        .expect("the section has an end marker");
    check_file(&path, &format!("{before}{start}{expected}{end}{after}"));
}

/// Escapes `|` for use in a Markdown table cell.
fn escape_cell(text: &str) -> String {
    text.replace('|', "\\|")
}

#[test]
fn option_tables_are_up_to_date() {
    check_section(
        "reference/configuration.md",
        "options",
        &option_table(false),
    );
    check_section(
        "reference/legacy-protocols.md",
        "options",
        &option_table(true),
    );
}

fn option_table(is_legacy: bool) -> String {
    let mut table = String::new();
    let mut heading = "";
    for option in OPTIONS
        .iter()
        .filter(|option| (option.heading == "Legacy protocols") == is_legacy)
    {
        if heading != option.heading {
            heading = option.heading;
            if !is_legacy {
                table += &format!("\n### {heading}\n\n");
            }
            table += "| Option | Default | Description |\n|---|---|---|\n";
        }

        let value = escape_cell(option.placeholder);
        let default = escape_cell(option.default);
        let about = escape_cell(option.about);
        table += &format!("| `--{} {value}` | {default} | {about} |\n", option.name);
    }
    table
}

#[test]
fn commands_table_is_up_to_date() {
    let mut table =
        "| Text syntax | Aliases | JSON arguments | Description |\n|---|---|---|---|\n".to_owned();
    for spec in COMMANDS {
        let aliases: Vec<_> = spec
            .aliases
            .iter()
            .map(|alias| format!("`{alias}`"))
            .collect();
        let arguments = match spec.encodings {
            Encodings::TextOnly => Vec::new(),
            _ => spec.args.iter().map(format_argument).collect(),
        };
        let aliases = aliases.join(", ");
        let arguments = arguments.join(", ");
        table += &format!(
            "| {} | {aliases} | {arguments} | {} |\n",
            text_syntax(spec),
            description(spec)
        );
    }
    check_section("reference/protocol.md", "commands", &table);
}

fn format_argument(arg: &Arg) -> String {
    format!("`{}{}`", arg.name, if arg.required { "" } else { "?" })
}

/// Returns the command's text syntax, including the `name=VALUE` arguments that `help` omits.
fn text_syntax(spec: &CommandSpec) -> String {
    let mut syntax = spec.usage_line();
    for arg in spec.args.iter().filter(|arg| arg.kind == ArgKind::Flag) {
        let flag = format!("{}=", arg.name);
        if !syntax.contains(&flag) {
            syntax += &format!(" [{flag}…]");
        }
    }
    format!("`{}`", escape_cell(&syntax))
}

fn description(spec: &CommandSpec) -> String {
    let restriction = match (spec.required_access, spec.encodings) {
        (RequiredAccess::Admin, _) => " (admins only)",
        _ if !spec.has(CommandFlag::Scripts) => " (people only)",
        (_, Encodings::JsonOnly) => " (JSON only)",
        (_, Encodings::TextOnly) => " (text only)",
        (_, Encodings::All) => "",
    };
    escape_cell(spec.about) + restriction
}
