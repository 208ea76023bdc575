//! Applies changes to the replicated settings.
//!
//! A patch is atomic. When the heartbeat timeout is lowered, the old value is kept for as long as a lease may
//! rely on it. `entities/cluster/settings.rs` defines the ranges.

use crate::apply::Transaction;
use crate::entities::monitoring::usage::{HALF_LIFE_RANGE, HALF_LIVES_MS};
use crate::event::Event;
use crate::history::HistorySettings;
use crate::limits;
use crate::outcome::{Rejection, Reply};
use crate::settings::{FormerTimeout, SettingError, Settings, SettingsPatch};

/// How long a leader may still promise the former timeout after the timestamp of the round that lowers it.
/// This covers deciding the round and waiting for its outcome; without an outcome the session ends. Deciding
/// is always shorter than that wait.
const PROMISED_AFTER_STAMP_MS: u64 = 2 * limits::PROPOSAL_TIMEOUT_MAX_MS;

const HALF_LIFE: &str = "usage_half_life";

pub fn check_half_life(ms: u64) -> Result<(), Rejection> {
    if ms == 0 || HALF_LIVES_MS.contains(&ms) {
        return Ok(());
    }
    Err(Rejection::InvalidSetting(SettingError {
        setting: HALF_LIFE.to_owned(),
        range: HALF_LIFE_RANGE.to_owned(),
    }))
}

impl Transaction<'_> {
    pub(crate) fn patch_settings(&mut self, patch: &SettingsPatch) -> Result<Reply, Rejection> {
        let mut settings = self.state.settings.patched(patch).map_err(Rejection::InvalidSetting)?;
        settings.changed_in = self.revision;
        self.take_settings(settings.clone());
        Ok(Reply::SettingsPatched(Box::new(settings)))
    }

    pub(crate) fn change_settings(&mut self, patch: &SettingsPatch) -> Result<Reply, Rejection> {
        let before = self.state.history.settings;
        let history = HistorySettings {
            retention_ms: patch.job_retention_ms.unwrap_or(before.retention_ms),
            memory_bytes: patch.history_memory_bytes.unwrap_or(before.memory_bytes),
        };
        if let Some((setting, range)) = history.out_of_range() {
            let error = SettingError { setting: setting.to_owned(), range: range.to_owned() };
            return Err(Rejection::InvalidSetting(error));
        }
        let half_life_ms = patch.usage_half_life_ms.unwrap_or(self.state.usage.half_life_ms);
        check_half_life(half_life_ms)?;
        let mut settings = self.state.settings.patched(patch).map_err(Rejection::InvalidSetting)?;

        if std::mem::replace(&mut self.state.usage.half_life_ms, half_life_ms) != half_life_ms {
            self.note_changed_setting(HALF_LIFE);
        }

        let changed: Vec<_> = self.state.settings.differing(&settings).collect();
        if !changed.is_empty() {
            for setting in changed {
                self.state.setting_changes.note(setting, self.revision);
            }
            settings.changed_in = self.revision;
            self.take_settings(settings);
        }

        self.state.history.settings = history;
        let changes =
            [history.retention_ms != before.retention_ms, history.memory_bytes != before.memory_bytes];
        for ((name, _), has_changed) in HistorySettings::RANGES.into_iter().zip(changes) {
            if has_changed {
                self.note_changed_setting(name);
            }
        }

        let changes = Box::new(self.state.setting_changes.clone());
        Ok(Reply::SettingsChanged { settings: Box::new(self.state.settings.clone()), changes })
    }

    /// Notes the change of a setting that is stored with its subject, and not in `Settings`.
    fn note_changed_setting(&mut self, name: &str) {
        self.state.setting_changes.note(name, self.revision);
        self.state.settings.changed_in = self.revision;
        self.events.push(Event::SettingsChanged);
    }

    fn take_settings(&mut self, settings: Settings) {
        let timeout_ms = self.state.settings.heartbeat_timeout_ms;
        if settings.heartbeat_timeout_ms < timeout_ms {
            let until = self.state.now.after_at_least(timeout_ms.saturating_add(PROMISED_AFTER_STAMP_MS));
            let lowered = FormerTimeout { timeout_ms, until };
            let former = self.state.former_timeout.filter(|former| self.state.now <= former.until);
            self.state.former_timeout = Some(former.map_or(lowered, |former| FormerTimeout {
                timeout_ms: former.timeout_ms.max(timeout_ms),
                until: former.until.max(until),
            }));
        }
        self.state.settings = settings;
        self.events.push(Event::SettingsChanged);
    }
}
