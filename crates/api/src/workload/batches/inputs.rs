//! JSON types for input files.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use utoipa::ToSchema;

use crate::objects::object_only;

/// A file for the working directory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
#[serde(remote = "Self", deny_unknown_fields)]
pub struct InputFile {
    /// Relative, without `.` and `..`.
    #[schema(min_length = 1, max_length = 255)]
    pub path: String,
    /// Its bytes; Base64 in JSON.
    #[serde(serialize_with = "to_base64", deserialize_with = "from_base64")]
    #[schema(value_type = String, format = Byte)]
    pub content: Vec<u8>,
    /// Whether it gets the permission to execute.
    #[serde(default)]
    pub executable: bool,
}

object_only! { InputFile }

impl InputFile {
    /// A file that is not executable.
    pub fn new(path: impl Into<String>, content: impl Into<Vec<u8>>) -> Self {
        Self { path: path.into(), content: content.into(), executable: false }
    }
}

fn to_base64<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&BASE64_STANDARD.encode(bytes))
}

fn from_base64<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<u8>, D::Error> {
    let decoded = BASE64_STANDARD.decode(String::deserialize(deserializer)?);
    decoded.map_err(|error| serde::de::Error::custom(format!("it is not Base64: {error}")))
}

/// Input files, with at most 1 MiB of content together.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(example = json!({"files": [{"path": "hello.txt", "content": "aGVsbG8K"}]}))]
pub struct InputFiles {
    /// The files.
    #[schema(min_items = 1, max_items = 1_000)]
    pub files: Vec<InputFile>,
}

/// The answer to an upload.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct FilesUploaded {
    /// Names the files in a batch or a request of this job. Equal files have the same id.
    pub files_id: String,
}

/// The input files of an allocation. Unlike an upload, it may gain members.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct StoredFiles {
    /// The files.
    pub files: Vec<StoredFile>,
}

/// An uploaded file.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct StoredFile {
    /// Relative to the working directory.
    pub path: String,
    /// Its bytes, in Base64.
    #[serde(serialize_with = "to_base64", deserialize_with = "from_base64")]
    #[schema(value_type = String, format = Byte)]
    pub content: Vec<u8>,
    /// Whether it gets the permission to execute.
    pub executable: bool,
}
