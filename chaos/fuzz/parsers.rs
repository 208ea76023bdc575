//! The private parsers, for the targets in `chaos/fuzz/`.
//!
//! Each `is_` function returns whether its parser accepts the input, and panics if a property is broken.

use std::path::Path;

use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio_util::codec::Decoder as _;

pub use slotkeeper_agent::fuzzing::*;
use slotkeeper_api::access::invitations::{
    AcceptInvitation, CreateInvitation, InvitationKind, InvitationLine, RenewToken,
};
use slotkeeper_api::access::tokens::CreateAllocationToken;
use slotkeeper_api::cluster::store::{NewDir, Pack};
use slotkeeper_api::workload::batch_controls::{BatchPatch, Retry, SignalRequest};
use slotkeeper_api::workload::batches::InputFiles;
use slotkeeper_api::workload::images::{ImageName, PullReport, normalized_pattern};
use slotkeeper_api::workload::relay::{DeletedWork, Finding, KeptJobs};
use slotkeeper_api::workload::streams::{ExecRequest, ForwardRequest, Frame, frame_codec};
use slotkeeper_api::workload::work_files::{ResultPattern, output_path};
pub use slotkeeper_base::fuzzing::*;
pub use slotkeeper_cli::fuzzing::*;
pub use slotkeeper_client::event_stream_items;
use slotkeeper_http::read_body;
pub use slotkeeper_simulator::{ReadError, read_nodes, read_shapes, read_trace};

/// Calls `is_accepted` with the byte that selects a parser, and with the input after the space that follows.
pub fn run(input: &[u8], is_accepted: fn(u8, &[u8]) -> bool) {
    let is_valid = matches!(input, [parser, b' ', rest @ ..] if is_accepted(*parser, rest));
    // `chaos/fuzz/run` sets the variable to find seeds that a changed format has made useless.
    assert!(is_valid || std::env::var_os("FUZZ_EXPECT_VALID").is_none(), "refused: {}", input.escape_ascii());
}

pub fn in_empty_directory(check: impl FnOnce(&Path) -> bool) -> bool {
    let dir = tempfile::tempdir().expect("the temporary directory is writable");
    check(dir.path())
}

pub fn is_body<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> bool {
    read_body::<T>(bytes).inspect(assert_round_trip).is_some()
}

/// The requests and answers that the target `http_json` does not read.
pub fn is_private_body(bytes: &[u8]) -> bool {
    is_body::<InputFiles>(bytes)
        | is_body::<KeptJobs>(bytes)
        | is_body::<CreateAllocationToken>(bytes)
        | is_body::<AcceptInvitation>(bytes)
        | is_body::<BatchPatch>(bytes)
        | is_body::<CreateInvitation>(bytes)
        | is_body::<ExecRequest>(bytes)
        | is_body::<ForwardRequest>(bytes)
        | is_body::<NewDir>(bytes)
        | is_body::<Pack>(bytes)
        | is_body::<PullReport>(bytes)
        | is_body::<RenewToken>(bytes)
        | is_body::<Retry>(bytes)
        | is_body::<SignalRequest>(bytes)
        | is_json::<DeletedWork>(bytes)
}

pub fn is_finding(bytes: &[u8]) -> bool {
    let Some(finding) = Finding::decode(&bytes.to_vec().into()) else { return false };
    let written = finding.encode();
    assert_eq!(Finding::decode(&written).expect("the written finding is valid").encode(), written);
    true
}

pub fn is_invitation(text: &str) -> bool {
    let kinds = [InvitationKind::Server, InvitationKind::Worker, InvitationKind::User];
    let Some(line) = kinds.into_iter().find_map(|kind| InvitationLine::parse(text, kind).ok()) else {
        return false;
    };
    assert_eq!(InvitationLine::parse(&line.expose(), line.kind), Ok(line));
    true
}

/// A fuzzer cannot guess the checksum, so this adds it to `text`.
pub fn is_invitation_without_checksum(text: &str) -> bool {
    is_invitation(&format!("{text}/{}", &blake3::hash(text.as_bytes()).to_hex()[..8]))
}

/// The full name is what a launcher's `images` is compared with, so it must name the same image.
pub fn is_image(text: &str) -> bool {
    let name = ImageName::parse(text)
        .inspect(|name| assert_eq!(ImageName::parse(&name.to_string()).as_ref(), Ok(name)));
    name.is_ok() | normalized_pattern(text).is_ok()
}

pub fn is_file_pattern(text: &str) -> bool {
    output_path(text, "job", 7).is_ok() & ResultPattern::parse(text).is_ok()
}

/// The stream of `exec` has the same frames in any chunks.
pub fn is_frame_stream(bytes: &[u8]) -> bool {
    let frames = frames_in(bytes, bytes.len().max(1));
    assert_eq!(frames_in(bytes, 3), frames);
    for frame in &frames {
        assert_eq!(Frame::decode(&frame.encode()).as_ref(), Some(frame));
    }
    !frames.is_empty()
}

fn frames_in(bytes: &[u8], chunk_bytes: usize) -> Vec<Frame> {
    let mut codec = frame_codec();
    let mut buffer = bytes::BytesMut::new();
    let mut frames = Vec::new();
    for chunk in bytes.chunks(chunk_bytes) {
        buffer.extend_from_slice(chunk);
        while let Some(decoded) = codec.decode(&mut buffer).transpose() {
            let Ok(frame) = decoded else { return frames };
            frames.extend(Frame::decode(&frame.freeze()));
        }
    }
    frames
}
