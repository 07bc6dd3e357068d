//! Runs the documentation's examples against a real hub, and checks its links.

use hubbub_tests::prerequisite::program;
use hubbub_tests::process::binaries;
use hubbub_tests::{Encoding, Hub, Program, isolated_command, wait};
use pulldown_cmark::{CodeBlockKind, Event, LinkType, Options, Parser, Tag, TagEnd};
use std::collections::{BTreeSet, HashMap};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

const EXAMPLES_PAGE: &str = "docs/guides/publish-and-subscribe.md";
/// The message that every publisher on [`EXAMPLES_PAGE`] sends.
const MESSAGE: &str = "Build 512 failed";

/// A parsed Markdown file.
#[derive(Default)]
pub(crate) struct Page {
    /// The anchors that GitHub generates for the headings.
    anchors: BTreeSet<String>,
    /// The destinations of all links and images, except external ones.
    links: Vec<String>,
    code_blocks: Vec<CodeBlock>,
}

struct CodeBlock {
    /// The anchor of the nearest preceding heading.
    section: String,
    language: String,
    source: String,
}

impl Page {
    /// Reads the file at `path`, which is absolute or relative to the repository root.
    pub(crate) fn read(path: impl AsRef<Path>) -> Page {
        Page::parse(&fs::read_to_string(repository_root().join(path)).unwrap())
    }

    fn parse(markdown: &str) -> Page {
        let mut page = Page::default();
        let mut slug_counts = HashMap::new();
        let mut section = String::new();
        let mut language = String::new();
        let mut text = String::new();

        for event in Parser::new_ext(markdown, Options::ENABLE_TABLES) {
            match event {
                Event::Text(fragment) | Event::Code(fragment) => text.push_str(&fragment),
                Event::Start(Tag::Heading { .. }) => text.clear(),
                Event::End(TagEnd::Heading(_)) => {
                    section = slug(&text);
                    let count = slug_counts.entry(section.clone()).or_insert(0);
                    if *count > 0 {
                        section = format!("{section}-{count}");
                    }
                    *count += 1;
                    page.anchors.insert(section.clone());
                }
                Event::Start(Tag::CodeBlock(kind)) => {
                    text.clear();
                    language = match kind {
                        CodeBlockKind::Fenced(info) => info.into_string(),
                        CodeBlockKind::Indented => String::new(),
                    };
                }
                Event::End(TagEnd::CodeBlock) => page.code_blocks.push(CodeBlock {
                    section: section.clone(),
                    language: language.clone(),
                    source: text.clone(),
                }),
                Event::Start(Tag::Link {
                    link_type: LinkType::Email,
                    ..
                }) => {}
                Event::Start(Tag::Link { dest_url, .. } | Tag::Image { dest_url, .. })
                    if !dest_url.contains(':') =>
                {
                    page.links.push(dest_url.into_string());
                }
                _ => {}
            }
        }
        page
    }

    /// Returns the code blocks in `language` under the heading with the anchor `section`.
    ///
    /// Panics unless there are exactly `N`, so that a new block cannot remain untested.
    #[track_caller]
    pub(crate) fn code_samples<const N: usize>(&self, section: &str, language: &str) -> [&str; N] {
        let sources: Vec<&str> = self
            .code_blocks
            .iter()
            .filter(|block| block.section == section && block.language == language)
            .map(|block| block.source.as_str())
            .collect();
        assert_eq!(
            sources.len(),
            N,
            "number of {language} blocks in #{section}"
        );
        sources.try_into().unwrap()
    }
}

/// Converts a heading to an anchor by GitHub's rules.
fn slug(heading: &str) -> String {
    heading
        .to_lowercase()
        .replace(' ', "-")
        .chars()
        .filter(|&c| c.is_alphanumeric() || c == '-' || c == '_')
        .collect()
}

fn repository_root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .parent()
        .unwrap()
        .canonicalize()
        .unwrap()
}

/// Lists the files under `root`, excluding Git metadata, build output and installed packages.
fn source_files(root: PathBuf) -> Vec<PathBuf> {
    let mut files = Vec::new();
    let mut directories = vec![root];
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(directory).unwrap() {
            let entry = entry.unwrap();
            let path = entry.path();
            let is_excluded = [".git", "target", "node_modules"]
                .iter()
                .any(|name| path.ends_with(name))
                || path.join("CACHEDIR.TAG").exists();
            if is_excluded {
                continue;
            }

            if entry.file_type().unwrap().is_dir() {
                directories.push(path);
            } else {
                files.push(path);
            }
        }
    }
    files.sort();
    files
}

fn is_markdown(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "md")
}

/// Resolves a relative link in `file` to the canonical path of its target.
///
/// Fails if the target does not exist, or if it is a Markdown file that lacks the link's anchor.
fn resolve(file: &Path, link: &str) -> Result<PathBuf, String> {
    let (path, anchor) = link.split_once('#').unwrap_or((link, ""));
    let target = if path.is_empty() {
        file.to_owned()
    } else {
        file.parent().unwrap().join(path)
    };
    let target = target
        .canonicalize()
        .map_err(|error| format!("{link}: {error}"))?;

    if !anchor.is_empty() && is_markdown(&target) && !Page::read(&target).anchors.contains(anchor) {
        return Err(format!("{link}: no such heading"));
    }
    Ok(target)
}

/// Finds the paths of documentation pages that `source` mentions, including any `#anchor`.
fn mentioned_pages(source: &str) -> impl Iterator<Item = &str> {
    source
        .split(|c: char| !c.is_ascii_alphanumeric() && !"/.-_#:".contains(c))
        .filter(|word| !word.contains("://"))
        .filter_map(|word| Some(word[word.find("docs/")?..].trim_end_matches(['.', ':'])))
        .filter(|path| path.ends_with(".md") || path.contains(".md#"))
}

#[test]
fn markdown_links_resolve() {
    let mut checked = 0;
    let mut errors = Vec::new();
    for file in source_files(repository_root())
        .iter()
        .filter(|file| is_markdown(file))
    {
        for link in Page::read(file).links {
            checked += 1;
            if let Err(error) = resolve(file, &link) {
                errors.push(format!("{}: {error}", file.display()));
            }
        }
    }
    assert!(checked > 100, "found only {checked} links");
    assert!(errors.is_empty(), "broken links:\n{}", errors.join("\n"));
}

#[test]
fn pages_mentioned_in_sources_exist() {
    let root = repository_root();
    let readme = root.join("README.md");
    let mut checked = 0;
    let mut errors = Vec::new();
    for file in source_files(root).iter().filter(|file| !is_markdown(file)) {
        // Skip binary files.
        let Ok(source) = fs::read_to_string(file) else {
            continue;
        };
        for path in mentioned_pages(&source) {
            checked += 1;
            // The paths are relative to the repository root, like the links in the README.
            if let Err(error) = resolve(&readme, path) {
                errors.push(format!("{}: {error}", file.display()));
            }
        }
    }
    assert!(checked > 0, "found no paths");
    assert!(errors.is_empty(), "missing pages:\n{}", errors.join("\n"));
}

/// `--retry` alone gives up on a refused or reset connection, so a job that failed during a restart
/// would look healthy.
#[test]
fn curl_commands_for_scripts_outlast_a_restart() {
    const CURL: &str = "curl -fsS -m 30 --retry 7 --retry-all-errors";
    // These mark a command that reports a job, has a token, or is meant to run unattended.
    const SIGNS: [&str; 5] = ["PING_URL", "pingUrl", "Bearer", "-fsS", "--retry "];

    let root = repository_root();
    let mut files = vec![root.join("README.md"), root.join("docs/getting-started.md")];
    for directory in ["docs/guides", "client/cli/src", "server/web"] {
        files.extend(source_files(root.join(directory)));
    }

    let mut checked = 0;
    for file in files {
        // Binary files count as empty.
        let source = fs::read_to_string(&file).unwrap_or_default();
        for line in source.replace("\\\n", "").lines() {
            let is_command = line.contains("curl -") || line.contains("curl PING_URL");
            // A question takes long, and its answer `no` must not be retried.
            let is_command = is_command && !line.contains("/v1/ask/");
            if is_command && SIGNS.iter().any(|sign| line.contains(sign)) {
                assert!(line.contains(CURL), "{}: {line}", file.display());
                checked += 1;
            }
        }
    }
    assert!(checked > 0, "found no commands");
}

#[test]
fn index_lists_every_page() {
    let docs = repository_root().join("docs");
    let index = docs.join("README.md");
    let listed: BTreeSet<PathBuf> = Page::read(&index)
        .links
        .iter()
        .filter_map(|link| resolve(&index, link).ok())
        .collect();

    let mut unlisted = source_files(docs);
    unlisted.retain(|file| is_markdown(file) && *file != index && !listed.contains(file));
    assert!(
        unlisted.is_empty(),
        "missing from docs/README.md: {unlisted:#?}"
    );
}

#[test]
fn anchors_follow_github_rules() {
    let page = Page::parse(
        "# The hub's `--keep` rule\n## QoS 2 & Café\n## Setup\n## Setup\n```\n# code\n```",
    );
    assert_eq!(
        Vec::from_iter(page.anchors),
        ["qos-2--café", "setup", "setup-1", "the-hubs---keep-rule"]
    );
}

#[test]
fn missing_files_and_anchors_are_detected() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("page.md");
    fs::write(&file, "# Setup\n").unwrap();

    for link in ["#setup", "page.md", "page.md#setup"] {
        assert!(resolve(&file, link).is_ok(), "{link}");
    }
    for link in ["#other", "other.md", "page.md#other"] {
        assert!(resolve(&file, link).is_err(), "{link}");
    }
}

/// Starts `command` in the hub's temporary directory, with `hubbub` in `PATH` and `HUBBUB_SERVER`
/// set.
fn start(hub: &Hub, mut command: Command) -> Program {
    let mut path = vec![binaries::hubbub().parent().unwrap().to_owned()];
    path.extend(env::split_paths(&env::var_os("PATH").unwrap_or_default()));
    command
        .current_dir(hub.dir())
        .env("PATH", env::join_paths(path).unwrap())
        .env("HUBBUB_SERVER", hub.addr().to_string())
        // Ignore the developer's saved logins and HTTP proxy.
        .env("XDG_CONFIG_HOME", hub.dir())
        .env("no_proxy", "*");
    Program::start(command)
}

/// Runs a subscriber and then a publisher, and asserts that the subscriber prints [`MESSAGE`].
fn assert_delivery(subscribe: Command, publish: Command) {
    let hub = Hub::start();
    let mut subscriber = start(&hub, subscribe);
    let process = subscriber.process();
    wait::until("the subscription", || {
        (hub.stat("subscriptions") > 0 || !process.is_alive()).then_some(())
    });
    assert!(
        process.is_alive(),
        "the subscriber exited: {:?}",
        subscriber.finish()
    );

    start(&hub, publish).finish().ok();
    while !subscriber.expect_line().contains(MESSAGE) {}
}

/// Runs the two shell commands in `section` of [`EXAMPLES_PAGE`].
fn run_shell_example(section: &str) {
    let [subscribe, publish] =
        Page::read(EXAMPLES_PAGE)
            .code_samples(section, "sh")
            .map(|source| {
                // With `exec`, killing the process at the end of the test leaves no orphan.
                let mut shell = isolated_command("sh");
                shell.arg("-c").arg(format!("exec {source}"));
                shell
            });
    assert_delivery(subscribe, publish);
}

/// Saves the two programs in `section` of [`EXAMPLES_PAGE`] as files, and runs them with
/// `interpreter`.
fn run_script_example(section: &str, language: &str, interpreter: &str, extension: &str) {
    let mut subscribe = program(interpreter);
    let mut publish = program(interpreter);
    let directory = tempfile::tempdir().unwrap();
    let save = |name: &str, source: &str| {
        let path = directory.path().join(name).with_extension(extension);
        fs::write(&path, source).unwrap();
        path
    };

    let page = Page::read(EXAMPLES_PAGE);
    let [subscriber_source, publisher_source] = page.code_samples(section, language);
    subscribe.arg(save("subscribe", subscriber_source));
    publish.arg(save("publish", publisher_source));
    assert_delivery(subscribe, publish);
}

#[test]
fn hubbub_example_delivers_message() {
    run_shell_example("with-hubbub");
}

#[test]
#[ignore = "system test"]
fn curl_example_delivers_message() {
    run_shell_example("with-curl");
}

#[test]
#[ignore = "system test"]
fn python_example_delivers_message() {
    run_script_example("python", "python", "python3", "py");
}

#[test]
#[ignore = "system test"]
fn javascript_example_delivers_message() {
    run_script_example("javascript", "js", "node", "mjs");
}

#[test]
fn rust_blocks_match_example_files() {
    let files = ["subscribe.rs", "publish.rs"].map(|name| {
        fs::read_to_string(repository_root().join("client/examples").join(name)).unwrap()
    });
    assert_eq!(
        files,
        Page::read(EXAMPLES_PAGE).code_samples::<2>("rust", "rust")
    );
}

#[test]
fn rust_example_delivers_message() {
    assert_delivery(
        isolated_command(binaries::example("subscribe")),
        isolated_command(binaries::example("publish")),
    );
}

#[test]
fn request_reply_example_prints_response() {
    let hub = Hub::start();
    let finished = start(&hub, isolated_command(binaries::example("request_reply"))).finish();
    assert_eq!(finished.ok(), "2 * 21 = 42\n");
}

#[test]
fn work_queue_example_retries_failed_job() {
    let hub = Hub::start();
    let finished = start(&hub, isolated_command(binaries::example("work_queue"))).finish();

    // The retry can come before or after the third job.
    let mut lines: Vec<&str> = finished.ok().lines().collect();
    lines.sort_unstable();
    assert_eq!(
        lines,
        [
            r#"resized "1.png" on attempt 1"#,
            r#"resized "2.png" on attempt 2"#,
            r#"resized "3.png" on attempt 1"#
        ]
    );
}

#[test]
fn approval_example_deploys_only_when_approved() {
    let hub = Hub::start();
    let mut approver = hub.client(Encoding::Json);
    approver.call("subscribe deploys").ok();
    let page = Page::read("docs/guides/scripts.md");
    let [example] = page.code_samples("ask-before-you-go-on", "sh");

    // An earlier approval must not apply to a later run.
    for (id, choice, output) in [(1, "yes", "yes\nmade deploy\n"), (2, "no", "no\n")] {
        let mut shell = isolated_command("sh");
        shell.args(["-c", &format!("make() {{ echo made $*; }}\n{example}")]);
        let deployment = start(&hub, shell);
        while approver.message().get("headers")["alert"] != "open" {}
        approver.call(&format!("answer {id} {choice}")).ok();
        assert_eq!(deployment.finish().stdout, output);
    }
}
