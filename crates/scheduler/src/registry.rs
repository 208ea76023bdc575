//! Registry of placement strategies by name, with Flink's names as aliases.
//!
//! An unknown name in the settings or in a requirement falls back to a known strategy, so it never stops
//! scheduling.

use std::collections::BTreeMap;
use std::sync::Arc;

use slotkeeper_state::{Queue, Rejection, Settings, StrategyName};

use crate::strategies::{
    AnyFit, Auto, BestFit, DotProduct, LeastFragmentation, LeastUtilization, MostUtilization, Optimal,
};
use crate::strategy::Strategy;

/// Flink's `taskmanager.load-balance.mode` and what it is called here.
const FLINK_ALIASES: [(&str, &str); 3] =
    [("NONE", "any_fit"), ("SLOTS", "least_utilization"), ("MIN_RESOURCES", "most_utilization")];

/// Strategies by name. Cheap to clone.
#[derive(Clone)]
pub struct Registry {
    strategies: BTreeMap<&'static str, Arc<dyn Strategy>>,
    fallback: Arc<dyn Strategy>,
}

impl Default for Registry {
    /// The strategies that come with the program.
    fn default() -> Self {
        let fallback: Arc<dyn Strategy> = Arc::new(LeastUtilization);
        let mut registry = Self { strategies: BTreeMap::new(), fallback: Arc::clone(&fallback) };
        registry.register(fallback);
        registry.register(Arc::new(Auto));
        registry.register(Arc::new(AnyFit));
        registry.register(Arc::new(MostUtilization));
        registry.register(Arc::new(Optimal));
        registry.register(Arc::new(BestFit));
        registry.register(Arc::new(DotProduct));
        registry.register(Arc::new(LeastFragmentation));
        registry
    }
}

impl Registry {
    /// Adds a strategy, or replaces the one of the same name.
    pub fn register(&mut self, strategy: Arc<dyn Strategy>) {
        self.strategies.insert(strategy.name(), strategy);
    }

    /// The strategy of that name, or of Flink's name.
    pub fn get(&self, name: &StrategyName) -> Option<&dyn Strategy> {
        let alias = FLINK_ALIASES.iter().find(|(flink, _)| *flink == name.as_str()).map(|(_, ours)| *ours);
        self.strategies.get(alias.unwrap_or(name.as_str())).map(Arc::as_ref)
    }

    /// All names, Flink's not included, in order.
    pub fn names(&self) -> impl Iterator<Item = &'static str> {
        self.strategies.keys().copied()
    }

    /// The strategy of a request, or of the settings if the request names none.
    ///
    /// # Errors
    /// `InvalidCommand` if the request names one that is not known.
    pub fn requested(
        &self,
        wanted: Option<&StrategyName>,
        settings: &Settings,
    ) -> Result<&dyn Strategy, Rejection> {
        match wanted {
            None => Ok(self.standing(None, settings)),
            Some(name) => self.get(name).ok_or_else(|| {
                let known = self.names().collect::<Vec<_>>().join(", ");
                let problem = format!("`{name}` is not known here; known are {known}");
                Rejection::InvalidCommand { field: "strategy".to_owned(), problem }
            }),
        }
    }

    /// As [`Self::standing`], with the strategy of `quota` before that of the settings.
    pub fn of_queue(
        &self,
        wanted: Option<&StrategyName>,
        quota: &Queue,
        settings: &Settings,
    ) -> &dyn Strategy {
        let wanted = wanted.and_then(|name| self.get(name));
        wanted.unwrap_or_else(|| self.standing(quota.policy.strategy.as_ref(), settings))
    }

    /// The strategy of a declaration that stands: its own, that of the settings, or `least_utilization`, the
    /// first of them that is known here.
    pub fn standing(&self, wanted: Option<&StrategyName>, settings: &Settings) -> &dyn Strategy {
        let wanted = wanted.and_then(|name| self.get(name));
        wanted.or_else(|| self.get(&settings.strategy)).unwrap_or(self.fallback.as_ref())
    }
}

impl std::fmt::Debug for Registry {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_set().entries(self.names()).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(text: &str) -> StrategyName {
        StrategyName::new(text).unwrap()
    }

    #[test]
    fn flinks_modes_mean_our_strategies() {
        let registry = Registry::default();
        for (flink, ours) in FLINK_ALIASES {
            assert_eq!(registry.get(&name(flink)).unwrap().name(), ours);
            assert_eq!(registry.get(&name(ours)).unwrap().name(), ours);
        }
    }

    #[test]
    fn an_unknown_strategy_is_refused_in_a_request_and_replaced_in_a_declaration() {
        let (registry, settings) = (Registry::default(), Settings::default());
        let unknown = name("from_a_later_release");
        assert!(registry.requested(Some(&unknown), &settings).is_err());
        assert_eq!(registry.standing(Some(&unknown), &settings).name(), "least_utilization");
    }
}
