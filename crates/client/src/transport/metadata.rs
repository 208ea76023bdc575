//! What the headers of a response say about the cluster.

use slotkeeper_api::headers;

/// The metadata in a response's headers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct ResponseMetadata {
    pub(crate) revision: Option<u64>,
    pub(crate) leader: Option<u64>,
    pub(crate) node: Option<u64>,
    pub(crate) forwarded_by: Option<u64>,
}

impl ResponseMetadata {
    pub(crate) fn read<'a>(header: impl Fn(&str) -> Option<&'a str>) -> Self {
        let number = |name| header(name)?.parse().ok();
        Self {
            revision: number(headers::REVISION),
            leader: number(headers::LEADER),
            node: number(headers::NODE),
            forwarded_by: number(headers::FORWARDED_BY),
        }
    }
}
