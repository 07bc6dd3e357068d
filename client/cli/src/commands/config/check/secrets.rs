//! Finds the secret of the hub that an unset variable stands for.
//!
//! The hub does not know a file's variables. One that has its name from an export identifies its
//! secret. Any other is matched by elimination, after the variables that are set. If that leaves a
//! choice that matters, it is a mistake, because a wrong guess could page the wrong people.

use super::{CheckError, Checker, Result};
use crate::commands::config::entry::{Entry, Kind, Secret};
use crate::commands::config::file::Mistake;
use crate::commands::config::variables::Unset;

/// A token or a ping key that the hub has generated in a dry run. The real command supplies it, so
/// that it can be saved first.
pub(in crate::commands::config) struct Generated {
    pub variable: String,
    pub value: String,
    /// The ping URL, unless this is a token.
    pub url: Option<String>,
}

impl<'a> Checker<'a> {
    /// Returns the secret that has the name of an unset variable in an export.
    pub(super) fn named_secret(&self, kind: Kind, unset: &Unset) -> Option<&'a Secret> {
        let mut secrets = self.hub.of(kind).flat_map(|entry| &entry.secrets);
        secrets.find(|it| it.variable == unset.variable && it.prefix() == unset.prefix)
    }

    /// Returns the hub's routes or tokens that the file has not had yet, and whose secret `unset` could
    /// stand for. `name` is their source or account.
    pub(super) fn candidates(&self, kind: Kind, name: &str, unset: &Unset) -> Vec<&'a Entry> {
        let mut entries = Vec::from_iter(self.unclaimed.values().copied());
        entries.retain(|entry| entry.kind == kind && entry.name() == name);
        entries.retain(|entry| entry.secrets.iter().any(|secret| fits(secret, unset)));
        entries
    }

    /// Chooses among the `candidates` for the unset variable in `key` of a route or a token, whose
    /// other options are those of `canonical`.
    pub(super) fn choose(
        &self,
        entry: &Entry,
        key: &str,
        unset: &Unset,
        canonical: &Entry,
        mut candidates: Vec<&'a Entry>,
    ) -> Result<&'a Secret> {
        let is_rival = |other: &&Entry| {
            let text = other.text(key).unwrap_or_default();
            let is_unknown = |it: Unset| {
                it.prefix == unset.prefix && self.named_secret(entry.kind, &it).is_none()
            };
            other.kind == entry.kind
                && other.name() == entry.name()
                && self.variables.expand(text).is_err_and(is_unknown)
        };
        let mut rivals = Vec::from_iter(self.file.iter().filter(is_rival));
        // Among several, only the unchanged options say which is which.
        if candidates.len() > 1 || rivals.len() > 1 {
            candidates.retain(|candidate| candidate.equals_except(key, canonical));
        }
        // If the file keeps all of several equal entries, any of them will do.
        rivals.retain(|rival| rival.equals_except(key, entry));
        let count = rivals.len().max(1);
        match candidates.first() {
            Some(first) if candidates.len() <= count => Ok(&first.secrets[0]),
            _ => Err(ambiguous(entry, key, unset)),
        }
    }
}

/// Returns `true` if a secret can begin with the text before an unset variable.
pub(super) fn fits(secret: &Secret, unset: &Unset) -> bool {
    let public = secret.masked.split('…').next().unwrap_or_default();
    public.starts_with(&unset.prefix) || unset.prefix.starts_with(public)
}

pub(super) fn missing(entry: &Entry, key: &str, unset: &Unset) -> CheckError {
    let message = format!(
        "set the environment variable {}, because the hub has no such secret for this {} yet",
        unset.variable, entry.kind
    );
    Mistake::at(entry, key, message).into()
}

pub(super) fn ambiguous(entry: &Entry, key: &str, unset: &Unset) -> CheckError {
    let message = format!(
        "set the environment variable {}, because the hub has several secrets for {}, and cannot \
         tell which one to keep",
        unset.variable,
        entry.name()
    );
    Mistake::at(entry, key, message).into()
}
