//! `slotkeeper top`: the cluster at a glance in a terminal, refreshed until `q`.

mod servers;

use std::io::IsTerminal as _;
use std::time::Duration;

use futures::FutureExt as _;
use ratatui::Frame;
use ratatui::crossterm::event::{self, KeyCode, KeyEvent, KeyModifiers};
use ratatui::layout::{Constraint, Layout};
use ratatui::style::Stylize as _;
use ratatui::text::Line;
use ratatui::widgets::{Block, Gauge, Paragraph, Row, Table, TableState, Tabs};
use slotkeeper_api::cluster::Cluster;
use slotkeeper_api::monitoring::overview::Overview;
use slotkeeper_api::units::DurationText;
use slotkeeper_base::terminal::printable;
use slotkeeper_client::{Client, ClientError, TaskManagerFilter};
use slotkeeper_server::signals::StopSignals;
use tokio::sync::watch;

use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::output::amounts::limits;

const TABS: [&str; 3] = ["Jobs", "Queues", "TaskManagers"];
const HEADERS: [[&str; 5]; 3] = [
    ["JOB", "SLOTS", "PENDING", "QUEUE", "PRIORITY"],
    ["QUEUE", "SLOTS", "PENDING", "GUARANTEED", "MAXIMUM"],
    ["TASK MANAGER", "SLOTS", "FREE", "STATE", "HEALTH"],
];

/// Watch the servers, jobs, queues and TaskManagers in the terminal, the busiest first
#[derive(Debug, clap::Args)]
pub(crate) struct Top {
    /// Time between two refreshes
    #[arg(long, value_name = "DURATION", value_parser = DurationText::parse, default_value = "1s")]
    interval: DurationText,
}

#[derive(Default)]
struct Screen {
    cluster: Option<Cluster>,
    overview: Option<Overview>,
    /// For each tab: the slots in use, and the cells.
    rows: [Vec<(u64, [String; 5])>; 3],
    error: Option<String>,
}

async fn rows(client: &Client, tab: usize) -> Result<Vec<(u64, [String; 5])>, ClientError> {
    let row = |name: &dyn ToString, slots: u64, other: u64, rest: [String; 2]| {
        let [fourth, fifth] = rest;
        (slots, [name.to_string(), slots.to_string(), other.to_string(), fourth, fifth])
    };
    let mut rows: Vec<_> = match tab {
        0 => (client.jobs_matching(&[("ended", Some("false".to_owned()))]).await?.iter())
            .map(|job| {
                row(
                    &job.job_id,
                    job.slots_allocated,
                    job.slots_pending,
                    [job.queue.to_string(), job.priority.to_string()],
                )
            })
            .collect(),
        1 => (client.all_queues().await?.iter())
            .map(|queue| {
                row(
                    &queue.name,
                    queue.used.slots,
                    queue.pending,
                    [limits(&queue.guaranteed), limits(&queue.maximum)],
                )
            })
            .collect(),
        _ => (client.all_task_managers(TaskManagerFilter::default()).await?.iter())
            .map(|item| {
                let states = [item.state.as_str(), item.health.as_str()].map(str::to_owned);
                row(&item.task_manager_id, item.allocations.len() as u64, item.slots_free, states)
            })
            .collect(),
    };
    rows.sort_by_key(|(slots, _)| std::cmp::Reverse(*slots));
    Ok(rows)
}

/// Reads only the tab that is shown, so that a large fleet costs nothing on the jobs tab.
async fn refresh(
    client: Client,
    mut tab: watch::Receiver<usize>,
    screen: &watch::Sender<Screen>,
    pause: Duration,
) {
    loop {
        let shown = *tab.borrow_and_update();
        let read = tokio::try_join!(client.overview(), rows(&client, shown));
        screen.send_modify(|screen| match read {
            Ok((overview, rows)) => {
                (screen.overview, screen.rows[shown], screen.error) = (Some(overview), rows, None)
            }
            Err(error) => screen.error = Some(format!("{error} {}", error.cause())),
        });
        let _ = tokio::time::timeout(pause, tab.changed()).await;
    }
}

/// Apart from `refresh`, whose reads wait for a leader.
async fn refresh_servers(context: &Context, screen: &watch::Sender<Screen>, pause: Duration) {
    loop {
        tokio::time::sleep(pause).await;
        let cluster = servers::read(context).await;
        screen.send_modify(|screen| screen.cluster = cluster);
    }
}

fn draw(frame: &mut Frame<'_>, screen: &Screen, tab: usize, selection: &mut TableState) {
    let alarms = screen.overview.iter().flat_map(|overview| &overview.alarms);
    let alarms = alarms.map(|alarm| format!("ALARM {}: {}", alarm.code, alarm.detail));
    let warnings: Vec<Line<'_>> = screen
        .error
        .iter()
        .cloned()
        .chain(alarms)
        .take(4)
        .map(|text| printable(&text).red().into())
        .collect();
    let server_lines = servers::lines(screen.cluster.as_ref());
    let heights = [
        Constraint::Length(server_lines.len() as u16),
        Constraint::Length(3),
        Constraint::Length(warnings.len() as u16),
        Constraint::Length(1),
        Constraint::Fill(1),
    ];
    let [servers, usage, warning, tabs, table] = Layout::vertical(heights).areas(frame.area());
    frame.render_widget(Paragraph::new(server_lines), servers);
    if let Some(counts) = &screen.overview {
        let (task_managers, lost) =
            (counts.task_managers.total - counts.task_managers.lost, counts.task_managers.lost);
        let title = format!(
            " {task_managers} TaskManagers, {lost} lost, {} jobs, {} waiting, revision {} ",
            counts.jobs_active, counts.jobs_waiting, counts.revision
        );
        let label = format!(
            "{} of {} slots held, {} pending, {} free, {} unavailable",
            counts.slots_allocated,
            counts.slots_total,
            counts.pending_slots,
            counts.slots_free,
            counts.slots_unavailable
        );
        let ratio = (counts.slots_allocated as f64 / counts.slots_total.max(1) as f64).min(1.0);
        let gauge = Gauge::default().block(Block::bordered().title(title)).ratio(ratio).label(label);
        frame.render_widget(gauge.gauge_style(ratatui::style::Color::Cyan), usage);
    }
    frame.render_widget(Paragraph::new(warnings), warning);
    frame.render_widget(Tabs::new(TABS).select(tab), tabs);
    let rows = screen.rows[tab].iter().map(|(_, cells)| Row::new(cells.iter().map(|cell| printable(cell))));
    let widths = [
        Constraint::Fill(2),
        Constraint::Length(8),
        Constraint::Length(8),
        Constraint::Fill(1),
        Constraint::Fill(1),
    ];
    let block = Block::bordered().title_bottom(" Tab: next list, arrows: scroll, q: quit ");
    let rows =
        Table::new(rows, widths).header(Row::new(HEADERS[tab]).bold()).block(block).highlight_symbol("> ");
    frame.render_stateful_widget(rows, table, selection);
}

/// Draws and reads keys until the user quits or `is_stopped`. Blocks.
fn interact(
    tab: &watch::Sender<usize>,
    screen: &watch::Receiver<Screen>,
    is_stopped: impl Fn() -> bool,
) -> std::io::Result<()> {
    let (mut terminal, mut selection) = (ratatui::try_init()?, TableState::default());
    while !is_stopped() {
        let shown = *tab.borrow();
        terminal.draw(|frame| draw(frame, &screen.borrow(), shown, &mut selection))?;
        if !event::poll(Duration::from_millis(200))? {
            continue;
        }
        let Some(KeyEvent { code, modifiers, .. }) = event::read()?.as_key_press_event() else { continue };
        match code {
            KeyCode::Char('q') | KeyCode::Esc => break,
            KeyCode::Char('c') if modifiers == KeyModifiers::CONTROL => break,
            KeyCode::Tab | KeyCode::Right => tab.send_modify(|tab| *tab = (shown + 1) % TABS.len()),
            KeyCode::BackTab | KeyCode::Left => {
                tab.send_modify(|tab| *tab = (shown + TABS.len() - 1) % TABS.len())
            }
            KeyCode::Down | KeyCode::Char('j') => selection.select_next(),
            KeyCode::Up | KeyCode::Char('k') => selection.select_previous(),
            KeyCode::PageDown => selection.scroll_down_by(20),
            KeyCode::PageUp => selection.scroll_up_by(20),
            _ => {}
        }
    }
    Ok(())
}

pub(crate) async fn run(top: &Top, context: &Context) -> Result<(), Failure> {
    if !std::io::stdout().is_terminal() {
        return Err(Failure::usage("`top` needs a terminal")
            .with_hint("`slotkeeper status --watch` also prints to a pipe"));
    }
    let failed = |error: std::io::Error| {
        Failure::new(Exit::Unavailable, format!("the terminal cannot be used: {error}"))
    };
    // Without a leader there is no overview, but the servers can be shown.
    let cluster = servers::read(context).await;
    let overview = if cluster.is_none() { Some(context.client.overview().await?) } else { None };
    let first = Screen { cluster, overview, ..Screen::default() };
    let ((tab, shown_tab), (screen, shown)) = (watch::channel(0), watch::channel(first));
    let (context, pause) = (context.clone(), Duration::from_millis(top.interval.ms.max(100)));
    let mut signals = StopSignals::listen().map_err(failed)?;
    let task = tokio::spawn(
        async move {
            tokio::select! {
                () = refresh(context.client.clone(), shown_tab, &screen, pause) => {}
                () = refresh_servers(&context, &screen, pause) => {}
                _ = signals.next() => {}
            }
        }
        .boxed(),
    );
    let ended = tokio::task::block_in_place(|| interact(&tab, &shown, || task.is_finished()));
    task.abort();
    ratatui::try_restore().and(ended).map_err(failed)
}

#[cfg(test)]
mod tests {
    use ratatui::Terminal;
    use ratatui::backend::TestBackend;

    use super::*;

    #[test]
    fn the_rows_of_the_tab_stay_beside_an_error_and_text_controls_nothing() {
        let cells = ["etl", "7", "0", "\x1b[2J", "-"].map(str::to_owned);
        let screen = Screen {
            rows: [vec![], vec![(7, cells)], vec![]],
            error: Some("no leader".to_owned()),
            ..Screen::default()
        };
        let mut terminal = Terminal::new(TestBackend::new(80, 12)).unwrap();
        terminal.draw(|frame| draw(frame, &screen, 1, &mut TableState::default())).unwrap();
        let text = terminal.backend().to_string();
        assert!(["GUARANTEED", "etl", "?[2J", "no leader"].iter().all(|part| text.contains(part)), "{text}");
    }
}
