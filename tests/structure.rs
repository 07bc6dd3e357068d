//! Enforces the rules of ARCHITECTURE.md that the compiler does not, and limits import cycles.
//!
//! Imports are found by scanning the sources for `use` declarations and qualified paths.

#![allow(clippy::unwrap_used)]

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// The maximum number of files in an import cycle.
const MAX_CYCLE_SIZE: usize = 8;

struct SourceFile {
    /// The module path, such as `["net", "writer"]`.
    module: Vec<String>,
    /// The crate-internal paths that the file references.
    paths: Vec<Vec<String>>,
}

/// Parses the non-test source files of the crate whose root file is `root`.
fn source_files(root: &Path) -> BTreeMap<PathBuf, SourceFile> {
    let dir = root.parent().unwrap();
    let mut files = BTreeMap::new();
    let mut pending = vec![dir.to_owned()];
    while let Some(dir) = pending.pop() {
        for entry in std::fs::read_dir(&dir)
            .unwrap()
            .map(|entry| entry.unwrap().path())
        {
            let name = entry.file_name().unwrap().to_string_lossy().into_owned();
            if entry.is_dir() {
                let is_binary_or_tests = entry.join("main.rs").exists() || name == "tests";
                if !is_binary_or_tests {
                    pending.push(entry);
                }
            } else if name.ends_with(".rs") && !name.ends_with("tests.rs") {
                files.insert(entry.clone(), parse_file(root, &entry));
            }
        }
    }
    files
}

fn parse_file(root: &Path, path: &Path) -> SourceFile {
    let relative = path
        .strip_prefix(root.parent().unwrap())
        .unwrap()
        .with_extension("");
    let mut module: Vec<String> = relative
        .components()
        .map(|component| component.as_os_str().to_string_lossy().into_owned())
        .collect();
    if path == root || module.last().is_some_and(|last| last == "mod") {
        module.pop();
    }

    let text = std::fs::read_to_string(path).unwrap();
    let code = text.split("#[cfg(test)]\nmod ").next().unwrap();
    let code: String = code
        .lines()
        .filter(|line| !line.trim_start().starts_with("//"))
        .collect();

    let mut paths = Vec::new();
    for (start, base) in path_starts(&code, &module) {
        expand_use_tree(&code[start..], base, &mut paths);
    }
    SourceFile { module, paths }
}

/// Returns the offset of each crate-internal path in `code`, with the module that the path is
/// relative to.
///
/// Such a path starts with `crate`, `super`, `self` or the name of a submodule.
fn path_starts(code: &str, module: &[String]) -> Vec<(usize, Vec<String>)> {
    let mut starts = Vec::new();
    let is_mid_path = |offset: usize| {
        code[..offset]
            .chars()
            .next_back()
            .is_some_and(|c| c.is_alphanumeric() || c == '_' || c == ':')
    };

    for (offset, _) in code
        .match_indices("mod ")
        .filter(|(offset, _)| !is_mid_path(*offset))
    {
        let Some((name, _)) = code[offset + 4..].split_once(';') else {
            continue;
        };
        let is_name = |name: &str| name.chars().all(|c| c.is_alphanumeric() || c == '_');
        let uses = code
            .match_indices(name)
            .filter(|(offset, _)| is_name(name) && !is_mid_path(*offset));
        let uses = uses.filter(|(offset, _)| code[offset + name.len()..].starts_with("::"));
        starts.extend(uses.map(|(offset, _)| (offset, module.to_vec())));
    }

    for prefix in ["crate::", "super::", "self::"] {
        for (offset, _) in code.match_indices(prefix) {
            if is_mid_path(offset) {
                continue;
            }
            let mut path_start = offset + prefix.len();
            let mut base = match prefix {
                "crate::" => Vec::new(),
                "self::" => module.to_vec(),
                _ => module[..module.len().saturating_sub(1)].to_vec(),
            };
            while prefix == "super::" && code[path_start..].starts_with(prefix) {
                base.pop();
                path_start += prefix.len();
            }
            starts.push((path_start, base));
        }
    }
    starts
}

/// Expands the use tree at the start of `code` into `paths`, so that `a::{b, c::d}` yields `a::b`
/// and `a::c::d`. Returns the number of bytes consumed.
fn expand_use_tree(code: &str, base: Vec<String>, paths: &mut Vec<Vec<String>>) -> usize {
    let mut path = base;
    let mut offset = 0;
    loop {
        let rest = &code[offset..];
        let whitespace = rest.len() - rest.trim_start().len();
        offset += whitespace;
        let rest = &code[offset..];
        if rest.starts_with('{') {
            offset += 1;
            loop {
                offset += expand_use_tree(&code[offset..], path.clone(), paths);
                let rest = code[offset..].trim_start();
                offset = code.len() - rest.len();
                match rest.chars().next() {
                    Some(',') => offset += 1,
                    Some('}') => return offset + 1,
                    _ => return offset,
                }
            }
        }

        let length = rest
            .find(|c: char| !c.is_alphanumeric() && c != '_')
            .unwrap_or(rest.len());
        if length > 0 && &rest[..length] != "self" {
            path.push(rest[..length].to_owned());
        }
        offset += length;
        if !code[offset..].starts_with("::") {
            paths.push(path);
            return offset;
        }
        offset += 2;
    }
}

/// Maps each file to the files that it imports.
fn import_graph(files: &BTreeMap<PathBuf, SourceFile>) -> BTreeMap<&PathBuf, BTreeSet<&PathBuf>> {
    let by_module: BTreeMap<&[String], &PathBuf> = files
        .iter()
        .map(|(path, file)| (file.module.as_slice(), path))
        .collect();
    let file_of = |path: &Vec<String>| {
        (0..=path.len())
            .rev()
            .find_map(|length| by_module.get(&path[..length]))
    };
    files
        .iter()
        .map(|(path, file)| {
            let imported = file
                .paths
                .iter()
                .filter_map(file_of)
                .copied()
                .filter(|other| *other != path);
            (path, imported.collect())
        })
        .collect()
}

/// Returns the files that `from` imports, directly or transitively.
fn reachable_from<'a>(
    from: &'a PathBuf,
    imports: &BTreeMap<&'a PathBuf, BTreeSet<&'a PathBuf>>,
) -> BTreeSet<&'a PathBuf> {
    let mut seen = BTreeSet::new();
    let mut stack = vec![from];
    while let Some(file) = stack.pop() {
        stack.extend(imports[file].iter().filter(|other| seen.insert(**other)));
    }
    seen
}

fn workspace_root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .parent()
        .unwrap()
        .to_owned()
}

/// Returns the root file of each production crate.
fn crate_roots() -> Vec<PathBuf> {
    let server_crates = std::fs::read_dir(workspace_root().join("server/crates")).unwrap();
    let others = [
        "shared/src/lib.rs",
        "shared/tls/src/lib.rs",
        "server/src/lib.rs",
        "client/src/lib.rs",
        "client/cli/src/main.rs",
        "client/console/src/lib.rs",
        "client/legacy/src/lib.rs",
        "client/tui/src/lib.rs",
    ];
    server_crates
        .map(|entry| entry.unwrap().path().join("src/lib.rs"))
        .chain(others.map(|root| workspace_root().join(root)))
        .collect()
}

/// Returns the production files that satisfy `predicate`, relative to the workspace.
fn files_where(predicate: impl Fn(&str) -> bool) -> Vec<PathBuf> {
    crate_roots()
        .iter()
        .flat_map(|root| source_files(root).into_keys())
        .filter(|path| predicate(&std::fs::read_to_string(path).unwrap()))
        .map(|path| path.strip_prefix(workspace_root()).unwrap().to_owned())
        .collect()
}

#[test]
fn import_cycles_are_small() {
    let mut oversized = Vec::new();
    for root in crate_roots() {
        // The store's modules import its common types from the root, which also exports them all.
        if root.ends_with("store/src/lib.rs") {
            continue;
        }
        let name = root.display();
        let files = source_files(&root);
        assert!(files.contains_key(&root), "{name} is missing");
        let imports = import_graph(&files);
        let reachable: BTreeMap<_, _> = imports
            .keys()
            .map(|file| (*file, reachable_from(file, &imports)))
            .collect();

        let mut cycles: Vec<BTreeSet<&PathBuf>> = Vec::new();
        for file in files.keys().filter(|file| reachable[file].contains(file)) {
            let cycle: BTreeSet<_> = reachable[file]
                .iter()
                .copied()
                .filter(|other| reachable[other].contains(file))
                .collect();
            if !cycles.contains(&cycle) {
                cycles.push(cycle);
            }
        }

        let largest = cycles.iter().map(BTreeSet::len).max().unwrap_or_default();
        println!(
            "{name}: {} files, {largest} in the largest import cycle",
            files.len()
        );
        oversized.extend(
            cycles
                .into_iter()
                .filter(|cycle| cycle.len() > MAX_CYCLE_SIZE)
                .map(|cycle| {
                    let files = cycle.iter().map(|file| {
                        file.strip_prefix(workspace_root())
                            .unwrap()
                            .display()
                            .to_string()
                    });
                    format!(
                        "{} files: {}",
                        cycle.len(),
                        files.collect::<Vec<_>>().join(" ")
                    )
                }),
        );
    }
    assert!(
        oversized.is_empty(),
        "import cycles with more than {MAX_CYCLE_SIZE} files:\n{}",
        oversized.join("\n")
    );
}

#[test]
fn public_type_names_are_unique() {
    // `Client` is both the library's handle and the server's record of a connection.
    let exempt = ["Client", "Error", "Result"];
    let mut definitions = BTreeMap::<String, Vec<PathBuf>>::new();
    for path in files_where(|_| true) {
        let text = std::fs::read_to_string(workspace_root().join(&path)).unwrap();
        for line in text.lines() {
            let mut words = line.split(|c: char| !c.is_alphanumeric());
            if words.next() == Some("pub")
                && let Some("struct" | "enum" | "trait" | "type") = words.next()
                && let Some(name) = words.next()
                && !exempt.contains(&name)
            {
                let paths = definitions.entry(name.to_owned()).or_default();
                paths.push(path.clone());
            }
        }
    }
    definitions.retain(|_, paths| paths.len() > 1);
    assert!(definitions.is_empty(), "{definitions:#?}");
}

/// An executable without tests wastes build time, and a test in a disabled one would never run.
#[test]
fn libraries_enable_exactly_the_tests_that_they_have() {
    for root in crate_roots() {
        if !root.ends_with("lib.rs") {
            continue;
        }
        let manifest = std::fs::read_to_string(root.with_file_name("../Cargo.toml")).unwrap();
        let settings = manifest
            .split("\n\n")
            .find(|table| table.starts_with("[lib]"))
            .unwrap_or_default();
        let code: String = source_files(&root)
            .into_keys()
            .map(|path| std::fs::read_to_string(path).unwrap())
            .collect();

        let has_tests = code.contains("#[cfg(test)]");
        // Every second fence closes a code block.
        let has_doctests = code
            .lines()
            .filter(|line| line.contains("/// ```") || line.contains("//! ```"))
            .step_by(2)
            .any(|fence| !fence.ends_with("text"));
        for (key, exists) in [("test", has_tests), ("doctest", has_doctests)] {
            let is_enabled = !settings.contains(&format!("\n{key} = false"));
            assert_eq!(is_enabled, exists, "`{key}` of {}", root.display());
        }
    }
}

#[test]
fn protocols_do_not_depend_on_each_other() {
    let protocols = ["http", "legacy", "mqtt", "native", "nats", "smtp"];
    for protocol in protocols {
        let path = workspace_root().join(format!("server/crates/{protocol}/Cargo.toml"));
        let manifest = std::fs::read_to_string(path).unwrap();
        for other in protocols {
            assert!(
                !manifest.contains(&format!("\nhubbub-{other}")),
                "{protocol} depends on {other}"
            );
        }
    }
}

/// All client messages must pass through the module that checks the caller's permissions.
#[test]
fn publishing_has_single_entry_point() {
    let entries = [
        (&["broker.publish(", "channels.publish("][..], "mod.rs"),
        (&[".publish_committed("], "durable.rs"),
    ];
    for (calls, file) in entries {
        let mut callers = files_where(|text| {
            let code: String = text.split_whitespace().collect();
            calls.iter().any(|call| code.contains(call))
        });
        callers
            .retain(|path| path.starts_with("server") && !path.starts_with("server/crates/broker"));
        let expected = Path::new("server/crates/app/src/publish").join(file);
        assert_eq!(callers, [expected]);
    }
}

/// Durations must be parsed with `hubbub_shared::duration`. The parser in `humantime` can panic,
/// and it returns durations that overflow when added to a timestamp.
#[test]
fn durations_use_checked_parser() {
    let callers = files_where(|text| {
        text.replace("humantime::format_", "")
            .contains("humantime::")
    });
    assert_eq!(callers, [Path::new("shared/src/duration.rs")]);
}

/// Untrusted JSON must pass through `hubbub_shared::encoding::tree` before it becomes a `Value`.
#[test]
fn json_values_use_checked_parser() {
    let mut callers = files_where(|text| {
        let code = text.split("#[cfg(test)]\nmod ").next().unwrap();
        let has_value = |line: &str| {
            line.contains("serde_json::Value")
                || line.starts_with("use serde_json::{") && line.contains("Value")
        };
        let parses = |source| code.contains(&format!("serde_json::from_{source}"));
        code.replace("RawValue", "").lines().any(has_value)
            && ["str", "slice", "reader"].into_iter().any(parses)
            && !code.contains("tree::")
    });
    // The logger parses only its own output.
    callers.retain(|path| path.starts_with("server") && !path.ends_with("logging/render.rs"));
    assert!(callers.is_empty(), "{callers:?}");
}

#[test]
fn broker_has_no_io_or_runtime() {
    let manifest =
        std::fs::read_to_string(workspace_root().join("server/crates/broker/Cargo.toml")).unwrap();
    for dependency in [
        "async-std",
        "async-io",
        "socket2",
        "rustix",
        "tokio",
        "hubbub-net",
    ] {
        assert!(
            !manifest.contains(dependency),
            "the broker depends on {dependency}"
        );
    }
    for path in source_files(&workspace_root().join("server/crates/broker/src/lib.rs")).into_keys()
    {
        let text = std::fs::read_to_string(&path).unwrap();
        let text = text.split("#[cfg(test)]\nmod ").next().unwrap();
        for forbidden in [
            "std::fs",
            "TcpStream",
            "UdpSocket",
            "std::thread::",
            "async fn",
            "SystemTime::now()",
        ] {
            let is_clock_module = forbidden == "SystemTime::now()" && path.ends_with("time.rs");
            assert!(
                !text.contains(forbidden) || is_clock_module,
                "{} uses {forbidden}",
                path.display()
            );
        }
    }
}

/// Other programs must come from `prerequisite::program`, which only system tests may call.
#[test]
fn suites_start_no_third_party_program_directly() {
    let mut pending = vec![workspace_root().join("tests/e2e")];
    while let Some(path) = pending.pop() {
        if let Ok(entries) = path.read_dir() {
            pending.extend(entries.map(|entry| entry.unwrap().path()));
            continue;
        }
        let text = std::fs::read_to_string(&path).unwrap_or_default();
        let calls =
            ["Command::new(\"", "isolated_command(\""].map(|start| text.split(start).skip(1));
        for call in calls.into_iter().flatten() {
            let (program, _) = call.split_once('"').unwrap();
            assert!(
                ["sh", "timeout"].contains(&program),
                "{} starts {program}",
                path.display()
            );
        }
    }
}

#[test]
fn architecture_names_existing_files_and_functions() {
    let root = workspace_root();
    let resolve = |path: &str| {
        let abbreviated = root
            .join("server/crates")
            .join(path.replacen('/', "/src/", 1));
        let found = [root.join(path), abbreviated]
            .into_iter()
            .find(|path| path.exists());
        found.unwrap_or_else(|| panic!("{path} does not exist"))
    };
    for line in std::fs::read_to_string(root.join("ARCHITECTURE.md"))
        .unwrap()
        .lines()
    {
        let spans: Vec<_> = line.split('`').skip(1).step_by(2).collect();
        for path in spans.iter().filter(|span| span.contains('/')) {
            resolve(path);
        }
        if line.contains("? |")
            && let [path, function] = spans[..]
        {
            let name = function.rsplit("::").next().unwrap();
            let source = std::fs::read_to_string(resolve(path)).unwrap();
            assert!(
                source.contains(&format!("fn {name}")),
                "{path} has no {function}"
            );
        }
    }
}
