//! Pages of jobs from the working state, the history and the store.
//!
//! A list takes the store's files in groups, oldest first, and each group in the order of the ids. The last
//! group includes memory and all later files. So a job that moves to the store meanwhile is listed once.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::iter::Peekable;
use std::ops::{Bound, RangeBounds as _};
use std::str::FromStr;
use std::sync::Arc;

use slotkeeper_api::Page;
use slotkeeper_api::moment::Moment;
use slotkeeper_api::render::batches;
use slotkeeper_api::workload::batches::BatchStatus;
use slotkeeper_state::history::{Record, Segment, Summary};
use slotkeeper_state::{BatchPhase, Job, JobId, JobPhase, LogicalTime, Name, QueueName, State};

use crate::App;
use crate::access::Actor;
use crate::request::extract::QueryParameters;
use crate::request::pagination::PageOf;
use crate::response::Answer;
use crate::response::error::Refusal;

const SEGMENTS_PER_GROUP: usize = 16;
/// With more jobs since a date, a page takes them by their ids and not by their ends.
const SORTED_MAX: usize = 20_000;

/// `ID`, or `FIRST/END/ID` with the numbers of a group's segments. The last group has no end.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Cursor {
    first: u64,
    end: Option<u64>,
    after: Option<JobId>,
}

impl Cursor {
    /// Sets the end of the cursor's group, and returns those of its segments that still have jobs to list.
    fn limit_to_group<'a>(&mut self, mut segments: Vec<&'a Arc<Segment>>) -> Vec<&'a Arc<Segment>> {
        // The last group may grow while it is being listed.
        let group_size = if self.after.is_none() { SEGMENTS_PER_GROUP } else { 8 * SEGMENTS_PER_GROUP };
        let start_of_next_group = segments.get(group_size).map(|segment| segment.file.number);
        self.end = self.end.into_iter().chain(start_of_next_group).min();

        segments.retain(|segment| {
            let is_in_group = self.end.is_none_or(|end| segment.file.number < end);
            let has_later_ids = self.after.as_ref() < Some(&segment.ids.1);
            is_in_group && has_later_ids
        });
        segments
    }

    /// Where the next page starts: after the last job of a full page, or else at the next group.
    fn next(&self, last_of_full_page: Option<String>) -> Option<Self> {
        match last_of_full_page {
            Some(last) => Some(Self { after: last.parse().ok(), ..*self }),
            None => self.end.map(|first| Self { first, ..Self::default() }),
        }
    }
}

impl FromStr for Cursor {
    type Err = Box<dyn std::error::Error>;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let [first, end, after] = text.split('/').collect::<Vec<_>>()[..] else {
            return Ok(Self { after: Some(text.parse()?), ..Self::default() });
        };
        Ok(Self { first: first.parse()?, end: end.parse().ok(), after: after.parse().ok() })
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let after = self.after.as_ref().map_or("", JobId::as_str);
        match (self.first, self.end) {
            (0, None) => f.write_str(after),
            (first, None) => write!(f, "{first}//{after}"),
            (first, Some(end)) => write!(f, "{first}/{end}/{after}"),
        }
    }
}

/// All of these must hold.
#[derive(Default)]
pub(crate) struct JobFilter {
    /// Empty is all.
    pub(crate) ids: BTreeSet<JobId>,
    pub(crate) queue: Option<QueueName>,
    pub(crate) owner: Option<Name>,
    pub(crate) name: Option<String>,
    pub(crate) status: Option<BatchStatus>,
    /// Dates. A job that has not ended passes only the first.
    pub(crate) since_ms: Option<u64>,
    pub(crate) before_ms: Option<u64>,
    pub(crate) has_history: bool,
    /// Whether a lost file leaves its jobs out. Otherwise the list fails.
    pub(crate) skips_lost: bool,
}

pub(crate) fn take_date(app: &App, query: &mut QueryParameters, name: &str) -> Result<Option<u64>, Refusal> {
    Ok(query.take::<Moment>(name)?.map(|moment| moment.unix_ms(app.services.clock.wall_ms())))
}

impl JobFilter {
    fn admits_names(&self, queue: &QueueName, owner: Option<&Name>, name: Option<&str>) -> bool {
        self.queue.as_ref().is_none_or(|wanted| wanted == queue)
            && (self.owner.is_none() || self.owner.as_ref() == owner)
            && (self.name.is_none() || self.name.as_deref() == name)
    }

    fn admits_end(&self, state: &State, phase: Option<BatchPhase>, end: Option<LogicalTime>) -> bool {
        let date = end.map_or(u64::MAX, |end| state.dates().of(end));
        (self.status.is_none() || self.status == phase.map(batches::status))
            && self.since_ms.is_none_or(|since| since <= date)
            && self.before_ms.is_none_or(|before| date < before)
    }

    fn admits_packed(&self, state: &State, job: &Summary) -> bool {
        self.admits_names(&job.queue, job.owner.as_ref(), job.name.as_deref())
            && self.admits_end(state, job.end.phase, Some(job.ended_at))
    }

    fn admits(&self, state: &State, job: &Job) -> bool {
        let end = match (&job.batch, job.phase) {
            (Some(batch), _) if batch.running.is_empty() => batch.ended_at,
            (None, JobPhase::Finished { at, .. }) => Some(at),
            _ => None,
        };
        self.admits_end(state, job.batch.as_ref().map(|batch| batch.phase()), end)
            && self.admits_names(&job.queue, job.owner.as_ref(), job.name.as_deref())
    }

    fn first_end(&self, state: &State) -> LogicalTime {
        self.since_ms.map(|since| state.dates().first_time_at(since)).unwrap_or_default()
    }

    /// Those that can have a match, by their numbers.
    fn segments<'a>(&self, state: &'a State, actor: &Actor, first: u64) -> Vec<&'a Arc<Segment>> {
        let history = state.history();
        let mut found: Vec<_> = match (self.has_history, self.ids.is_empty()) {
            (false, _) => Vec::new(),
            (true, false) => self.ids.iter().filter_map(|id| history.segment_of(id)).collect(),
            (true, true) => {
                history.segments.range((self.first_end(state), 0)..).map(|(_, segment)| segment).collect()
            }
        };

        let is_wanted = |queue| {
            self.queue.as_ref().is_none_or(|wanted| wanted == queue) && actor.sees_queue(state, queue)
        };
        found.retain(|segment| {
            segment.file.number >= first
                && (self.status != Some(BatchStatus::Failed) || segment.counts.failed > 0)
                && segment.counts.by_queue.keys().any(is_wanted)
                && self.owner.as_ref().is_none_or(|owner| segment.owners.contains(owner))
                && self.before_ms.is_none_or(|before| state.dates().of(segment.ends.0) < before)
        });
        found.sort_by_key(|segment| segment.file.number);
        found.dedup_by_key(|segment| segment.file.number);
        found
    }
}

enum Found<'a> {
    Working(&'a Job),
    Packed(&'a Summary),
    Stored(&'a Record),
}

impl Found<'_> {
    fn queue(&self) -> &QueueName {
        match self {
            Self::Working(job) => &job.queue,
            Self::Packed(job) => &job.queue,
            Self::Stored(record) => &record.job.summary.queue,
        }
    }
}

/// Jobs in the order of their ids.
type Source<'a> = Box<dyn Iterator<Item = (&'a JobId, Found<'a>)> + 'a>;
type Ids<'a> = (Bound<&'a JobId>, Bound<&'a JobId>);

fn in_file<'a>(
    segment: &'a Segment,
    file: &'a BTreeMap<JobId, Record>,
    filter: &'a JobFilter,
    ids: Ids<'a>,
) -> Source<'a> {
    let is_wanted = move |id: &JobId| (filter.ids.is_empty() || filter.ids.contains(id)) && segment.has(id);
    let records = file.range::<JobId, _>(ids).filter(move |(id, _)| is_wanted(id));
    Box::new(records.map(|(id, record)| (id, Found::Stored(record))))
}

fn in_memory<'a>(state: &'a State, filter: &'a JobFilter, ids: Ids<'a>) -> Vec<Source<'a>> {
    let history = state.history();
    let packed = |id| Some((id, Found::Packed(&history.jobs.get(id)?.summary)));
    if !filter.ids.is_empty() {
        let find = move |id| match state.jobs().get(id) {
            Some(job) => Some((id, Found::Working(job))),
            None if filter.has_history => packed(id),
            None => None,
        };
        return vec![Box::new(filter.ids.range::<JobId, _>(ids).filter_map(find))];
    }

    let working = Box::new(state.jobs().range(ids).map(|(id, job)| (id, Found::Working(job))));
    if !filter.has_history {
        return vec![working];
    }
    let first_end = filter.first_end(state);
    let recent = history.by_end.iter().rev().take_while(|(end, _)| *end >= first_end);
    let mut recent: Vec<_> = recent.take(SORTED_MAX).map(|(_, id)| id).collect();
    if recent.len() == SORTED_MAX {
        return vec![
            working,
            Box::new(history.jobs.range(ids).map(|(id, job)| (id, Found::Packed(&job.summary)))),
        ];
    }
    recent.retain(|id| ids.contains(*id));
    recent.sort_unstable();
    vec![working, Box::new(recent.into_iter().filter_map(packed))]
}

fn merged(sources: Vec<Source<'_>>) -> impl Iterator<Item = (&JobId, Found<'_>)> {
    let mut sources: Vec<Peekable<_>> = sources.into_iter().map(Iterator::peekable).collect();
    std::iter::from_fn(move || {
        let firsts =
            sources.iter_mut().enumerate().filter_map(|(place, source)| Some((source.peek()?.0, place)));
        let (_, place) = firsts.min()?;
        sources[place].next()
    })
}

/// `show` gives the item of a job with its extra weight, or leaves it out.
pub(crate) async fn list<T>(
    app: &App,
    actor: &Actor,
    page: &PageOf<Cursor>,
    filter: &JobFilter,
    show: impl Fn(&State, &JobId, &Job) -> Option<(T, usize)>,
) -> Result<Answer<Page<T>>, Refusal> {
    let state = app.state().without_indexes();
    let mut cursor =
        if let (Bound::Excluded(cursor), _) = page.range() { cursor.clone() } else { Cursor::default() };
    let segments = cursor.limit_to_group(filter.segments(&state, actor, cursor.first));

    let mut reads = Vec::new();
    for segment in &segments {
        reads.push(super::read_segment(app, segment, filter.skips_lost));
    }
    let files = futures::future::try_join_all(reads).await?;

    let ids = (cursor.after.as_ref().map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded);
    let is_last_group = cursor.end.is_none();
    let mut sources = if is_last_group { in_memory(&state, filter, ids) } else { Vec::new() };
    for (segment, file) in segments.iter().zip(&files) {
        sources.push(in_file(segment, file, filter, ids));
    }

    let mut shown = None;
    let visible = merged(sources).filter(|(_, found)| actor.sees_queue(&state, found.queue()));
    let mut body = page.fill(visible, |id, found| {
        let record = match found {
            Found::Working(job) if filter.admits(&state, job) => return show(&state, id, job),
            Found::Packed(job) if filter.admits_packed(&state, job) => state.history().record(id)?,
            Found::Stored(record) if filter.admits_packed(&state, &record.job.summary) => record.clone(),
            _ => return None,
        };
        let shown = shown.get_or_insert_with(|| state.without_indexes());
        shown.show_record(&record, true);
        show(shown, id, shown.jobs().get(id)?)
    });

    body.next_cursor = cursor.next(body.next_cursor).map(|next| next.to_string());
    Ok(Answer::read(state.revision(), body))
}
