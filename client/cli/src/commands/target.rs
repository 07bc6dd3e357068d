//! Arguments that name either a channel or, as `@NAME`, a person.

use hubbub_client::Client;
use hubbub_console::exit::Failure;

/// Returns the channel that `target` stands for: the direct conversation with a person, or else the
/// channel or pattern as given.
pub(crate) async fn resolve(client: &Client, target: &str) -> Result<String, Failure> {
    match target.strip_prefix('@') {
        Some(name) => Ok(client.direct_channel(name).await?),
        None => Ok(target.to_owned()),
    }
}

/// Removes the optional `@` from an argument that can only be a person.
pub(crate) fn person(name: &str) -> &str {
    name.strip_prefix('@').unwrap_or(name)
}
