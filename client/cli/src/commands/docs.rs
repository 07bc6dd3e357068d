//! `hubbub completions` and `hubbub man`, both generated from the clap definition.

use clap::{Args, Command};
use clap_complete::Shell;
use clap_mangen::Man;
use hubbub_console::exit::Failure;
use hubbub_console::output::Output;
use std::path::{Path, PathBuf};

/// Generate a shell completion script
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  hubbub completions bash > ~/.local/share/bash-completion/completions/hubbub
  hubbub completions zsh > ~/.zfunc/_hubbub
  hubbub completions fish > ~/.config/fish/completions/hubbub.fish")]
pub(crate) struct CompletionsArgs {
    /// Shell to generate completions for
    shell: Shell,
}

/// Runs `hubbub completions`.
pub(crate) fn completions(mut command: Command, args: CompletionsArgs) -> Result<(), Failure> {
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut command, "hubbub", &mut script);
    print(&script)
}

/// Generate manual pages
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  hubbub man | man -l -
  hubbub man pub | man -l -
  hubbub man bench pub | man -l -
  hubbub man --dir ~/.local/share/man/man1")]
pub(crate) struct ManArgs {
    /// Command whose page to print
    subcommand: Vec<String>,
    /// Write all pages to this directory
    #[arg(long, value_name = "PATH", conflicts_with = "subcommand")]
    dir: Option<PathBuf>,
}

/// Runs `hubbub man`.
pub(crate) fn man(mut command: Command, args: ManArgs) -> Result<(), Failure> {
    command.build();
    if let Some(dir) = args.dir {
        return write_pages(&command, &dir);
    }
    for name in &args.subcommand {
        let found = command.find_subcommand(name).cloned();
        command = found.ok_or_else(|| Failure::usage(format!("unknown command: {name}")))?;
    }
    print(&render_page(command)?)
}

/// Returns `command` and all its visible descendants.
fn with_subcommands(command: &Command) -> Vec<Command> {
    let children = command
        .get_subcommands()
        .filter(|c| c.get_name() != "help" && !c.is_hide_set());
    std::iter::once(command.clone())
        .chain(children.flat_map(with_subcommands))
        .collect()
}

fn write_pages(command: &Command, dir: &Path) -> Result<(), Failure> {
    for command in with_subcommands(command) {
        // After `build`, the display name is the page name, such as `hubbub-pub`.
        let name = command
            .get_display_name()
            .unwrap_or_else(|| command.get_name());
        let path = dir.join(format!("{name}.1"));
        let write_error = |e| Failure::usage(format!("cannot write {}: {e}", path.display()));
        std::fs::write(&path, render_page(command)?).map_err(write_error)?;
    }
    Ok(())
}

pub(crate) fn render_page(command: Command) -> Result<Vec<u8>, Failure> {
    let mut page = Vec::new();
    // clap_mangen omits the description of options that are hidden from `-h`.
    let command = command.mut_args(|arg| arg.hide_short_help(false));
    Man::new(command)
        .source(concat!("hubbub ", env!("CARGO_PKG_VERSION")))
        .render(&mut page)?;
    Ok(page)
}

fn print(bytes: &[u8]) -> Result<(), Failure> {
    let mut out = Output::lock();
    out.bytes(bytes)?;
    out.flush()
}
