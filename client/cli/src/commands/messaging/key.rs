//! The option `--key`, which names a message or an alert.

use hubbub_console::connect::has_private_key;
use hubbub_console::exit::Failure;
use hubbub_shared::message::update::MAX_KEY_BYTES;
use std::ffi::OsString;
use std::fs::File;
use std::io::Read;
use std::path::Path;

/// How much of a file is searched for a private key, which may follow a chain of certificates.
const MAX_PEM_BYTES: u64 = 64 << 10;

/// Parses the key of a message.
pub(crate) fn parse(text: &str) -> Result<String, String> {
    if text.trim().is_empty() || text.len() > MAX_KEY_BYTES {
        return Err(format!("must have 1 to {MAX_KEY_BYTES} bytes"));
    }
    Ok(text.to_owned())
}

/// Refuses a command line that passes a private key to `--key`, as one would to `curl`.
pub(crate) fn reject_private_key(args: &[OsString]) -> Result<(), Failure> {
    let options = args.iter().take_while(|arg| *arg != "--");
    let words = Vec::from_iter(options.map(|arg| arg.to_string_lossy()));
    let has_certificate = std::env::var_os("HUBBUB_CERT").is_some()
        || words
            .iter()
            .any(|word| word.split('=').next() == Some("--cert"));

    for (index, word) in words.iter().enumerate() {
        let value = match words.get(index + 1) {
            Some(next) if word == "--key" => Some(&**next),
            _ => word.strip_prefix("--key="),
        };
        if value.is_some_and(|value| is_private_key(value, has_certificate)) {
            return Err(Failure::usage(
                "--key names a message or an alert; pass the private key of a certificate with \
                 --cert-key FILE",
            ));
        }
    }
    Ok(())
}

/// Returns `true` if `value` is a private key, or seems to be the path of one.
fn is_private_key(value: &str, has_certificate: bool) -> bool {
    let path = Path::new(value);
    let mut pem = Vec::new();
    // Reading anything but a regular file could block, or consume its content.
    if path.is_file()
        && let Ok(file) = File::open(path)
    {
        let _ = file.take(MAX_PEM_BYTES).read_to_end(&mut pem);
    }
    has_private_key(value.as_bytes())
        || has_private_key(&pem)
        || value.ends_with(".key") && (has_certificate || path.exists())
}
