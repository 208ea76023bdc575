//! Cursor pagination over the state.
//!
//! Pages follow key order and the cursor is the last key examined, so an item that exists throughout a
//! listing appears exactly once. A page examines a bounded number of items, so a filter never locks the state
//! for long.
//!
//! A cursor shows a key. So a list of names leaves out those of other tenants before it fills a page.

use std::fmt::Display;
use std::ops::Bound;
use std::str::FromStr;

use slotkeeper_api::Page;
use slotkeeper_api::pages::{PAGE_LIMIT_DEFAULT, PAGE_LIMIT_MAX};

use super::extract::QueryParameters;
use crate::response::error::Refusal;

/// The most items that one page examines.
const LOOKED_AT_MAX: usize = 10_000;

/// Which page is asked for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PageOf<K> {
    limit: usize,
    after: Option<K>,
}

impl<K> PageOf<K>
where
    K: FromStr + Ord + Display,
    K::Err: Display,
{
    /// Takes `limit` and `cursor` out of the query.
    pub(crate) fn take(query: &mut QueryParameters) -> Result<Self, Refusal> {
        let limit = query.take_with("limit", |text| {
            let limit = text.parse::<u32>().ok().filter(|limit| (1..=PAGE_LIMIT_MAX).contains(limit));
            limit.ok_or_else(|| format!("it is 1 to {PAGE_LIMIT_MAX}"))
        })?;
        let after = query.take_with("cursor", |text| {
            text.parse::<K>().map_err(|_| "it is not a cursor of this list".to_owned())
        })?;
        let limit = limit.unwrap_or(PAGE_LIMIT_DEFAULT);
        Ok(Self { limit: usize::try_from(limit).unwrap_or(usize::MAX), after })
    }

    /// The range of keys that this page and all later ones cover.
    pub(crate) fn range(&self) -> (Bound<&K>, Bound<&K>) {
        let start = self.after.as_ref().map_or(Bound::Unbounded, Bound::Excluded);
        (start, Bound::Unbounded)
    }

    /// Makes the page of `entries`, which come in the order of their keys from [`Self::range`]. `show` gives
    /// the item of an entry, or `None` if a filter leaves it out. It also returns the item's extra weight, so
    /// that a page of large items gets shorter.
    pub(crate) fn fill<I: Display, V, T>(
        &self,
        entries: impl Iterator<Item = (I, V)>,
        mut show: impl FnMut(&I, V) -> Option<(T, usize)>,
    ) -> Page<T> {
        let mut items = Vec::new();
        let mut looked_at = 0_usize;
        let mut last: Option<I> = None;
        for (key, value) in entries {
            if items.len() >= self.limit || looked_at >= LOOKED_AT_MAX {
                return Page { items, next_cursor: last.map(|last| last.to_string()) };
            }
            looked_at += 1;
            if let Some((item, weight)) = show(&key, value) {
                items.push(item);
                looked_at += weight;
            }
            last = Some(key);
        }
        Page { items, next_cursor: None }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn numbers(count: u32) -> BTreeMap<u32, u32> {
        (0..count).map(|number| (number, number)).collect()
    }

    fn list(map: &BTreeMap<u32, u32>, after: Option<u32>, limit: usize) -> Page<u32> {
        let page = PageOf { limit, after };
        page.fill(map.range(page.range()), |_, number| (number % 2 == 0).then_some((*number, 0)))
    }

    #[test]
    fn pages_with_a_filter_list_each_item_once() {
        let map = numbers(100);
        let (mut listed, mut after) = (Vec::new(), None);
        loop {
            let page = list(&map, after, 7);
            listed.extend(page.items);
            match page.next_cursor {
                Some(cursor) => after = Some(cursor.parse().unwrap()),
                None => break,
            }
        }
        assert_eq!(listed, (0..100).step_by(2).collect::<Vec<_>>());
    }

    #[test]
    fn the_last_page_has_no_cursor_also_when_it_is_full() {
        assert_eq!(list(&numbers(4), None, 2).next_cursor, Some("2".to_owned()));
        assert_eq!(list(&numbers(3), None, 2).next_cursor, None);
        assert_eq!(list(&numbers(0), None, 2).items, Vec::<u32>::new());
    }

    #[test]
    fn a_page_looks_at_a_bounded_number_of_items() {
        let map: BTreeMap<u32, u32> = (0..30_000).map(|number| (number, 1)).collect();
        let page = list(&map, None, 5);
        assert_eq!((page.items.len(), page.next_cursor), (0, Some("9999".to_owned())));
    }
}
