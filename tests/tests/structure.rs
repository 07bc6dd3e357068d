//! The structure that ARCHITECTURE.md promises: which folder may import which, and no large circles of files that
//! import each other. It reads the sources: `use` lines and paths in the code.

#![allow(clippy::unwrap_used)]

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// Files that may import each other in a circle, at the most.
const MAX_CIRCLE: usize = 8;

/// What each part of `server/src` may import of the others. `app`, `start` and `main` may import everything, and
/// everything may import what is not listed (`rt`, `files`, `logging`).
const RULES: &[(&str, &[&str])] = &[
    ("access", &[]),
    ("net", &[]),
    ("services", &[]),
    ("store", &["access", "services"]),
    ("cluster", &["access", "services", "net", "config"]),
    ("engine", &["access", "cluster", "net", "store"]),
    ("operations", &["access", "services", "cluster", "store", "engine"]),
    ("protocols", &["access", "engine", "operations", "net", "config"]),
    ("groups", &["cluster", "engine", "net", "operations"]),
    ("config", &[]),
    ("control", &["config", "cluster"]),
];

/// One source file of a crate.
struct File {
    /// Its module, such as `["net", "writer"]`.
    module: Vec<String>,
    /// The paths of the same crate that it names.
    paths: Vec<Vec<String>>,
}

/// The files of the crate whose root is `root`, by their paths. Tests do not count.
fn files(root: &Path) -> BTreeMap<PathBuf, File> {
    let folder = root.parent().unwrap();
    let mut found = BTreeMap::new();
    let mut folders = vec![folder.to_owned()];
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(&folder).unwrap().map(|entry| entry.unwrap().path()) {
            let name = entry.file_name().unwrap().to_string_lossy().into_owned();
            if entry.is_dir() {
                let is_other_crate = entry.join("main.rs").exists() || name == "bin" || name == "tests";
                folders.extend((!is_other_crate).then_some(entry));
            } else if name.ends_with(".rs") && !name.ends_with("tests.rs") {
                found.insert(entry.clone(), read(root, &entry));
            }
        }
    }
    found
}

fn read(root: &Path, path: &Path) -> File {
    let inside = path.strip_prefix(root.parent().unwrap()).unwrap().with_extension("");
    let mut module: Vec<String> =
        inside.components().map(|part| part.as_os_str().to_string_lossy().into_owned()).collect();
    if path == root || module.last().is_some_and(|last| last == "mod") {
        module.pop();
    }
    let text = std::fs::read_to_string(path).unwrap();
    let code = text.split("#[cfg(test)]\nmod ").next().unwrap();
    let code: String = code.lines().filter(|line| !line.trim_start().starts_with("//")).collect();
    let mut paths = Vec::new();
    for (start, base) in starts(&code, &module) {
        expand(&code[start..], base, &mut paths);
    }
    File { module, paths }
}

/// Where paths into the crate begin in some code, and the module that they begin in. A path may also begin with a
/// module that the file itself declares.
fn starts(code: &str, module: &[String]) -> Vec<(usize, Vec<String>)> {
    let mut found = Vec::new();
    let is_inside = |at: usize| {
        code[..at].chars().next_back().is_some_and(|c| c.is_alphanumeric() || c == '_' || c == ':')
    };
    for (at, _) in code.match_indices("mod ").filter(|(at, _)| !is_inside(*at)) {
        let Some((name, _)) = code[at + 4..].split_once(';') else { continue };
        let is_name = |name: &str| name.chars().all(|c| c.is_alphanumeric() || c == '_');
        let uses = code.match_indices(name).filter(|(at, _)| is_name(name) && !is_inside(*at));
        let uses = uses.filter(|(at, _)| code[at + name.len()..].starts_with("::"));
        found.extend(uses.map(|(at, _)| (at, module.to_vec())));
    }
    for word in ["crate::", "super::", "self::"] {
        for (at, _) in code.match_indices(word) {
            if is_inside(at) {
                continue;
            }
            let mut rest = at + word.len();
            let mut base = match word {
                "crate::" => Vec::new(),
                "self::" => module.to_vec(),
                _ => module[..module.len().saturating_sub(1)].to_vec(),
            };
            while word == "super::" && code[rest..].starts_with(word) {
                base.pop();
                rest += word.len();
            }
            found.push((rest, base));
        }
    }
    found
}

/// Reads a path with its braces: `a::{b, c::d}` is `a::b` and `a::c::d`.
fn expand(code: &str, base: Vec<String>, paths: &mut Vec<Vec<String>>) -> usize {
    let (mut path, mut at) = (base, 0);
    loop {
        let rest = &code[at..];
        let blank = rest.len() - rest.trim_start().len();
        at += blank;
        let rest = &code[at..];
        if rest.starts_with('{') {
            at += 1;
            loop {
                at += expand(&code[at..], path.clone(), paths);
                let rest = code[at..].trim_start();
                at = code.len() - rest.len();
                match rest.chars().next() {
                    Some(',') => at += 1,
                    Some('}') => return at + 1,
                    _ => return at,
                }
            }
        }
        let length = rest.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(rest.len());
        if length > 0 && &rest[..length] != "self" {
            path.push(rest[..length].to_owned());
        }
        at += length;
        if !code[at..].starts_with("::") {
            paths.push(path);
            return at;
        }
        at += 2;
    }
}

/// Which files each file imports.
fn imports(files: &BTreeMap<PathBuf, File>) -> BTreeMap<&PathBuf, BTreeSet<&PathBuf>> {
    let by_module: BTreeMap<&[String], &PathBuf> =
        files.iter().map(|(path, file)| (file.module.as_slice(), path)).collect();
    let file_of =
        |path: &Vec<String>| (0..=path.len()).rev().find_map(|length| by_module.get(&path[..length]));
    files
        .iter()
        .map(|(path, file)| {
            let imported = file.paths.iter().filter_map(file_of).copied().filter(|other| *other != path);
            (path, imported.collect())
        })
        .collect()
}

/// Everything that is reached from a file.
fn reached<'a>(
    from: &'a PathBuf,
    imports: &BTreeMap<&'a PathBuf, BTreeSet<&'a PathBuf>>,
) -> BTreeSet<&'a PathBuf> {
    let (mut seen, mut next) = (BTreeSet::new(), vec![from]);
    while let Some(file) = next.pop() {
        next.extend(imports[file].iter().filter(|other| seen.insert(**other)));
    }
    seen
}

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap().to_owned()
}

#[test]
fn no_large_group_of_files_imports_each_other_in_a_circle() {
    let crates = [
        "shared/src/lib.rs",
        "server/hub/src/lib.rs",
        "server/builtin/src/lib.rs",
        "server/src/lib.rs",
        "client/src/lib.rs",
        "client/src/bin/hubbub/main.rs",
    ];
    let mut large = Vec::new();
    for name in crates {
        let files = files(&root().join(name));
        assert!(files.len() > 3, "{name} has {} files", files.len());
        let imports = imports(&files);
        let reached: BTreeMap<_, _> = imports.keys().map(|file| (*file, reached(file, &imports))).collect();
        let mut circles: Vec<BTreeSet<&PathBuf>> = Vec::new();
        for file in files.keys().filter(|file| reached[file].contains(file)) {
            let circle: BTreeSet<_> =
                reached[file].iter().copied().filter(|other| reached[other].contains(file)).collect();
            if !circles.contains(&circle) {
                circles.push(circle);
            }
        }
        let largest = circles.iter().map(BTreeSet::len).max().unwrap_or_default();
        println!("{name}: {} files, the largest circle has {largest}", files.len());
        large.extend(circles.into_iter().filter(|circle| circle.len() > MAX_CIRCLE).map(|circle| {
            let files = circle.iter().map(|file| file.strip_prefix(root()).unwrap().display().to_string());
            format!("{} files: {}", circle.len(), files.collect::<Vec<_>>().join(" "))
        }));
    }
    assert!(large.is_empty(), "at most {MAX_CIRCLE} files may import each other:\n{}", large.join("\n"));
}

#[test]
fn the_parts_of_the_server_import_what_the_rules_allow() {
    let files = files(&root().join("server/src/lib.rs"));
    let mut wrong = BTreeSet::new();
    for (part, allowed) in RULES {
        let own = files.iter().filter(|(_, file)| file.module.first().is_some_and(|first| first == part));
        let own: Vec<_> = own.collect();
        assert!(!own.is_empty(), "there is no part {part}");
        for (path, file) in own {
            for imported in file.paths.iter().filter_map(|path| path.first()) {
                let is_part = RULES.iter().any(|(part, _)| part == imported) || imported == "app";
                if is_part && imported != part && !allowed.contains(&imported.as_str()) {
                    let file = path.strip_prefix(root()).unwrap().display();
                    wrong.insert(format!("{file} imports {imported}"));
                }
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn protocols_do_not_import_each_other() {
    let files = files(&root().join("server/src/lib.rs"));
    let protocol = |path: &[String]| -> Option<String> {
        let rest = path.strip_prefix(["protocols".to_owned()].as_slice())?;
        let depth = if rest.first()? == "legacy" { 2 } else { 1 };
        (rest.len() >= depth).then(|| rest[..depth].join("/"))
    };
    for (path, file) in &files {
        let Some(own) = protocol(&file.module) else { continue };
        for other in file.paths.iter().filter_map(|path| protocol(path)) {
            // What the older systems have in common is in the folder's own file.
            let is_item = |rest: &str| !rest.contains(char::is_lowercase);
            let is_shared = own.starts_with("legacy/") && other.strip_prefix("legacy/").is_some_and(is_item);
            assert!(other == own || is_shared, "{} imports {other}", path.display());
        }
    }
}

/// Every message of a client is published by `operations/publish.rs`, where the caller's rights are checked.
#[test]
fn there_is_one_way_in_for_publishes() {
    let folder = root().join("server/src");
    let callers = files(&folder.join("lib.rs")).into_keys().filter(|path| {
        let text = std::fs::read_to_string(path).unwrap();
        text.contains("hub.publish(") || text.contains("channels.publish(")
    });
    let callers: Vec<_> = callers.map(|path| path.strip_prefix(&folder).unwrap().to_owned()).collect();
    assert_eq!(callers, [Path::new("operations/publish.rs")]);
}

/// humantime's parser can panic, and returns values that overflow a clock.
#[test]
fn durations_are_parsed_by_the_checked_parser() {
    for entry in ["server/src/lib.rs", "client/src/lib.rs", "client/src/bin/hubbub/main.rs"] {
        for path in files(&root().join(entry)).into_keys() {
            let text = std::fs::read_to_string(&path).unwrap().replace("humantime::format_", "");
            assert!(!text.contains("humantime::"), "{} must use hubbub_shared::duration", path.display());
        }
    }
}

#[test]
fn the_hub_has_no_io_and_no_runtime() {
    let manifest = std::fs::read_to_string(root().join("server/hub/Cargo.toml")).unwrap();
    for dependency in ["async-std", "async-io", "socket2", "rustix", "tokio", "hubbub-server"] {
        assert!(!manifest.contains(dependency), "the hub depends on {dependency}");
    }
    for path in files(&root().join("server/hub/src/lib.rs")).into_keys() {
        let text = std::fs::read_to_string(&path).unwrap();
        let text = text.split("#[cfg(test)]\nmod ").next().unwrap();
        for word in ["std::fs", "TcpStream", "UdpSocket", "std::thread::", "async fn", "SystemTime::now()"] {
            let is_clock = word == "SystemTime::now()" && path.ends_with("time.rs");
            assert!(!text.contains(word) || is_clock, "{} has {word}", path.display());
        }
    }
}
