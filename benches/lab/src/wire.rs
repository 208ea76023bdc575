//! The few messages of etcd's v3 API that are needed, with the field numbers of its published protocol.
//!
//! Fields that are not read are left out; protobuf skips what it does not know.

use prost::{Message, Oneof};

/// A transaction: if all comparisons hold, `success`, else `failure`.
#[derive(Clone, PartialEq, Message)]
pub struct TxnRequest {
    #[prost(message, repeated, tag = "1")]
    pub compare: Vec<Compare>,
    #[prost(message, repeated, tag = "2")]
    pub success: Vec<RequestOp>,
}

/// Compares the revision in which a key was created; 0 is a key that does not exist.
#[derive(Clone, PartialEq, Message)]
pub struct Compare {
    /// 0 is `EQUAL`.
    #[prost(int32, tag = "1")]
    pub result: i32,
    /// 1 is `CREATE`.
    #[prost(int32, tag = "2")]
    pub target: i32,
    #[prost(bytes = "vec", tag = "3")]
    pub key: Vec<u8>,
    #[prost(oneof = "CompareTo", tags = "5")]
    pub to: Option<CompareTo>,
}

/// The expected value of a comparison.
#[derive(Clone, PartialEq, Oneof)]
pub enum CompareTo {
    #[prost(int64, tag = "5")]
    CreateRevision(i64),
}

/// One operation of a transaction.
#[derive(Clone, PartialEq, Message)]
pub struct RequestOp {
    #[prost(oneof = "Request", tags = "2, 3")]
    pub request: Option<Request>,
}

/// The kind of an operation, with its arguments.
#[derive(Clone, PartialEq, Oneof)]
pub enum Request {
    #[prost(message, tag = "2")]
    Put(PutRequest),
    #[prost(message, tag = "3")]
    Delete(DeleteRangeRequest),
}

/// Deletes one key.
#[derive(Clone, PartialEq, Message)]
pub struct DeleteRangeRequest {
    #[prost(bytes = "vec", tag = "1")]
    pub key: Vec<u8>,
}

/// Puts a value under a key.
#[derive(Clone, PartialEq, Message)]
pub struct PutRequest {
    #[prost(bytes = "vec", tag = "1")]
    pub key: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    pub value: Vec<u8>,
}

/// The result of a transaction.
#[derive(Clone, PartialEq, Message)]
pub struct TxnResponse {
    #[prost(bool, tag = "2")]
    pub succeeded: bool,
}

/// Asks for the token of a user.
#[derive(Clone, PartialEq, Message)]
pub struct AuthenticateRequest {
    #[prost(string, tag = "1")]
    pub name: String,
    #[prost(string, tag = "2")]
    pub password: String,
}

/// The token, which later requests carry as the metadata `token`.
#[derive(Clone, PartialEq, Message)]
pub struct AuthenticateResponse {
    #[prost(string, tag = "2")]
    pub token: String,
}

/// Asks a node about itself.
#[derive(Clone, PartialEq, Message)]
pub struct StatusRequest {}

/// What a node says about itself.
#[derive(Clone, PartialEq, Message)]
pub struct StatusResponse {
    #[prost(message, optional, tag = "1")]
    pub header: Option<ResponseHeader>,
    /// The member that leads; 0 if none does.
    #[prost(uint64, tag = "4")]
    pub leader: u64,
}

/// Identifies the member that answers.
#[derive(Clone, PartialEq, Message)]
pub struct ResponseHeader {
    #[prost(uint64, tag = "2")]
    pub member_id: u64,
}

/// A transaction that gives the slot `key` to `holder` if it is free.
pub fn take_slot(key: Vec<u8>, holder: &[u8]) -> TxnRequest {
    let put = PutRequest { key: key.clone(), value: holder.to_vec() };
    TxnRequest {
        compare: vec![Compare { result: 0, target: 1, key, to: Some(CompareTo::CreateRevision(0)) }],
        success: vec![RequestOp { request: Some(Request::Put(put)) }],
    }
}

/// A transaction that frees the slot `key`, without a check of its holder.
pub fn release_slot(key: Vec<u8>) -> TxnRequest {
    let request = Some(Request::Delete(DeleteRangeRequest { key }));
    TxnRequest { compare: Vec::new(), success: vec![RequestOp { request }] }
}
