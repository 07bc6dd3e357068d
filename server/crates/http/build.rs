//! Lists the web client's files, which `src/web.rs` embeds.

use std::error::Error;
use std::{env, fs};

/// The web client's directory, relative to this package.
const WEB_DIR: &str = "../../web";

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed={WEB_DIR}");

    let mut table = String::new();
    // Skips hidden files, such as an editor's swap files.
    for path in glob::glob(&format!("{WEB_DIR}/**/[!.]*.*"))? {
        let path = path?;
        let name = path.strip_prefix(WEB_DIR)?;
        let absolute = format!(r#"concat!(env!("CARGO_MANIFEST_DIR"), "/", {path:?})"#);
        table += &format!("({name:?}, include_bytes!({absolute})),\n");
    }

    let out_dir = env::var("OUT_DIR")?;
    fs::write(format!("{out_dir}/web_files.rs"), format!("&[{table}]"))?;
    Ok(())
}
