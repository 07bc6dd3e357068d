//! Enforces the module layering in ARCHITECTURE.md and limits the size of import cycles.
//!
//! Imports are found by scanning the sources for `use` declarations and qualified paths.

#![allow(clippy::unwrap_used)]

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// The maximum number of files in an import cycle.
const MAX_CYCLE_SIZE: usize = 8;

/// The other top-level modules that each module of `server/src` may import.
///
/// `app` and `main` may import anything. Unlisted modules (`rt`, `supervisor`, `files`, `logging`,
/// `translate`) may be imported anywhere.
const ALLOWED_IMPORTS: &[(&str, &[&str])] = &[
    ("auth", &[]),
    ("net", &[]),
    ("services", &[]),
    ("store", &["auth", "services"]),
    ("cluster", &["auth", "services", "net", "config", "store"]),
    ("engine", &["auth", "cluster", "net", "store"]),
    ("delivery", &["auth", "cluster", "engine", "net"]),
    ("alerts", &["auth", "delivery", "engine", "store"]),
    (
        "operations",
        &[
            "auth", "services", "cluster", "store", "engine", "config", "delivery", "alerts",
        ],
    ),
    (
        "protocols",
        &["auth", "engine", "operations", "net", "config"],
    ),
    ("groups", &["cluster", "engine", "net", "operations"]),
    ("config", &["net"]),
    ("control", &["config", "cluster", "net"]),
];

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
    let (mut path, mut offset) = (base, 0);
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
    let (mut seen, mut stack) = (BTreeSet::new(), vec![from]);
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

#[test]
fn import_cycles_are_small() {
    let crates = [
        "shared/src/lib.rs",
        "server/crates/hub/src/lib.rs",
        "server/crates/builtin/src/lib.rs",
        "server/crates/notify/src/lib.rs",
        "server/src/lib.rs",
        "client/src/lib.rs",
        "client/cli/src/main.rs",
        "client/console/src/lib.rs",
        "client/tui/src/lib.rs",
    ];
    let mut oversized = Vec::new();
    for name in crates {
        let files = source_files(&workspace_root().join(name));
        assert!(files.len() > 3, "{name} has {} files", files.len());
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
fn server_modules_follow_layering_rules() {
    let files = source_files(&workspace_root().join("server/src/lib.rs"));
    let mut violations = BTreeSet::new();
    for (module, allowed) in ALLOWED_IMPORTS {
        let module_files = files
            .iter()
            .filter(|(_, file)| file.module.first().is_some_and(|first| first == module));
        let module_files: Vec<_> = module_files.collect();
        assert!(!module_files.is_empty(), "no such module: {module}");
        for (path, file) in module_files {
            for imported in file.paths.iter().filter_map(|path| path.first()) {
                let is_restricted = ALLOWED_IMPORTS.iter().any(|(module, _)| module == imported)
                    || imported == "app";
                if is_restricted && imported != module && !allowed.contains(&imported.as_str()) {
                    let file = path.strip_prefix(workspace_root()).unwrap().display();
                    violations.insert(format!("{file} imports {imported}"));
                }
            }
        }
    }
    assert!(violations.is_empty(), "{violations:#?}");
}

#[test]
fn protocols_do_not_import_each_other() {
    let files = source_files(&workspace_root().join("server/src/lib.rs"));
    let protocol = |path: &[String]| -> Option<String> {
        let rest = path.strip_prefix(["protocols".to_owned()].as_slice())?;
        // The ntfy API is a set of routes of the HTTP server.
        if rest.first()? == "ntfy" {
            return Some("http".to_owned());
        }
        let depth = if rest.first()? == "legacy" { 2 } else { 1 };
        (rest.len() >= depth).then(|| rest[..depth].join("/"))
    };
    for (path, file) in &files {
        let Some(importer) = protocol(&file.module) else {
            continue;
        };
        for imported in file.paths.iter().filter_map(|path| protocol(path)) {
            // Code shared by the legacy protocols is defined in the `legacy` module itself. An
            // all-caps name there is a constant, not another protocol's module.
            let is_constant = |rest: &str| !rest.contains(char::is_lowercase);
            let is_shared = importer.starts_with("legacy/")
                && imported.strip_prefix("legacy/").is_some_and(is_constant);
            assert!(
                imported == importer || is_shared,
                "{} imports {imported}",
                path.display()
            );
        }
    }
}

/// All client messages must pass through `operations/publish/mod.rs`, which checks the caller's
/// permissions.
#[test]
fn publishing_has_single_entry_point() {
    let dir = workspace_root().join("server/src");
    let callers = source_files(&dir.join("lib.rs"))
        .into_keys()
        .filter(|path| {
            let text = std::fs::read_to_string(path).unwrap();
            text.contains("hub.publish(") || text.contains("channels.publish(")
        });
    let callers: Vec<_> = callers
        .map(|path| path.strip_prefix(&dir).unwrap().to_owned())
        .collect();
    assert_eq!(callers, [Path::new("operations/publish/mod.rs")]);
}

/// Durations must be parsed with `hubbub_shared::duration`. The parser in `humantime` can panic,
/// and it returns durations that overflow when added to a timestamp.
#[test]
fn durations_use_checked_parser() {
    for crate_root in [
        "server/src/lib.rs",
        "client/src/lib.rs",
        "client/cli/src/main.rs",
        "client/console/src/lib.rs",
        "client/tui/src/lib.rs",
    ] {
        for path in source_files(&workspace_root().join(crate_root)).into_keys() {
            let text = std::fs::read_to_string(&path)
                .unwrap()
                .replace("humantime::format_", "");
            assert!(
                !text.contains("humantime::"),
                "{} must use hubbub_shared::duration",
                path.display()
            );
        }
    }
}

#[test]
fn hub_crate_has_no_io_or_runtime() {
    let manifest =
        std::fs::read_to_string(workspace_root().join("server/crates/hub/Cargo.toml")).unwrap();
    for dependency in [
        "async-std",
        "async-io",
        "socket2",
        "rustix",
        "tokio",
        "hubbub-server",
    ] {
        assert!(
            !manifest.contains(dependency),
            "the hub depends on {dependency}"
        );
    }
    for path in source_files(&workspace_root().join("server/crates/hub/src/lib.rs")).into_keys() {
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
