//! Contexts: the clusters that a person has logged in to. One of them applies where no servers are named.

use std::path::PathBuf;
use std::{fs, io};

use slotkeeper_base::files;
use slotkeeper_base::files::write_private;

use super::credentials::variable;
use super::saved::{SavedCluster, unusable};
use crate::CredentialsError;

pub const DEFAULT_SERVER: &str = "127.0.0.1:7400";
const NAME_BYTES_MAX: usize = 64;

/// The folder of this user's contexts.
#[derive(Debug)]
pub struct Contexts(pub PathBuf);

pub fn context_name(text: &str) -> Result<String, &'static str> {
    let is_plain = text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
    let is_valid = is_plain && (1..=NAME_BYTES_MAX).contains(&text.len()) && !text.starts_with('.');
    is_valid
        .then(|| text.to_owned())
        .ok_or("a context has 1 to 64 letters, digits, `.`, `_` or `-`, and no leading dot")
}

impl Contexts {
    /// `None` without a home directory.
    pub fn of_user() -> Option<Self> {
        files::config_dir().map(Self)
    }

    pub fn named(&self, name: &str) -> SavedCluster {
        SavedCluster(self.0.join("contexts").join(name))
    }

    pub fn names(&self) -> Vec<String> {
        let entries = fs::read_dir(self.0.join("contexts")).into_iter().flatten().flatten();
        let names = entries.filter_map(|entry| context_name(entry.file_name().to_str()?).ok());
        let mut names: Vec<_> = names.filter(|name| self.named(name).exists()).collect();
        names.sort();
        names
    }

    fn current_file(&self) -> PathBuf {
        self.0.join("current")
    }

    /// The name that the file has; it need not be that of a context.
    pub(crate) fn chosen_name(&self) -> Option<String> {
        let text = files::read_text(&self.current_file()).ok()?;
        Some(text.trim().to_owned()).filter(|name| !name.is_empty())
    }

    pub fn current_name(&self) -> Option<String> {
        variable("SLOTKEEPER_CONTEXT").map(|name| name.trim().to_owned()).or_else(|| self.chosen_name())
    }

    /// A context that is named and missing is an error, or the command would go to another cluster.
    pub fn current() -> Result<Option<SavedCluster>, CredentialsError> {
        let Some((name, all)) = Self::of_user().and_then(|all| Some((all.current_name()?, all))) else {
            return Ok(None);
        };
        let saved = context_name(&name).ok().map(|name| all.named(&name)).filter(SavedCluster::exists);
        let problem = || format!("there is no context {name:?}; see `slotkeeper contexts list`");
        saved.map(Some).ok_or_else(|| unusable(&all.0, problem()))
    }

    pub fn choose(&self, name: &str) -> io::Result<()> {
        write_private(&self.current_file(), format!("{name}\n"))
    }

    pub fn remove(&self, name: &str) -> io::Result<()> {
        if self.chosen_name().as_deref() == Some(name) {
            fs::remove_file(self.current_file())?;
        }
        fs::remove_dir_all(self.named(name).0)
    }
}
