//! Resolves the servers' names in the background, so that slow DNS delays no request after the first.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use slotkeeper_base::dns::{NameCache, Resolver};

pub(crate) struct ServerNames {
    cache: NameCache,
    hosts: Vec<String>,
}

impl ServerNames {
    pub(crate) fn new(resolver: Arc<dyn Resolver>, servers: &[String]) -> Self {
        let hosts = servers
            .iter()
            .filter_map(|server| Some(reqwest::Url::parse(server).ok()?.host_str()?.to_owned()));
        let names = hosts.filter(|host| host.trim_matches(['[', ']']).parse::<IpAddr>().is_err());
        Self { cache: NameCache::new(resolver), hosts: names.collect() }
    }

    pub(crate) async fn addresses_of(&self, server: &str) -> Option<Vec<SocketAddr>> {
        let url = reqwest::Url::parse(server).ok()?;
        let host = url.host_str()?.trim_matches(['[', ']']);
        let port = url.port_or_known_default()?;
        if let Ok(ip) = host.parse() {
            return Some(vec![SocketAddr::new(ip, port)]);
        }

        let found = self.cache.cached(host).await.ok()?;
        Some(found.into_iter().map(|found| SocketAddr::new(found.ip(), port)).collect())
    }
}

impl Resolve for ServerNames {
    fn resolve(&self, name: Name) -> Resolving {
        // A failover must not wait for the name of the next server.
        self.hosts.iter().for_each(|host| self.cache.prefetch(host));
        let cache = self.cache.clone();
        Box::pin(async move {
            // The client replaces the port 0 by that of the address.
            let addresses =
                cache.cached(name.as_str()).await?.into_iter().map(|found| (found.ip(), 0_u16).into());
            Ok(Box::new(addresses) as Addrs)
        })
    }
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::time::Duration;

    use futures::FutureExt as _;

    use super::*;

    /// Answers until it is made to hang.
    #[derive(Debug, Default)]
    struct Hanging(AtomicBool);

    #[async_trait::async_trait]
    impl Resolver for Hanging {
        async fn lookup(&self, _host: &str) -> io::Result<Vec<SocketAddr>> {
            if self.0.load(Ordering::Relaxed) {
                std::future::pending::<()>().await;
            }
            Ok(vec![([127, 0, 0, 1], 0).into()])
        }
    }

    #[tokio::test(start_paused = true)]
    async fn after_one_connection_no_server_waits_for_dns() {
        let resolver = Arc::new(Hanging::default());
        let names = ServerNames::new(resolver.clone(), &["http://a:1".to_owned(), "https://b:2".to_owned()]);
        assert_eq!(names.resolve("a".parse().unwrap()).await.unwrap().count(), 1);
        tokio::time::sleep(Duration::from_secs(3_600)).await;
        resolver.0.store(true, Ordering::Relaxed);
        for host in ["a", "b"] {
            assert_eq!(names.resolve(host.parse().unwrap()).now_or_never().unwrap().unwrap().count(), 1);
        }
    }
}
