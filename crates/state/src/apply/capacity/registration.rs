//! Applies the registration of a TaskManager.
//!
//! - Each registration is one epoch with a fixed offer.
//! - A restarted process inherits only the slots that it resumes (`disconnect`).

use std::sync::Arc;

use super::health::inherited_status;
use crate::apply::Transaction;
use crate::apply::shape::{
    check_devices, check_labels, check_length, check_offer, check_room, cut_reason, invalid,
};
use crate::apply::workload::disconnect::Adopted;
use crate::{
    Capabilities, Condition, Event, FeatureLevel, Labels, LauncherRule, LauncherRules, Offer, Rejection,
    Reply, Resumption, TaskManager, TaskManagerId, TaskManagerSession, WorkerStatus, limits,
};

/// What a TaskManager says of itself when it registers.
pub(crate) struct Registration<'a> {
    pub(crate) session: &'a TaskManagerSession,
    pub(crate) address: &'a Arc<str>,
    pub(crate) offer: &'a Offer,
    pub(crate) labels: &'a Labels,
    pub(crate) capabilities: &'a Capabilities,
    pub(crate) resumes: Option<&'a Resumption>,
    pub(crate) problem: Option<&'a Arc<str>>,
    pub(crate) launchers: Option<&'a Arc<LauncherRules>>,
}

impl Registration<'_> {
    fn check(&self) -> Result<(), Rejection> {
        if let Some(rules) = self.launchers {
            check_length("launcher_rules", rules.len(), limits::LAUNCHERS_MAX)?;
            let bytes = rules.values().map(LauncherRule::bytes).sum();
            check_length("launcher_rules", bytes, limits::LAUNCHER_RULES_BYTES_MAX)?;
        }
        check_length("address", self.address.len(), limits::ADDRESS_BYTES_MAX)?;
        check_length(
            "host",
            self.capabilities.host.as_deref().map_or(0, str::len),
            limits::ADDRESS_BYTES_MAX,
        )?;
        check_labels("labels", self.labels)?;
        check_offer(self.offer)?;
        check_length("launchers", self.capabilities.launchers.len(), limits::LAUNCHERS_MAX)?;
        check_length("stop_graces", self.capabilities.stop_graces_ms.len(), limits::LAUNCHERS_MAX)?;
        check_devices("devices", &self.capabilities.devices)?;
        if let Some(Resumption { sessions, allocations }) = self.resumes {
            check_length("resumes.session_ids", sessions.len(), limits::RESUMED_SESSIONS_MAX)?;
            check_length("resumes.allocation_ids", allocations.len(), limits::ALLOCATIONS_PER_REQUEST_MAX)?;
        }
        Ok(())
    }

    /// The capabilities as the record keeps them.
    fn stored_capabilities(&self) -> Option<Arc<Capabilities>> {
        let capabilities = Capabilities { devices: Vec::new(), host: None, ..self.capabilities.clone() };
        (capabilities != Capabilities::default()).then(|| Arc::new(capabilities))
    }
}

impl Transaction<'_> {
    pub(crate) fn register(
        &mut self,
        id: &TaskManagerId,
        registration: Registration<'_>,
    ) -> Result<Reply, Rejection> {
        registration.check()?;
        self.check_worker_may_register(id)?;
        let capabilities = &self.with_queues_of_pool(id, &registration)?;
        let registration = Registration { capabilities, ..registration };
        let is_new_session =
            self.state.task_managers.get(id).is_none_or(|known| known.session != *registration.session);
        let created = match self.state.task_managers.get(id) {
            Some(known) if known.session == *registration.session && !known.is_lost() => {
                if known.offer != *registration.offer {
                    return Err(invalid(
                        "slots",
                        "what a TaskManager offers can not change within one session_id",
                    ));
                }
                if known.status.devices() != registration.capabilities.devices {
                    return Err(invalid(
                        "devices",
                        "the devices of a TaskManager can not change within one session_id",
                    ));
                }
                self.describe(id, &registration);
                false
            }
            // A restarted agent has a new session, so a displaced session that returns is a second living
            // agent.
            Some(known) if !known.is_lost() && known.status.displaced.contains(registration.session) => {
                return Err(Rejection::TaskManagerIdInUse(id.clone()));
            }
            Some(known) => {
                let adopted = self.adoptable(id, known, &registration)?;
                let held: Vec<_> = known.slots.allocations().copied().collect();
                let mut status = WorkerStatus::default();
                if self.state.feature_level() >= FeatureLevel::TWO {
                    let is_new_session = known.session != *registration.session;
                    status = inherited_status(
                        known,
                        is_new_session,
                        held.len() > adopted.slots.len(),
                        self.state.now,
                    );
                    status.owner = known.status.owner.clone().filter(|_| !adopted.slots.is_empty());
                    status.whole_charge =
                        known.status.whole_charge.clone().filter(|_| status.owner.is_some());
                }
                self.hand_over(held, &adopted);
                self.admit(id, &registration, status, adopted);
                true
            }
            None => {
                check_room("TaskManagers", self.state.task_managers.len(), limits::TASK_MANAGERS_MAX)?;
                self.admit(id, &registration, WorkerStatus::default(), Adopted::nothing(&registration));
                true
            }
        };
        self.note_registered_health(id, is_new_session, registration.problem.map(cut_reason));
        self.note_registered_launchers(id, registration.launchers);
        self.note_worker_registered(id, registration.capabilities);
        let record = self.state.task_managers.get(id).expect("it has just registered");
        let (epoch, generation) = (record.epoch, record.generation);
        Ok(Reply::TaskManagerRegistered { created, epoch, generation, allocations: self.state.assigned(id) })
    }

    /// Checks the queues that a TaskManager names, and adds those of its pool and its launchers' images.
    fn with_queues_of_pool(
        &self,
        id: &TaskManagerId,
        registration: &Registration<'_>,
    ) -> Result<Capabilities, Rejection> {
        let given = registration.capabilities;
        check_length("launcher_queues", given.kept_for.launchers.len(), limits::LAUNCHERS_MAX)?;
        given
            .kept_for
            .sets()
            .try_for_each(|set| check_length("queues", set.len(), limits::KEPT_QUEUES_MAX))?;
        let (mut capabilities, worker) = (given.clone(), self.state.pools().workers().get(id));
        capabilities.kept_for.pool = worker.map(|worker| worker.template.queues.clone()).unwrap_or_default();
        let rules = registration.launchers.iter().flat_map(|rules| rules.iter());
        let with_images =
            rules.clone().filter_map(|(name, rule)| Some((name.clone(), rule.usable_images()?)));
        capabilities.kept_for.images = with_images.collect();
        if self.state.feature_level() >= FeatureLevel::FIVE {
            capabilities.kept_for.for_people =
                rules.filter(|(_, rule)| rule.as_owner).map(|(name, _)| name.clone()).collect();
        }
        Ok(capabilities)
    }

    /// Takes over address and labels of the same registration, and from level 3 on its launchers.
    fn describe(&mut self, id: &TaskManagerId, registration: &Registration<'_>) {
        let capabilities = registration.stored_capabilities();
        let takes_capabilities = self.state.feature_level() >= FeatureLevel::THREE;
        let record = self.state.task_managers.get_mut(id).expect("it is registered");
        let has_new_capabilities = takes_capabilities && record.status.capabilities != capabilities;
        if record.address == *registration.address
            && record.labels == *registration.labels
            && !has_new_capabilities
            && record.status.host == registration.capabilities.host
        {
            return;
        }
        let record = Arc::make_mut(record);
        record.address = registration.address.clone();
        record.labels = registration.labels.clone();
        record.status.host.clone_from(&registration.capabilities.host);
        if has_new_capabilities {
            (record.status.capabilities, record.registered_in) = (capabilities, self.revision);
        }
        self.state.indexes.capacity.update(id, record);
        self.events.push(Event::TaskManagerChanged { id: id.clone(), condition: record.condition });
    }

    /// Begins a new registration of a TaskManager that holds only what is `adopted`.
    fn admit(
        &mut self,
        id: &TaskManagerId,
        registration: &Registration<'_>,
        mut status: WorkerStatus,
        adopted: Adopted,
    ) {
        let devices = &registration.capabilities.devices;
        status.capabilities = registration.stored_capabilities();
        status.device_room = adopted.device_room;
        status.host.clone_from(&registration.capabilities.host);
        status.devices = (!devices.is_empty()).then(|| devices.as_slice().into());
        let epoch = self.state.counters.epoch.next();
        self.state.counters.epoch = epoch;
        let known = self.state.task_managers.get(id).cloned();
        let condition = match &known {
            None => self.state.kept_cordons.remove(id).map_or(Condition::Active, |kept| kept.condition),
            Some(known) if known.is_lost() => match known.returns_as {
                Some(Condition::Drained) if !adopted.slots.is_empty() => {
                    Condition::Draining { deadline: known.status.drain_deadline }
                }
                condition => condition.unwrap_or(Condition::Active),
            },
            Some(known) => known.condition,
        };
        let record = TaskManager {
            session: registration.session.clone(),
            epoch,
            address: registration.address.clone(),
            offer: registration.offer.clone(),
            labels: registration.labels.clone(),
            condition,
            returns_as: None,
            generation: self.generation(),
            slots: adopted.slots,
            free: adopted.free,
            registered_at: self.state.now,
            registered_in: self.revision,
            status,
            machine_health: known.as_ref().and_then(|known| known.machine_health.clone()),
            launcher_rules: registration.launchers.cloned(),
        };
        match known {
            None => self.state.indexes.add_task_manager(id, &record),
            Some(known) => self.state.indexes.replace_task_manager(id, &known, &record),
        }
        self.state.task_managers.insert(id.clone(), Arc::new(record));
        self.events.push(Event::TaskManagerRegistered { id: id.clone(), epoch });
        self.finish_drain(id);
    }

    /// Stores the rules of the registration, also for the pool of a worker.
    fn note_registered_launchers(&mut self, id: &TaskManagerId, rules: Option<&Arc<LauncherRules>>) {
        self.state.machine_kinds = Default::default();
        let record = self.state.task_managers.get_mut(id).expect("it has just registered");
        if record.launcher_rules.as_ref() != rules {
            Arc::make_mut(record).launcher_rules = rules.cloned();
        }

        let pools = &mut self.state.pools;
        if let Some(pool) = pools.workers.get(id).and_then(|worker| pools.by_name.get_mut(&worker.pool)) {
            pool.launcher_rules = rules.cloned();
        }
    }
}
