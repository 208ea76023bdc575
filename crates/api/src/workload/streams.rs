//! The streams of `exec` and `port-forward`: their requests and their frames.
//!
//! After the HTTP upgrade, each frame is a length of four bytes, big-endian, a byte for its kind, and its
//! content. Servers pass frames on unread. `docs/reference/http.md` is the reference.

use bytes::{BufMut as _, Bytes, BytesMut};
use serde::{Deserialize, Serialize};
use tokio_util::codec::LengthDelimitedCodec;
use utoipa::ToSchema;

/// The value of the header `Upgrade`.
pub const STREAM_PROTOCOL: &str = "slotkeeper-stream";
pub const DATA_BYTES_MAX: usize = 64 << 10;
/// Each end sends a frame at least this often.
pub const PING_INTERVAL: std::time::Duration = std::time::Duration::from_secs(10);
/// After this time without a frame, a connection counts as broken.
pub const SILENCE_MAX: std::time::Duration = std::time::Duration::from_secs(45);
pub const TERM_BYTES_MAX: usize = 64;

/// Runs a command in a slot of a job.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(example = json!({"command": ["nvidia-smi"]}))]
pub struct ExecRequest {
    /// The task or rank; in a job without tasks, the place among its slots. Needed if several run.
    #[serde(default)]
    pub task: Option<u32>,
    /// The program and its arguments; at most 64 KiB together.
    #[schema(min_items = 1, max_items = 1024)]
    pub command: Vec<String>,
    /// Gives the command a terminal.
    #[serde(default)]
    pub terminal: Option<Terminal>,
    /// Whether it goes on while the task has its time to save. It gets the task's SIGTERM.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub outlasts_stop: bool,
}

/// A terminal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Terminal {
    /// Its height.
    #[schema(maximum = 65_535)]
    pub rows: u16,
    /// Its width.
    #[schema(maximum = 65_535)]
    pub columns: u16,
    /// The value of `TERM`.
    pub term: String,
}

/// Connects to a port on the loopback address of a job's machine.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(example = json!({"port": 8888}))]
pub struct ForwardRequest {
    /// As for `exec`.
    #[serde(default)]
    pub task: Option<u32>,
    /// The port.
    #[schema(minimum = 1, maximum = 65_535)]
    pub port: u16,
}

/// What the agent connects a stream to.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StreamTarget {
    Command(ExecRequest),
    Port(u16),
}

/// Where a JobManager says that it serves its web UI. A tenant can write anything there, so the host is left
/// out, and the agent checks the port.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct WebPort {
    pub number: u16,
    pub uses_tls: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Frame {
    /// Standard input or output, or the bytes of a port.
    Data(Bytes),
    Stderr(Bytes),
    Control(Control),
}

/// A frame with JSON.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Control {
    Ping,
    /// The receiver has passed on so much, and the sender may send that much more.
    Credit(u32),
    /// The caller has the stream. The agent starts nothing before, so a repeated request runs a command once.
    Start,
    /// No more data follows in this direction.
    Eof,
    Resize {
        rows: u16,
        columns: u16,
    },
    /// For the command's process group, by its name.
    Signal(String),
    /// If the slot has used a processor since the last such question, the agent answers with empty `Data`.
    IsBusy,
    /// The last frame for the caller.
    End(StreamEnd),
}

/// How a stream has ended.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StreamEnd {
    pub code: Option<i32>,
    pub signal: Option<i32>,
    /// Why the command or the connection has not ended by itself.
    pub problem: Option<String>,
}

impl StreamEnd {
    pub fn failed(problem: impl Into<String>) -> Self {
        Self { problem: Some(problem.into()), ..Self::default() }
    }
}

pub fn frame_codec() -> LengthDelimitedCodec {
    LengthDelimitedCodec::builder().max_frame_length(DATA_BYTES_MAX + 1).new_codec()
}

impl Frame {
    pub fn encode(&self) -> Bytes {
        let (kind, content) = match self {
            Self::Data(bytes) => (0, bytes.clone()),
            Self::Stderr(bytes) => (1, bytes.clone()),
            Self::Control(control) => (2, serde_json::to_vec(control).expect("it is plain data").into()),
        };
        let mut frame = BytesMut::with_capacity(content.len() + 1);
        frame.put_u8(kind);
        frame.put(content);
        frame.freeze()
    }

    /// `None` for a frame of a later release.
    pub fn decode(frame: &Bytes) -> Option<Self> {
        match frame.first()? {
            0 => Some(Self::Data(frame.slice(1..))),
            1 => Some(Self::Stderr(frame.slice(1..))),
            2 => serde_json::from_slice(&frame[1..]).ok().map(Self::Control),
            _ => None,
        }
    }
}
