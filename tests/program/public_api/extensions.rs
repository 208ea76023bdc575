//! A program's own provider and strategy, as in `docs/operating/pools.md` and `examples/keep_together.rs`.

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::sync::Arc;

use slotkeeper::domain::Labels;
use slotkeeper::provider::{InstanceState, Provider, ProviderError, Table, WorkerSpec};
use slotkeeper::scheduler::{Candidate, Registry, Strategy, View};
use slotkeeper::server::Extensions;

/// Only compiled, because `main_with` reads the arguments of the process.
const _: [fn() -> ExitCode; 2] =
    [|| slotkeeper::cli::main_with(with_cloud()), || slotkeeper::cli::main_with(with_keep_together())];

struct Cloud {
    region: String,
}

impl Cloud {
    fn new(keys: Table) -> Result<Self, ProviderError> {
        let region = keys.get("region").and_then(|region| region.as_str());
        let region = region.ok_or_else(|| ProviderError("`region` is missing".to_owned()))?;
        Ok(Self { region: region.to_owned() })
    }
}

#[async_trait::async_trait]
impl Provider for Cloud {
    async fn start(&self, _cluster: &str, worker: &WorkerSpec) -> Result<(), ProviderError> {
        Err(ProviderError(format!("{} has no room for {}", self.region, worker.worker_id)))
    }

    async fn stop(&self, _cluster: &str, _worker_id: &str) -> Result<(), ProviderError> {
        Ok(())
    }

    async fn list(&self, _cluster: &str) -> Result<BTreeMap<String, InstanceState>, ProviderError> {
        Ok(BTreeMap::from([(format!("{}-1", self.region), InstanceState::Alive)]))
    }

    fn shares_machine(&self) -> bool {
        false
    }

    fn starts_slowly(&self) -> bool {
        true
    }
}

fn with_cloud() -> Extensions {
    let mut extensions = Extensions::default();
    extensions
        .provider_kinds
        .register("cloud", Arc::new(|keys: toml::Table| Ok(Arc::new(Cloud::new(keys)?))));
    extensions
}

#[tokio::test]
async fn a_registered_provider_gets_the_keys_of_its_table() {
    let kinds = with_cloud().provider_kinds;
    assert!(kinds.create("cloud", Table::new()).is_err());

    let cloud = kinds.create("cloud", "region = 'north'".parse().unwrap()).unwrap();
    assert_eq!(cloud.list("cluster").await.unwrap()["north-1"], InstanceState::Alive);
}

struct KeepTogether;

impl Strategy for KeepTogether {
    fn name(&self) -> &'static str {
        "keep_together"
    }

    fn choose<'v>(&self, view: &View<'v>) -> Option<Candidate<'v>> {
        let key = view.parameter("label").unwrap_or("zone");
        let zone =
            |labels: &'v Labels| labels.iter().find(|(name, _)| name.as_str() == key).map(|(_, value)| value);
        let used: Vec<_> =
            view.job_slots().map(|(_, labels)| labels).chain(view.placed()).map(zone).collect();
        view.all_candidates().min_by_key(|candidate| {
            (!used.contains(&zone(candidate.labels())), candidate.load(), candidate.id())
        })
    }
}

fn with_keep_together() -> Registry {
    let mut strategies = Registry::default();
    strategies.register(Arc::new(KeepTogether));
    strategies
}

#[test]
fn a_registered_strategy_joins_the_built_in_ones() {
    let names: Vec<_> = Extensions::from(with_keep_together()).strategies.names().collect();
    assert!(names.contains(&"keep_together") && names.contains(&"least_utilization"), "{names:?}");
}
