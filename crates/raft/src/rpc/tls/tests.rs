//! A peer with a valid certificate of the cluster still cannot speak for a member at another host.

use std::sync::Arc;
use std::time::Duration;

use slotkeeper_base::tls::{ServerTls, TlsFiles, TlsMode, issue};
use uuid::Uuid;

use crate::identity::LocalNode;
use crate::replica::Replica;
use crate::rpc::client::{CallError, ask_address};
use crate::rpc::dialer::Dialer;
use crate::rpc::messages::{Addresses, Endpoint, Refusal, Request};
use crate::rpc::server::Server;
use crate::types::NodeAddress;
use crate::{TcpTransport, Transport};
use slotkeeper_raft_log::{DataDir, DataDirOptions};

fn tls(folder: &std::path::Path) -> Option<Arc<ServerTls>> {
    let write = |name: &str, text: String| {
        std::fs::write(folder.join(name), text).unwrap();
        folder.join(name)
    };
    let authority = issue::authority("test", 1).unwrap();
    let (ca, ca_key) = (write("ca", authority.certificate), write("ca-key", authority.key));
    let own = issue::server("own", &["127.0.0.1".to_owned()], 1, (&ca, &ca_key)).unwrap();
    let addresses = ["127.0.0.1:1", "127.0.0.1:2"].map(str::to_owned);
    let files = TlsFiles {
        certificate: write("own", own.certificate),
        key: write("own-key", own.key),
        ca,
        public: None,
        addresses,
    };
    Some(Arc::new(
        ServerTls::load(files, TlsMode::Require, Arc::new(slotkeeper_base::clock::SystemClock)).unwrap(),
    ))
}

#[tokio::test]
async fn a_request_is_looked_at_only_if_the_certificate_fits_its_senders_address() {
    let folder = tempfile::tempdir().unwrap();
    let (tls, listener) = (tls(folder.path()), TcpTransport.listen("127.0.0.1:0").await.unwrap());
    let (address, mut options) = (listener.address().unwrap(), DataDirOptions::new(Uuid::nil));
    options.free_space_floor_bytes = Some(0);
    let directory = DataDir::open(folder.path().join("data"), options).unwrap();
    let local = Arc::new(LocalNode::new(directory, address.clone(), address.clone(), None).unwrap());
    let server = Server::new(local, Replica::new(), Arc::default(), tls.clone());
    let at = |host: &str| NodeAddress { peer_addr: format!("{host}:7401"), ..NodeAddress::default() };
    server.book().insert(1, at("127.0.0.1"));
    server.book().insert(2, at("127.0.0.2"));
    tokio::spawn(server.run(listener));
    let dialer = Dialer::new(Arc::new(TcpTransport)).with_tls(tls);
    for (node_id, request, is_heard) in [
        (1, Request::Removed, true),
        (2, Request::Removed, false),
        (2, Request::Moved(at("127.0.0.1")), true),
        (1, Request::Moved(at("127.0.0.2")), false),
    ] {
        let from = Endpoint { node_id, incarnation: Uuid::nil() };
        let addresses = Addresses { cluster_id: Uuid::nil(), from, to: from };
        match ask_address(&dialer, &address, (addresses, &request), Duration::from_secs(60)).await {
            Err(CallError::Refused(Refusal::NotReady)) => assert!(is_heard, "{node_id} {request:?}"),
            other => assert!(!is_heard && matches!(other, Err(CallError::Connection(_))), "{other:?}"),
        }
    }
}
