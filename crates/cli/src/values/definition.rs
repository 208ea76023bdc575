//! The file of a command that does nothing but read a definition.

use std::path::{Path, PathBuf};

/// The other commands take a definition with `-f`, so these accept that too.
#[derive(Debug, clap::Args)]
#[group(required = true, multiple = false)]
pub(crate) struct DefinitionFile {
    #[arg(value_name = "FILE")]
    definition: Option<PathBuf>,
    /// The same as FILE
    #[arg(long, short, value_name = "FILE")]
    file: Option<PathBuf>,
}

impl DefinitionFile {
    pub(crate) fn path(&self) -> &Path {
        self.definition.as_deref().or(self.file.as_deref()).expect("the parser requires one of them")
    }
}
