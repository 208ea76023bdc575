//! `/v1/settings`: the replicated settings.

use axum::extract::State;
use slotkeeper_api::cluster::settings::{Settings, SettingsChange};
use slotkeeper_api::{convert, render};
use slotkeeper_leader::Intent;
use slotkeeper_state::apply::check_half_life;
use slotkeeper_state::history::HistorySettings;
use slotkeeper_state::{Command, Rejection, Reply, RequestKey, SettingsPatch};

use crate::App;
use crate::request::extract::{JsonBody, Key, QueryParameters};
use crate::response::Answer;
use crate::response::error::Refusal;
use crate::routes::routes;

routes! {
    get_settings: Read, Any;
    patch_settings: Leader, Fleet;
}

/// The settings in force, with defaults and ranges.
#[utoipa::path(get, path = "/v1/settings", tag = "Settings", responses((status = 200, body = Settings)))]
pub(crate) async fn get_settings(
    State(app): State<App>,
    query: QueryParameters,
) -> Result<Answer<Settings>, Refusal> {
    query.finish()?;
    let state = app.state();
    let body = shown(
        &app,
        state.settings(),
        state.setting_changes(),
        state.usage_half_life_ms(),
        state.history().settings,
    );
    Ok(Answer::read(state.revision(), body))
}

fn shown(
    app: &App,
    settings: &slotkeeper_state::Settings,
    changes: &slotkeeper_state::SettingChanges,
    half_life_ms: u64,
    history: HistorySettings,
) -> Settings {
    render::settings(settings, half_life_ms, history, changes, app.services.leader.strategies().names())
}

/// Changes settings, all of what is given or nothing. A setting that keeps its value counts as unchanged.
#[utoipa::path(patch, path = "/v1/settings", tag = "Settings", request_body = SettingsChange,
    responses((status = 200, body = Settings)))]
pub(crate) async fn patch_settings(
    State(app): State<App>,
    Key(key): Key,
    JsonBody(request): JsonBody<SettingsChange>,
) -> Result<Answer<Settings>, Refusal> {
    app.check_strategy("strategy", request.strategy.as_ref())?;
    let half_life_ms = request.usage_half_life.map(|half_life| half_life.ms);
    half_life_ms.map_or(Ok(()), check_half_life).map_err(|rejection| Refusal::from(&rejection))?;
    let patch = convert::settings_patch(request);
    // A new leader may not have applied the latest settings yet.
    app.services.cluster.read_barrier().await?;
    refuse_early(&app, key.as_ref(), &patch)?;
    let written = app.submit(key, Intent::Command(Command::ChangeSettings(patch))).await?;
    let Reply::SettingsChanged { settings, changes } = &written.reply else {
        return Err(crate::app::unexpected(&written.reply));
    };
    let state = app.state();
    let body = shown(
        &app,
        settings,
        changes,
        half_life_ms.unwrap_or(state.usage_half_life_ms()),
        state.history().settings,
    );
    Ok(Answer::written(written.revision, written.replayed, body))
}

/// Refuses an out-of-range value before it costs a log entry, unless the key has a stored response. `apply`
/// checks again.
fn refuse_early(app: &App, key: Option<&RequestKey>, patch: &SettingsPatch) -> Result<(), Refusal> {
    let state = app.state();
    if key.is_some_and(|key| state.replay(key).is_some()) {
        return Ok(());
    }
    let patched = state.settings().patched(patch);
    patched.map(|_| ()).map_err(|error| Refusal::from(&Rejection::InvalidSetting(error)))
}
